"""Changes the files of one log, and tracks which changes are not durable yet.

Only this module adds, closes, truncates and removes the segments in the log's `SegmentSet`. The log itself interprets
offsets and epochs. Methods run on the owner's thread, and never sync, unless they say otherwise. Failures raise
`OSError`.
"""

from __future__ import annotations

import contextlib
import threading
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final

from logcluster.model.errors import DiskFull, LogClusterError
from logcluster.model.invariants import invariant
from logcluster.model.probes import probe
from logcluster.runtime.failpoints import failpoint
from logcluster.storage.batch_scan import OFFSET_MAX
from logcluster.storage.checkpoints import (
    ABBREVIATION_MARK,
    LEADER_EPOCHS_FILE,
    PARTITION_METADATA_FILE,
    TEMPORARY_SUFFIX,
    write_checked,
    write_checked_files,
)
from logcluster.storage.disk_space import DiskSpace, is_disk_full
from logcluster.storage.filesystem import File, Filesystem, join
from logcluster.storage.first_segment import FirstSegment
from logcluster.storage.log_config import LogConfig
from logcluster.storage.log_flush import PendingFlush
from logcluster.storage.log_history import HISTORY_FILES, LogHistory
from logcluster.storage.long_names import note_topic_name
from logcluster.storage.merging import remove_merge_note, write_merge_note
from logcluster.storage.offset_markers import GAPS, START, move_marker
from logcluster.storage.recovery import RecoveredLog
from logcluster.storage.segment import Segment
from logcluster.storage.segment_set import SegmentSet, segment_for

_REPLACED_SUFFIX: Final = ".replaced" + TEMPORARY_SUFFIX


class LogFiles:
    """The segments of a log, the small files beside them, and at most one flush or truncation in progress.

    Args:
        directories: the partition's directory and its parent.
        recovered: the result of recovery.
        history: stored in the small files.

    Attributes:
        segments: the log's segments.
        has_unsynced_active: whether the active segment has unsynced bytes; lets an append check a single flag.
        has_new_names: whether files or directories were created whose names are not durable yet.
        in_flight: the flush in progress.
        is_truncating: whether a truncation has begun and is not complete. It owns the files meanwhile.
        lacks_name: whether `make_directory` has to sync, and so must be called on a thread before the first append.
        cut_count: changes when a truncation begins, and when it ends.
        unjournaled_offset: the batch at this offset needs a flush of its own, because more than its bytes must become
            durable, such as the name of a new segment.
        sync_lock: held by the thread that runs a flush, until any failure is reported.
    """

    __slots__ = (
        "_after_flush",
        "_directories",
        "_filesystem",
        "_finished",
        "_first_segment",
        "_gaps_end_offset",
        "_history",
        "_marked_offset",
        "_merged",
        "_merging",
        "_metadata",
        "_trash",
        "_unindexed",
        "_unplaced",
        "_unsynced",
        "cut_count",
        "has_new_names",
        "has_unsynced_active",
        "in_flight",
        "is_truncating",
        "lacks_name",
        "segments",
        "sync_lock",
        "unjournaled_offset",
    )

    def __init__(
        self,
        filesystem: Filesystem,
        directories: tuple[str, str],
        recovered: RecoveredLog,
        history: LogHistory,
    ) -> None:
        self.segments = SegmentSet(recovered.segments)
        self._finished = self.segments.segments if recovered.is_finished else None
        """What `finish` has left and nobody has changed since."""
        self.has_unsynced_active = False
        self.in_flight: PendingFlush | None = None
        self._after_flush: Callable[[], None] | None = None
        self.is_truncating = False
        self.lacks_name = ABBREVIATION_MARK in recovered.metadata.directory_name and not recovered.segments
        self.cut_count = 0
        self.unjournaled_offset = recovered.log_end_offset if recovered.stale_files else -1
        self.sync_lock = threading.Lock()
        self._filesystem = filesystem
        self._directories = directories
        self._history = history
        self._metadata = recovered.metadata
        self._marked_offset = recovered.marked_offset
        self._gaps_end_offset = recovered.gaps_end_offset
        self._unsynced: dict[int, Segment] = {}
        self._unindexed: list[Segment] = []
        self.has_new_names = False
        self._trash: deque[str] = deque()
        self._first_segment: FirstSegment | None = None
        """Being made, or made, and not taken yet."""
        self._merged: tuple[Segment, ...] = ()
        """Segments whose batches a newer one holds, and whose files are still there."""
        self._unplaced: tuple[int, int] | None = None
        """The base offset and the size of a segment whose index waits under another name for the outcome of a swap."""
        self._merging = threading.RLock()

    # -- write ------------------------------------------------------------------------------------------------------

    @property
    def is_there(self) -> bool:
        """Whether an append finds a file to write to, and need not make one."""
        first = self._first_segment
        return self.segments.active is not None or self.is_truncating or (first is not None and first.is_made)

    def prepare_first_segment(self, base_offset: int, config: LogConfig, space: DiskSpace | None) -> FirstSegment:
        """Have the first segment made on a thread; `add_segment` takes it, or makes one itself."""
        if self._first_segment is None:
            reserved_bytes = min(config.preallocate_bytes_min, config.segment_bytes) if config.preallocate else 0
            if reserved_bytes and space is not None and not space.may_reserve(reserved_bytes):
                reserved_bytes = 0
            self._first_segment = FirstSegment(partial(self._create_first, base_offset), reserved_bytes=reserved_bytes)
        return self._first_segment

    def make_directory(self) -> None:
        """Create the partition's directory, unless it exists; on any thread."""
        self._filesystem.make_dir(self._directories[0])
        failpoint("storage.log.create.after_make_dir")
        if self.lacks_name:
            note_topic_name(self._filesystem, self._directories[0], self._metadata)
            self.lacks_name = False

    def _create_first(self, base_offset: int) -> Segment:
        self.make_directory()
        self._mark_start(base_offset)
        return self._create_segment(base_offset)

    def _mark_start(self, offset: int) -> None:
        move_marker(self._filesystem, self._directories[0], START, self._marked_offset, offset)
        self._marked_offset = offset

    def _mark_gaps_end(self, offset: int) -> None:
        move_marker(self._filesystem, self._directories[0], GAPS, self._gaps_end_offset, offset)
        self._gaps_end_offset = offset

    def _create_segment(self, base_offset: int) -> Segment:
        segment = Segment(self._filesystem, self._directories[0], base_offset)
        segment.open_for_append(create=True)
        failpoint("storage.log.create_segment.after_create")
        return segment

    def _take_first(self, base_offset: int) -> Segment | None:
        """What a thread has made, if it begins where the log does now."""
        prepared, self._first_segment = self._first_segment, None
        segment = None if prepared is None else prepared.take()
        if segment is None or segment.base_offset == base_offset:
            return segment
        probe("storage.first_segment.elsewhere")
        segment.close_file()
        self._filesystem.remove(segment.path)
        return None

    def first_segment(self, base_offset: int) -> Segment:
        """The file with which an empty log begins; on any thread."""
        return self._take_first(base_offset) or self._create_first(base_offset)

    def add_segment(self, base_offset: int) -> Segment:
        """Begin a new active segment."""
        if self.segments:
            segment = self._create_segment(base_offset)
        else:
            segment = self.first_segment(base_offset)
            self._history.stale_files |= dict.fromkeys(HISTORY_FILES)
        self._activate(segment)
        self.has_new_names = True
        # ablation unjournaled-names: 0
        self.unjournaled_offset = base_offset
        self.note_unsynced(segment)
        return segment

    def _activate(self, segment: Segment) -> None:
        segment.has_gaps = self._history.has_gaps
        segment.has_transactions = self._history.transactions_from < OFFSET_MAX
        self.segments.replace((), (segment,))

    def note_unsynced(self, active: Segment) -> None:
        """The active segment is about to be written."""
        active.open_for_append()  # or `begin_flush` would have to, and could fail
        self.has_unsynced_active = True
        self._finished = None
        self._unsynced[active.base_offset] = active

    def allow_gaps(self, end_offset: int) -> None:
        """From now on the log may have gaps, without fillers only below `end_offset`. It must have a segment."""
        # The journal copies appends from memory, where they have no fillers.
        # ablation unjournaled-gap: skip
        self.unjournaled_offset = self.segments.segments[-1].next_offset
        if end_offset <= self._gaps_end_offset and self._history.has_gaps:
            return
        self._mark_gaps_end(max(end_offset, self._gaps_end_offset))
        # ablation gaps-marker-sync: skip
        self.has_new_names = True
        if not self._history.has_gaps:
            self._history.allow_gaps()
            for segment in self.segments.segments:
                segment.has_gaps = True

    def expect_transactions(self, offset: int) -> None:
        """From `offset` on, which is about to be appended, batches may belong to transactions."""
        probe("storage.log.first_transaction")
        self._history.expect_transactions(offset)
        # ablation unjournaled-transaction: skip
        self.unjournaled_offset = offset
        if self.segments.active is not None:
            self.segments.active.has_transactions = True

    def close_active(self, active: Segment) -> None:
        """Nothing more is appended to `active`; its index is written with the next flush."""
        failpoint("storage.log.roll.before_trim")
        active.trim()
        self._unsynced[active.base_offset] = active
        if active not in self._unindexed:  # a roll that was refused is repeated
            self._unindexed.append(active)

    # -- flush ------------------------------------------------------------------------------------------------------

    def begin_flush(
        self,
        *,
        target_offset: int,
        with_epochs: bool,
        on_error: Callable[[OSError], LogClusterError],
        is_abandoned: Callable[[], bool],
    ) -> PendingFlush:
        """Hand over everything that is not on the disk yet."""
        segments = list(self._unsynced.values())
        self._unsynced = {}
        self.has_unsynced_active = False
        pending = PendingFlush(
            filesystem=self._filesystem,
            directory=self._directories[0],
            target_offset=target_offset,
            generation=self.cut_count,
            files=[segment.open_for_append() for segment in segments],
            segments=segments,
            on_error=on_error,
            is_abandoned=is_abandoned,
            sync_lock=self.sync_lock,
        )
        if self._unindexed:
            pending.closed_segments, self._unindexed = self._unindexed, []
        if self._history.stale_files:
            pending.small_files = self._history.take_stale(with_epochs=with_epochs)
            pending.directories = self._directories[:1] if pending.small_files else ()
        if self.has_new_names:
            pending.directories = self._directories
            self.has_new_names = False
        self.in_flight = pending
        return pending

    def end_flush(self, pending: PendingFlush) -> None:
        """Take back what `pending` had to postpone, and close the files that only it used."""
        invariant(pending is self.in_flight, "a flush must be completed only once", directory=self._directories[0])
        self.in_flight = None
        self._history.wrote(pending.small_files, is_postponed=pending.is_postponed)
        if pending.is_postponed:
            self.has_new_names = self.has_new_names or bool(pending.directories)
        if pending.is_interrupted:
            kept = self.segments.segments
            self._unsynced = {one.base_offset: one for one in pending.segments if one in kept} | self._unsynced
            self._unindexed[:0] = [one for one in pending.closed_segments if one in kept]
        active = self.segments.active
        for segment in pending.segments:
            if segment is not active and segment.base_offset not in self._unsynced:
                segment.close_file()
        if (callback := self._after_flush) is not None:
            self._after_flush = None
            callback()

    def after_flush(self, callback: Callable[[], None]) -> None:
        """Call back when no flush is in progress, which may be now. Only a truncation may wait for that."""
        if self.in_flight is None:
            callback()
        else:
            self._after_flush = callback

    def _is_in_flight(self, segment: Segment) -> bool:
        return self.in_flight is not None and segment in self.in_flight.segments

    # -- remove -----------------------------------------------------------------------------------------------------

    def remove_oldest(self, segments: Sequence[Segment]) -> None:
        """Drop the first segments, oldest first, so that what a crash leaves is contiguous."""
        self._mark_start(segments[-1].next_offset)
        self.segments.replace(segments, ())
        for segment in segments:
            failpoint("storage.log.retention.before_rename")
            self._trash.extend(segment.mark_deleted())
            self._forget(segment)
        failpoint("storage.log.retention.after_rename")
        self.has_new_names = True

    def _forget(self, segment: Segment) -> None:
        self._unsynced.pop(segment.base_offset, None)
        if segment in self._unindexed:
            self._unindexed.remove(segment)
        self._close_file(segment)

    # -- truncate ---------------------------------------------------------------------------------------------------

    def begin_truncation(self) -> None:
        """Hand the files over to a truncation, until `end_truncation`."""
        self.is_truncating = True
        self.cut_count += 1
        self.segments.generation += 1
        self.unjournaled_offset = OFFSET_MAX

    def remove_newest(self, segments: Sequence[Segment]) -> None:
        """Rename the last segments' files, newest first, so that what a crash leaves is a prefix; on any thread."""
        self._finish_swap()
        for segment in reversed(segments):
            self._trash.extend(segment.mark_deleted())

    def cut(self, left: Segment) -> None:
        """Drop what follows `left`, the sound rest of a segment; durable, but for `settle`. On any thread."""
        segments = self.segments.segments
        index = segment_for(segments, left.base_offset)
        failpoint("storage.log.truncate.before_remove_segments")
        if later := segments[index + 1 :]:
            probe("storage.truncate.whole_segments")
            self.remove_newest(later)
        failpoint("storage.log.truncate.before_cut")
        for segment in segments[:index]:
            if segment.base_offset in self._unsynced:
                segment.open_for_append().sync()
        segments[index].truncate_file(left.size_bytes)
        failpoint("storage.log.truncate.after_cut")

    def settle(self, end_offset: int, small_files: Mapping[str, Mapping[str, Any]], *, is_restart: bool) -> None:
        """The segments are cut to `end_offset` and synced: make the small files and names durable; on any thread."""
        failpoint("storage.log.truncate.before_small_files")
        # ablation gaps-marker-truncated: self._mark_gaps_end(self._gaps_end_offset)
        self._mark_gaps_end(min(end_offset, self._gaps_end_offset))
        directory, log_directory = self._directories
        write_checked_files(
            self._filesystem,
            directory,
            small_files,
            before_sync_dir=lambda: failpoint("storage.log.truncate.before_sync_dir"),
        )
        if is_restart or self.has_new_names:
            self._filesystem.sync_dir(log_directory)

    def adopt_truncation(self, last: Segment, *, is_restart: bool) -> None:
        """The files durably end with `last`, which is the rest of a segment, or the new one of a restart."""
        segments = self.segments.segments
        kept_count = 0 if is_restart else segment_for(segments, last.base_offset) + 1
        self.segments.replace(segments[kept_count:], ())
        for segment in segments[kept_count:]:
            self._forget(segment)
        if is_restart:
            self._activate(last)
        else:
            segments[kept_count - 1].shrink_to(last)
        self._finished = None
        self._unsynced = {}
        self.has_unsynced_active = self.has_new_names = False
        self._unindexed = [segment for segment in self._unindexed if segment is not self.segments.active]
        for segment in self.segments.segments[:-1]:
            segment.close_file()

    def end_truncation(self, log_end_offset: int) -> None:
        """Take the files back, whether or not they were cut."""
        self.is_truncating = False
        self.cut_count += 1
        self.segments.generation += 1
        self.unjournaled_offset = log_end_offset

    # -- compact ----------------------------------------------------------------------------------------------------

    def settled_segments(self) -> tuple[Segment, ...]:
        """The oldest closed, synced and indexed segments; none during a truncation, or a flush of an older gap note."""
        if self.is_truncating or (self.in_flight is not None and PARTITION_METADATA_FILE in self.in_flight.small_files):
            return ()
        segments = self.segments.segments[:-1]
        unsettled = {*self._unsynced, *(segment.base_offset for segment in self._unindexed)}
        if (unplaced := self._unplaced) is not None:
            unsettled.add(unplaced[0])
        for number, segment in enumerate(segments):
            if segment.base_offset in unsettled or self._is_in_flight(segment):
                return segments[:number]
        return segments

    @property
    def has_unindexed(self) -> bool:
        """Whether a closed segment waits for a flush, which syncs it and writes its index."""
        return bool(self._unindexed)

    def free_bytes(self) -> int:
        """Ask the disk how much is free; on any thread."""
        return self._filesystem.free_bytes(self._directories[0])

    def note_gaps(self) -> None:
        """Make durable that offsets may be missing; on any thread, once the history says so."""
        content = None
        while content != self._history.content(PARTITION_METADATA_FILE):  # a flush may have written a newer one before
            content = self._history.content(PARTITION_METADATA_FILE)
            write_checked(
                self._filesystem, self._directories[0], PARTITION_METADATA_FILE, content, writer=".compaction"
            )

    def create_beside(self, base_offset: int) -> tuple[Segment, str, File]:
        """A closed segment in the making: itself, the name it has until `swap`, and the file; on any thread."""
        segment = Segment(
            self._filesystem,
            self._directories[0],
            base_offset,
            has_gaps=True,
            has_transactions=self._history.transactions_from < OFFSET_MAX,
        )
        temporary = segment.path + TEMPORARY_SUFFIX
        return segment, temporary, self._filesystem.open(temporary, create=True)

    def discard(self, old: Sequence[Segment], new: Segment, temporary: str) -> None:
        """`new` does not replace `old` after all; what cannot be removed now goes with the next start."""
        with contextlib.suppress(OSError):
            self._place_index(old[0], _REPLACED_SUFFIX)
            remove_merge_note(self._filesystem, self._directories[0])
            for path in (temporary, new.index_path + TEMPORARY_SUFFIX):
                if self._filesystem.exists(path):
                    self._filesystem.remove(path)

    def prepare_swap(self, old: Sequence[Segment], new: Segment, temporary: str) -> None:
        """Make ready that `new`, which is synced, takes the place of `old`; on any thread."""
        self._finish_swap()
        directory = self._directories[0]
        self._filesystem.set_modified_ms(temporary, old[-1].last_write_ms)
        new.write_index(suffix=TEMPORARY_SUFFIX)
        if new.size_bytes == old[0].size_bytes:
            # An index is recognised by the size of its segment, so neither may be in place until the swap is durable.
            self._unplaced = new.base_offset, new.size_bytes
            if self._filesystem.exists(new.index_path):
                self._filesystem.rename(new.index_path, new.index_path + _REPLACED_SUFFIX)
                self._filesystem.sync_dir(directory)
        if len(old) > 1:
            failpoint("storage.compaction.before_merge_note")
            write_merge_note(self._filesystem, directory, old, new)

    def swap(self, old: Sequence[Segment], new: Segment, temporary: str) -> None:
        """Put `new` where `old` stands, in the log and on the disk; `sync_swap` is to follow."""
        with self.segments.changing_files():
            failpoint("storage.compaction.before_rename")
            self._filesystem.rename(temporary, new.path)
            self.segments.replace(old, (new,))
            self._merged = tuple(old[1:])
            failpoint("storage.compaction.after_rename")
            if new.size_bytes != old[0].size_bytes:
                self._filesystem.rename(new.index_path + TEMPORARY_SUFFIX, new.index_path)

    def sync_swap(self) -> None:
        """Make the new name durable; on any thread. Only then `end_merge` and `place_index` may follow."""
        self._filesystem.sync_dir(self._directories[0])
        failpoint("storage.compaction.after_sync_dir")

    def place_index(self, new: Segment) -> None:
        """Give `new` its index, if `swap` could not."""
        self._place_index(new, TEMPORARY_SUFFIX)

    def _place_index(self, segment: Segment, suffix: str) -> None:
        if self._unplaced is None:
            return
        (_, size_bytes), self._unplaced = self._unplaced, None
        # Since a truncation, it may have been written again.
        is_closed = (
            segment in self.segments.segments[:-1] and segment.size_bytes == size_bytes and not self.is_truncating
        )
        for candidate in (_REPLACED_SUFFIX, TEMPORARY_SUFFIX):
            if self._filesystem.exists(path := segment.index_path + candidate):
                if candidate == suffix and is_closed:
                    self._filesystem.rename(path, segment.index_path)
                else:
                    self._filesystem.remove(path)

    def end_merge(self) -> None:
        """Rename the files whose batches another segment holds by now, and forget the merge; on any thread."""
        with self._merging:
            if self._merged:
                for segment in self._merged:
                    self._trash.extend(segment.mark_deleted())
                self._filesystem.sync_dir(self._directories[0])
                failpoint("storage.compaction.before_remove_merge_note")
                remove_merge_note(self._filesystem, self._directories[0])
                self._merged = ()

    def _finish_swap(self) -> None:
        """Before anything else takes the names of merged segments, do what is still to be done; on any thread."""
        with self._merging:
            if self._merged:
                probe("storage.compaction.swap_finished_early")
                self.sync_swap()
                self.end_merge()

    def take_trash(self) -> list[str]:
        """Paths of renamed files that nobody has removed yet; they are the caller's to remove."""
        return [self._trash.popleft() for _ in range(len(self._trash))]  # a thread may be adding more

    # -- end --------------------------------------------------------------------------------------------------------

    def finish(self, *, is_small: bool) -> None:
        """Leave the files as a restart likes to find them: trimmed, synced, indexed and described; on any thread.

        A small log is only synced: the restart reads all of it. The directory above is the caller's to sync.
        """
        self._finish_swap()
        active = self.segments.active
        if active is None or (self.segments.segments is self._finished and not self._history.stale_files):
            return
        if is_small and self._is_told_by_batches(active.next_offset):
            if active.file is not None:
                active.trim()  # zeros less to read; they do no harm, should a power cut bring them back
            for segment in self._unsynced.values():
                segment.open_for_append().sync()
            if self.has_new_names:
                self._filesystem.sync_dir(self._directories[0])
            return
        failpoint("storage.log.close.before_trim")
        active.trim()
        failpoint("storage.log.close.before_sync")
        for segment in {**self._unsynced, active.base_offset: active}.values():
            segment.open_for_append().sync()
        try:
            for segment in (*self._unindexed, active):
                segment.write_index()
            write_checked_files(self._filesystem, self._directories[0], self._history.take_stale(with_epochs=True))
        except OSError as error:
            if is_disk_full(error):  # the records are synced, and recovery rebuilds the rest
                raise DiskFull(f"the disk of {self._directories[0]} is full", path=self._directories[0]) from error
            raise

    def _is_told_by_batches(self, log_end_offset: int) -> bool:
        """Whether a restart finds the history in the batches, and no older file that contradicts them."""
        if not self._history.is_told_by_batches(log_end_offset):
            return False
        epochs_path = join(self._directories[0], LEADER_EPOCHS_FILE)
        return LEADER_EPOCHS_FILE not in self._history.stale_files or not self._filesystem.exists(epochs_path)

    def close(self) -> None:
        """Give all write handles back, those excepted that a flush is using; idempotent."""
        prepared, self._first_segment = self._first_segment, None
        unused = None if prepared is None else prepared.take()
        if unused is not None:
            unused.close_file()
        for segment in self.segments.segments:
            self._close_file(segment)

    def _close_file(self, segment: Segment) -> None:
        if not self._is_in_flight(segment):
            segment.close_file()
