"""The records of one hosted partition on disk, from `log_start_offset` to `log_end_offset`.

Invariants:
    log_start_offset <= log_end_offset, flushed_offset <= log_end_offset; segments are contiguous, the last is active.
    Offsets and leader epochs of appended batches never decrease; batches are stored exactly as given.
    After a failed write or sync, nothing is ever written again (KAFKA-10778), and the whole log directory stops.
    A partition without data has no directory; the first append creates it, unless a thread just did.

Threads: `append`, `read_tail`, `prepare_flush`, `complete_flush` and everything that changes the log must run on the
owner's thread (the event loop). `read`, `offset_for_timestamp`, `newest_timestamp`, `headers_from`,
`PendingFlush.run` and `TruncationGroup.run` may run concurrently on any thread. Methods that say that they block are
not for an event loop. Source: Kafka's UnifiedLog, without its recovery rule.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial

from logcluster.core.replication.append_times import AppendTimes
from logcluster.model.disk_space_level import NO_INODES
from logcluster.model.epochs import EpochEnd, LeaderEpochHistory
from logcluster.model.errors import DiskFull, LogClusterError, Overloaded, ShuttingDown
from logcluster.model.ids import TopicId, TopicIdPartition, TopicPartition
from logcluster.model.invariants import InvariantViolation, invariant
from logcluster.model.probes import probe
from logcluster.record.batch import BatchHeader
from logcluster.record.header import TRANSACTIONAL_FLAG
from logcluster.record.timestamp_search import TimestampOffset
from logcluster.runtime.failpoints import failpoint
from logcluster.storage.batch_scan import LogRead, whole_batches
from logcluster.storage.checkpoints import PartitionMetadata
from logcluster.storage.compaction import LogCompaction
from logcluster.storage.disk_space import DiskSpace, is_disk_full
from logcluster.storage.exhaustion import is_exhausted, refusal
from logcluster.storage.filesystem import Filesystem, join
from logcluster.storage.fillers import FILLED_OFFSETS_MAX, with_fillers
from logcluster.storage.log_config import LogConfig
from logcluster.storage.log_files import LogFiles
from logcluster.storage.log_flush import PendingFlush
from logcluster.storage.log_health import LogHealth, out_of_range, storage_failure
from logcluster.storage.log_history import LogHistory
from logcluster.storage.log_reader import LogReader
from logcluster.storage.log_retention import DeletedSegment, Release, count_deletable, must_roll
from logcluster.storage.log_truncation import Truncation, TruncationGroup
from logcluster.storage.producer_snapshots import ProducerSnapshots
from logcluster.storage.recovery import LogRecovery, RecoveredLog, RecoveryContext
from logcluster.storage.segment import Segment
from logcluster.storage.tail_cache import LogTail, TailCache
from logcluster.storage.transaction_lookup import TransactionLookup


class PartitionLog:
    """The log of one partition, created by `open`.

    The owner may set `config`, `high_watermark` (kept only for the checkpoint) and `on_roll(base_offset)`, which is
    called before the first batch of a new segment. `compaction` starts compaction passes, and `files` creates the first
    file.
    """

    def __init__(
        self,
        filesystem: Filesystem,
        log_directory: str,
        recovered: RecoveredLog,
        *,
        config: LogConfig,
        tail_cache: TailCache,
        on_failure: Callable[[PartitionLog, LogClusterError], None] | None = None,
        prepare_truncations: Callable[[Sequence[Truncation]], TruncationGroup] = TruncationGroup,
        space: DiskSpace | None = None,
    ) -> None:
        metadata = recovered.metadata
        self.topic_partition: TopicPartition = metadata.topic_partition
        self.topic_id: TopicId = metadata.topic_id
        self.topic_id_partition = TopicIdPartition(metadata.topic_id, metadata.topic_partition.partition)
        self.directory_name = metadata.directory_name
        self.directory = join(log_directory, metadata.directory_name)
        self._config = config
        self.space = space
        """Tracks the free space of the disk; None disables the checks."""
        self.leader_epochs: LeaderEpochHistory = recovered.leader_epochs
        self.log_start_offset = recovered.log_start_offset
        self.log_end_offset = recovered.log_end_offset
        self.flushed_offset = recovered.log_end_offset
        self.high_watermark = recovered.log_start_offset
        self.append_times = AppendTimes()
        """When the records were stored. The log's manager keeps them across restarts."""
        self.on_roll: Callable[[int], None] | None = None
        self._log_directory = log_directory
        self._prepare_truncations = prepare_truncations
        self._health = LogHealth(self.directory, None if on_failure is None else partial(on_failure, self))
        self._history = LogHistory(metadata, recovered.leader_epochs, recovered.described_offset)
        self._history.stale_files |= recovered.stale_files
        self.files = LogFiles(filesystem, (self.directory, log_directory), recovered, self._history)
        self._segments = self.files.segments
        if space is not None and self._segments:
            space.add_log(self.directory)
        self._reader = LogReader(self._segments, self._history, self._health, self.directory)
        self.transactions = TransactionLookup(self._segments, self._history, self._reader)
        self._tail = tail = LogTail(tail_cache, size_bytes_max=config.tail_cache_bytes_max)
        self._snapshots = recovered.snapshots
        self.compaction = LogCompaction(
            filesystem,
            self.directory,
            self.files,
            self._history,
            self._health,
            tail=tail,
            snapshots=self._snapshots,
            times=self.append_times,
        )

    @classmethod
    def open(
        cls,
        filesystem: Filesystem,
        log_directory: str,
        metadata: PartitionMetadata,
        *,
        context: RecoveryContext | None,
        config: LogConfig,
        tail_cache: TailCache,
        on_failure: Callable[[PartitionLog, LogClusterError], None] | None = None,
        prepare_truncations: Callable[[Sequence[Truncation]], TruncationGroup] = TruncationGroup,
        space: DiskSpace | None = None,
    ) -> PartitionLog:
        """Open the partition's directory, or prepare a log that has none yet, as is known when `context` is None.

        Raises:
            CorruptLog: stored data is damaged; the replica must go offline.
            StorageFailure: the disk failed.
        """
        directory = join(log_directory, metadata.directory_name)
        recovered = RecoveredLog(metadata, ProducerSnapshots(filesystem, directory))
        if context is not None:
            try:
                recovered = LogRecovery(filesystem, directory, metadata, context=context, config=config).run()
            except OSError as error:
                raise storage_failure(error, directory) from error
        return cls(
            filesystem,
            log_directory,
            recovered,
            config=config,
            tail_cache=tail_cache,
            on_failure=on_failure,
            prepare_truncations=prepare_truncations,
            space=space,
        )

    # -- state ------------------------------------------------------------------------------------------------------

    @property
    def config(self) -> LogConfig:
        """The current settings. A log that is found on disk has the defaults until its topic is known."""
        return self._config

    @config.setter
    def config(self, config: LogConfig) -> None:
        self._config = config
        self._tail.size_bytes_max = config.tail_cache_bytes_max  # a larger tail shrinks at the next append

    @property
    def size_bytes(self) -> int:
        """The size of all segments, without preallocated space."""
        return self._segments.size_bytes

    @property
    def segment_count(self) -> int:
        return len(self._segments)

    @property
    def is_small(self) -> bool:
        """Whether a full scan at startup is cheaper than writing the files at shutdown that would avoid it."""
        return self._segments.is_small and self.log_start_offset == 0

    @property
    def failure(self) -> LogClusterError | None:
        """Why the log cannot be used any more, or None."""
        return self._health.failure

    @property
    def is_dirty(self) -> bool:
        """Whether there is something to sync."""
        return self.flushed_offset < self.log_end_offset

    @property
    def recovery_point(self) -> int:
        """The checkpoint offset. Records below it are synced, have stored epochs and are never truncated."""
        return min(self.flushed_offset, max(self.high_watermark, self.log_start_offset), self._history.described_offset)

    @property
    def is_held_back(self) -> bool:
        """Whether writing the leader epochs would advance the recovery point."""
        return self._history.described_offset == self.recovery_point < min(self.flushed_offset, self.high_watermark)

    @property
    def has_new_names(self) -> bool:
        """Whether the next flush has to sync directories, too."""
        return self.files.has_new_names

    def end_offset_for_epoch(self, leader_epoch: int) -> EpochEnd | None:
        """Where `leader_epoch`, or the largest known one below it, ends; None when no epoch is known."""
        return self.leader_epochs.end_offset_for(leader_epoch, self.log_end_offset)

    def start_offset_for_epoch(self, leader_epoch: int) -> int:
        """Where the records of this and later epochs begin. If that is only in the object store, the local start."""
        end = self.end_offset_for_epoch(leader_epoch - 1)
        return self.log_start_offset if end is None else end.end_offset

    def fail(self, error: LogClusterError) -> None:
        """Fail all further operations. The first error is kept. May be called on any thread."""
        self._health.fail(error)

    def check(self) -> None:
        """Check the invariants of this file's docstring.

        Raises: InvariantViolation: one does not hold.
        """
        invariant(
            self.log_start_offset <= self.log_end_offset, "the log start offset must not exceed the log end offset"
        )
        invariant(self.flushed_offset <= self.log_end_offset, "the flushed offset must not exceed the log end offset")
        self._segments.check(log_start_offset=self.log_start_offset, log_end_offset=self.log_end_offset)
        self._history.check(log_end_offset=self.log_end_offset)

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.topic_partition}, [{self.log_start_offset}, {self.log_end_offset}))"

    # -- read -------------------------------------------------------------------------------------------------------

    def read_to_end(self, start_offset: int, size_bytes_max: int) -> bytes:
        """All appends from the one at `start_offset`, if they are in memory and no larger; otherwise, nothing."""
        if self._health.failure is not None or start_offset < self.log_start_offset:
            return b""
        return self._tail.since(start_offset, size_bytes_max)

    def read_tail(self, start_offset: int, *, size_bytes_max: int, end_offset: int) -> LogRead | None:
        """Like `read`, but only from the tail cache. Return None if the offset is not cached; then call `read`.

        Raises: OffsetOutOfRange, as `read`.
        """
        if self._health.failure is not None:
            self._health.check_usable()
        if start_offset >= end_offset or start_offset >= self.log_end_offset:
            self._check_range(start_offset)
            return LogRead(b"", start_offset, True)
        if start_offset < self.log_start_offset:
            self._check_range(start_offset)
        return self._tail.read(start_offset, size_bytes_max=size_bytes_max, end_offset=end_offset)

    def read(self, start_offset: int, *, size_bytes_max: int, end_offset: int) -> LogRead:
        """Return whole batches, from the one that contains `start_offset` up to `end_offset`; on any thread.

        At least one batch is returned, even if it is larger than `size_bytes_max`, when there is one below `end_offset`
        (the high watermark, the last stable offset or the log end). Each batch is verified: its checksum, that its
        offset follows the previous batch, and that its leader epoch matches the epoch history.

        Raises:
            OffsetOutOfRange: `start_offset` is below the log start or above the log end.
            CorruptLog: the bytes on disk are damaged; the log has failed.
            OffsetNotAvailable: the log is being truncated; retry.
        """
        self._health.check_usable()
        self._check_range(start_offset)
        if start_offset >= min(end_offset, self.log_end_offset):
            return LogRead(b"", start_offset, False)
        return self._reader.read(start_offset, size_bytes_max=size_bytes_max, end_offset=end_offset)

    def offset_for_timestamp(
        self, timestamp_ms: int, *, start_offset: int = 0, end_offset: int | None = None, now_ms: int | None = None
    ) -> TimestampOffset | None:
        """Find the first record with at least `timestamp_ms`, below `end_offset`; on any thread.

        Given `now_ms`, the broker's wall clock, a record with a timestamp far in the future does not hide later ones.

        Raises: as `read`.
        """
        self._health.check_usable()
        offsets = self._offsets(start_offset, end_offset)
        return self._reader.find_timestamp(timestamp_ms, offsets, self.append_times, now_ms=now_ms)

    def newest_timestamp(self, *, start_offset: int = 0, end_offset: int | None = None) -> TimestampOffset | None:
        """The first record with the newest timestamp, below `end_offset`; on any thread.

        Raises: as `read`.
        """
        self._health.check_usable()
        return self._reader.find_newest(self._offsets(start_offset, end_offset))

    def headers_from(self, offset: int) -> Iterator[BatchHeader]:
        """Iterate over the headers from the batch that contains `offset`. The log must not be truncated meanwhile.

        Raises: as `read`, while iterating.
        """
        return (header for header, _ in self.transactions.batches_from(max(offset, self.log_start_offset)))

    def _offsets(self, start_offset: int, end_offset: int | None) -> range:
        return range(
            max(start_offset, self.log_start_offset), self.log_end_offset if end_offset is None else end_offset
        )

    def _check_range(self, start_offset: int) -> None:
        if not self.log_start_offset <= start_offset <= self.log_end_offset:
            raise out_of_range(self.topic_partition, start_offset, self.log_start_offset, self.log_end_offset)

    # -- append -----------------------------------------------------------------------------------------------------

    def append(
        self,
        data: bytes,
        headers: Sequence[BatchHeader] | None = None,
        now_ms: int | None = None,
        allow_gap: bool = False,
    ) -> None:
        """Append whole batches that already have their offsets and leader epoch. They can be read at once.

        Args:
            data: the batches. The tail cache keeps a reference, so the caller must not change them.
            headers: the parsed headers of `data`, if the caller has them. The caller verifies the checksums.
            allow_gap: whether an offset may be above the log end, as for followers of compacted logs.
            now_ms: the cluster time, from which the batches age. Without it, they age from their last timestamp.

        Raises:
            DiskFull, Overloaded: nothing was written, and the log remains usable.
            StorageFailure: the disk failed; an unknown part was written, and the log has failed permanently.
            InvariantViolation: offsets or epochs do not continue the log; nothing was written.
        """
        if self._health.failure is not None or self.files.is_truncating:
            self._check_writable()
        if headers is None:
            headers = whole_batches(data)
        end_offset, has_gap = self.log_end_offset, False
        for header in headers:
            if (
                header.base_offset != end_offset
                or header.leader_epoch != self._history.latest_epoch
                or (header.attributes & TRANSACTIONAL_FLAG and end_offset < self._history.transactions_from)
            ):
                self._extend_history(header, end_offset, allow_gap)
                has_gap = has_gap or header.base_offset != end_offset
                end_offset = header.base_offset
            end_offset += header.last_offset_delta + 1
        times = self.append_times
        time_ms = header.max_timestamp_ms if now_ms is None else now_ms
        if end_offset <= times.end_offset:  # a follower that catches up has the leader's times
            time_ms = times.latest_ms(self.log_end_offset, end_offset, time_ms)
        try:
            active, config = self._segments.active, self._config
            if active is None or not active.size_bytes or must_roll(active, config, len(data), end_offset, time_ms):
                active = self._segment_for_append(len(data), end_offset, time_ms)
            if has_gap:
                stored, stored_headers = self._prepare_gaps(data, headers)
            else:
                stored, stored_headers = data, headers
            if not self.files.has_unsynced_active:
                self.files.note_unsynced(active)
            active.append(stored, stored_headers, config, self.space)
            failpoint("storage.log.append.after_write")
        except OSError as error:
            raise self._append_failed(error) from error
        self._tail.append(data, headers[0].base_offset, end_offset)
        times.note(self.log_end_offset, end_offset, time_ms)
        self.log_end_offset = end_offset

    def _check_writable(self) -> None:
        self._health.check_usable()
        invariant(not self.files.is_truncating, "a log must not change during its truncation", directory=self.directory)

    def make_directory(self) -> None:
        """Create the directory ahead of the first append, which is necessary if `files.lacks_name`; on any thread.

        Raises: DiskFull, Overloaded, StorageFailure, as `append`.
        """
        try:
            if self.space is not None and not self.space.has_inodes_for_directory():
                raise self._disk_full()
            self.files.make_directory()
        except OSError as error:
            raise (self._disk_full() if is_disk_full(error) else self._health.step_failed(error)) from error

    def _segment_for_append(self, size_bytes: int, end_offset: int, time_ms: int) -> Segment:
        """Return the active segment, or a new one if there is none or it must roll."""
        active = self._segments.active
        if active is None:
            active = self.files.add_segment(self.log_end_offset)
        elif active.size_bytes:
            active.began_ms = self.append_times.latest_ms(active.base_offset, active.base_offset + 1, time_ms)
            if not must_roll(active, self._config, size_bytes, end_offset, time_ms):
                return active
            active = self._roll(active)
        active.began_ms = time_ms
        if self.space is not None:
            self.space.note_segment(self.directory)
        return active

    def _prepare_gaps(self, data: bytes, headers: Sequence[BatchHeader]) -> tuple[bytes, Sequence[BatchHeader]]:
        """Return what to store for an append that skips offsets."""
        probe("storage.log.gap")
        end_offset = headers[-1].next_offset
        # ablation fillers-of-appends: True
        if end_offset - self.log_end_offset > FILLED_OFFSETS_MAX:
            self.files.allow_gaps(end_offset)
            return data, headers
        self.files.allow_gaps(0)
        return with_fillers(data, headers, self.log_end_offset)

    def _extend_history(self, header: BatchHeader, expected_offset: int, allow_gap: bool) -> None:
        if header.attributes & TRANSACTIONAL_FLAG and header.base_offset < self._history.transactions_from:
            self.files.expect_transactions(header.base_offset)
        if header.base_offset != expected_offset and (header.base_offset < expected_offset or not allow_gap):
            raise InvariantViolation(
                "an append must continue at the log end offset",
                base_offset=header.base_offset,
                expected=expected_offset,
            )
        if header.leader_epoch != self._history.latest_epoch:
            self._history.assign(header.leader_epoch, header.base_offset)

    def _append_failed(self, error: OSError) -> LogClusterError:
        """Return the error of a failed append.

        A lack of space, descriptors or memory does not fail the log if no part of the batch remains, because then none
        was synced or counted.
        """
        active = self._segments.active
        is_undone = active is None or active.next_offset == self.log_end_offset
        if not (is_undone and (is_disk_full(error) or is_exhausted(error))):
            return self._health.disk_failed(error)
        probe("storage.append.undone")
        self._history.truncate_from_end(self.log_end_offset + 1)
        if is_exhausted(error):
            return refusal(error, self.directory)
        return self._disk_full()

    def _disk_full(self) -> DiskFull:
        cause = NO_INODES if self.space is not None and self.space.lacks_inodes else ""
        return DiskFull(f"the disk of {self._log_directory} is full{cause}", path=self._log_directory)

    def assign_leader_epoch(self, leader_epoch: int) -> None:
        """Record that `leader_epoch` starts at the log end offset, before any record is written in it."""
        self._check_writable()
        self._history.assign(leader_epoch, self.log_end_offset)

    def _roll(self, active: Segment) -> Segment:
        self.files.close_active(active)
        self.append_times.close_period()
        failpoint("storage.log.roll.before_create")
        segment = self.files.add_segment(self.log_end_offset)
        probe("storage.segment.rolled")
        failpoint("storage.log.roll.before_snapshot")
        if self.on_roll is not None:
            with suppress(Overloaded):  # a restart then replays from an older snapshot
                self.on_roll(segment.base_offset)
        return segment

    # -- flush ------------------------------------------------------------------------------------------------------

    def prepare_flush(self, *, with_epochs: bool = False) -> PendingFlush | None:
        """Return the flush that makes all appends durable; None if they are, or during another flush or a truncation.

        `with_epochs` also writes the leader epochs and indexes, which only the checkpoint and compaction need.
        The caller runs `PendingFlush.run` on a thread, and then calls `complete_flush`, even after a failure.
        """
        if self._health.failure is not None:
            self._health.check_usable()
        is_needed = self.flushed_offset < self.log_end_offset or (
            with_epochs and (self.is_held_back or self.files.has_unindexed)
        )
        if self.files.in_flight is not None or self.files.is_truncating or not is_needed:
            return None
        return self.files.begin_flush(
            target_offset=self.log_end_offset,
            with_epochs=with_epochs,
            on_error=self._health.disk_failed,
            is_abandoned=lambda: self._health.failure is not None,
        )

    def complete_flush(self, pending: PendingFlush) -> int:
        """Finish a flush, and return `flushed_offset`, which advances only if `run` succeeded."""
        self.files.end_flush(pending)
        if not pending.is_postponed:
            self.mark_flushed(pending.target_offset, pending.generation)
        return self.flushed_offset

    def unflushed(self, size_bytes_max: int) -> bytes:
        """The unflushed end of the active segment, for the journal. Empty if the log needs a flush of its own."""
        if self.flushed_offset <= self.files.unjournaled_offset or self._health.failure is not None:
            return b""
        return self._tail.since(self.flushed_offset, size_bytes_max)

    def mark_flushed(self, offset: int, cut_count: int) -> None:
        """Record that everything below `offset` is durable, unless the log was truncated since `cut_count`."""
        # ablation round-cut-count: False
        if cut_count != self.files.cut_count:
            probe("storage.flush.overtaken_by_truncation")
        elif offset > self.flushed_offset and self._health.failure is None:
            self.flushed_offset = offset

    def flush(self) -> int:
        """Flush synchronously, including the leader epochs; blocks.

        Raises: as `PendingFlush.run`.
        """
        pending = self.prepare_flush(with_epochs=True)
        if pending is not None:
            try:
                pending.run()
            finally:
                self.complete_flush(pending)
        return self.flushed_offset

    # -- truncation -------------------------------------------------------------------------------------------------

    def begin_truncation(self, offset: int) -> Truncation | None:
        """Start to remove every batch with records at or above `offset`. Return None if there is none.

        An offset below the log start empties the log, and so does one inside the batch that holds the log start, which
        then stays where it is. The caller runs the truncation in a `TruncationGroup`, and then calls
        `complete_truncation`, even after a failure.
        """
        self._check_writable()
        if offset >= self.log_end_offset:
            return None
        return self._begin_truncation(offset, is_restart=offset < self.log_start_offset, producers=b"")

    def begin_restart(self, offset: int, producers: bytes = b"") -> Truncation:
        """Like `begin_truncation`, but remove all records, so that the log starts and ends at `offset`.

        Args:
            producers: the snapshot of the producer state below `offset`, if there is any.
        """
        self._check_writable()
        return self._begin_truncation(offset, is_restart=True, producers=producers)

    def _begin_truncation(self, offset: int, *, is_restart: bool, producers: bytes) -> Truncation:
        _ = self.compaction.clean_offset  # loaded now, or a later load could overwrite what the thread has lowered
        self.files.begin_truncation()
        return Truncation(
            key=self.topic_id_partition,
            directory=self.directory,
            offset=offset,
            is_restart=is_restart,
            producers=producers,
            log_start_offset=self.log_start_offset,
            config=self._config,
            files=self.files,
            history=self._history,
            health=self._health,
            snapshots=self._snapshots,
            compaction=self.compaction,
        )

    def complete_truncation(self, truncation: Truncation) -> int:
        """Apply a finished truncation to the state in memory, and return the new log end offset.

        Raises:
            CorruptLog: the data that had to be scanned is damaged; nothing was truncated, and the log has failed.
            DiskFull, Overloaded: space, descriptors or memory have run out; nothing was truncated.
            StorageFailure: the disk failed; the log has failed permanently.
        """
        try:
            truncation.check_durable()
            assert truncation.last is not None
            self.files.adopt_truncation(truncation.last, is_restart=truncation.is_restart)
            self.log_end_offset = self.flushed_offset = end = truncation.offset
            self.high_watermark = min(self.high_watermark, end)
            if truncation.is_restart:
                self.log_start_offset = end
                self._tail.clear()
            self._tail.truncate_to(end)
            self._history.settle(truncation.kept_offset)
            self.append_times.truncate(truncation.kept_offset)
            return end
        finally:
            self.files.end_truncation(self.log_end_offset)

    def truncate_to(self, offset: int) -> int:
        """Truncate synchronously; blocks. Raises: as `complete_truncation`."""
        truncation = self.begin_truncation(offset)
        return self.log_end_offset if truncation is None else self._truncate_now(truncation)

    def truncate_fully_and_start_at(self, offset: int, producers: bytes = b"") -> None:
        """Empty the log synchronously, and continue at `offset`; blocks. Raises: as `complete_truncation`."""
        self._truncate_now(self.begin_restart(offset, producers))

    def _truncate_now(self, truncation: Truncation) -> int:
        invariant(self.files.in_flight is None, "a log must not be truncated during a flush", log=repr(self))
        group = self._prepare_truncations([truncation])
        group.run()
        group.end()
        return self.complete_truncation(truncation)

    # -- retention --------------------------------------------------------------------------------------------------

    def advance_log_start(self, offset: int) -> bool:
        """Raise the log start offset, and return whether it moved. The next retention pass deletes the segments.

        Raises: OffsetOutOfRange: `offset` is above the log end.
        """
        self._check_writable()
        if offset <= self.log_start_offset:
            return False
        if offset > self.log_end_offset:
            self._check_range(offset)
        self.log_start_offset = offset
        self._tail.drop_below(offset)
        self._history.truncate_from_start(offset)
        return True

    def apply_retention(
        self,
        now_ms: int,
        *,
        high_watermark: int,
        retention_ms: int | None,
        retention_bytes: int | None,
        release: Release | None = None,
        only_hide: bool = False,
    ) -> list[DeletedSegment]:
        """Delete the oldest segments that `count_deletable` selects. Their files are only renamed; see `take_trash`.

        With `only_hide`, the segments are closed and the log start moves past them. A later call deletes them.

        Raises: StorageFailure: the disk failed; the log has failed permanently.
        """
        self._health.check_usable()
        if self.files.is_truncating:
            return []
        segments = self._segments.segments
        count = self._health.attempt(
            lambda: count_deletable(
                segments,
                self.append_times,
                now_ms=now_ms,
                high_watermark=high_watermark,
                log_start_offset=self.log_start_offset,
                retention_ms=retention_ms,
                retention_bytes=retention_bytes,
                release=release,
            )
        )
        if count == 0:
            return []
        deletable = segments[:count]
        if only_hide:
            self.advance_log_start(deletable[-1].next_offset)
            self.close_hidden_segments(high_watermark)
            return []

        def delete() -> None:
            probe("storage.retention.deleted_segments")
            self.files.remove_oldest(deletable)
            self.advance_log_start(deletable[-1].next_offset)
            self._snapshots.remove_below(deletable[-1].next_offset)

        with self._segments.changing_files():
            if count == len(segments):
                self._health.attempt(lambda: self._roll_for_retention(segments[-1]))
            self._health.on_disk(delete)
        return [DeletedSegment(segment.base_offset, segment.next_offset, segment.size_bytes) for segment in deletable]

    def close_hidden_segments(self, high_watermark: int) -> int | None:
        """Close the segments that lie wholly below the log start, and return their end; None if there are none.

        Raises: as `apply_retention`.
        """
        self._health.check_usable()
        segments, limit = self._segments.segments, min(high_watermark, self.log_start_offset)
        last = next((one for one in reversed(segments) if one.size_bytes and one.next_offset <= limit), None)
        if last is None or self.files.is_truncating:
            return None
        if last is segments[-1]:
            with self._segments.changing_files():
                self._health.attempt(lambda: self._roll_for_retention(last))
        return last.next_offset

    def close_active_segment(self) -> None:
        """Roll the active segment, unless it is empty or there is no space or descriptor for another file.

        Raises: StorageFailure, as `append`.
        """
        self._health.check_usable()
        active = self._segments.active
        if active is not None and active.size_bytes and not self.files.is_truncating:
            try:
                self._roll(active)
            except OSError as error:
                if not (is_disk_full(error) or is_exhausted(error)):
                    raise self._health.disk_failed(error) from error

    def _roll_for_retention(self, active: Segment) -> None:
        probe("storage.retention.rolled_active")
        self._roll(active)

    def take_trash(self) -> list[str]:
        """Return the paths of the files that were renamed for deletion. The caller must remove them."""
        return self.files.take_trash()

    # -- producer snapshots -----------------------------------------------------------------------------------------

    def write_producer_snapshot(self, offset: int, payload: bytes) -> None:
        """Store the producer state of the batches below `offset`. Skipped if the log has no data or the disk is full.

        Raises: as `apply_retention`.
        """
        self._health.check_usable()
        if self._segments.segments:
            self._health.attempt(lambda: self._snapshots.write(offset, payload))

    def sync_producer_snapshot(self, offset: int) -> None:
        """Make the snapshot at an offset durable. Blocks; on any thread. Raises as `write_producer_snapshot`."""
        self._health.attempt(lambda: self._snapshots.sync(offset))

    def latest_producer_snapshot(self, offset_max: int | None = None) -> tuple[int, bytes] | None:
        """The newest valid snapshot at or below `offset_max` (default: the log end), with its offset."""
        self._health.check_usable()
        limit = self.log_end_offset if offset_max is None else offset_max
        return self._health.attempt(lambda: self._snapshots.latest(limit))

    def producer_snapshot_offsets(self) -> list[int]:
        """Offsets of all snapshots, ascending."""
        return self._health.on_disk(self._snapshots.offsets)

    # -- end --------------------------------------------------------------------------------------------------------

    def close(self, *, clean: bool) -> None:
        """Close the log; idempotent; blocks. With `clean`, first write what a restart needs (`LogFiles.finish`).

        Raises: StorageFailure, DiskFull, Overloaded: the shutdown was not clean.
        """
        if isinstance(self._health.failure, ShuttingDown):
            return
        try:
            if clean:
                self._health.check_usable()
                invariant(self.files.in_flight is None, "a log must not be closed during a flush", log=repr(self))
                with self.files.sync_lock:
                    self._health.attempt(partial(self.files.finish, is_small=self.is_small))
                self.flushed_offset = self.log_end_offset
        finally:
            self.files.close()
            if self.space is not None:
                self.space.remove_log(self.directory)
            self._tail.clear()
            if self._health.failure is None:
                self._health.failure = ShuttingDown(f"the log of {self.topic_partition} is closed")
