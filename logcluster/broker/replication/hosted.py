"""The partitions that have a replica on this broker: lookup, and the opening and deletion of their logs.

Invariants: data is deleted only for a committed deletion or move (see `removals`), never because it is missing from the
metadata. A damaged log is replaced only when the cluster no longer relies on it (see `damaged`).

Related modules: `role_changes` decides what to host and in which role, and `storage.log_manager` owns the logs.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Final

from logcluster.broker.replication.damaged import DamagedReplicas
from logcluster.broker.replication.flusher import Flusher
from logcluster.broker.replication.leadership import Leadership
from logcluster.broker.replication.log_changes import RETRY_MS, LogChanges
from logcluster.broker.replication.partition import Partition, PartitionHost
from logcluster.broker.replication.producer_recovery import load_producers
from logcluster.broker.replication.replica import RemoteReads
from logcluster.core.metadata.config_keys import INT64_MAX
from logcluster.core.metadata.image import EMPTY, MetadataImage, TopicImage
from logcluster.core.metadata.registrations import PartitionRegistration
from logcluster.core.metadata.topic_config import TopicConfig
from logcluster.core.replication.producer_state import ProducerStates
from logcluster.model.errors import (
    CorruptLog,
    LogClusterError,
    NotLeaderOrFollower,
    Overloaded,
    StorageFailure,
    UnknownTopicId,
    UnknownTopicOrPartition,
)
from logcluster.model.ids import TopicId, TopicIdPartition, TopicPartition
from logcluster.model.internal_topics import TAIL_CACHE_BYTES_MAX
from logcluster.model.probes import probe
from logcluster.model.tiering.remote_log import NO_REMOTE_LOG
from logcluster.runtime.disk import DiskExecutor
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.failpoints import failpoint
from logcluster.runtime.loop_budget import in_turns
from logcluster.runtime.wakeups import Signal
from logcluster.storage.log import PartitionLog
from logcluster.storage.log_config import LogConfig
from logcluster.storage.log_manager import LogManager

log = get_logger("replicas")

CONFIG_COST: Final = 20
DELETION_COST: Final = 300
"""The cost of deleting one partition. Both costs are in the unit of `LoopBudget`."""


class HostedPartitions:
    """The table of the partitions that this broker hosts.

    Args:
        segment_bytes_max, tail_cache_bytes_max: the broker's own limits, which apply to every log.

    Attributes:
        image: the newest metadata, used to locate partitions that are not hosted here.
        by_id: every hosted partition.
        changes: the work on their logs that runs on threads.
        on_leadership: called with each new leadership, and again when its topic's settings change.
        tiered: the partitions that are tiered, or ever were.
        tiering_due: notified when one of them may have work to do.
    """

    def __init__(
        self,
        log_manager: LogManager,
        damaged: DamagedReplicas,
        flusher: Flusher,
        host: PartitionHost,
        *,
        changes: LogChanges,
        segment_bytes_max: int,
        tail_cache_bytes_max: int,
    ) -> None:
        self.image: MetadataImage = EMPTY
        self.by_id: dict[TopicIdPartition, Partition] = {}
        self.on_leadership: Callable[[Leadership], None] = lambda _: None
        self.tiered: dict[TopicIdPartition, Partition] = {}
        self.tiering_due = Signal()
        self.remote_reads: RemoteReads | None = None
        self._by_topic: dict[str, dict[int, Partition]] = {}
        self._log_manager = log_manager
        self._damaged = damaged
        self._flusher = flusher
        self._host = host
        self.changes = changes
        self._segment_bytes_max = segment_bytes_max
        self._tail_cache_bytes_max = tail_cache_bytes_max
        self._loaded_producers: dict[TopicIdPartition, ProducerStates] = {}

    def __iter__(self) -> Iterator[Partition]:
        return iter(self.by_id.values())

    def led(self) -> Iterator[Leadership]:
        """Yield the leadership of every partition that this broker leads."""
        for partition in self.by_id.values():
            role = partition.role
            if isinstance(role, Leadership):
                yield role

    def partition(self, topic: str, index: int) -> Partition:
        """Return the hosted partition, in any role.

        Raises:
            UnknownTopicOrPartition: this broker's metadata has no such partition.
            NotLeaderOrFollower: it is not hosted here. The error's facts name the leader.
        """
        partitions = self._by_topic.get(topic)
        partition = None if partitions is None else partitions.get(index)
        if partition is not None:
            return partition
        image = self.image.topic_by_name(topic)
        registration = None if image is None else image.partitions.get(index)
        if registration is None:
            raise UnknownTopicOrPartition(topic=topic, partition=index)
        raise NotLeaderOrFollower(
            topic=topic, partition=index, leader_id=registration.leader_id, leader_epoch=registration.leader_epoch
        )

    def partition_by_id(self, topic_id: TopicId, index: int) -> Partition:
        """As `partition`, by topic id.

        Raises:
            UnknownTopicId, NotLeaderOrFollower: it is not hosted here.
        """
        partition = self.by_id.get(TopicIdPartition(topic_id, index))
        if partition is None:
            if topic_id not in self.image.topics:
                raise UnknownTopicId(topic_id=topic_id.hex())
            raise NotLeaderOrFollower(topic_id=topic_id.hex(), partition=index)
        return partition

    # -- hosting -------------------------------------------------------------------------------------------------

    async def load_producers(self, disk: DiskExecutor) -> None:
        """Load the producer state of every existing log, so that `open` need not wait for the disk.

        Raises:
            StorageFailure: the disk failed.
        """
        torn = self._log_manager.torn.end_offsets()
        async for logs in in_turns(list(self._log_manager.logs()), self._host.clock):
            loaded = await disk.run(partial(_load_all, logs, self._host.clock.monotonic_ms()))
            for stored, producers in zip(logs, loaded, strict=True):
                if stored.topic_id_partition in torn:
                    log.warning("log_torn", partition=str(stored.topic_partition), end_offset=stored.log_end_offset)
                if isinstance(producers, CorruptLog):
                    log.error("log_damaged", partition=str(stored.topic_partition), error=producers.message)
                else:
                    self._loaded_producers[stored.topic_id_partition] = producers

    def open(self, topic: TopicImage, registration: PartitionRegistration) -> Partition:
        """Open or create a partition's log and host it. This replaces a hosted partition whose log has failed.

        Raises:
            CorruptLog: the log is damaged, and has not been replaced.
            StorageFailure: the log directory has stopped.
        """
        key = TopicIdPartition(registration.topic_id, registration.partition)
        failed = self.by_id.get(key)
        if failed is not None:
            failed.clear_role(registration.leader_id, registration.leader_epoch)
            self.remove(failed)
        config = topic.settings
        stored = self._log_manager.get_or_create(
            TopicPartition(topic.name, registration.partition),
            registration.topic_id,
            self._log_config(topic.name, config),
        )
        producers = self._loaded_producers.pop(key, None)
        if producers is None:
            producers = ProducerStates()
            load_producers(stored, producers, now_ms=self._host.clock.monotonic_ms())
        failpoint("broker.partition.before_host")
        partition = Partition(stored, config, producers, self._host)
        self.by_id[key] = partition
        self._by_topic.setdefault(topic.name, {})[registration.partition] = partition
        self.update_remote_log(key)
        return partition

    def new_damage(self, key: TopicIdPartition) -> CorruptLog | None:
        """Return the error of a damaged log that is still hosted, or not yet marked as quarantined."""
        partition = self.by_id.get(key)
        stored = self._log_manager.unmarked.get(key) if partition is None else partition.log
        return stored.failure if stored is not None and isinstance(stored.failure, CorruptLog) else None

    def mark_damaged(self, key: TopicIdPartition, on_marked: Callable[[], None]) -> None:
        """Durably mark a log as quarantined, and then call `on_marked`."""

        def complete(error: LogClusterError | None) -> None:
            if isinstance(error, Overloaded):
                asyncio.get_running_loop().call_later(RETRY_MS / 1000, self.mark_damaged, key, on_marked)
            elif error is None:  # otherwise the log directory has failed, and reports that itself
                on_marked()

        mark = partial(self._log_manager.mark_quarantined, key)
        self.changes.when_idle(key, partial(self.changes.run, key, mark, complete))

    def note_in_sync(self, key: TopicIdPartition) -> None:
        """Mark a replica as verified: it is in the ISR, so it has all committed records."""
        self._log_manager.unverified.clear(key)

    def note_assigned_at_startup(self, registrations: Iterable[PartitionRegistration]) -> None:
        """Record the partitions that are assigned to this broker when its process first registers."""
        self._log_manager.unverified.begin(TopicIdPartition(one.topic_id, one.partition) for one in registrations)

    def update_remote_log(self, key: TopicIdPartition) -> None:
        """Pass the state of its records in the object store to a hosted partition that is, or was, tiered."""
        partition, remote = self.by_id.get(key), self.image.remote_log(key)
        if partition is None or (remote == NO_REMOTE_LOG and not partition.replica.config.remote_storage_enable):
            return
        partition.replica.remote_reads = self.remote_reads
        partition.replica.set_remote(remote)
        partition.role.on_remote_log()
        if self.tiered.get(key) is not partition:
            self.tiered[key] = partition
            self.tiering_due.notify()

    def remove(self, partition: Partition) -> None:
        """Stop hosting a partition whose role has ended. Its log is kept."""
        self.by_id.pop(partition.topic_id_partition, None)
        self.tiered.pop(partition.topic_id_partition, None)
        self._flusher.forget(partition)
        by_index = self._by_topic.get(partition.topic)
        if by_index is not None and by_index.get(partition.index) is partition:
            del by_index[partition.index]
            if not by_index:
                del self._by_topic[partition.topic]

    def clear(self) -> list[Partition]:
        """Stop hosting all partitions and return them, with their logs still open."""
        partitions = list(self)
        self.by_id.clear()
        self.tiered.clear()
        self._by_topic.clear()
        return partitions

    def set_config(self, topic_id: TopicId) -> Iterator[int]:
        """Apply a topic's changed settings, one partition per step. Each step yields its cost."""
        topic = self.image.topics.get(topic_id)
        if topic is None:
            return
        config = topic.settings
        log_config = self._log_config(topic.name, config)
        for index in topic.partitions:
            partition = self.by_id.get(TopicIdPartition(topic_id, index))
            if partition is not None:
                partition.log.config = log_config
                partition.set_config(config)
                self.update_remote_log(partition.topic_id_partition)
                if (leadership := partition.leadership) is not None:
                    self.on_leadership(leadership)
                yield CONFIG_COST

    def catch_up_config(self, partition: Partition, topic: TopicImage) -> None:
        """Give one partition its topic's settings now, without waiting for `set_config` to reach it."""
        config = topic.settings
        partition.log.config = self._log_config(topic.name, config)
        partition.set_config(config)

    def _log_config(self, topic: str, config: TopicConfig) -> LogConfig:
        """Derive a log's configuration from the topic's settings, within the broker's own limits."""
        has_retention = config.has_delete_policy and not config.restore_id and not config.standby_source
        segment_bytes = min(config.segment_bytes, self._segment_bytes_max)
        if config.is_compacted:
            segment_bytes = min(segment_bytes, self._log_manager.space.compacted_segment_bytes_max())
        return LogConfig(
            segment_bytes=segment_bytes,
            # Only closed segments are compacted.
            segment_ms=min(config.segment_ms, config.max_compaction_lag_ms if config.is_compacted else INT64_MAX),
            retention_ms=config.retention_ms if has_retention else None,
            retention_bytes=config.retention_bytes if has_retention else None,
            max_message_bytes=max(1, config.max_message_bytes),
            tail_cache_bytes_max=min(self._tail_cache_bytes_max, TAIL_CACHE_BYTES_MAX.get(topic, INT64_MAX)),
        )

    # -- deleting ------------------------------------------------------------------------------------------------

    def hide_topic(self, topic: TopicImage) -> None:
        """Remove a deleted topic from the lookup by name, unless a newer topic already has that name."""
        partitions = self._by_topic.get(topic.name)
        if partitions and next(iter(partitions.values())).topic_id == topic.topic_id:
            del self._by_topic[topic.name]

    def delete_topic(self, topic: TopicImage) -> Iterator[int]:
        """Delete the replicas of a topic whose deletion is committed, one partition per step."""
        for index in topic.partitions:
            has_deleted = self.delete(TopicIdPartition(topic.topic_id, index))
            yield DELETION_COST if has_deleted else 1

    def delete_removed_topics(self) -> Iterator[int]:
        """Delete the logs of topics that were deleted while this broker was down. Logs of unknown topics are kept."""
        image = self.image
        for stored in list(self._log_manager.logs()):
            if stored.topic_id in image.deleted_topic_ids:
                self.delete(stored.topic_id_partition)
                yield DELETION_COST
        for stray in self._log_manager.strays(lambda key: key.topic_id in self.image.topics):
            probe("storage.stray.kept")
            # ablation deletion-by-tombstone: first self.delete(stray.topic_id_partition)
            log.warning("stray_log_kept", partition=str(stray.topic_partition), path=str(stray.directory))

    def delete(self, key: TopicIdPartition) -> bool:
        """Delete a partition's replica and log, as committed metadata requires; returns whether there was a log."""
        partition = self.by_id.get(key)
        if partition is not None:
            partition.fail(UnknownTopicOrPartition(topic=partition.topic, partition=partition.index))
            self.remove(partition)
        self._loaded_producers.pop(key, None)
        self._damaged.forget(key)
        has_log = self._log_manager.get(key) is not None or key in self._log_manager.quarantined
        # ablation deletion-after-truncation: self._delete_log(key)
        self.changes.when_idle(key, partial(self._delete_log, key))
        return has_log

    def _delete_log(self, key: TopicIdPartition) -> None:
        failpoint("broker.topic.before_delete_log")
        try:
            self._log_manager.delete(key)
        except StorageFailure as error:
            log.error("log_not_deleted", partition=str(key), error=error.message)


def _load_all(logs: Iterable[PartitionLog], now_ms: int) -> list[ProducerStates | CorruptLog]:
    found: list[ProducerStates | CorruptLog] = []
    for stored in logs:
        producers = ProducerStates()
        try:
            load_producers(stored, producers, now_ms=now_ms)
        except CorruptLog as error:
            found.append(error)
        else:
            found.append(producers)
    return found
