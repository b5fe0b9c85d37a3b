"""Stores a large payload once for all the inboxes that get it in one operation.

Only stored chunks have references; entries in memory are whole. A payload is committed together with its *holders*,
the keys of the chunks that refer to it. It never gains another, so it can be deleted when they are gone.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

from logcluster.core.mqtt import records
from logcluster.core.mqtt.records import HoldersRecord, Mark, PayloadRecord, Reference, StoredChunk
from logcluster.protocols.mqtt.core.journal import Journal


@dataclass(slots=True)
class _Payload:
    data: bytes
    holders: list[bytes] = field(default_factory=list)


class Payloads:
    """The shared payloads of the current operation.

    Args:
        first_number: above the number of every stored payload.
        on_saved: called before an operation with payloads ends.

    Attributes:
        entries: the shared entries by their `id`, which is valid because they are kept here.
    """

    def __init__(self, journal: Journal, first_number: int, on_saved: Callable[[], None]) -> None:
        self.entries: dict[int, tuple[bytes, Reference]] = {}
        self._journal, self._next_number, self._on_saved = journal, first_number, on_saved
        self._open: dict[int, _Payload] = {}

    def add(self, data: bytes) -> int:
        """Return the number of a new payload."""
        number, self._next_number = self._next_number, self._next_number + 1
        self._open[number] = _Payload(data)
        return number

    def share(self, entry: bytes, number: int) -> None:
        """Declare that an entry ends with a payload."""
        self.entries[id(entry)] = entry, Reference(entry[: len(entry) - len(self._open[number].data)], number)

    def stored_chunk(self, key: bytes, first: int, entries: list[bytes]) -> StoredChunk:
        return StoredChunk(first, [self._stored_form(entry, key) for entry in entries])

    def _stored_form(self, entry: bytes, chunk_key: bytes) -> bytes | Reference:
        if id(entry) not in self.entries:
            return entry
        reference = self.entries[id(entry)][1]
        self._open[reference.number].holders.append(chunk_key)
        return reference

    def save(self) -> None:
        """Record the payloads, after their chunks. The caller ends the operation."""
        for number, payload in self._open.items():
            self._journal.put(records.numbered_key(records.PAYLOAD, number), PayloadRecord(payload.data))
            self._journal.put(records.numbered_key(records.HOLDERS, number), HoldersRecord(payload.holders))
        self._journal.put(records.HAS_PAYLOADS, Mark())
        self.entries, self._open = {}, {}
        self._on_saved()
