"""A role begins and ends once, and takes with it all that is valid only as long."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest
from support.broker.leaping_clock import LeapingClock
from support.broker.partitions import (
    SETTINGS,
    FakeStream,
    append,
    make_partition,
    registration,
    report,
    wait_committed,
)

from logcluster.broker.replication.isr_updates import IsrUpdates
from logcluster.broker.replication.leadership import Leadership
from logcluster.model.errors import FencedLeaderEpoch, LogClusterError, NotLeaderOrFollower, StorageFailure
from logcluster.record.batch import validate_batch
from logcluster.record.builder import build_batch
from logcluster.runtime.scope import TaskScope
from logcluster.wire.gen.logcluster.internal.v1 import controller_pb2 as pb


class Machine:
    """A state machine that remembers."""

    def __init__(self, leadership: Leadership) -> None:
        self.leader_epoch = leadership.leader_epoch
        self.committed: list[int] = []
        self.ended: list[LogClusterError] = []

    def on_high_watermark(self, high_watermark: int) -> None:
        self.committed.append(high_watermark)

    def end(self, error: LogClusterError) -> None:
        self.ended.append(error)


async def test_a_state_machine_lives_exactly_as_long_as_each_leadership() -> None:
    partition, _ = make_partition(flush_mode="async")
    machines: list[Machine] = []

    def begin(leadership: Leadership) -> Machine:
        machines.append(Machine(leadership))
        return machines[-1]

    partition.lead(registration(), SETTINGS)
    partition.attach(begin)
    append(partition, b"a")
    report(partition, 1)
    partition.lead(registration(leader_epoch=1, partition_epoch=1), SETTINGS)
    partition.follow(registration(2, leader_epoch=2, partition_epoch=2), FakeStream())
    partition.lead(registration(leader_epoch=3, partition_epoch=3), SETTINGS)
    assert [machine.leader_epoch for machine in machines] == [0, 1, 3]
    assert machines[0].committed == [1]
    assert [[type(error) for error in machine.ended] for machine in machines] == [
        [FencedLeaderEpoch],
        [NotLeaderOrFollower],
        [],
    ]
    partition.detach(begin)
    partition.fail(StorageFailure("planted"))
    assert [type(error) for error in machines[2].ended] == [StorageFailure]
    partition.lead(registration(leader_epoch=4, partition_epoch=4), SETTINGS)
    assert len(machines) == 3


async def test_nothing_is_appended_by_a_leadership_that_is_over() -> None:
    partition, _ = make_partition()
    kept = partition.lead(registration(), SETTINGS)
    partition.lead(registration(leader_epoch=1, partition_epoch=1), SETTINGS)
    batch = build_batch([(5, None, b"late", [])])
    with pytest.raises(NotLeaderOrFollower) as refused:
        kept.append(batch, validate_batch(batch, size_bytes_max=1 << 20), acks_all=True)
    assert refused.value.definite
    assert partition.log.log_end_offset == 0


async def test_who_waits_is_watched_by_the_leadership_that_took_over() -> None:
    partition, host = make_partition()
    before = partition.lead(registration(), SETTINGS)
    waiting = wait_committed(partition, append(partition, b"a"), 100)
    assert waiting is not None
    after = partition.lead(registration(leader_epoch=1, partition_epoch=1), SETTINGS)
    assert host.watched == [before, after]
    assert not before.expire_waiters(200) and not waiting.done()
    assert not after.expire_waiters(200) and waiting.exception() is not None


async def test_a_follower_leaves_its_stream_and_joins_the_next() -> None:
    partition, _ = make_partition()
    first, second = FakeStream(), FakeStream()
    following = partition.follow(registration(2), first)
    assert partition.follow(registration(2, partition_epoch=1), first) is following
    assert (first.followed, second.followed) == ([following], [])
    following = partition.follow(registration(2, leader_epoch=1, partition_epoch=2), second)
    assert (first.followed, second.followed) == ([], [following])
    partition.lead(registration(leader_epoch=2, partition_epoch=3), SETTINGS)
    assert second.followed == []


async def test_an_answer_of_the_controller_commits_nothing_for_a_leadership_that_is_over() -> None:
    """The answer says that the set is smaller; the records may be cut by whoever leads now."""
    partition, _ = make_partition(flush_mode="async")
    leadership = partition.lead(registration(), replace(SETTINGS, min_in_sync_replicas=1))
    report(partition, 0)
    append(partition, b"a")

    class Controller:
        async def alter_partitions(self, request: pb.AlterPartitionsRequest) -> pb.AlterPartitionsResponse:
            (item,) = request.partitions
            partition.follow(registration(2, leader_epoch=1, partition_epoch=1), FakeStream())
            result = pb.AlterPartitionResult(
                topic_id=item.topic_id,
                partition=item.partition,
                leader_id=1,
                leader_epoch=item.leader_epoch,
                partition_epoch=item.partition_epoch + 1,
                in_sync_replicas=[1],
            )
            return pb.AlterPartitionsResponse(partitions=[result])

    leadership.state.on_replica_unsubscribed(2, 0)
    leadership.state.replica_lag_time_ms_max = -1
    updates = IsrUpdates(Controller(), broker_id=1, broker_epoch=lambda: 11, clock=LeapingClock())
    async with TaskScope("test") as scope:
        task = scope.spawn(updates.run(), name="updates")
        updates.request(leadership)
        while not leadership.is_over:
            await asyncio.sleep(0)
        await asyncio.sleep(0)
        task.cancel()
    assert partition.high_watermark == 0
