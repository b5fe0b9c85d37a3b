"""Restores segments from the journal that a crash has left, before their logs are recovered.

Entries that are not fenced never contradict each other or their segment, so their order does not matter, and a replay
can be repeated. A skipped entry may leave a hole, which recovery treats like any other torn write.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing
from typing import Protocol

from logcluster.model.ids import TopicIdPartition
from logcluster.model.probes import probe
from logcluster.runtime.failpoints import failpoint
from logcluster.storage.filesystem import File, Filesystem, join
from logcluster.storage.journal.layout import JOURNAL_DIRECTORY, MARKER_FILE, read_entries, read_fences, salt_of
from logcluster.storage.segment import Segment
from logcluster.storage.set_aside import DELETED_MARK, remove_deleted, unused_name

Write = tuple[int, bytes]
"""A position in a segment, and the bytes that belong there."""


class _Readable(Protocol):
    def open(self, path: str) -> File: ...
    def exists(self, path: str) -> bool: ...
    def is_dir(self, path: str) -> bool: ...
    def list(self, path: str) -> list[str]: ...


def journal_names(filesystem: _Readable, log_directory: str) -> list[str]:
    """List the journal's files. No entry is invalidated as long as this list stays the same."""
    directory = join(log_directory, JOURNAL_DIRECTORY)
    return filesystem.list(directory) if filesystem.is_dir(directory) else []


class StoredJournal:
    """The contents of a log directory's journal, if it has one.

    Attributes:
        writes: by log, and by the base offset of the segment.
        skipped_bytes: the invalid bytes before valid entries, from a torn write or from damage.
        is_missing: one or both of its files were removed.

    Raises:
        OSError: the journal cannot be read.
    """

    def __init__(self, filesystem: _Readable, log_directory: str) -> None:
        self.writes: dict[TopicIdPartition, dict[int, list[Write]]] = {}
        self.skipped_bytes = 0
        self.names = journal_names(filesystem, log_directory)
        file_count = sum(salt_of(name) is not None for name in self.names)
        self.is_missing = file_count < 2 and filesystem.exists(join(log_directory, MARKER_FILE))
        self._fences = read_fences(self.names)
        directory = join(log_directory, JOURNAL_DIRECTORY)
        for name in self.names:
            if (salt := salt_of(name)) is not None:
                with closing(filesystem.open(join(directory, name))) as file:
                    self._read(file.read_at(0, file.size()), salt)

    def _read(self, content: bytes, salt: bytes) -> None:
        end = 0
        for entry in read_entries(content, salt):
            self.skipped_bytes += entry.extent.start - end
            end = entry.extent.stop
            if entry.fence_epoch > self._fences.get(entry.key, -1):
                segments = self.writes.setdefault(entry.key, defaultdict(list))
                segments[entry.base_offset].append((entry.position, entry.data))


def replay(filesystem: Filesystem, directory: str, segments: Mapping[int, Sequence[Write]]) -> None:
    """Write and sync the entries of the log in `directory`; on any thread.

    Raises:
        OSError: the disk failed.
    """
    for base_offset, writes in segments.items():
        segment = Segment(filesystem, directory, base_offset)
        if not filesystem.exists(segment.path):
            filesystem.sync_dir(directory)  # a deleted segment must not return without its entries
            continue
        probe("storage.journal.replayed")
        last_write_ms, was_lost = segment.last_write_ms, False
        with closing(segment.open_for_append()) as file:
            for position, data in joined(writes):
                was_lost = was_lost or file.read_at(position, len(data)) != data
                file.write_at(position, data)  # always, because a failed sync leaves data only in the page cache
            # The time of a lost write is lost too, and retention must not age its records by an earlier one.
            filesystem.set_modified_ms(segment.path, max(last_write_ms, segment.last_write_ms if was_lost else 0))
            failpoint("storage.journal.replay.before_sync")
            # ablation replay-sync: skip
            file.sync()


def joined(writes: Sequence[Write]) -> Iterator[tuple[int, bytearray]]:
    """Merge adjacent writes. `writes` must not be empty."""
    start, run = writes[0][0], bytearray()
    for position, data in writes:
        if position != start + len(run):
            yield start, run
            start, run = position, bytearray()
        run += data
    yield start, run


def discard_journal(filesystem: Filesystem, log_directory: str) -> None:
    """Remove a journal whose entries are all durable in their segments.

    Raises:
        OSError: the disk failed.
    """
    directory = join(log_directory, JOURNAL_DIRECTORY)
    if filesystem.exists(marker := join(log_directory, MARKER_FILE)):
        filesystem.remove(marker)
    if filesystem.exists(directory):
        failpoint("storage.journal.before_discard")
        # Atomically, because an entry must not outlive its fence.
        name = unused_name(filesystem, log_directory, JOURNAL_DIRECTORY, DELETED_MARK)
        filesystem.rename(directory, join(log_directory, name))
        remove_deleted(filesystem, log_directory, [name])
