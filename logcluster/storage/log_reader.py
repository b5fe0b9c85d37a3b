"""Reads records, timestamps and batch headers from a log's files.

Everything here may run on any thread while the owner appends, rolls, truncates, compacts and deletes. A reader takes
the tuple of segments once and opens its own files. If it finds invalid bytes, it checks whether the files changed
during the read before it reports damage.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import TypeVar

from logcluster.core.replication.aborted_transactions import AbortedTransaction
from logcluster.core.replication.append_times import AppendTimes
from logcluster.model.errors import CorruptLog, LogClusterError, OffsetNotAvailable
from logcluster.model.probes import probe
from logcluster.record.batch import BatchHeader
from logcluster.record.control import ControlRecord
from logcluster.record.timestamp_search import TimestampOffset
from logcluster.storage.batch_scan import LogRead
from logcluster.storage.exhaustion import HINTS, is_exhausted
from logcluster.storage.log_health import LogHealth
from logcluster.storage.log_history import LogHistory
from logcluster.storage.log_read import (
    find_aborted,
    find_newest,
    find_timestamp,
    iterate_batches,
    read_segments,
)
from logcluster.storage.segment import Segment
from logcluster.storage.segment_set import SegmentSet

Result = TypeVar("Result")
_READ_ATTEMPTS = 3


class LogReader:
    """Reads the files of one log. Any damage that it finds fails the log."""

    __slots__ = ("_directory", "_health", "_history", "_segments")

    def __init__(self, segments: SegmentSet, history: LogHistory, health: LogHealth, directory: str) -> None:
        self._history = history
        self._segments = segments
        self._health = health
        self._directory = directory

    def read(self, start_offset: int, *, size_bytes_max: int, end_offset: int) -> LogRead:
        """See `PartitionLog.read`; nothing, when `start_offset` was cut off meanwhile."""

        def work(segments: Sequence[Segment]) -> LogRead:
            if not segments or start_offset >= segments[-1].next_offset:
                return LogRead(b"", start_offset, False)
            epochs = self._history.known_epochs
            return read_segments(
                segments, start_offset, size_bytes_max=size_bytes_max, end_offset=end_offset, epochs=epochs
            )

        return self._read_files(work)

    def find_timestamp(
        self, timestamp_ms: int, offsets: range, times: AppendTimes, *, now_ms: int | None
    ) -> TimestampOffset | None:
        """The first record of `offsets` that is not older than `timestamp_ms`."""
        return self._read_files(
            lambda segments: find_timestamp(
                segments,
                timestamp_ms,
                start_offset=offsets.start,
                end_offset=offsets.stop,
                epochs=self._history.known_epochs,
                times=times,
                now_ms=now_ms,
            )
        )

    def find_newest(self, offsets: range) -> TimestampOffset | None:
        """The first record of `offsets` with the newest timestamp."""
        return self._read_files(
            lambda segments: find_newest(
                segments, start_offset=offsets.start, end_offset=offsets.stop, epochs=self._history.known_epochs
            )
        )

    def aborted_transactions(self, start_offset: int, end_offset: int) -> list[AbortedTransaction]:
        """Aborted transactions with anything between the two offsets, all of which have ended."""
        return self._read_files(lambda segments: find_aborted(segments, start_offset, end_offset))

    def batches_from(self, offset: int) -> Iterator[tuple[BatchHeader, ControlRecord | None]]:
        """Headers of all batches from the one that holds `offset` on, and markers; while nothing is truncated."""
        self._health.check_usable()
        segments = self._segments
        while True:
            generation = segments.generation
            try:
                for header, marker in iterate_batches(segments.segments, offset, epochs=self._history.known_epochs):
                    yield header, marker
                    offset = header.next_offset
                return
            except (OSError, CorruptLog) as error:
                if generation != segments.generation:
                    probe("storage.read.overtaken_by_cut")
                    continue  # with the segments that took the place of the old ones
                if segments.is_changing:
                    raise self._changing() from error
                if isinstance(error, OSError):
                    raise self._read_failed(error) from error
                self._health.fail(error)
                raise

    def _read_files(self, work: Callable[[Sequence[Segment]], Result]) -> Result:
        segments = self._segments
        for _ in range(_READ_ATTEMPTS):
            generation = segments.generation
            try:
                return work(segments.segments)
            except (OSError, CorruptLog) as error:
                if generation != segments.generation or segments.is_changing:
                    probe("storage.read.overtaken_by_cut")
                    continue
                if isinstance(error, OSError):
                    self._health.check_usable()  # the files of a deleted log are gone, not damaged
                    raise self._read_failed(error) from error
                probe("storage.damage.found_by_reader")
                self._health.fail(error)
                raise
        raise self._changing()

    def _changing(self) -> OffsetNotAvailable:
        return OffsetNotAvailable(f"the log in {self._directory} is being truncated or cleaned")

    def _read_failed(self, error: OSError) -> LogClusterError:
        """An unreadable file takes the replica offline, like any damage. The directory stays in service."""
        if is_exhausted(error):
            path = error.filename or self._directory
            return OffsetNotAvailable(f"cannot read {path}: {error.strerror}", hint=HINTS[error.errno or 0])
        failure = CorruptLog(f"cannot read {error.filename or self._directory}: {error.strerror}", path=self._directory)
        self._health.fail(failure)
        return failure
