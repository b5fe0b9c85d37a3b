"""Tiered storage on one broker. It attaches to the tiered partitions that the broker leads, and is idle without any."""

from __future__ import annotations

import asyncio
from typing import Final

from logcluster.broker.replication.partition import Partition
from logcluster.broker.replication.replica import Replica
from logcluster.broker.replication.replica_manager import ReplicaManager
from logcluster.broker.tiering import local_log
from logcluster.broker.tiering.folder import LeaderFolder
from logcluster.broker.tiering.led_partition import LedPartition
from logcluster.broker.tiering.location import LocationCheck
from logcluster.broker.tiering.ports import RemoteLogCommitter, StoreSharing
from logcluster.broker.tiering.read_failures import ReadFailures
from logcluster.broker.tiering.reader import RemoteReader
from logcluster.broker.tiering.status import TieringStatus
from logcluster.broker.tiering.writer import Services
from logcluster.core.tiering.names import partition_folder
from logcluster.model.errors import RemoteStorageUnavailable
from logcluster.objects.store import ObjectStore
from logcluster.runtime.entropy import Entropy
from logcluster.runtime.loop_budget import in_turns
from logcluster.runtime.scope import FaultHandler, TaskScope

CHECK_INTERVAL_MS: Final = 1_000
CHECK_PAUSE_MS: Final = 20
"""The shortest time between two checks, however many segments close."""


class Tiering:
    """Serves reads from the store as soon as it is built. Call `start` once and `close` once.

    Args:
        store: None if this broker has no `tiering.url`. Its tiered partitions then report that.
    """

    def __init__(
        self,
        replicas: ReplicaManager,
        store: ObjectStore | None,
        committer: RemoteLogCommitter,
        sharing: StoreSharing,
        *,
        cache_bytes_max: int,
        uploads_max: int,
        entropy: Entropy,
        on_fault: FaultHandler | None = None,
    ) -> None:
        self.status = TieringStatus()
        self._replicas = replicas
        self._store = store
        self._scope = TaskScope("tiering", on_fault=on_fault)
        self._check_count = 0
        self._services = Services(
            replicas=replicas,
            folder_of=self._folder_of,
            committer=committer,
            sharing=sharing,
            location=LocationCheck(lambda: replicas.hosted.image),
            entropy=entropy,
            status=self.status,
            turns=asyncio.Semaphore(uploads_max),
            scope=self._scope,
        )
        self._reader = RemoteReader(
            self._folder_of,
            self.status,
            ReadFailures(replicas, self._folder_of, committer, self.status),
            cache_bytes_max=cache_bytes_max,
            clock=replicas.clock,
            disk=replicas.disk,
            scope=self._scope,
        )
        replicas.hosted.remote_reads = self._reader

    def start(self) -> None:
        self._scope.spawn(self._run(), name="checks")

    async def close(self) -> None:
        await self._scope.close()

    def _folder_of(self, replica: Replica) -> LeaderFolder:
        if self._store is None:
            raise RemoteStorageUnavailable(
                f"broker {self._replicas.broker_id} has no object store",
                hint="set tiering.url on every broker, and restart it",
            )
        folder = partition_folder(self._replicas.cluster_id, replica.topic_id_partition)
        return LeaderFolder(self._store, folder, replica.topic_partition, replica.log.log_start_offset)

    async def _run(self) -> None:
        hosted, clock = self._replicas.hosted, self._replicas.clock
        while True:
            await self._check_all(list(hosted.tiered.values()))
            await hosted.tiering_due.wait(CHECK_INTERVAL_MS if hosted.tiered else None)
            await clock.sleep_ms(CHECK_PAUSE_MS)

    async def _check_all(self, partitions: list[Partition]) -> None:
        led: list[Replica] = []
        unshared: set[int] = set()
        backlog_bytes = 0
        async for some in in_turns(partitions, self._replicas.clock):
            for partition in some:
                if (tier := self._attached(partition)) is None:
                    continue
                replica = partition.replica
                tier.check()
                led.append(replica)
                self.status.forget_below(replica.topic_partition, replica.start_offset)
                unshared.update(tier.unshared_replicas())
                if replica.config.remote_storage_enable:
                    backlog_bytes += local_log.backlog_bytes(replica)
        status = self.status
        status.partition_count = sum(replica.is_tiered for replica in led)
        status.remote_bytes = sum(replica.remote.size_bytes for replica in led)
        status.remote_segment_count = sum(replica.remote.segment_count for replica in led)
        status.backlog_bytes, status.cache_bytes = backlog_bytes, self._reader.cache_bytes
        status.unshared_broker_ids = frozenset(unshared)
        status.expire(self._replicas.clock.monotonic_ms())
        self._check_sharing([replica for replica in led if replica.remote.manifest])

    def _attached(self, partition: Partition) -> LedPartition | None:
        leadership = partition.leadership
        if leadership is None:
            return None
        if not isinstance(leadership.tier, LedPartition):
            leadership.tier = LedPartition(leadership, self._services)
            leadership.machines.append(leadership.tier)
        return leadership.tier

    def _check_sharing(self, replicas: list[Replica]) -> None:
        """Use each manifest in turn, so that one missing object cannot keep brokers unconfirmed."""
        if replicas and self._store is not None:
            self._check_count += 1
            replica = replicas[self._check_count % len(replicas)]
            self._services.sharing.check(self._folder_of(replica).path(replica.remote.manifest))
