"""One segment of a log: a file of batches named by its base offset, and its sparse index.

The file is preallocated in growing steps, so `size_bytes` (what was appended) is tracked here and may be less than the
file's size; the rest is zeros, and is trimmed when the segment is closed. Readers open the file for themselves, so a
segment keeps a handle only while it is written or unsynced. Failures are `OSError`, and `CorruptLog` where batches
are read; the log decides what they mean.
"""

from __future__ import annotations

import errno
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final

from logcluster.model.epochs import LeaderEpochHistory
from logcluster.model.errors import CorruptLog
from logcluster.model.invariants import InvariantViolation
from logcluster.model.probes import probe
from logcluster.record.batch import BatchHeader
from logcluster.record.control import ControlRecord, read_marker
from logcluster.record.header import CONTROL_FLAG
from logcluster.record.timestamps import NO_TIMESTAMP
from logcluster.runtime.failpoints import failpoint
from logcluster.storage.batch_scan import OFFSET_MAX, BatchScan
from logcluster.storage.checkpoints import read_whole, write_whole
from logcluster.storage.disk_space import DiskSpace, is_disk_full
from logcluster.storage.exhaustion import final_error
from logcluster.storage.filesystem import Data, File, Filesystem, join
from logcluster.storage.fillers import is_filler
from logcluster.storage.indexes import SegmentSummary, SparseIndex
from logcluster.storage.log_config import LogConfig

LOG_SUFFIX: Final = ".log"
INDEX_SUFFIX: Final = ".index"
DELETED_SUFFIX: Final = ".deleted"


def segment_stem(base_offset: int) -> str:
    """The base offset in 20 digits, so that names sort like offsets."""
    return f"{base_offset:020d}"


class Segment:
    """Batches from `base_offset` up to `next_offset`, in one file."""

    __slots__ = (
        "_allocated_bytes",
        "_directory",
        "_filesystem",
        "_index",
        "base_offset",
        "batch_count",
        "began_ms",
        "file",
        "first_timestamp_ms",
        "has_gaps",
        "has_transactions",
        "max_timestamp_ms",
        "max_timestamp_offset",
        "next_offset",
        "path",
        "size_bytes",
    )

    def __init__(
        self,
        filesystem: Filesystem,
        directory: str,
        base_offset: int,
        *,
        has_gaps: bool = False,
        has_transactions: bool = False,
    ) -> None:
        self._filesystem = filesystem
        self._directory = directory
        self._index: SparseIndex | None = SparseIndex()
        self._allocated_bytes = 0
        self.path = join(directory, segment_stem(base_offset) + LOG_SUFFIX)
        self.file: File | None = None
        self.base_offset = base_offset
        self.next_offset = base_offset
        self.has_gaps = has_gaps
        """Whether offsets may be missing between batches."""
        self.has_transactions = has_transactions
        """Whether it may contain transactional batches. If so, the index must list the aborted transactions."""
        self.size_bytes = 0
        self.batch_count = 0
        self.began_ms = NO_TIMESTAMP
        """When the first batch was stored. The log looks it up again whenever it would close the segment."""
        self.first_timestamp_ms = NO_TIMESTAMP
        self.max_timestamp_ms = NO_TIMESTAMP
        self.max_timestamp_offset = base_offset
        """Base offset of the first batch with the newest timestamp."""

    @classmethod
    def load(
        cls,
        filesystem: Filesystem,
        directory: str,
        base_offset: int,
        *,
        has_gaps: bool = False,
        transactions_from: int = OFFSET_MAX,
    ) -> Segment | None:
        """Load a closed segment from its index file. Return None if that is missing or does not match the segment.

        Args:
            transactions_from: no batch of the log below this offset is transactional.
        """
        segment = cls(filesystem, directory, base_offset, has_gaps=has_gaps)
        data = read_whole(filesystem, segment.index_path)
        decoded = None if data is None else SparseIndex.decode(data)
        if decoded is None:
            return None
        index, summary = decoded
        segment.has_transactions = index.knows_transactions
        if summary.next_offset > transactions_from and not index.knows_transactions:
            probe("storage.index.without_transactions")
            return None
        file = filesystem.open(segment.path)
        try:
            file_size_bytes = file.size()
        finally:
            file.close()
        if summary.base_offset != base_offset or summary.size_bytes != file_size_bytes:
            return None
        segment._index = None  # loaded on the first read
        segment._allocated_bytes = file_size_bytes
        segment.size_bytes = summary.size_bytes
        segment.next_offset = summary.next_offset
        segment.first_timestamp_ms = summary.first_timestamp_ms
        segment.max_timestamp_ms = summary.max_timestamp_ms
        segment.max_timestamp_offset = summary.max_timestamp_offset
        segment.batch_count = summary.batch_count
        return segment

    @property
    def index_path(self) -> str:
        return join(self._directory, segment_stem(self.base_offset) + INDEX_SUFFIX)

    @property
    def index(self) -> SparseIndex:
        """The index; read from its file, or rebuilt by a scan, when it is not in memory.

        Raises:
            CorruptLog: the scan found a damaged batch.
        """
        index = self._index
        if index is None:
            index = self._load_index()
            self._index = index
        return index

    def _load_index(self) -> SparseIndex:
        data = read_whole(self._filesystem, self.index_path)
        decoded = None if data is None else SparseIndex.decode(data)
        if decoded is not None and decoded[1] == self.summary():
            return decoded[0]
        probe("storage.index.rebuilt_on_read")
        return self.recount(self.size_bytes, LogConfig()).index

    def scan(
        self,
        file: File,
        position: int = 0,
        *,
        index: SparseIndex | None = None,
        end_position: int | None = None,
        epochs: LeaderEpochHistory | None = None,
    ) -> BatchScan:
        """Scan and verify the batches from the start of the file, or from a position taken from `index`."""
        indexed_offset = None if index is None else index.offset_at(position)
        return BatchScan(
            file,
            position=position,
            end_position=self.size_bytes if end_position is None else end_position,
            expected_offset=self.base_offset if indexed_offset is None else indexed_offset,
            is_indexed=indexed_offset is not None,
            verify=True,
            allow_gaps=self.has_gaps,
            segment_end=self.next_offset,
            epochs=epochs,
        )

    def damaged(self, position: int, problem: str) -> CorruptLog:
        """Return the error for a damaged batch at `position`."""
        return CorruptLog(f"{self.path}: at byte {position}: {problem}", path=self.path, position=position)

    def summary(self) -> SegmentSummary:
        """The properties of the segment that its index file stores."""
        return SegmentSummary(
            self.base_offset,
            self.size_bytes,
            self.next_offset,
            self.first_timestamp_ms,
            self.max_timestamp_ms,
            self.max_timestamp_offset,
            self.batch_count,
        )

    def open_for_read(self) -> File:
        """Open a separate handle for a reader, which stays valid if the segment is closed or deleted."""
        return self._filesystem.open(self.path)

    def open_for_append(self, *, create: bool = False) -> File:
        """Return the handle for writing and syncing, and open it if necessary."""
        file = self.file
        if file is None:
            file = self._filesystem.open(self.path, create=create)
            self.file = file
            self._allocated_bytes = file.size()
        return file

    def append(
        self,
        data: Data,
        headers: Sequence[BatchHeader],
        config: LogConfig,
        space: DiskSpace | None = None,
    ) -> None:
        """Write whole batches at the end; `headers` are those of `data`, in order.

        If space, descriptors or memory run out, no part of the batches remains in the file.
        """
        start = position = self.size_bytes
        end = start + len(data)
        file = self.file or self.open_for_append()
        if self._index is None:  # before the write, after which nothing may fail
            self._index = self._load_index()
        if end > self._allocated_bytes and config.preallocate:
            self._preallocate(file, end, config, space)
        try:
            file.write_at(start, data)
        except OSError as error:
            if is_disk_full(error) or error.errno == errno.ENOMEM:
                self._undo_write(file)
            raise
        for header in headers:
            self.note(position, header, config.index_interval_bytes)
            if header.attributes & CONTROL_FLAG:
                self.note_marker(
                    read_marker(bytes(data[position - start : position - start + header.size_bytes]), header)
                )
            position += header.size_bytes
        if position != end:
            raise InvariantViolation("the batch headers must account for every byte", end=end, noted=position)
        self.size_bytes = end

    def _undo_write(self, file: File) -> None:
        try:
            file.truncate(self.size_bytes)
        except OSError as error:
            raise final_error(error) from None
        self._allocated_bytes = self.size_bytes

    def note(self, position: int, header: BatchHeader, index_interval_bytes: int) -> None:
        """Update the index, timestamps and end offset for the batch at `position`. Fillers are ignored."""
        base_offset, timestamp_ms = header.base_offset, header.max_timestamp_ms
        if timestamp_ms < 0 and is_filler(header):
            return
        index = self.index if self._index is None else self._index
        if position - index.last_position >= index_interval_bytes:
            index.append(base_offset, position, self.max_timestamp_ms)
        if not self.batch_count:
            self.first_timestamp_ms = timestamp_ms
        if timestamp_ms > self.max_timestamp_ms:
            self.max_timestamp_ms = timestamp_ms
            self.max_timestamp_offset = base_offset
        self.next_offset = base_offset + header.last_offset_delta + 1
        self.batch_count += 1

    def note_marker(self, marker: ControlRecord | None) -> None:
        """Add the transaction marker of the last batch, if it has one, to the index."""
        if marker is not None:
            self.has_transactions = True
            self.index.aborted.note(marker)

    def _preallocate(self, file: File, end: int, config: LogConfig, space: DiskSpace | None) -> None:
        step = min(max(self._allocated_bytes, config.preallocate_bytes_min), config.preallocate_bytes_max)
        target = max(end, min(self._allocated_bytes + step, config.segment_bytes))
        if space is not None and not space.may_reserve(target - self._allocated_bytes):
            return
        try:
            file.preallocate(target)
        except OSError:
            probe("storage.preallocate.failed")
            # Not a failure: nothing is written yet, and the write itself may succeed. Retry one step later.
            self._allocated_bytes = max(end, self._allocated_bytes) + config.preallocate_bytes_min
            return
        self._allocated_bytes = target

    def reserve_to(self, size_bytes: int) -> None:
        """Preallocate a new segment. The caller has checked `DiskSpace`.

        Raises: OSError: the disk is full or has failed.
        """
        self.open_for_append().preallocate(size_bytes)
        self._allocated_bytes = size_bytes

    @property
    def last_write_ms(self) -> int:
        """When the last batch was written, by the machine's clock. Reads the file's modification time."""
        return self._filesystem.modified_ms(self.path)

    @contextmanager
    def keeping_last_write(self) -> Iterator[None]:
        """Preserve the file's modification time across a change that adds no batch."""
        last_write_ms = self.last_write_ms
        yield
        self._filesystem.set_modified_ms(self.path, last_write_ms)

    def trim(self) -> None:
        """Remove everything after the last batch, such as preallocated space. The next sync makes this durable."""
        with self.keeping_last_write():
            self.open_for_append().truncate(self.size_bytes)
        self._allocated_bytes = self.size_bytes

    def write_index(self, *, suffix: str = "") -> None:
        """Write the index file of a closed segment. It is not synced: a damaged one is rebuilt."""
        name = segment_stem(self.base_offset) + INDEX_SUFFIX + suffix
        data = self.index.encode(self.summary(), with_transactions=self.has_transactions)
        write_whole(self._filesystem, self._directory, name, data, durable=False)

    def truncate_file(self, position: int) -> None:
        """Truncate the file and sync it; on any thread. Call `shrink_to` afterwards."""
        file = self.open_for_append()
        with self.keeping_last_write():
            file.truncate(position)
        failpoint("storage.segment.truncate.before_sync")
        file.sync()
        failpoint("storage.segment.truncate.before_remove_index")
        if self._filesystem.exists(self.index_path):
            self._filesystem.remove(self.index_path)

    def shrink_to(self, kept: Segment) -> None:
        """Adopt the state of `kept`, which `recount` has computed for the batches that a truncation keeps."""
        self._index = kept.index
        self._allocated_bytes = self.size_bytes = kept.size_bytes
        self.batch_count = kept.batch_count
        self.first_timestamp_ms = kept.first_timestamp_ms
        self.max_timestamp_ms = kept.max_timestamp_ms
        self.max_timestamp_offset = kept.max_timestamp_offset
        self.next_offset = kept.next_offset

    def recount(self, size_bytes: int, config: LogConfig, epochs: LeaderEpochHistory | None = None) -> Segment:
        """Scan the first `size_bytes`, and return a new segment with their index, timestamps and end offset.

        This segment is not changed. The result excludes any fillers at the end.

        Raises:
            CorruptLog: a batch is damaged.
        """
        rebuilt = Segment(
            self._filesystem,
            self._directory,
            self.base_offset,
            has_gaps=self.has_gaps,
            has_transactions=self.has_transactions,
        )
        file = self.open_for_read()
        try:
            # Scan one batch further: only the next batch can reveal that damage has raised the last one's offset.
            # ablation overlap-before-truncation: self.scan(file, end_position=size_bytes, epochs=epochs)
            scan = self.scan(file, end_position=max(size_bytes, self.size_bytes), epochs=epochs)
            for position, header in scan:
                if position >= size_bytes:
                    break
                rebuilt.note(position, header, index_interval_bytes=config.index_interval_bytes)
                rebuilt.note_marker(scan.marker(position, header))
                # ablation fillers-truncated: True
                if not is_filler(header):
                    rebuilt.size_bytes = scan.position
        finally:
            file.close()
        if scan.problem is not None:
            raise self.damaged(scan.position, scan.problem)
        return rebuilt

    def find_batch(self, offset: int, epochs: LeaderEpochHistory) -> int:
        """Return the position of the first batch with records at or above `offset`, or the size if there is none.

        Raises:
            CorruptLog: a scanned batch is damaged.
        """
        index = self.index
        file = self.open_for_read()
        try:
            scan = self.scan(file, index.floor(offset), index=index, epochs=epochs)
            for position, header in scan:
                if header.next_offset > offset:
                    return position
        finally:
            file.close()
        if scan.problem is not None:
            raise self.damaged(scan.position, scan.problem)
        return self.size_bytes

    def close_file(self) -> None:
        """Close the write handle; idempotent."""
        file, self.file = self.file, None
        if file is not None:
            file.close()

    def mark_deleted(self) -> list[str]:
        """Rename the files for deletion, and return the new paths. They are removed once readers are done."""
        renamed = []
        for path in (self.path, self.index_path):
            if self._filesystem.exists(path):
                self._filesystem.rename(path, path + DELETED_SUFFIX)
                failpoint("storage.segment.mark_deleted.after_rename")
                renamed.append(path + DELETED_SUFFIX)
        return renamed

    def __repr__(self) -> str:
        return f"Segment([{self.base_offset}, {self.next_offset}), {self.size_bytes} bytes)"
