"""One copy of a partition in any role: its log, producer state, high watermark and waiting readers.

All methods are synchronous and run on the event loop, with no lock, no task, and no await between reading and changing
state. `readers` are woken when there is more to read, and when the role changes.

Related modules: `leadership` and `following` append to it, `partition` gives it a role, and `flusher` makes it durable.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from functools import partial
from typing import Protocol

from logcluster.broker.replication.ports import Appended, ReplicaRead
from logcluster.broker.replication.producer_recovery import read_kept_producers
from logcluster.core.metadata.standby_topics import read_only_error
from logcluster.core.metadata.topic_config import TopicConfig
from logcluster.core.replication.producer_state import ProducerStates
from logcluster.model.errors import LogClusterError, TopicBeingRestored
from logcluster.model.ids import TopicId, TopicIdPartition, TopicPartition
from logcluster.model.internal_topics import is_internal
from logcluster.model.probes import probe
from logcluster.model.tiering.remote_log import NO_REMOTE_LOG, RemoteLog
from logcluster.record.batch import BatchHeader
from logcluster.record.control import read_marker
from logcluster.record.header import CONTROL_FLAG, TRANSACTIONAL_FLAG
from logcluster.record.timestamp_search import TimestampOffset
from logcluster.runtime.clock import Clock
from logcluster.runtime.failpoints import failpoint
from logcluster.storage.log import PartitionLog
from logcluster.storage.log_truncation import Truncation


class RemoteReads(Protocol):
    """Reads records from the object store. Its methods raise `RemoteStorageUnavailable` or `RemoteDataDamaged`."""

    def read_cached(
        self, replica: Replica, offset: int, *, size_bytes_max: int, end_offset: int, finds_aborted: bool
    ) -> ReplicaRead | None:
        """As `reads.read_cached`, for a readable offset below the local log. None starts a load in the background."""

    def problems(self, replica: Replica) -> list[tuple[str, LogClusterError]]:
        """The known failures of a partition led here: each kind ("damaged", "write" or "read") with its error."""

    def wake_on_load(self, woken: asyncio.Future[None]) -> None:
        """Complete the future when the next load ends. A load may still wait for memory, so use a timeout too."""

    async def wait_for[Value](self, attempt: Callable[[], Value | None]) -> Value:
        """Repeat a read as loads end, until it has a result. Cancellation: the loads continue."""

    async def find_timestamp(
        self, replica: Replica, timestamp_ms: int | None, offsets: range
    ) -> TimestampOffset | None:
        """Find the first record with at least this timestamp, or with the largest one if it is None."""


class Replica:
    """The state of a hosted partition that outlives role changes.

    Args:
        on_dirty: called when the log needs a flush.
    """

    __slots__ = (
        "_on_dirty",
        "appended_record_count",
        "appended_size_bytes",
        "applied_offset",
        "clock",
        "config",
        "hidden_offset",
        "high_watermark",
        "index",
        "initial_end_offset",
        "is_compacted",
        "is_copying",
        "is_dirty",
        "is_internal",
        "is_synced_before_report",
        "log",
        "producers",
        "readers",
        "remote",
        "remote_reads",
        "replicated_record_count",
        "replicated_size_bytes",
        "space",
        "stable_readers",
        "stamps_append_time",
        "topic",
        "topic_id",
    )

    def __init__(
        self,
        log: PartitionLog,
        config: TopicConfig,
        producers: ProducerStates,
        *,
        clock: Clock,
        on_dirty: Callable[[], None],
    ) -> None:
        self.log = log
        self.topic = log.topic_partition.topic
        self.index = log.topic_partition.partition
        self.topic_id: TopicId = log.topic_id
        self.producers = producers
        self.clock = clock
        self.high_watermark = min(max(log.high_watermark, log.log_start_offset), log.log_end_offset)
        self.readers: dict[asyncio.Future[None], None] = {}
        self.stable_readers: dict[asyncio.Future[None], None] = {}
        """The `read_committed` readers, which wait for the last stable offset to advance."""
        self.is_dirty = False
        self.initial_end_offset = log.log_end_offset
        """The log end offset when this broker began to host the partition."""
        self.is_copying = False
        """Whether a move is adding this replica, and it has not reached the leader's log end yet."""
        self.appended_record_count = self.appended_size_bytes = 0
        self.replicated_record_count = self.replicated_size_bytes = 0
        self.space = log.space
        self.is_internal = is_internal(self.topic)
        self.applied_offset: int | None = None
        """How far a coordinator's store has read the log, if there is one. It still needs the tombstones from there."""
        self.remote = NO_REMOTE_LOG
        """The committed state of the partition's records in the object store."""
        self.remote_reads: RemoteReads | None = None
        self.hidden_offset = 0
        """`remote.start_offset`, or a higher offset that waits for its commit. No record below it is served."""
        self._on_dirty = on_dirty
        self.set_config(config)
        log.on_roll = self._on_roll

    @property
    def topic_partition(self) -> TopicPartition:
        return self.log.topic_partition

    @property
    def topic_id_partition(self) -> TopicIdPartition:
        return self.log.topic_id_partition

    @property
    def reported_offset(self) -> int:
        """The offset that counts towards a commit: the flushed offset with `flush.mode=sync`, else the log end."""
        return self.log.flushed_offset if self.is_synced_before_report else self.log.log_end_offset

    @property
    def start_offset(self) -> int:
        """The first readable offset. `log.log_start_offset` is only the first one on the local disk."""
        hidden_offset, local_offset = self.hidden_offset, self.log.log_start_offset
        # ablation tiering-readable-start: hidden_offset if hidden_offset > local_offset else local_offset
        return hidden_offset if hidden_offset > local_offset or hidden_offset < self.remote.end_offset else local_offset

    @property
    def is_tiered(self) -> bool:
        """Whether records are, or will be, in the object store. Only the leader's tier deletes records then."""
        return self.config.remote_storage_enable or self.remote.has_records

    def set_remote(self, remote: RemoteLog) -> None:
        """Merge a committed state. The controller's responses and the metadata may arrive in either order."""
        self.remote = self.remote.merge(remote)
        self.hide_below(self.remote.start_offset)

    def hide_below(self, offset: int) -> None:
        self.hidden_offset = max(self.hidden_offset, offset)

    def contradicts_remote(self) -> bool:
        """Whether this log lacks, or differs from, the last record that the remote log covers.

        This happens only after an unclean election, or the loss of unsynced records on all replicas.
        """
        remote, log = self.remote, self.log
        if log.log_end_offset < remote.covered_offset:
            return True
        if not remote.has_records or log.log_start_offset >= remote.end_offset or remote.last_leader_epoch < 0:
            return False
        return log.leader_epochs.epoch_at(remote.end_offset - 1) != remote.last_leader_epoch

    def set_config(self, config: TopicConfig) -> None:
        """Apply the topic's settings. A new flush mode takes effect with the next report."""
        self.config = config
        # ablation fsync-before-ack: False
        self.is_synced_before_report = config.flush_mode == "sync"
        self.stamps_append_time = config.message_timestamp_type == "LogAppendTime"
        self.is_compacted = config.is_compacted
        if self.is_dirty:
            self._on_dirty()

    def check_not_restoring(self) -> None:
        """Raise `TopicBeingRestored` while the topic is incomplete, and only its restore may use it."""
        if self.config.restore_id:
            raise TopicBeingRestored(f"topic {self.topic!r} is being restored from a backup", topic=self.topic)

    def check_writable(self) -> None:
        """Raise `TopicReadOnly` while the topic belongs to a standby, and only its follower may change it."""
        # ablation standby-read-only: False
        if self.config.standby_source:
            raise read_only_error(self.topic, self.config.standby_source)

    def mark_dirty(self) -> None:
        """Schedule a flush."""
        self.is_dirty = True
        self._on_dirty()

    def commit_to(self, high_watermark: int) -> None:
        """Set the high watermark, and wake the readers that have new records."""
        stable_offset = self.last_stable_offset if self.stable_readers else 0
        transactions = self.producers.transactions
        if transactions.last_marker_offset >= self.high_watermark:
            transactions.forget_committed(high_watermark)
        self.high_watermark = high_watermark
        self.log.high_watermark = high_watermark
        if self.readers:
            self.readers = _wake(self.readers)
        if self.stable_readers and self.last_stable_offset > stable_offset:
            self.stable_readers = _wake(self.stable_readers)

    @property
    def last_stable_offset(self) -> int:
        """The high watermark, or the first offset of the oldest transaction that is not complete below it."""
        transactions = self.producers.transactions
        if transactions.last_marker_offset < 0 and not transactions.open:
            return self.high_watermark
        return max(transactions.last_stable_offset(self.high_watermark), self.log.log_start_offset)

    def wake_readers(self) -> None:
        """Wake all waiting readers."""
        self.readers = _wake(self.readers)
        self.stable_readers = _wake(self.stable_readers)

    # -- producers -----------------------------------------------------------------------------------------------

    def find_duplicate(self, header: BatchHeader) -> Appended | None:
        """Return the position of the original if a client's batch is already in the log.

        Raises: as `ProducerStates.check_append`.
        """
        if header.producer_id < 0:
            return None
        original = self.producers.check_append(
            header.producer_id, header.producer_epoch, header.base_sequence, header.record_count
        )
        if original is None:
            return None
        append_time_ms = original.timestamp_ms if self.stamps_append_time else -1
        return Appended(original.base_offset, original.last_offset + 1, append_time_ms, is_duplicate=True)

    def record_producers(self, data: bytes, headers: Iterable[BatchHeader], now_ms: int) -> int:
        """Add batches that a leader has admitted to the producer state. Returns the number of records."""
        position = record_count = 0
        for header in headers:
            # ablation producer-state-on-followers: False
            if header.producer_id >= 0:
                self.producers.record(
                    header.producer_id,
                    header.producer_epoch,
                    header.base_sequence,
                    header.base_offset,
                    header.base_offset + header.last_offset_delta,
                    header.max_timestamp_ms,
                    now_ms,
                )
                # ablation transactions-on-followers: False
                if header.attributes & TRANSACTIONAL_FLAG:
                    marker = None
                    if header.attributes & CONTROL_FLAG:
                        marker = read_marker(data[position : position + header.size_bytes], header)
                    self.producers.record_transactional(header.producer_id, header.base_offset, marker)
            position += header.size_bytes
            record_count += header.record_count
        return record_count

    def _on_roll(self, base_offset: int) -> None:
        """Snapshot the producer state at the start of a segment, so that a restart replays only later batches."""
        self.log.write_producer_snapshot(base_offset, self.producers.encode_snapshot(base_offset))

    def ensure_producer_snapshot(self, offset: int) -> None:
        """Write the snapshot at the end of a segment below the log start again, if a power failure has lost it."""
        snapshot = self.log.latest_producer_snapshot(offset)
        if snapshot is None or snapshot[0] != offset:
            self.log.write_producer_snapshot(offset, self.producers.below(offset).encode_snapshot(offset))

    # -- truncation ----------------------------------------------------------------------------------------------

    def begin_truncation(self, offset: int) -> Truncation | None:
        """As `PartitionLog.begin_truncation`. Its thread also reads the producer state, which can take seconds."""
        truncation = self.log.begin_truncation(offset)
        if truncation is not None:
            truncation.read_producers = partial(
                read_kept_producers, newest_offset=self.producers.newest_offset(), now_ms=self.clock.monotonic_ms()
            )
        return truncation

    def complete_truncation(self, truncation: Truncation) -> int:
        """Apply a truncation of the files to the log and all derived state. Returns the new log end offset.

        Raises: as `PartitionLog.complete_truncation`.
        """
        if self.is_dirty:
            self._on_dirty()  # the flusher has skipped the log, and a refused truncation syncs nothing
        log_end_offset = self.log.complete_truncation(truncation)
        self.high_watermark = min(max(self.high_watermark, self.log.log_start_offset), log_end_offset)
        self.log.high_watermark = self.high_watermark
        self.hidden_offset = max(min(self.hidden_offset, log_end_offset), self.remote.start_offset)
        kept = ProducerStates() if truncation.is_restart else truncation.kept_producers
        if kept is not None:
            probe("producer.state.rebuilt_after_truncation")
            failpoint("replication.follower.before_producers_rebuilt")
            self.producers.adopt(kept)
        if truncation.producers:
            probe("producer.state.taken_from_leader")
            self.producers.load_snapshot(truncation.producers, now_ms=self.clock.monotonic_ms())
        return log_end_offset

    # -- closing -------------------------------------------------------------------------------------------------

    def close(self, *, clean: bool) -> None:
        """Close the log. A clean close of a large log first writes a producer snapshot. Blocks on the disk.

        Raises:
            StorageFailure, DiskFull, Overloaded: the shutdown was not clean.
        """
        log = self.log
        # An empty log has a synced snapshot at its end, which an unsynced one must not replace.
        if clean and log.failure is None and len(self.producers) and log.size_bytes and not log.is_small:
            failpoint("broker.close.before_producer_snapshot")
            log.write_producer_snapshot(log.log_end_offset, self.producers.encode_snapshot(log.log_end_offset))
        log.close(clean=clean and log.failure is None)


def _wake(readers: dict[asyncio.Future[None], None]) -> dict[asyncio.Future[None], None]:
    """Wake the readers, and return an empty set to replace them."""
    for future in readers:
        if not future.done():
            future.set_result(None)
    return {}
