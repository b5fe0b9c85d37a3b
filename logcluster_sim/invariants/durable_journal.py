"""What the journal on a simulated disk would restore after a power loss. Each entry is parsed once."""

from __future__ import annotations

from weakref import WeakKeyDictionary

from logcluster.model.ids import TopicIdPartition
from logcluster.storage.checkpoints import PartitionMetadata
from logcluster.storage.journal.layout import JOURNAL_DIRECTORY, Entry, read_entries, read_fences, salt_of
from logcluster.testing.simulated_disk import SimulatedDisk
from logcluster_sim.invariants.view import stored_file, stored_names


class _ParsedFile:
    def __init__(self, salt: bytes) -> None:
        self.entries: dict[tuple[TopicIdPartition, int], list[Entry]] = {}
        self._salt = salt
        self._end = 0

    def read_on(self, content: bytearray) -> None:
        for entry in read_entries(content, self._salt, self._end):
            self.entries.setdefault((entry.key, entry.base_offset), []).append(entry)
            self._end = entry.extent.stop


class _ParsedJournal:
    def __init__(self) -> None:
        self.names: list[str] = []
        self.fences: dict[TopicIdPartition, int] = {}
        self.files: dict[str, _ParsedFile] = {}

    def update(self, disk: SimulatedDisk, directory: str) -> None:
        names = stored_names(disk, directory, durable=True)
        if names != self.names:
            self.names, self.fences = names, read_fences(names)
            self.files = {name: self.files.get(name) or _ParsedFile(salt) for name in names if (salt := salt_of(name))}
        for name, parsed in self.files.items():
            if (file := stored_file(disk, f"{directory}/{name}", durable=True)) is not None:
                parsed.read_on(file.data)


_JOURNALS: WeakKeyDictionary[SimulatedDisk, _ParsedJournal] = WeakKeyDictionary()


class DurableEntries:
    """The synced and unfenced entries of the log in `directory`."""

    def __init__(self, disk: SimulatedDisk, directory: str) -> None:
        parent, _, name = directory.rpartition("/")
        metadata = PartitionMetadata.from_directory_name(name)
        self._key = TopicIdPartition(metadata.topic_id, metadata.topic_partition.partition) if metadata else None
        self._disk = disk
        self._directory = f"{parent}/{JOURNAL_DIRECTORY}"
        self._journal = _JOURNALS.setdefault(disk, _ParsedJournal())

    def bytes_at(self, base_offset: int, position: int) -> bytes:
        """A segment's bytes from `position` to the end of the entry that holds them; empty if none does."""
        if self._key is None:
            return b""
        self._journal.update(self._disk, self._directory)
        fence_epoch = self._journal.fences.get(self._key, -1)
        for file in self._journal.files.values():
            for entry in reversed(file.entries.get((self._key, base_offset), ())):
                if entry.fence_epoch <= fence_epoch or entry.position + len(entry.data) <= position:
                    break
                if entry.position <= position:
                    return entry.data[position - entry.position :]
        return b""
