"""The produce path of a broker with one partition."""

from __future__ import annotations

import asyncio
from typing import Any

from logcluster.broker.replication.partition import Partition
from logcluster.broker.requests.access import Access
from logcluster.broker.requests.produce import ProduceHandler
from logcluster.broker.requests.produce_call import NOT_APPENDED, IncomingBatch, Position
from logcluster.core.metadata.image import EMPTY
from logcluster.core.metadata.registrations import PartitionRegistration
from logcluster.core.metadata.topic_config import TopicConfig
from logcluster.core.replication.in_sync import LeaderSettings
from logcluster.core.replication.producer_state import ProducerStates
from logcluster.model.caller import NOBODY
from logcluster.model.errors import LogClusterError
from logcluster.model.ids import TopicId, TopicPartition
from logcluster.record.builder import build_batch
from logcluster.runtime.disk import InlineDisk
from logcluster.storage.checkpoints import PartitionMetadata
from logcluster.storage.log import PartitionLog
from logcluster.storage.log_config import LogConfig
from logcluster.storage.recovery import RecoveryContext
from logcluster.storage.tail_cache import TailCache
from logcluster.testing.simulated_disk import SimulatedDisk

NOW_MS = 1_790_000_000_000


class Broker:
    """Leads one partition of each topic; its clock stands still until it is set."""

    def __init__(self, **topics: dict[str, str]) -> None:
        self.wall_ms = NOW_MS
        self.clock: Any = self
        self.partitions = {name: self._lead(name, overrides) for name, overrides in topics.items()}
        self.handler = ProduceHandler(self, image=lambda: EMPTY, clock=self.clock, disk=InlineDisk(), access=Access())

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

    async def produce(self, *batches: tuple[str, bytes]) -> list[tuple[Position | None, LogClusterError | None]]:
        """What is reported of each batch."""
        errors: dict[IncomingBatch, LogClusterError] = {}
        ended = asyncio.Event()
        incoming = [IncomingBatch(topic, 0, b"", data) for topic, data in batches]
        call = self.handler.open(NOBODY, errors.__setitem__, ended.set, acks_all=False)
        self.handler.append(call, incoming)
        call.end()
        await ended.wait()
        return [(None if one.position == NOT_APPENDED else one.position, errors.get(one)) for one in incoming]

    def stored(self, topic: str) -> bytes:
        log = self.partitions[topic].log
        return log.read(0, size_bytes_max=1 << 20, end_offset=log.log_end_offset).data


def batch(*timestamps_ms: int, **producer: int) -> bytes:
    return build_batch([(timestamp_ms, None, b"v", []) for timestamp_ms in timestamps_ms], **producer)
