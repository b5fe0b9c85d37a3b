"""Deletes the replicas that committed metadata has moved away from this broker, and sets damaged logs aside (P8).

A partition may move back at any time, and a damaged log is fetched again. The new log has the same directory name,
which is therefore reserved until the old files are out of the way, and neither the checkpoint nor the journal describes
them. Otherwise, recovery after a crash would apply the old log's recovery point and entries to the new log. A crash at
any step leaves either the whole log, which the next start removes again, or a renamed directory.

Related modules: `role_changes` decides when a replica is removed, and `maintenance` writes the checkpoints.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from logcluster.broker.replication.hosted import HostedPartitions
from logcluster.core.metadata.registrations import PartitionRegistration
from logcluster.model.errors import Overloaded, StorageFailure
from logcluster.model.ids import TopicIdPartition
from logcluster.model.probes import probe
from logcluster.model.rebuilds import EPOCHS_PER_REBUILD
from logcluster.runtime.clock import Clock
from logcluster.runtime.disk import DiskExecutor
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.failpoints import failpoint
from logcluster.runtime.scope import TaskScope
from logcluster.storage.log import PartitionLog
from logcluster.storage.log_manager import LogManager

log = get_logger("replicas")

RETRY_MS: Final = 100


def succeeds(registration: PartitionRegistration, leader_epoch: int) -> bool:
    """Whether the registration continues the history in which a log was written in `leader_epoch`.

    The metadata of a rebuilt quorum has higher epochs, but may lack the move that brought the log here.
    """
    is_rebuilt_since = registration.leader_epoch // EPOCHS_PER_REBUILD > leader_epoch // EPOCHS_PER_REBUILD
    return registration.leader_epoch >= leader_epoch and not is_rebuilt_since


class ReplicaRemovals:
    """The removed replicas of one broker whose directory names are not free yet.

    Args:
        write_checkpoint: writes a checkpoint of the current logs, after any checkpoint that is in progress.

    Attributes:
        on_released: called when a removed partition may have a new log.
    """

    def __init__(
        self,
        hosted: HostedPartitions,
        *,
        log_manager: LogManager,
        write_checkpoint: Callable[[], Awaitable[None]],
        clock: Clock,
        disk: DiskExecutor,
        scope: TaskScope,
    ) -> None:
        self.on_released: Callable[[TopicIdPartition], None] = lambda _: None
        self._hosted = hosted
        self._log_manager = log_manager
        self._write_checkpoint = write_checkpoint
        self._clock = clock
        self._disk = disk
        self._scope = scope
        self._reserved: dict[TopicIdPartition, PartitionLog | None] = {}
        self._paths: list[str] = []
        self._strays: set[TopicIdPartition] = set()
        self._is_working = False

    def has_log(self, key: TopicIdPartition) -> bool:
        """Whether the log directory has a log of the partition, even a damaged one."""
        return self._log_manager.get(key) is not None or self.has_damaged_log(key)

    def has_damaged_log(self, key: TopicIdPartition) -> bool:
        """Whether the partition's log is quarantined."""
        return key in self._log_manager.quarantined

    def remove(self, name: str, registration: PartitionRegistration, *, was_replica: bool) -> None:
        """Delete the log of a partition whose committed replicas do not include this broker.

        Args:
            was_replica: whether earlier metadata assigned the partition to this process. If not, the log is deleted
                only if the metadata is at least as new as the log.
        """
        key = TopicIdPartition(registration.topic_id, registration.partition)
        if not self.has_log(key) or (key in self._strays and not was_replica):
            return
        stored = self._log_manager.get(key)
        if not was_replica:
            probe("replication.removal.missed")
            if not succeeds(registration, 0 if stored is None else stored.leader_epochs.latest or 0):
                probe("replication.removal.log_newer_than_metadata")
                self._strays.add(key)
                log.warning("stray_log_kept", partition=name, path=str(self._log_manager.directory))
                return
        size_bytes = 0 if stored is None else stored.size_bytes
        log.info("replica_removed", partition=name, size_bytes=size_bytes, replicas=list(registration.replicas))
        self.delete(key)

    def delete(self, key: TopicIdPartition) -> None:
        """Delete a log on which the cluster does not rely, and reserve its name."""
        probe("replication.removal.deleted")
        stored = self._log_manager.get(key)
        self._hosted.delete(key)
        self._paths += self._log_manager.take_deleted()  # `maintenance` would keep the files for another minute
        self._reserve(key, stored)

    def replace_damaged(self, name: str, registration: PartitionRegistration) -> None:
        """Set aside a quarantined log on which the cluster no longer relies, and reserve its name.

        Raises:
            StorageFailure: the disk failed; the directory has stopped.
        """
        probe("replication.damaged_log.refetched")
        failpoint("replication.damaged_log.before_replace")
        log.warning("damaged_log_refetched", partition=name, leader_id=registration.leader_id)
        key = TopicIdPartition(registration.topic_id, registration.partition)
        stored = self._log_manager.get(key, even_damaged=True)
        self._log_manager.replace_quarantined(key)
        self._reserve(key, stored)

    def must_wait(self, topic: str, key: TopicIdPartition) -> bool:
        """Whether the partition cannot have a new log before `on_released` is called for it."""
        # ablation checkpoint-before-move-back: return False
        if key not in self._reserved:
            if self.has_log(key) or not self._log_manager.remembers(topic, key):
                return False
            probe("replication.removal.checkpoint_left_by_crash")
            self._reserve(key, None)
        probe("replication.removal.moved_back_early")
        return True

    def _reserve(self, key: TopicIdPartition, stored: PartitionLog | None) -> None:
        self._reserved[key] = stored
        if not self._is_working:
            self._is_working = True
            self._scope.spawn(self._work(), name="removals")

    async def _work(self) -> None:
        manager = self._log_manager
        try:
            while self._reserved and manager.failure is None:
                # A flush in progress writes small files by their path, which a new log would share.
                keys = [key for key, old in self._reserved.items() if old is None or old.files.in_flight is None]
                paths, self._paths = self._paths, []
                try:
                    await self._disk.run(partial(manager.remove_paths, paths))
                except Overloaded:
                    self._paths += paths
                    await self._clock.sleep_ms(RETRY_MS)
                    continue
                await self._write_checkpoint()
                for key in keys:
                    topic = self._hosted.image.topics.get(key.topic_id)
                    if topic is None or not manager.remembers(topic.name, key):
                        del self._reserved[key]
                        self.on_released(key)
                if self._reserved:
                    await self._clock.sleep_ms(RETRY_MS)
        except StorageFailure:
            return  # the directory has stopped, and reports that itself
        finally:
            self._is_working = False
