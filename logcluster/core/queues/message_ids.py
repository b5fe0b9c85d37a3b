"""The message IDs that a partition has stored recently, for de-duplication."""

from __future__ import annotations

from collections import Counter, deque
from hashlib import blake2b
from typing import Final

ID_SIZE_BYTES: Final = 31
_DIGEST_BYTES: Final = 12
_ENTRY_BYTES: Final = 24
"""A digest, then a timestamp and an offset."""
_OFFSET_BITS: Final = 48
_BUCKET_COUNT: Final = 4_096
_BUCKET_SIZE_BYTES: Final = 130
_PLACE_BYTES: Final = 3
"""The numbers of a user and of a bucket."""
_USERS_MAX: Final = 2 ** (8 * _PLACE_BYTES) // _BUCKET_COUNT
MARK_INTERVAL_MS: Final = 1_000


def digest_of(message_id: bytes) -> bytes:
    """Return the form in which an ID is remembered. Its size is fixed, and no ID can be made to match another."""
    return blake2b(message_id, digest_size=_DIGEST_BYTES).digest()


class MessageIds:
    """The offset and timestamp of each ID's record, in a hash table of packed entries."""

    __slots__ = ("_buckets", "_counts", "_marks", "_order", "_users")

    def __init__(self) -> None:
        self._buckets: dict[int, bytearray] = {}
        self._order = bytearray()
        """The place of each ID, in the order of the log. The oldest ID is the first in its bucket."""
        self._users: dict[str, int] = {}
        self._counts: Counter[int] = Counter()
        self._marks: deque[tuple[int, int]] = deque()
        """Monotonic times, each with an offset below which all records were appended by then."""

    def __len__(self) -> int:
        return len(self._order) // _PLACE_BYTES

    def sizes(self) -> dict[str, int]:
        """The memory that the IDs of each user take."""
        return {user: self.size_of(user) for user in self._users}

    def size_of(self, user: str) -> int:
        count = self._counts[self._users.get(user, -1)]
        return count * ID_SIZE_BYTES + min(count, _BUCKET_COUNT) * _BUCKET_SIZE_BYTES

    def find(self, digest: bytes) -> tuple[int, int] | None:
        """Return the offset and timestamp of an ID's record, if it is remembered."""
        bucket = self._buckets.get(hash(digest) % _BUCKET_COUNT)
        return None if bucket is None or (index := bucket.rfind(digest)) < 0 else _entry_at(bucket, index)

    def add(self, digest: bytes, offset: int, timestamp_ms: int, user: str) -> None:
        """Remember a record. It hides an earlier one with the same ID."""
        if user not in self._users and len(self._users) < _USERS_MAX:
            self._users[user] = len(self._users)
        number, owner = hash(digest) % _BUCKET_COUNT, self._users.get(user, 0)
        entry = digest + (timestamp_ms << _OFFSET_BITS | offset).to_bytes(_ENTRY_BYTES - _DIGEST_BYTES)
        self._buckets.setdefault(number, bytearray()).extend(entry)
        self._order += (owner * _BUCKET_COUNT + number).to_bytes(_PLACE_BYTES)
        self._counts[owner] += 1

    def mark(self, end_offset: int, now_ms: int) -> None:
        """Note that the records below an offset exist at this monotonic time. Their timestamps may be ahead."""
        if self._marks and now_ms <= self._marks[-1][0]:
            self._marks[-1] = self._marks[-1][0], end_offset
        else:
            self._marks.append((now_ms + MARK_INTERVAL_MS, end_offset))

    def forget_older(self, age_ms: int, now_ms: int, wall_ms: int) -> None:
        """Forget the oldest IDs, up to the first one that has not reached this age by its timestamp or its mark."""
        order, marks, old_offset = self._order, self._marks, 0
        while marks and marks[0][0] < now_ms - age_ms:
            old_offset = marks.popleft()[1]
        while order:
            owner, number = divmod(int.from_bytes(order[:_PLACE_BYTES]), _BUCKET_COUNT)
            offset, timestamp_ms = _entry_at(bucket := self._buckets[number], 0)
            if timestamp_ms >= wall_ms - age_ms and offset >= old_offset:
                break
            del order[:_PLACE_BYTES], bucket[:_ENTRY_BYTES]
            self._counts[owner] -= 1
            if not bucket:
                del self._buckets[number]
        if not order:
            self._buckets, self._users = {}, {}  # a dictionary never shrinks


def _entry_at(bucket: bytearray, index: int) -> tuple[int, int]:
    packed = int.from_bytes(bucket[index + _DIGEST_BYTES : index + _ENTRY_BYTES])
    return packed & (2**_OFFSET_BITS - 1), packed >> _OFFSET_BITS
