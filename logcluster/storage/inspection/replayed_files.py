"""Shows segments as a replay of the journal would leave them, without writing.

After a power loss, acknowledged records may be only in the journal. A running broker's segments are complete, so a
journal that changes during the inspection is ignored.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Sequence

from logcluster.model.ids import TopicIdPartition
from logcluster.storage.checkpoints import PartitionMetadata
from logcluster.storage.filesystem import Data, File
from logcluster.storage.inspection.files import Files
from logcluster.storage.inspection.segment_walk import base_offset_of
from logcluster.storage.journal.replay import StoredJournal, Write, joined, journal_names


class ReplayedFiles:
    """Implements `Files`. It reads the journal of each data directory once."""

    def __init__(self, files: Files) -> None:
        self._files = files
        self._journals: dict[str, StoredJournal] = {}

    def open(self, path: str) -> File:
        """Open a file for reading. A segment cannot be opened if the journal is unreadable."""
        writes = self._writes_to(path)
        file = self._files.open(path)
        return _ReplayedSegment(file, writes) if writes else file

    def _writes_to(self, path: str) -> Sequence[Write]:
        directory, name = os.path.split(path)
        log_directory, log_name = os.path.split(directory)
        base_offset, metadata = base_offset_of(name), PartitionMetadata.from_directory_name(log_name)
        if base_offset is None or metadata is None:
            return ()
        try:
            if log_directory not in self._journals:
                self._journals[log_directory] = StoredJournal(self._files, log_directory)
            journal = self._journals[log_directory]
            if journal.names != journal_names(self._files, log_directory):
                return ()
        except FileNotFoundError:
            return ()
        key = TopicIdPartition(metadata.topic_id, metadata.topic_partition.partition)
        return journal.writes.get(key, {}).get(base_offset, ())

    def exists(self, path: str) -> bool:
        return self._files.exists(path)

    def is_dir(self, path: str) -> bool:
        return self._files.is_dir(path)

    def list(self, path: str) -> list[str]:
        return self._files.list(path)

    def modified_ms(self, path: str) -> int:
        return self._files.modified_ms(path)

    def boot_id(self) -> str:
        return self._files.boot_id()


class _ReplayedSegment:
    def __init__(self, file: File, writes: Sequence[Write]) -> None:
        self._file = file
        self._runs = list(joined(writes))
        self._end = max(start + len(data) for start, data in self._runs)

    def read_at(self, position: int, size_bytes: int) -> bytes:
        end = min(position + size_bytes, self._end)
        content = bytearray(self._file.read_at(position, size_bytes).ljust(end - position, b"\0"))
        for start, data in self._runs:
            low, high = max(position, start), min(end, start + len(data))
            if low < high:
                content[low - position : high - position] = data[low - start : high - start]
        return bytes(content)

    def size(self) -> int:
        return max(self._file.size(), self._end)

    def close(self) -> None:
        self._file.close()

    def _refuse(self, *_arguments: int | Data, **_options: int | Data) -> None:
        raise OSError(errno.EBADF, "the file is open for reading only")

    write_at = sync = truncate = preallocate = _refuse
