"""Comparing only the replicas that were assigned to misses nothing that comparing all of them would find."""

from __future__ import annotations

from typing import Any

import pytest
from invariants_support import Scene, play

from logcluster.runtime.build import PURE, running_build
from logcluster_sim.invariants import Invariants, assignments
from logcluster_sim.run import RunOptions, run_seed
from logcluster_sim.tiering.invariants import RemoteLogs

pytestmark = pytest.mark.skipif(running_build() != PURE, reason="the compiled build compares every replica")


def test_nested_blocks_report_each_assignment_and_restore_the_classes() -> None:
    async def act(scene: Scene) -> None:
        partition = scene.replica(scene.leader)
        for instance, name in ((partition, "role"), (partition.replica, "config"), (partition.log, "log_end_offset")):
            original, value = getattr(instance, name), object()
            reports: list[object] = []
            with assignments.reported(reports.append), assignments.reported(reports.append):
                setattr(instance, name, value)
            assert getattr(instance, name) is value
            setattr(instance, name, original)
            assert reports == [instance, instance]

    play(act)

    assert not any("__setattr__" in vars(owner) for owner in assignments.CLASSES)


def test_no_change_of_a_replica_is_left_unseen_after_an_event(monkeypatch: pytest.MonkeyPatch) -> None:
    after_event, compare_rows = RemoteLogs.after_event, Invariants._compare_rows
    counts = {"hosted": 0, "compared": 0}

    def check_all(self: RemoteLogs, process: Any) -> None:
        after_event(self, process)
        for watch in self._context.watches.values():
            if watch.process is not process:
                continue
            assert [row.partition for row in watch.rows] == list(watch.hosted.values())
            counts["hosted"] += len(watch.rows)
            for row in watch.rows:
                replica, log, role = row.replica, row.log, row.partition.role
                assert (row.high_watermark, row.log_end_offset) == (replica.high_watermark, log.log_end_offset)
                assert row.role is role
                state = (log.log_start_offset, replica.hidden_offset, replica.high_watermark, role, replica.config)
                assert self._seen[row.partition] == state

    def count(self: Invariants, watch: Any) -> None:
        counts["compared"] += len(watch.assigned) if self._knows_assignments else len(watch.rows)
        compare_rows(self, watch)

    monkeypatch.setattr(RemoteLogs, "after_event", check_all)
    monkeypatch.setattr(Invariants, "_compare_rows", count)

    assert run_seed(RunOptions(seed=6, tiering=True, duration_ms=2_000)).findings == ()
    assert 0 < counts["compared"] < counts["hosted"] / 5
