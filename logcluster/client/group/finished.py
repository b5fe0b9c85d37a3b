"""Tells the next owner of a partition which records beyond the committed offset `process` has finished. Pure.

A slow or failing key leaves gaps that cannot be filled before a handover. The last commit therefore lists them in its
metadata, and `process` skips the other records. Other readers ignore the list, and receive those records again.

The list names its log. A restored topic or a promoted standby may end earlier, and put new records at these offsets.
"""

from __future__ import annotations

import base64
import zlib
from itertools import accumulate, pairwise
from typing import Final, NamedTuple

METADATA_LENGTH_MAX: Final = 4_096
_TEXT_LENGTH_MAX: Final = 1 << 20


class Finished(NamedTuple):
    """The records from `start` to before `end` are finished, except for `gaps`."""

    start: int
    end: int
    gaps: frozenset[int]

    def covers(self, offset: int) -> bool:
        return self.start <= offset < self.end and offset not in self.gaps


def _prefix(log_id: bytes) -> str:
    return f"logcluster.unfinished:{zlib.crc32(log_id):08x}:"


def to_metadata(finished: Finished, committed: int, log_id: bytes) -> str:
    """The metadata for a commit; empty if nothing is finished beyond it. A list that is too long ends earlier."""
    if committed < finished.start:
        return ""
    offsets = [*sorted(gap for gap in finished.gaps if committed <= gap < finished.end), finished.end]
    while offsets[-1] - committed >= len(offsets):
        steps = [committed, *(after - before for before, after in pairwise([committed, *offsets]))]
        metadata = _prefix(log_id) + base64.b64encode(zlib.compress(",".join(map(str, steps)).encode())).decode()
        if len(metadata) <= METADATA_LENGTH_MAX:
            return metadata
        del offsets[len(offsets) * 3 // 4 :]
    return ""


def from_metadata(metadata: str, committed: int, log_id: bytes) -> Finished | None:
    """None for foreign or damaged metadata, and for that of another offset or log."""
    if not metadata.startswith(prefix := _prefix(log_id)):
        return None
    try:
        decompressor = zlib.decompressobj()
        text = decompressor.decompress(base64.b64decode(metadata.removeprefix(prefix)), _TEXT_LENGTH_MAX)
        start, *gaps, end = accumulate(map(int, text.split(b",")))
    except ValueError, zlib.error:
        return None
    return Finished(start, end, frozenset(gaps)) if decompressor.eof and start == committed else None
