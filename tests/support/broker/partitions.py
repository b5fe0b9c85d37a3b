"""One partition of a broker, with a fake host and fake replication streams."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from logcluster.broker.replication.commit_waiters import Notify
from logcluster.broker.replication.following import Following
from logcluster.broker.replication.leadership import Leadership
from logcluster.broker.replication.partition import Partition
from logcluster.core.metadata.registrations import PartitionRegistration
from logcluster.core.metadata.topic_config import TopicConfig
from logcluster.core.replication.in_sync import LeaderSettings
from logcluster.core.replication.producer_state import ProducerStates
from logcluster.model.errors import (
    LogClusterError,
)
from logcluster.model.ids import TopicId, TopicPartition
from logcluster.record.batch import stamp, validate_batch
from logcluster.record.builder import build_batch
from logcluster.runtime.clock import SystemClock
from logcluster.storage.checkpoints import PartitionMetadata
from logcluster.storage.log import PartitionLog
from logcluster.storage.log_config import LogConfig
from logcluster.storage.log_truncation import Truncation, TruncationGroup
from logcluster.storage.recovery import RecoveryContext
from logcluster.storage.tail_cache import TailCache
from logcluster.testing.simulated_disk import SimulatedDisk

TOPIC_ID = TopicId(b"t" * 16)


class FakeHost:
    """Notes what a partition asks for."""

    def __init__(self) -> None:
        self.clock = SystemClock()
        self.dirty: list[Partition] = []
        self.isr_requests: list[Leadership] = []
        self.watched: list[Leadership] = []

    def mark_dirty(self, partition: Partition) -> None:
        self.dirty.append(partition)

    def request_isr_change(self, leadership: Leadership) -> None:
        self.isr_requests.append(leadership)

    def watch_waiters(self, leadership: Leadership) -> None:
        self.watched.append(leadership)


class FakeStream:
    """The stream to a leader that never sends anything; remembers who follows, and what was flushed."""

    def __init__(self) -> None:
        self.followed: list[Following] = []
        self.flushed: list[Following] = []

    def follow(self, following: Following) -> None:
        self.followed.append(following)

    def unfollow(self, following: Following) -> None:
        self.followed.remove(following)

    def report_progress(self, following: Following) -> None:
        self.flushed.append(following)

    def truncate(self, following: Following, truncation: Truncation, complete: Callable[[], None]) -> None:
        TruncationGroup([truncation]).run()
        complete()


def make_log(disk: SimulatedDisk | None = None, *, segment_bytes: int = 1 << 20) -> PartitionLog:
    disk = disk or SimulatedDisk()
    disk.make_dir("/logs")
    return PartitionLog.open(
        disk,
        "/logs",
        PartitionMetadata(TopicPartition("orders", 0), TOPIC_ID),
        context=RecoveryContext(),
        config=LogConfig(segment_bytes=segment_bytes),
        tail_cache=TailCache(),
    )


def make_partition(log: PartitionLog | None = None, **config: str) -> tuple[Partition, FakeHost]:
    host = FakeHost()
    overrides = {key.replace("_", "."): value for key, value in config.items()}
    return Partition(log or make_log(), TopicConfig.from_overrides(overrides), ProducerStates(), host), host


def registration(
    leader_id: int | None = 1, *, leader_epoch: int = 0, partition_epoch: int = 0, in_sync: tuple[int, ...] = (1, 2)
) -> PartitionRegistration:
    return PartitionRegistration(
        topic_id=TOPIC_ID,
        partition=0,
        replicas=(1, 2),
        in_sync_replicas=in_sync,
        eligible_leader_replicas=(),
        last_known_leaders=(),
        leader_id=leader_id,
        leader_epoch=leader_epoch,
        partition_epoch=partition_epoch,
        is_recovering=False,
    )


SETTINGS = LeaderSettings(
    local_broker_id=1,
    local_broker_epoch=11,
    min_in_sync_replicas=2,
    replica_lag_time_ms_max=10_000,
    active_broker_epochs={1: 11, 2: 12},
)


def append(partition: Partition, *values: bytes, producer: tuple[int, int, int] = (-1, -1, -1)) -> int:
    batch = build_batch(
        [(5, None, value, []) for value in values],
        producer_id=producer[0],
        producer_epoch=producer[1],
        base_sequence=producer[2],
    )
    header = validate_batch(batch, size_bytes_max=1 << 20)
    return partition.require_leader().append(batch, header, acks_all=True).next_offset


def answer_to(future: asyncio.Future[None]) -> Notify:
    def notify(error: LogClusterError | None) -> None:
        if future.done():
            return  # whoever waited gave up
        if error is None:
            future.set_result(None)
        else:
            future.set_exception(error)

    return notify


def wait_committed(partition: Partition, next_offset: int, deadline_ms: int) -> asyncio.Future[None] | None:
    future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
    return future if partition.require_leader().when_committed(next_offset, deadline_ms, answer_to(future)) else None


def report(partition: Partition, offset: int) -> None:
    partition.role.on_replica_report(
        2, broker_epoch=12, reported_offset=offset, log_end_offset=offset, log_start_offset=0
    )


def flush(partition: Partition) -> None:
    partition.log.flush()
    partition.role.on_flushed()


def replicated(*values: bytes, base_offset: int = 0, leader_epoch: int = 0) -> bytes:
    return stamp(
        build_batch([(5, None, value, []) for value in values]), base_offset=base_offset, leader_epoch=leader_epoch
    )
