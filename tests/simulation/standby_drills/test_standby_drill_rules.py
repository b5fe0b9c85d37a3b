"""The rules of a run with a standby report what is wrong, and excuse only what a standby does not promise."""

from __future__ import annotations

import pytest
import typer

from logcluster.record.control import ControlType, build_control_batch
from logcluster.record.header import read_header
from logcluster.record.restored import with_restored_producer_id
from logcluster_sim.cli.commands import _options
from logcluster_sim.faults.kinds import FaultKind
from logcluster_sim.faults.plan import Fault, Plan
from logcluster_sim.standby import verdicts
from logcluster_sim.standby.book import Book
from logcluster_sim.standby.logs import Batch
from logcluster_sim.standby.story import LOSS, Story, split, swapped


def _marker(outcome: ControlType, *, producer_id: int = 7, leader_epoch: int = 0, copies: int = 0) -> Batch:
    data = build_control_batch(
        outcome,
        producer_id=producer_id,
        producer_epoch=1,
        coordinator_epoch=0,
        timestamp_ms=5,
        leader_epoch=leader_epoch,
    )
    for _ in range(copies):
        data = bytes(with_restored_producer_id(data, read_header(data)))
    return Batch(read_header(data), data)


def test_a_copy_may_differ_only_in_what_each_cluster_assigns() -> None:
    original = _marker(ControlType.COMMIT)
    assert _marker(ControlType.COMMIT, leader_epoch=4, copies=2).is_copy_of(original)
    assert not _marker(ControlType.ABORT, copies=1).is_copy_of(original)
    assert not _marker(ControlType.COMMIT, producer_id=8, copies=1).is_copy_of(original)


@pytest.mark.parametrize(("kept_until_ms", "is_lost"), [(100, False), (101, True)])
def test_a_job_may_return_only_if_it_was_settled_after_the_cut(kept_until_ms: int, is_lost: bool) -> None:
    book = Book()
    first, second = book.new_term(), book.new_term()
    first.settled[b"1"], first.kept_until_ms = 100, kept_until_ms
    second.delivered[b"1"] = None
    assert any(verdicts.lost_outcomes(book)) == is_lost


def test_one_plan_holds_the_faults_of_both_clusters() -> None:
    def draw(stream: str) -> Plan:
        return Plan((Fault(10 if stream == "plan" else 20, FaultKind.CRASH, ("all",), {}, 5),), duration_ms=3_000)

    story = Story.draw(3, 3_000)
    plan = story.plan(draw)
    east, west = split(plan)
    assert [(fault.number, fault.at_ms) for fault in east.faults] == [(0, 10), (LOSS, story.switch_ms)]
    assert [fault.at_ms for fault in west.faults] == [20]
    assert [[fault.at_ms for fault in part.faults] for part in swapped(plan)] == [[20], [10]]


@pytest.mark.parametrize(("given", "named"), [({"mqtt": True}, "--mqtt"), ({"mode": "beyond"}, "--mode beyond")])
def test_the_standby_option_refuses_what_its_runs_would_ignore(given: dict[str, object], named: str) -> None:
    with pytest.raises(typer.BadParameter, match=named):
        _options(standby=True, **given)
