"""Journal files, as a power loss or a damaged disk may leave them."""

from __future__ import annotations

from typing import Final

from chaos.fuzz.target import Target
from logcluster.record.checksum import crc32c
from logcluster.storage.journal.layout import CHECKSUM, HEADER, read_entries

_SALT: Final = b"saltsalt"


def _entry(data: bytes) -> bytes:
    checked = HEADER.pack(_SALT, len(data), 0, bytes(16), 1, 2, 3) + data
    return checked + CHECKSUM.pack(crc32c(checked))


def read_journal(data: bytes) -> None:
    """Arbitrary bytes must not hide the entries around them."""
    assert all(entry.extent.stop <= len(data) for entry in read_entries(data, _SALT))
    first, *_, last = read_entries(_entry(b"first") + data + _entry(b"last"), _SALT)
    assert (first.data, last.data) == (b"first", b"last")


TARGETS: Final = (
    Target("journal", "journal files with arbitrary corruption", read_journal, lambda: [_entry(b"batch" * 20) * 3]),
)
