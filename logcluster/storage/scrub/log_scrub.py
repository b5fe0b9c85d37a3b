"""Verifies one log in steps while its owner keeps using it.

The owner calls `next_step` and `complete` on the event loop, and `ScrubStep.run` on a thread in between. A step works
on a copy of what it needs. Its result counts only if no file of the log was truncated, renamed or removed meanwhile.

Unlike a reader, a scrub never fails the log; it only reports damage. It also loads no index into the log's memory.
"""

from __future__ import annotations

import errno
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import dataclass
from typing import Final, NamedTuple

from logcluster.model.epochs import LeaderEpochHistory
from logcluster.model.errors import CorruptLog
from logcluster.model.limits import MIB
from logcluster.storage.batch_scan import BatchScan, pass_sound, wrong_end
from logcluster.storage.checkpoints import TEMPORARY_SUFFIX
from logcluster.storage.exhaustion import is_exhausted
from logcluster.storage.filesystem import File, Filesystem
from logcluster.storage.indexes import SparseIndex
from logcluster.storage.log import PartitionLog
from logcluster.storage.log_config import LogConfig
from logcluster.storage.segment import Segment

STEP_SIZE_BYTES: Final = MIB // 2
_REBUILT_INDEX_SUFFIX: Final = ".scrub" + TEMPORARY_SUFFIX

OpenFile = Callable[[str], File]


class Damage(NamedTuple):
    """The first invalid batch of a log, and the offset that it should have."""

    segment: Segment
    position: int
    offset: int
    problem: str

    def error(self) -> CorruptLog:
        """Return the error that a reader would raise."""
        return self.segment.damaged(self.position, self.problem)


@dataclass(slots=True, kw_only=True)
class ScrubStep:
    """Verifies the next batches of a segment and, after the last one, its index.

    Attributes:
        position, offset: where the step starts; after `run`, where it stopped.
        end_position, end_offset: the end of the segment when the scrub reached it.
        generation: see `SegmentSet`.
        problem: what is wrong at `position`.
        has_new_index: a rebuilt index is waiting under a temporary name.
    """

    open_file: OpenFile
    config: LogConfig
    segment: Segment
    epochs: LeaderEpochHistory
    position: int
    offset: int
    end_position: int
    end_offset: int
    generation: int
    has_index: bool
    read_bytes: int = 0
    problem: str | None = None
    has_new_index: bool = False
    is_done: bool = False

    def run(self) -> None:
        """Read from the disk; blocks."""
        start = self.position
        try:
            if self.position < self.end_position:
                with closing(self.open_file(self.segment.path)) as file:
                    self._verify_batches(file)
        except OSError as error:
            if not is_exhausted(error):
                self.problem = f"the file cannot be read: {error.strerror}"
        self.read_bytes = self.position - start
        if self.problem is not None or self.position < self.end_position:
            return
        self.problem = wrong_end(self.offset, self.end_offset)
        if self.problem is not None:
            return
        self.is_done = True
        if self.has_index:
            with suppress(OSError, CorruptLog):  # readers rebuild an index in memory, and the next pass tries again
                self._verify_index()

    def _verify_batches(self, file: File) -> None:
        start = self.position
        chunk = memoryview(file.read_at(start, min(STEP_SIZE_BYTES, self.end_position - start)))
        before, cursor = -1, 0
        while before < cursor:  # each call stays within one leader epoch
            before = cursor
            cursor, self.offset = pass_sound(
                chunk,
                cursor,
                self.offset,
                end_position=len(chunk),
                end_offset=self.end_offset,
                epochs=self.epochs,
                fillers=[],
            )
        self.position += cursor
        if cursor:
            return
        # The first batch is large, after a gap, older than the epoch history, or invalid.
        scan = BatchScan(
            file,
            position=start,
            end_position=self.end_position,
            expected_offset=self.offset,
            verify=True,
            allow_gaps=self.segment.has_gaps,
            segment_end=self.end_offset,
            epochs=self.epochs,
        )
        for _ in scan:
            if scan.position - start >= STEP_SIZE_BYTES:
                break
        self.position, self.offset, self.problem = scan.position, scan.expected_offset, scan.problem

    def _verify_index(self) -> None:
        segment = self.segment
        try:
            with closing(self.open_file(segment.index_path)) as file:
                data = file.read_at(0, file.size())
        except OSError as error:
            if error.errno not in (errno.ENOENT, errno.EIO):
                raise
            data = b""
        self.read_bytes += len(data)
        decoded = SparseIndex.decode(data)
        if decoded is None or decoded[1] != segment.summary():
            self.read_bytes += self.end_position
            segment.recount(self.end_position, self.config).write_index(suffix=_REBUILT_INDEX_SUFFIX)
            self.has_new_index = True


class LogScrub:
    """One pass over the records that a log holds when the pass starts.

    Args:
        open_file: opens a file for reading.
        start_offset: the pass starts with the segment that holds this offset.

    Attributes:
        offset: everything below it has been verified.
        damage: set when the same step has failed twice; the next step then tries it again.
    """

    def __init__(
        self, log: PartitionLog, filesystem: Filesystem, open_file: OpenFile, *, start_offset: int = 0
    ) -> None:
        self.log = log
        self.offset = start_offset
        self.damage: Damage | None = None
        self._filesystem = filesystem
        self._open_file = open_file
        self._last_offset = log.log_end_offset
        self._segment: Segment | None = None
        self._cut_count = log.files.cut_count
        self._position = self._end_position = self._end_offset = 0
        self._suspect: Damage | None = None

    @property
    def is_in_place(self) -> bool:
        """Whether the segment that is being verified is still part of the log, and was not truncated."""
        files = self.log.files
        return self._segment in files.segments.segments and self._cut_count == files.cut_count

    def next_step(self) -> ScrubStep | None:
        """Return the next step, or None if the pass is complete or the log is no longer in use."""
        log = self.log
        if log.failure is not None or not (self.is_in_place or self._enter_segment()):
            return None
        assert self._segment is not None
        return ScrubStep(
            open_file=self._open_file,
            config=log.config,
            segment=self._segment,
            epochs=log.leader_epochs.copy(),
            position=self._position,
            offset=self.offset,
            end_position=self._end_position,
            end_offset=self._end_offset,
            generation=log.files.segments.generation,
            has_index=self._is_settled(self._segment),
        )

    def _enter_segment(self) -> bool:
        """Continue at the start of the segment that now holds `offset`."""
        files = self.log.files
        self.damage = self._suspect = self._segment = None
        self._cut_count = files.cut_count
        segment = next((one for one in files.segments.segments if one.next_offset > self.offset), None)
        if segment is None or max(self.offset, segment.base_offset) >= self._last_offset:
            return False
        self._segment, self._position, self.offset = segment, 0, segment.base_offset
        self._end_position, self._end_offset = segment.size_bytes, segment.next_offset
        return True

    def _is_settled(self, segment: Segment) -> bool:
        """Whether the segment is closed and has an index file, and has not grown since the scrub reached it."""
        return segment.size_bytes == self._end_position and segment in self.log.files.settled_segments()

    def complete(self, step: ScrubStep) -> bool:
        """Take the result of a step. Returns whether an index was replaced."""
        log = self.log
        segments = log.files.segments
        is_current = log.failure is None and step.generation == segments.generation and not segments.is_changing
        is_replaced = step.has_new_index and self._place_index(step.segment, is_current=is_current)
        if log.failure is not None or not self.is_in_place or (step.problem is not None and not is_current):
            return is_replaced
        self._position, self.offset = step.position, step.offset
        found = None if step.problem is None else Damage(step.segment, step.position, step.offset, step.problem)
        self.damage = found if found == self._suspect else None
        self._suspect = found
        if step.is_done:
            self._segment = None
        return is_replaced

    def _place_index(self, segment: Segment, *, is_current: bool) -> bool:
        """Rename the rebuilt index into place, unless compaction has replaced the segment or is about to."""
        temporary = segment.index_path + _REBUILT_INDEX_SUFFIX
        with suppress(OSError):  # a leftover temporary file is removed at the next start
            if is_current and not self._filesystem.exists(segment.path + TEMPORARY_SUFFIX):
                self._filesystem.rename(temporary, segment.index_path)
                return True
            self._filesystem.remove(temporary)
        return False
