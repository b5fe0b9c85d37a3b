"""The message IDs that a partition has stored recently, for de-duplication."""

from __future__ import annotations

from collections import deque
from hashlib import blake2b
from typing import Final

_OFFSET_BITS: Final = 64
MARK_INTERVAL_MS: Final = 1_000


def digest_of(message_id: bytes) -> bytes:
    """Return the form in which an ID is remembered. Its size is fixed, and collisions cannot be constructed."""
    return blake2b(message_id, digest_size=16).digest()


class MessageIds:
    """The offset and timestamp of each ID's record, in the order of the log. An entry takes about 150 bytes."""

    __slots__ = ("_marks", "_order", "_stored")

    def __init__(self) -> None:
        self._stored: dict[bytes, int] = {}
        self._order: deque[bytes] = deque()
        self._marks: deque[tuple[int, int]] = deque()
        """Monotonic times, each with an offset below which all records were appended by then."""

    def __len__(self) -> int:
        return len(self._stored)

    def find(self, digest: bytes) -> tuple[int, int] | None:
        """Return the offset and timestamp of an ID's record, if it is remembered."""
        packed = self._stored.get(digest)
        return None if packed is None else (packed & (2**_OFFSET_BITS - 1), packed >> _OFFSET_BITS)

    def add(self, digest: bytes, offset: int, timestamp_ms: int) -> None:
        """Remember a record. It replaces an earlier one with the same ID."""
        if digest not in self._stored:
            self._order.append(digest)
        self._stored[digest] = timestamp_ms << _OFFSET_BITS | offset

    def mark(self, end_offset: int, now_ms: int) -> None:
        """Note that the records below an offset exist at this monotonic time. Their timestamps may be ahead."""
        if self._marks and now_ms <= self._marks[-1][0]:
            self._marks[-1] = self._marks[-1][0], end_offset
        else:
            self._marks.append((now_ms + MARK_INTERVAL_MS, end_offset))

    def forget_older(self, age_ms: int, now_ms: int, wall_ms: int) -> None:
        """Forget the oldest IDs, up to the first one that has not reached this age by its timestamp or its mark."""
        order, stored, marks, old_offset = self._order, self._stored, self._marks, 0
        while marks and marks[0][0] < now_ms - age_ms:
            old_offset = marks.popleft()[1]
        while order:
            timestamp_ms, offset = divmod(stored[order[0]], 1 << _OFFSET_BITS)
            if timestamp_ms >= wall_ms - age_ms and offset >= old_offset:
                break
            del stored[order.popleft()]
        if not order:
            self._stored = {}  # a dictionary never shrinks
