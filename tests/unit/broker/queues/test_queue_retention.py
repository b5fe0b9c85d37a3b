"""Retention and queues: unfinished records become dead letters before they are deleted."""

from __future__ import annotations

from dataclasses import replace

import pytest
from support.broker.coordinator_bench import in_virtual_time
from support.broker.queue_broker import QueueBroker

from logcluster.broker.queues import retention
from logcluster.broker.queues.group_queues import IDLE_MS
from logcluster.broker.queues.retention import RetentionGuard
from logcluster.broker.replication.partition import Partition
from logcluster.core.metadata.config_keys import DAY_MS
from logcluster.model.errors import NotEnoughReplicas
from logcluster.record.dead_letters import read_history
from logcluster.runtime.scope import TaskScope


class Retention:
    """Deletes records of the bench's partition, as the maintenance of replicas does."""

    def __init__(self, bench: QueueBroker, scope: TaskScope, *, has_queues: bool = True) -> None:
        self.bench = bench
        self.guard = RetentionGuard(bench.queues, has_queues=lambda: has_queues, clock=bench.clock, scope=scope)
        self.guard.on_release = self._on_release
        self.end_offset = 0

    def delete(self, end_offset: int) -> int:
        """Records below are to go; returns the log start after the first try."""
        self.end_offset = end_offset
        self._on_release(self.bench.partition)
        return self.log_start

    def _on_release(self, partition: Partition) -> None:
        released = self.guard.release(partition, self.end_offset)
        if released > self.log_start:
            partition.log.advance_log_start(released)

    @property
    def log_start(self) -> int:
        return self.bench.partition.log.log_start_offset


def letters(bench: QueueBroker) -> list[tuple[int, str]]:
    """Where letters come from, and why."""
    found = [read_history(record.headers) for record in bench.letters.read()]
    return [(history.offset, history.reason) for history in found if history is not None]


@in_virtual_time
async def test_unfinished_records_become_letters_before_they_are_deleted() -> None:
    async with QueueBroker() as bench, TaskScope("test") as scope:
        for number in range(6):
            bench.produce(b"%d" % number)
        await bench.join()
        await bench.take(count_max=3)
        await bench.settle("w1", 0)
        await bench.settle("w1", 1, kind="reject")
        await bench.settle("w1", 2, kind="release", delay_ms=10_000_000)
        bench.queues.end_session("g", "w1")
        kept = Retention(bench, scope)
        assert kept.delete(5) == 0
        await bench.pass_time(10_000)
        assert kept.log_start == 5
        assert letters(bench) == [(1, "rejected"), (2, "expired"), (3, "expired"), (4, "expired")]
        await bench.join()
        assert await bench.values(wait_ms=2_000) == [b"5"]


@in_virtual_time
async def test_a_record_in_a_workers_hands_is_waited_for() -> None:
    async with QueueBroker() as bench, TaskScope("test") as scope:
        bench.produce(b"a")
        await bench.join()
        await bench.take()
        kept = Retention(bench, scope)
        kept.delete(1)
        await bench.pass_time(20_000)
        assert kept.log_start == 0
        await bench.settle("w1", 0)
        await bench.pass_time(2_000)
        assert kept.log_start == 1 and letters(bench) == []


@in_virtual_time
async def test_no_more_records_expire_after_retention_is_raised() -> None:
    async with QueueBroker(expired_action="drop") as bench, TaskScope("test") as scope:
        bench.produce(b"a")
        await bench.join()
        await bench.take()
        kept = Retention(bench, scope)
        kept.delete(1)
        await bench.pass_time(2_000)
        replica = bench.partition.replica
        replica.set_config(replace(replica.config, retention_ms=None))
        kept.end_offset = 0
        await bench.settle("w1", 0, kind="release", delay_ms=3_000)
        await bench.pass_time(5_000)
        assert await bench.values(wait_ms=2_000) == [b"a"]


@in_virtual_time
async def test_the_policy_may_drop_what_has_expired() -> None:
    async with QueueBroker(expired_action="drop") as bench, TaskScope("test") as scope:
        bench.produce(b"a", b"b")
        await bench.join()
        bench.queues.end_session("g", "w1")
        kept = Retention(bench, scope)
        kept.delete(2)
        await bench.pass_time(5_000)
        assert kept.log_start == 2 and letters(bench) == []


@in_virtual_time
async def test_letters_that_cannot_be_written_hold_retention_back_until_they_are(monkeypatch) -> None:
    monkeypatch.setattr(retention, "HOLD_MS_MAX", 20_000)
    async with QueueBroker() as bench, TaskScope("test") as scope:
        bench.produce(b"a")
        await bench.join()
        bench.letters.failures = [NotEnoughReplicas()] * 10_000
        kept = Retention(bench, scope)
        kept.delete(1)
        await bench.pass_time(3 * 20_000)
        assert kept.log_start == 0
        bench.letters.failures = []
        await bench.pass_time(10_000)
        assert kept.log_start == 1 and letters(bench) == [(0, "expired")]


@in_virtual_time
async def test_a_worker_that_keeps_a_record_holds_retention_back_until_it_fails(monkeypatch) -> None:
    monkeypatch.setattr(retention, "HOLD_MS_MAX", 20_000)
    async with QueueBroker() as bench, TaskScope("test") as scope:
        bench.produce(b"a")
        await bench.join()
        await bench.take()
        kept = Retention(bench, scope)
        kept.delete(1)
        await bench.pass_time(25_000)
        assert kept.log_start == 0
        await bench.settle("w1", 0, kind="release", delay_ms=60_000)
        await bench.pass_time(5_000)
        assert kept.log_start == 1 and letters(bench) == [(0, "expired")]


@in_virtual_time
async def test_nobody_waits_where_no_group_has_worked() -> None:
    async with QueueBroker() as bench, TaskScope("test") as scope:
        bench.produce(b"a", b"b")
        assert Retention(bench, scope, has_queues=False).delete(1) == 1
        kept = Retention(bench, scope)
        assert kept.delete(2) == 1
        await bench.pass_time(100)
        assert kept.log_start == 2


@in_virtual_time
async def test_a_follower_waits_for_the_log_start_of_its_leader(monkeypatch: pytest.MonkeyPatch) -> None:
    async with QueueBroker() as bench, TaskScope("test") as scope:
        bench.produce(b"a", b"b")
        await bench.join()
        bench.lead(2)
        kept = Retention(bench, scope)
        assert kept.delete(1) == 0
        await bench.pass_time(60_000)
        assert kept.log_start == 0 and letters(bench) == []
        bench.partition.log.advance_log_start(1)
        await bench.pass_time(retention.PAUSE_MS * 2)
        assert not kept.guard._holds


@in_virtual_time
async def test_more_records_than_a_queue_holds_at_once_become_letters() -> None:
    async with QueueBroker(in_flight_count_max=100) as bench, TaskScope("test") as scope:
        for begin in range(0, 5_000, 500):
            bench.produce(*[b"%d" % number for number in range(begin, begin + 500)])
        await bench.join()
        bench.queues.end_session("g", "w1")
        kept = Retention(bench, scope)
        kept.delete(4_000)
        await bench.pass_time(120_000)
        assert kept.log_start == 4_000
        assert letters(bench) == [(number, "expired") for number in range(4_000)]


async def expire_some(bench: QueueBroker, kept: Retention, count: int) -> None:
    """Write records and let retention delete them; the queue is unloaded afterwards."""
    end_offset = bench.produce(*[b"job"] * count) + count
    kept.delete(end_offset)
    await bench.pass_time(3 * IDLE_MS)
    assert kept.log_start == end_offset


@pytest.mark.parametrize("is_paused", [False, True])
@in_virtual_time
async def test_a_queue_copies_what_expires_however_long_its_workers_are_away(is_paused: bool) -> None:
    async with QueueBroker(is_paused=is_paused) as bench, TaskScope("test") as scope:
        await bench.join()
        bench.queues.end_session("g", "w1")
        await bench.pass_time(8 * DAY_MS)
        await expire_some(bench, Retention(bench, scope), 4)
        assert letters(bench) == [(offset, "expired") for offset in range(4)]
