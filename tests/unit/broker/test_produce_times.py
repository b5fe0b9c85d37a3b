"""Timestamps on the produce path: limits of a topic, the largest one in the header, retries."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from logcluster.broker.replication.partition import Partition
from logcluster.broker.requests.access import Access
from logcluster.broker.requests.append_batcher import Produced
from logcluster.broker.requests.produce import ProduceHandler
from logcluster.core.metadata.registrations import PartitionRegistration
from logcluster.core.metadata.topic_config import TopicConfig
from logcluster.core.replication.in_sync import LeaderSettings
from logcluster.core.replication.producer_state import ProducerStates
from logcluster.model.caller import NOBODY
from logcluster.model.errors import InvalidTimestamp, LogClusterError
from logcluster.model.ids import TopicId, TopicPartition
from logcluster.record.batch import decode_records, read_header
from logcluster.record.builder import build_batch
from logcluster.record.reference import ReferenceBatch, ReferenceRecord, encode_batch
from logcluster.runtime.disk import InlineDisk
from logcluster.sim.disk import SimulatedDisk
from logcluster.storage.checkpoints import PartitionMetadata
from logcluster.storage.log import PartitionLog
from logcluster.storage.log_config import LogConfig
from logcluster.storage.recovery import RecoveryContext
from logcluster.storage.tail_cache import TailCache

NOW_MS = 1_790_000_000_000
HOUR_MS = 3_600_000
LIMITED = {"message.timestamp.after.max.ms": str(HOUR_MS)}


class Broker:
    """Leads one partition of each topic; its clock stands still until it is set."""

    def __init__(self, **topics: dict[str, str]) -> None:
        self.wall_ms = NOW_MS
        self.clock: Any = self
        self.partitions = {name: self._lead(name, overrides) for name, overrides in topics.items()}
        self.handler = ProduceHandler(self, clock=self.clock, disk=InlineDisk(), access=Access())

    def now_ms(self) -> int:
        return self.wall_ms

    def monotonic_ms(self) -> int:
        return 0

    def partition(self, topic: str, index: int) -> Partition:
        assert index == 0
        return self.partitions[topic]

    def partition_by_id(self, topic_id: TopicId, index: int) -> Partition:
        raise AssertionError((topic_id, index))

    def mark_dirty(self, partition: Partition) -> None:
        pass

    def request_isr_change(self, partition: Partition) -> None:
        pass

    def watch_waiters(self, partition: Partition) -> None:
        pass

    def on_follower_flushed(self, partition: Partition) -> None:
        pass

    def _lead(self, name: str, overrides: dict[str, str]) -> Partition:
        disk = SimulatedDisk()
        disk.make_dir("/logs")
        topic_id = TopicId(name.encode().ljust(16))
        log = PartitionLog.open(
            disk,
            "/logs",
            PartitionMetadata(TopicPartition(name, 0), topic_id),
            context=RecoveryContext(),
            config=LogConfig(),
            tail_cache=TailCache(),
        )
        partition = Partition(log, TopicConfig.from_overrides(overrides), ProducerStates(), self)
        registration = PartitionRegistration(
            topic_id=topic_id,
            partition=0,
            replicas=(1,),
            in_sync_replicas=(1,),
            eligible_leader_replicas=(),
            last_known_leaders=(),
            leader_id=1,
            leader_epoch=0,
            partition_epoch=0,
            is_recovering=False,
        )
        partition.lead(
            registration,
            LeaderSettings(
                local_broker_id=1,
                local_broker_epoch=1,
                min_in_sync_replicas=1,
                replica_lag_time_ms_max=1000,
                active_broker_epochs={1: 1},
            ),
        )
        return partition

    async def produce(self, *batches: tuple[str, bytes]) -> list[tuple[Produced | None, LogClusterError | None]]:
        """What is reported of each batch."""
        reports: dict[int, tuple[Produced | None, LogClusterError | None]] = {}

        def report(index: int, produced: Produced | None, error: LogClusterError | None) -> None:
            reports[index] = produced, error

        ended = asyncio.Event()
        call = self.handler.open(NOBODY, report, ended.set, acks_all=False)
        for index, (topic, sent) in enumerate(batches):
            item: Any = SimpleNamespace(topic=topic, partition=0, topic_id=b"")
            call.append(item, sent, index)
        call.end()
        await ended.wait()
        return [reports[index] for index in range(len(batches))]

    def stored(self, topic: str) -> bytes:
        log = self.partitions[topic].log
        return log.read(0, size_bytes_max=1 << 20, end_offset=log.log_end_offset).data


def batch(*timestamps_ms: int, **producer: int) -> bytes:
    return build_batch([(timestamp_ms, None, b"v", []) for timestamp_ms in timestamps_ms], **producer)


async def test_late_time_harms_its_own_batch_only() -> None:
    broker = Broker(first=LIMITED, second=LIMITED)
    refused, accepted = await broker.produce(("first", batch(NOW_MS, NOW_MS * 1000, NOW_MS)), ("second", batch(NOW_MS)))
    assert refused[0] is None
    assert isinstance(refused[1], InvalidTimestamp)
    assert "microseconds" in refused[1].message
    assert accepted == (Produced(0, -1, 0), None)
    assert [partition.log.log_end_offset for partition in broker.partitions.values()] == [0, 1]


@pytest.mark.parametrize("overrides", [{}, {**LIMITED, "message.timestamp.type": "LogAppendTime"}])
async def test_existing_topics_and_those_that_stamp_append_time_take_every_time(overrides: dict[str, str]) -> None:
    broker = Broker(orders=overrides)
    ((produced, error),) = await broker.produce(("orders", batch(NOW_MS * 10**6)))
    assert (produced is not None, error) == (True, None)
    assert broker.partitions["orders"].log.log_end_offset == 1


async def test_timestamps_hours_ahead_are_accepted_with_one_warning_per_topic(caplog: pytest.LogCaptureFixture) -> None:
    broker = Broker(ahead={}, close={}, stamped={"message.timestamp.type": "LogAppendTime"})
    ahead, close = batch(NOW_MS, NOW_MS + 5 * HOUR_MS), batch(NOW_MS + HOUR_MS)

    results = await broker.produce(("ahead", ahead), ("close", close), ("stamped", ahead))
    results += await broker.produce(("ahead", ahead))

    assert [error for _, error in results] == [None] * 4
    logged = [(one.msg.name, one.msg.fields["partition"], one.msg.fields["ahead_ms"]) for one in caplog.records]
    assert logged == [("timestamps_ahead", "ahead-0", 5 * HOUR_MS)]


async def test_retry_of_a_written_batch_is_answered_although_it_is_too_old_by_now() -> None:
    broker = Broker(orders={"message.timestamp.before.max.ms": "5000"})
    sent = batch(NOW_MS, producer_id=5, producer_epoch=0, base_sequence=0)
    await broker.produce(("orders", sent))
    broker.wall_ms += 5_001
    (retried,) = await broker.produce(("orders", sent))
    assert retried == (Produced(0, -1, 0), None)
    late = batch(NOW_MS, producer_id=5, producer_epoch=0, base_sequence=1)
    ((_, error),) = await broker.produce(("orders", late))
    assert isinstance(error, InvalidTimestamp)
    assert broker.partitions["orders"].log.log_end_offset == 1


async def test_largest_timestamp_is_that_of_the_records_whatever_the_header_says() -> None:
    broker = Broker(orders=LIMITED)
    records = [ReferenceRecord(index, NOW_MS + index, None, b"v") for index in range(3)]
    ((_, error),) = await broker.produce(
        ("orders", encode_batch(ReferenceBatch(records=records, max_timestamp_ms=2**60)))
    )
    assert error is None
    stored = broker.stored("orders")
    assert read_header(stored).max_timestamp_ms == NOW_MS + 2
    assert [record.timestamp for record in decode_records(stored)] == [NOW_MS, NOW_MS + 1, NOW_MS + 2]
    assert broker.partitions["orders"].log.newest_timestamp() == (2, NOW_MS + 2)
