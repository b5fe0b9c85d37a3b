"""Deletes the quarantined copies of replaced logs when the disk is short of space (P12).

A copy is damaged in one place, but may be the last one of all its other records. Being out of the ISR is therefore not
enough: the in-sync replicas must read their logs in full first. The new log cannot be waited for, because it may not
fit until the copy is gone. `core.replication.scrub_repair` has the rule.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial

from logcluster.broker.replication.replica_manager import ReplicaManager
from logcluster.broker.scrub.repairs import POLL_MS, Repairs
from logcluster.core.replication.scrub_repair import CopyObstacle, copy_obstacle
from logcluster.model.disk_space_level import DiskSpaceLevel
from logcluster.model.errors import LogClusterError
from logcluster.model.ids import TopicIdPartition
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.scope import TaskScope
from logcluster.storage.filesystem import join

log = get_logger("scrub")


class QuarantinedCopies:
    """One task, which exists only while the disk is short of space and has such copies."""

    def __init__(self, replicas: ReplicaManager, repairs: Repairs, scope: TaskScope) -> None:
        self._replicas = replicas
        self._logs = replicas.log_manager
        self._repairs = repairs
        self._scope = scope
        self._is_working = False
        self._logged: dict[str, CopyObstacle] = {}

    @property
    def _is_needed(self) -> bool:
        logs = self._logs
        return bool(logs.replaced) and logs.failure is None and logs.space.room is not DiskSpaceLevel.PLENTY

    def make_room(self) -> None:
        """Begin to delete the copies that are redundant, unless that is in progress."""
        if self._is_needed and not self._is_working and not self._scope.is_closed:
            self._is_working = True
            self._scope.spawn(self._work(), name="quarantined-copies")

    async def _work(self) -> None:
        try:
            while self._is_needed:
                for name, key in list(self._logs.replaced.items()):
                    with suppress(LogClusterError):  # tried again, unless the directory has stopped
                        if await self._delete_if_redundant(name, key):
                            break  # that may be enough
                await self._replicas.clock.sleep_ms(POLL_MS)
        finally:
            self._is_working = False

    async def _delete_if_redundant(self, name: str, key: TopicIdPartition) -> bool:
        path = join(self._logs.directory, name)
        copy_epoch = await self._replicas.disk.run(partial(self._logs.replaced_epoch, name))
        if copy_epoch is None:  # an operator has removed it
            self._logs.delete_replaced(name)
            return False
        obstacle = await self._obstacle(key, copy_epoch)
        if obstacle is None and self._is_needed and self._replicas.may_delete():
            self._logs.delete_replaced(name)
            self._logged.pop(name, None)
            log.warning("quarantined_copy_deleted", path=path)
            return True
        if obstacle is not None and obstacle not in {CopyObstacle.VERIFYING, self._logged.get(name)}:
            self._logged[name] = obstacle
            log.warning("quarantined_copy_kept", path=path, reason=obstacle.value)
        return False

    async def _obstacle(self, key: TopicIdPartition, copy_epoch: int) -> CopyObstacle | None:
        replicas = self._replicas
        if key.topic_id in replicas.image.deleted_topic_ids:
            return None
        partition = replicas.image.partition(key.topic_id, key.partition)
        if partition is None:
            return CopyObstacle.UNKNOWN_PARTITION
        min_in_sync = replicas.image.topics[key.topic_id].settings.min_insync_replicas
        decide = partial(copy_obstacle, partition, copy_epoch=copy_epoch, min_in_sync=min_in_sync)
        # Nobody reads a whole log unless the answers can suffice.
        if (obstacle := decide(dict.fromkeys(partition.in_sync_replicas, True))) is not None:
            return obstacle
        intact = await self._repairs.ask_peers(key, is_urgent=True)
        if replicas.image.partition(key.topic_id, key.partition) != partition:
            return CopyObstacle.VERIFYING
        if replicas.broker_id in partition.in_sync_replicas:
            intact[replicas.broker_id] = self._repairs.verify(key.topic_id, key.partition, is_urgent=True)
        return decide(intact)
