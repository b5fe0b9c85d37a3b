"""One compaction pass over one log: read the keys of its dirty part, then rewrite its segments without obsolete
records.

A pass is a sequence of short turns. Most work on files and may run on any thread, one at a time. Some change the log
and must run on its owner's thread. A turn takes a few milliseconds, so that it does not stall an event loop in the same
process, and the caller may pause between turns to reduce disk load. File turns need only closed segments and the
constructor's arguments, so another process could run them if the key map became too expensive for the event loop.

Adjacent segments are replaced by one as follows:

    1. write and sync the new segment under a temporary name      after a crash, the old segments remain
    2. set the old index aside if it would match the new file     the index is rebuilt
    3. if several segments are merged, list them in a note        `recovery` completes a noted merge
    4. rename the new file to the first old segment               a reader sees either file in full
    5. once that is durable, put the index in place if step 2 applied; delete the other segments, then the note

Nothing is deleted before its replacement is durable. Offsets never change, and the new segment starts and ends where
the old ones did. Only data below the recovery point is compacted.
"""

from __future__ import annotations

import errno
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass
from enum import Enum
from typing import Final

from logcluster.core.compaction.key_map import KeyMap
from logcluster.core.compaction.plan import (
    CompactionPlan,
    CompactionPolicy,
    PassedOffset,
    SegmentFacts,
    group_segments,
    plan_pass,
)
from logcluster.core.compaction.selection import Selection, note_keys
from logcluster.core.replication.append_times import AppendTimes
from logcluster.model.errors import CorruptLog, CorruptMessage, InvalidRecord
from logcluster.model.probes import probe
from logcluster.record.batch import BatchHeader
from logcluster.record.committed import AbortedFilter
from logcluster.record.control import read_marker
from logcluster.record.selection import select_records
from logcluster.runtime.failpoints import failpoint
from logcluster.storage.batch_scan import wrong_end
from logcluster.storage.compaction_state import CompactionMemory
from logcluster.storage.disk_space import is_disk_full
from logcluster.storage.exhaustion import is_exhausted
from logcluster.storage.filesystem import File, Filesystem
from logcluster.storage.fillers import build_fillers, is_filler
from logcluster.storage.log_config import LogConfig
from logcluster.storage.log_files import LogFiles
from logcluster.storage.log_health import LogHealth
from logcluster.storage.log_history import LogHistory
from logcluster.storage.log_read import find_aborted
from logcluster.storage.log_retention import facts_of
from logcluster.storage.producer_snapshots import ProducerSnapshots
from logcluster.storage.segment import Segment
from logcluster.storage.tail_cache import LogTail

TURN_COST_MAX: Final = 500
"""Of one turn; a record costs 1, and so does a KiB."""
WRITE_SIZE_BYTES: Final = 1 << 18
KEY_MAP_SIZE_BYTES_MAX: Final = 128 << 20
"""Room for nearly five million keys a pass."""
DAMAGE: Final = (CorruptMessage, InvalidRecord)
"""What reading the records of a damaged batch raises: brokers let no such batch in."""
SYNC_SIZE_BYTES: Final = 8 << 20
"""Written bytes are synced in such pieces, so that other syncs never wait for a whole segment."""
STALE_SNAPSHOTS_MAX: Final = 100
"""Older versions left a producer snapshot for each merged segment. One turn removes only so many of those."""


class Turn(Enum):
    """The thread on which the next turn of a pass must run."""

    FILES = "any thread"
    OWNER = "the thread of the log's owner"
    ENDED = "nowhere"


@dataclass(slots=True)
class CompactionProgress:
    """The progress of a pass. All sizes are in bytes.

    Args:
        total_bytes: the total amount to read.
        is_complete: the log is compacted up to the end of the plan, or as far as the key map reached.
        end_offset: the offset up to which it is compacted.
    """

    total_bytes: int = 0
    read_bytes: int = 0
    written_bytes: int = 0
    before_bytes: int = 0
    after_bytes: int = 0
    removed_records: int = 0
    is_complete: bool = False
    end_offset: int = 0


class _Abandoned(Exception):
    """The log was truncated, was closed or has failed during the pass, or the disk is full."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CompactionRequest:
    """The inputs of a compaction pass.

    Args:
        plan: the work to do.
        config: the log's settings.
        facts: summaries of the closed segments that the plan covers, in order.
        start_offset: the log start offset.
        needed_batches: base offsets of batches whose headers are kept even if all their records are removed.
        key_map_bytes_max: the memory limit. If not all keys fit, the pass compacts only part of the log.
        now_ms: the wall-clock time.
        free_bytes_min: the pass ends rather than leave less free on the disk.
    """

    plan: CompactionPlan
    config: LogConfig
    facts: Sequence[SegmentFacts]
    start_offset: int
    needed_batches: Collection[int]
    key_map_bytes_max: int
    now_ms: Callable[[], int]
    free_bytes_min: int = 0


class LogCompaction:
    """The compaction of one log. It starts passes, one at a time, and keeps the results of earlier ones."""

    __slots__ = ("_files", "_health", "_history", "_memory", "_snapshots", "_tail", "_times")

    def __init__(
        self,
        filesystem: Filesystem,
        directory: str,
        files: LogFiles,
        history: LogHistory,
        health: LogHealth,
        *,
        tail: LogTail,
        snapshots: ProducerSnapshots,
        times: AppendTimes,
    ) -> None:
        self._snapshots = snapshots
        self._times = times
        self._tail = tail
        self._files = files
        self._history = history
        self._health = health
        self._memory = CompactionMemory(filesystem, directory, history)

    @property
    def clean_offset(self) -> int:
        """The offset up to which the log has been compacted. Raises `StorageFailure` if the disk has failed."""
        return self._health.attempt(lambda: self._memory.state).clean_offset

    @property
    def removed(self) -> PassedOffset:
        """See `CompactionState.removed`. Raises `StorageFailure` if the disk has failed."""
        return self._health.attempt(lambda: self._memory.state).removed

    def begin(
        self,
        policy: CompactionPolicy,
        config: LogConfig,
        *,
        start_offset: int,
        below_offset: int,
        now_ms: Callable[[], int],
        needed_batches: Collection[int] = (),
        key_map_bytes_max: int = KEY_MAP_SIZE_BYTES_MAX,
        free_bytes_min: int = 0,
    ) -> CompactionPass | None:
        """Begin to remove records that have a newer one of their key; None when it is not worth a pass, or not now.

        Args:
            start_offset: of the log; records below it are deleted, and go whatever they are.
            below_offset: only closed segments wholly below it are touched; at most the last stable offset, and the
                recovery point that the checkpoint on the disk names.
            now_ms: the wall clock.
            needed_batches: base offsets of batches whose headers stay even when their records go.
            key_map_bytes_max: bounds the memory; a pass that has no room for all keys compacts a part.
            free_bytes_min: the pass ends rather than leave less free on the disk.

        Raises:
            StorageFailure: the disk failed; the log is failed for good.
        """
        self._health.check_usable()
        segments = self._files.settled_segments()
        facts = facts_of(segments, self._times, now_ms())
        state = self._health.attempt(lambda: self._memory.state)
        plan = plan_pass(facts, state, policy, below_offset=below_offset, now_ms=now_ms())
        if plan is None:
            return None
        try:
            self._files.allow_gaps(plan.end_offset)
        except OSError as error:
            if is_disk_full(error) or is_exhausted(error):
                return None
            raise self._health.disk_failed(error) from error
        self._memory.note_removal(plan.tombstones_end)
        request = CompactionRequest(
            plan=plan,
            config=config,
            facts=[item for item in facts if item.next_offset <= plan.end_offset],
            start_offset=start_offset,
            needed_batches=needed_batches,
            key_map_bytes_max=key_map_bytes_max,
            now_ms=now_ms,
            free_bytes_min=free_bytes_min,
        )
        return CompactionPass(
            request, self._files, self._history, self._health, self._memory, tail=self._tail, snapshots=self._snapshots
        )

    def truncate(self, offset: int) -> None:
        """The log is about to be cut at `offset`; durable. Failures are `OSError`."""
        self._memory.truncate(offset)


class CompactionPass:
    """A pass, created by `LogCompaction.begin`. Call `take_turn` on the thread that `next_turn` names, until `ENDED`.

    Raises, from `take_turn`:
        CorruptLog: the log is damaged, and has failed.
        StorageFailure: the disk failed, and the log with it.
    """

    def __init__(
        self,
        request: CompactionRequest,
        files: LogFiles,
        history: LogHistory,
        health: LogHealth,
        memory: CompactionMemory,
        *,
        tail: LogTail,
        snapshots: ProducerSnapshots,
    ) -> None:
        self._snapshots = snapshots
        self._tail = tail
        plan = request.plan
        self.plan = plan
        self.next_turn = Turn.FILES
        self._request = request
        self._files = files
        self._epochs = history.known_epochs
        self._health = health
        self._memory = memory
        self._config = request.config
        self._cut_count = files.cut_count
        self._newest = KeyMap(
            size_bytes_max=request.key_map_bytes_max, record_count_max=plan.end_offset - plan.dirty_offset
        )
        starts = {entry.start_offset for entry in self._epochs.entries}
        self._selection = Selection(
            self._newest,
            dirty_offset=plan.dirty_offset,
            tombstones_end=plan.tombstones_end,
            start_offset=request.start_offset,
            needed_batches=starts.union(request.needed_batches),
        )
        self._segments = files.segments.segments[: len(request.facts)]
        dirty = [segment for segment in self._segments if segment.next_offset > plan.dirty_offset]
        total_bytes = sum(segment.size_bytes for segment in (*self._segments, *dirty))
        self.progress = CompactionProgress(total_bytes=total_bytes, end_offset=plan.dirty_offset)
        self._turns = self._run(dirty)

    def take_turn(self) -> None:
        """Do the next piece of work."""
        try:
            self.next_turn = next(self._turns, Turn.ENDED)
        except _Abandoned, FileNotFoundError:  # a file that is gone was removed by retention, or with the topic
            probe("storage.compaction.abandoned")
            self.next_turn = Turn.ENDED
        except CorruptLog as error:
            self.next_turn = Turn.ENDED
            if not self._is_overtaken():
                self._health.fail(error)
                raise
        except OSError as error:
            self.next_turn = Turn.ENDED
            if is_disk_full(error) or is_exhausted(error):
                probe("storage.compaction.no_room")
            elif not self._is_overtaken():
                raise self._health.disk_failed(error) from error

    def run(self) -> CompactionProgress:
        """Take all turns here and now; blocks."""
        while self.next_turn is not Turn.ENDED:
            self.take_turn()
        return self.progress

    # -- turns ------------------------------------------------------------------------------------------------------

    def _run(self, dirty: Sequence[Segment]) -> Iterator[Turn]:
        """The whole pass; what follows a `yield` runs where that says."""
        self._files.note_gaps()
        failpoint("storage.compaction.before_read_keys")
        yield from self._read_keys(dirty)
        has_clean_part = self._segments[0].base_offset < self.plan.dirty_offset
        for _ in self._newest.settle(is_searchable=has_clean_part):
            yield Turn.FILES
        end_offset = self.progress.end_offset
        count = sum(segment.base_offset < end_offset for segment in self._segments)
        groups = group_segments(
            self._request.facts[:count],
            size_bytes_max=self._config.segment_bytes,
            batch_count_max=self._config.segment_batches_max,
        )
        for begin, end in groups:
            yield from self._rewrite(self._segments[begin:end])
        state = self._memory.state.after_pass(end_offset, self._request.now_ms(), self.plan.delete_retention_ms)
        self._memory.prepare(state)
        yield Turn.OWNER
        self._check_current(())
        self._memory.adopt(state)
        self.progress.is_complete = True

    def _read_keys(self, segments: Sequence[Segment]) -> Iterator[Turn]:
        """Take in the keys of the dirty part, as far as the key map has room."""
        for segment in segments:
            aborted = self._aborted_in(segment)
            for header, data in self._batches(segment):
                if header is None:
                    yield Turn.FILES
                elif header.next_offset > self.plan.dirty_offset:
                    if self._newest.is_full:
                        probe("storage.compaction.key_map_full")
                        return
                    try:
                        note_keys(
                            header,
                            data,
                            self._newest,
                            is_left_out=header.is_transactional and aborted.hides(header, data),
                        )
                    except DAMAGE as error:
                        raise _placed(error, segment, header) from error
                    self.progress.end_offset = header.next_offset
                    if header.is_control:
                        self._selection.last_marker_offset = header.base_offset

    def _aborted_in(self, segment: Segment) -> AbortedFilter:
        """Knows which batches of a segment's dirty part are of aborted transactions; all of them have ended.

        Raises:
            CorruptLog: an index cannot be read, or had to be made again from a damaged segment.
            FileNotFoundError: retention has removed a segment.
        """
        self._check_current((segment,))
        try:
            start_offset = max(segment.base_offset, self.plan.dirty_offset)
            return AbortedFilter(find_aborted(self._files.segments.segments, start_offset, segment.next_offset))
        except FileNotFoundError:
            raise
        except OSError as error:
            if is_exhausted(error):
                raise
            raise CorruptLog(f"cannot read {error.filename}: {error.strerror}", path=segment.path) from error

    def _rewrite(self, old: Sequence[Segment]) -> Iterator[Turn]:
        """Write neighbours as one segment, and let it take their place."""
        new, temporary, file = self._files.create_beside(old[0].base_offset)
        output = _Output(file, new, self._config, check_room=self._check_room)
        try:
            for segment in old:
                for header, data in self._batches(segment):
                    if header is None:
                        yield Turn.FILES
                        continue
                    kept = self._select(segment, header, data, end_offset=old[-1].next_offset)
                    if kept is not None:
                        output.add(header, kept)
                    elif header.is_control:
                        output.note_marker(header, data)  # it still says how far readers have to look
            output.finish()
            self.progress.written_bytes += new.size_bytes
            failpoint("storage.compaction.before_prepare_swap")
            self._files.prepare_swap(old, new, temporary)
            yield Turn.OWNER
            self._check_current(old)
            # Only a truncation below the high watermark could use these, and its log is fetched again instead.
            count_max = len(old) + STALE_SNAPSHOTS_MAX
            self._snapshots.remove_between(old[0].base_offset, old[-1].next_offset, count_max=count_max)
        except _Abandoned, CorruptLog, OSError:
            self._files.discard(old, new, temporary)
            raise
        finally:
            file.close()
        self._tail.drop_below(old[-1].next_offset)
        self._files.swap(old, new, temporary)
        self.progress.before_bytes += sum(segment.size_bytes for segment in old)
        self.progress.after_bytes += new.size_bytes
        yield Turn.FILES
        self._files.sync_swap()
        self._files.end_merge()
        yield Turn.OWNER
        self._files.place_index(new)
        yield Turn.FILES

    def _check_room(self, size_bytes: int) -> None:
        if self._files.free_bytes() - size_bytes < self._request.free_bytes_min:
            raise OSError(errno.ENOSPC, "no room for a copy of the segment")

    def _select(self, segment: Segment, header: BatchHeader, data: bytes, *, end_offset: int) -> bytes | None:
        """What is to be written of a batch; None when nothing of it stays."""
        try:
            if header.is_control:
                marker = read_marker(data, header)
                return data if self._selection.needs_marker(header, marker, end_offset=end_offset) else None
            if header.record_count == 0:
                return data if self._selection.needs_header(header, end_offset=end_offset) else None
            is_kept = self._selection.kept_records(header, data)
            removed_count = is_kept.count(0)
            if not removed_count:
                return data
            self.progress.removed_records += removed_count
            if removed_count == len(is_kept) and not self._selection.needs_header(header, end_offset=end_offset):
                return None
            return select_records(data, header, is_kept)
        except DAMAGE as error:
            raise _placed(error, segment, header) from error

    def _batches(self, segment: Segment) -> Iterator[tuple[BatchHeader | None, bytes]]:
        """The verified batches of a segment, except fillers; an item without a header may end a turn."""
        self._check_current((segment,))
        file = segment.open_for_read()
        cost = 0
        try:
            scan = segment.scan(file, epochs=self._epochs)
            for position, header in scan:
                begin = position - scan.chunk_position
                if not is_filler(header):
                    yield header, bytes(scan.chunk[begin : begin + header.size_bytes])
                self.progress.read_bytes += header.size_bytes
                cost += header.record_count + header.size_bytes // 1024
                if cost >= TURN_COST_MAX:
                    cost = 0
                    yield None, b""
                    self._check_current((segment,))
            if scan.problem is not None:
                raise segment.damaged(scan.position, scan.problem)
            if (problem := wrong_end(scan.expected_offset, segment.next_offset)) is not None:
                raise segment.damaged(scan.position, problem)
        except OSError as error:
            if is_exhausted(error):
                raise
            raise CorruptLog(f"cannot read {segment.path}: {error.strerror}", path=segment.path) from error
        finally:
            file.close()

    def _is_overtaken(self) -> bool:
        return self._files.cut_count != self._cut_count or self._health.failure is not None

    def _check_current(self, segments: Sequence[Segment]) -> None:
        current = self._files.segments.segments
        if self._is_overtaken() or any(segment not in current for segment in segments):
            raise _Abandoned


class _Output:
    """The file of a new segment while it is being written."""

    def __init__(self, file: File, segment: Segment, config: LogConfig, *, check_room: Callable[[int], None]) -> None:
        self.file = file
        self._check_room = check_room
        self._segment = segment
        self._config = config
        self._parts: list[bytes] = []
        self._pending_bytes = 0
        self._unsynced_bytes = 0
        file.truncate(0)

    def add(self, header: BatchHeader, data: bytes) -> None:
        """Append a batch; `header` is what it was, and may differ in size and number of records."""
        for filler in build_fillers(self._segment.next_offset, header.base_offset):
            # ablation gaps-are-filled: skip
            self._put(filler)
        self._segment.note(self._segment.size_bytes, header, self._config.index_interval_bytes)
        self.note_marker(header, data)
        self._put(data)

    def _put(self, data: bytes) -> None:
        self._segment.size_bytes += len(data)
        self._parts.append(data)
        self._pending_bytes += len(data)
        if self._pending_bytes >= WRITE_SIZE_BYTES:
            self._write()

    def note_marker(self, header: BatchHeader, data: bytes) -> None:
        """Have the index know what a batch says of transactions, if it is a marker."""
        self._segment.note_marker(read_marker(data, header))

    def finish(self) -> None:
        """Make everything durable."""
        self._write()
        failpoint("storage.compaction.before_sync")
        self.file.sync()

    def _write(self) -> None:
        self._check_room(self._pending_bytes)
        self.file.write_at(self._segment.size_bytes - self._pending_bytes, b"".join(self._parts))
        self._unsynced_bytes += self._pending_bytes
        self._parts, self._pending_bytes = [], 0
        if self._unsynced_bytes >= SYNC_SIZE_BYTES:
            self._unsynced_bytes = 0
            self.file.sync()


def _placed(error: CorruptMessage | InvalidRecord, segment: Segment, header: BatchHeader) -> CorruptLog:
    """Return the error with the location of the batch."""
    return CorruptLog(f"{segment.path}: at offset {header.base_offset}: {error.message}", path=segment.path)
