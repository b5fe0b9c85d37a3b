"""What goes out with the next data, or alone after a while: a moved high watermark, and batches that are patient."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence

from support.broker.coordinator_bench import TOPIC_ID, GatedDisk, Roles, in_virtual_time, make_partition

from logcluster.broker.replication.feed import (
    DEFERRED_SEND_MS,
    HIGH_WATERMARK_DELAY_MS,
    HIGH_WATERMARK_DELAY_MS_MAX,
    ReplicaFeed,
)
from logcluster.broker.replication.partition import Partition
from logcluster.core.replication.copies import CopyThrottles
from logcluster.record.batch import read_header
from logcluster.record.builder import build_batch
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.runtime.scope import TaskScope
from logcluster.wire.gen.logcluster.internal.v1 import replication_pb2 as pb
from logcluster.wire.replica_messages import read_response
from logcluster_sim.clock import SimulatedClock

HANDLE = 5


class Follower:
    """Broker 2, subscribed to one partition of broker 1, and its stream; keeps what it is sent."""

    def __init__(self) -> None:
        self.clock = SimulatedClock(asyncio.get_running_loop())
        self.partition: Partition = make_partition(self.clock)
        Roles(self.partition).lead(0)
        self.received: list[tuple[bool, int]] = []
        self._is_asked = False
        self.feed = ReplicaFeed(
            self,
            follower_id=2,
            follower_broker_epoch=12,
            broker_epoch=11,
            find_partition=lambda _topic_id, _index: self.partition,
            turns=LoopBudget(),
            throttles=CopyThrottles(),
            scope=TaskScope("copies"),
            clock=self.clock,
            disk=GatedDisk(),
        )

    def run_directly(self, _take: object, fill: Callable[[], None]) -> None:
        self._fill = fill
        self.write_soon()

    def write_soon(self) -> None:
        if not self._is_asked:
            self._is_asked = True
            asyncio.get_running_loop().call_soon(self._write)

    def _write(self) -> None:
        self._is_asked = False
        self._fill()

    def send_now(self, parts: Sequence[bytes]) -> None:
        message = read_response(b"".join(parts))
        if isinstance(message, list):
            self.received += [(bool(batches), high_watermark) for _, batches, high_watermark, *_ in message]

    def fail(self, error: BaseException) -> None:
        raise error

    async def subscribe(self, handle: int = HANDLE) -> None:
        subscribe = pb.PartitionSubscribe(handle=handle, topic_id=TOPIC_ID, leader_epoch=0)
        await self.feed.take(pb.ReplicateRequest(subscribe=[subscribe], credit_bytes=1 << 20))

    def append(self, *, defers_send: bool = False) -> None:
        batch = build_batch([(5, None, b"x", [])])
        self.partition.require_leader().write_all([(batch, read_header(batch))], defers_send=defers_send)

    async def report(self, offset: int, handle: int = HANDLE) -> None:
        report = pb.ProgressReport(handle=handle, reported_offset=offset, log_end_offset=offset)
        await self.feed.take(pb.ReplicateRequest(reports=[report]))

    def take(self) -> list[tuple[bool, int]]:
        """Whether there was data, and the high watermark, of each part that came since the last call."""
        received, self.received = self.received, []
        return received


@in_virtual_time
async def test_a_moved_high_watermark_goes_out_with_the_next_data_and_only_once() -> None:
    follower = Follower()
    await follower.subscribe()
    await follower.clock.sleep_ms(1_000)
    follower.append()
    await follower.clock.sleep_ms(1)
    follower.take()
    await follower.report(1)
    await follower.clock.sleep_ms(1)
    assert follower.take() == []
    follower.append()
    await follower.clock.sleep_ms(10 * HIGH_WATERMARK_DELAY_MS)
    assert follower.take() == [(True, 1)]
    follower.feed.close()


@in_virtual_time
async def test_a_moved_high_watermark_goes_out_alone_when_no_data_follows() -> None:
    follower = Follower()
    await follower.subscribe()
    await follower.clock.sleep_ms(1)
    follower.append()
    await follower.clock.sleep_ms(1)
    follower.take()
    await follower.report(1)
    await follower.clock.sleep_ms(HIGH_WATERMARK_DELAY_MS + 1)
    assert follower.take() == [(False, 1)]
    follower.feed.close()


@in_virtual_time
async def test_a_patient_batch_goes_out_with_the_next_one_or_alone_after_a_while() -> None:
    follower = Follower()
    await follower.subscribe()
    await follower.clock.sleep_ms(1)
    follower.take()
    follower.append(defers_send=True)
    await follower.clock.sleep_ms(DEFERRED_SEND_MS - 1)
    assert follower.take() == []
    follower.append()
    await follower.clock.sleep_ms(0)
    await follower.clock.sleep_ms(0)
    assert follower.take() == [(True, 0)], "both"
    await follower.clock.sleep_ms(10 * DEFERRED_SEND_MS)
    assert follower.take() == []
    follower.append(defers_send=True)
    await follower.clock.sleep_ms(DEFERRED_SEND_MS + 1)
    assert follower.take() == [(True, 0)]
    follower.feed.close()


@in_virtual_time
async def test_high_watermarks_wait_longer_only_while_many_partitions_are_active() -> None:
    follower = Follower()
    partitions = [make_partition(follower.clock) for _ in range(60)]
    for handle, follower.partition in enumerate(partitions):
        Roles(follower.partition).lead(0)
        await follower.subscribe(handle)
    short_ms, long_ms = HIGH_WATERMARK_DELAY_MS, HIGH_WATERMARK_DELAY_MS_MAX
    for offset, (count, delay_ms) in enumerate([(60, short_ms), (1, long_ms), (1, short_ms)], 1):
        for follower.partition in partitions[:count]:
            follower.append()
        await follower.clock.sleep_ms(1)
        follower.take()
        for handle in range(count):
            await follower.report(offset, handle)
        await follower.clock.sleep_ms(delay_ms - 1)
        assert follower.take() == []
        await follower.clock.sleep_ms(2)
        assert follower.take() == [(False, offset)] * count
    follower.feed.close()
