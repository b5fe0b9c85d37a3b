"""The journal's files and entries.

    journal/<salt>.journal                           entries, from the first byte on
    journal/<topic id>-<partition>-<epoch>.fence     empty; invalidates the log's entries up to this fence epoch
    journal-required                                 empty; shows that a missing journal was not discarded

    entry: salt 8 | size of the data 4 | fence epoch 8 | topic id 16 | partition 4 | base offset of the segment 8
           | position in the segment 8 | data | CRC-32C of all that 4                             (all big-endian)

A file is reused under a new salt, which invalidates its old entries at once. The salt is random and never leaves the
disk, so a reader can search for the next entry after a damaged one, and a user's record cannot pass for an entry.
The checksum covers the salt, because a torn write can put a new salt in front of the rest of an old entry.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from struct import Struct
from typing import Final, NamedTuple

from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.model.limits import KIB
from logcluster.record.checksum import crc32c

JOURNAL_DIRECTORY: Final = "journal"
MARKER_FILE: Final = "journal-required"
JOURNAL_SUFFIX: Final = ".journal"
SALT_SIZE_BYTES: Final = 8
DATA_SIZE_BYTES_MAX: Final = 64 * KIB
"""Larger appends bypass the journal: writing them twice costs more than syncing their segment."""
HEADER: Final = Struct(">8sIQ16sIQQ")
CHECKSUM: Final = Struct(">I")
_FILE_NAME: Final = re.compile(r"([0-9a-f]{16})\.journal")
_FENCE_NAME: Final = re.compile(r"([0-9a-f]{32})-([0-9]+)-([0-9]+)\.fence")


class Entry(NamedTuple):
    """Bytes of a segment, and the range of the journal file that holds the entry."""

    key: TopicIdPartition
    fence_epoch: int
    base_offset: int
    position: int
    data: bytes
    extent: range


def file_name(salt: bytes) -> str:
    """The name of the journal file with this salt."""
    return salt.hex() + JOURNAL_SUFFIX


def salt_of(name: str) -> bytes | None:
    """The salt of a journal file; None for any other name."""
    match = _FILE_NAME.fullmatch(name)
    return None if match is None else bytes.fromhex(match[1])


def fence_name(key: TopicIdPartition, fence_epoch: int) -> str:
    """The name of the file that invalidates a log's entries up to `fence_epoch`."""
    return f"{key.topic_id.hex()}-{key.partition}-{fence_epoch}.fence"


def read_fences(names: Iterable[str]) -> dict[TopicIdPartition, int]:
    """The highest invalidated fence epoch of each log that has a fence among these files."""
    fences: dict[TopicIdPartition, int] = {}
    for match in filter(None, map(_FENCE_NAME.fullmatch, names)):
        key = TopicIdPartition(TopicId(bytes.fromhex(match[1])), int(match[2]))
        fences[key] = max(fences.get(key, 0), int(match[3]))
    return fences


def read_entries(content: bytes | bytearray, salt: bytes, start: int = 0) -> Iterator[Entry]:
    """The valid entries of a file, from position `start` on. Torn and damaged ones are skipped."""
    while 0 <= (start := content.find(salt, start)) <= len(content) - HEADER.size:
        _, size_bytes, fence_epoch, topic_id, partition, base_offset, position = HEADER.unpack_from(content, start)
        data_end = start + HEADER.size + min(size_bytes, DATA_SIZE_BYTES_MAX)
        end = data_end + CHECKSUM.size
        # ablation entry-checksum: False
        if CHECKSUM.pack(crc32c(content[start:data_end])) != content[data_end:end]:
            start += 1
            continue
        key, data = TopicIdPartition(topic_id, partition), bytes(content[start + HEADER.size : data_end])
        yield Entry(key, fence_epoch, base_offset, position, data, range(start, end))
        start = end
