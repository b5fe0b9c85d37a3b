"""Finds the newest record of each key in a log, in bounded memory.

Records are numbered in order of arrival. A key is held as an entry of 16 bytes:

    0        4                   12       16
    | check  | hash of the key   | number |     little endian

Entries are appended to one of many flat byte strings, chosen by the hash. An older entry for the same key stays in
front of the newer one, so adding a record costs one short append. A string is deduplicated in one operation, by
building a dict that keeps the last entry of each key. This is done for all strings at the end, and earlier when memory
runs low. Ten million keys fit into 300 MB.

The hash and the check are two of the interpreter's keyed hashes, 96 bits in total, so keys do not collide in practice.
"""

from __future__ import annotations

from array import array
from collections.abc import Iterator, Sequence
from itertools import accumulate, chain
from operator import add
from struct import Struct, iter_unpack, unpack
from typing import Final

from logcluster.model.limits import RECORDS_PER_BATCH_MAX

_ENTRY: Final = Struct("<IqI")
_DIGEST: Final = Struct("<Iq")
_DIGEST_AND_NUMBER: Final = "12s4s"
_ENTRY_SIZE_BYTES: Final = _ENTRY.size
_DIGEST_SIZE_BYTES: Final = _DIGEST.size
_CHECK_MASK: Final = 2**32 - 1
_OTHER: Final = b"\x00"
"""Behind a key, for its other hash."""
_NUMBER_MAX: Final = 2**32 - 1 - RECORDS_PER_BATCH_MAX

_COST_BYTES: Final = 20
"""Of an entry, with the room that a growing byte string keeps; each record costs one byte more."""
_ENTRIES_PER_PART: Final = 2_000
"""At most, on average."""
_SORTED_OUT_AT_ONCE: Final = 1_000
"""At least, in one turn; so many take less than half a millisecond."""
_RECENT_COUNT_MAX: Final = 2_000
_RECENT_SIZE_BYTES_MAX: Final = 1 << 20
"""Of the keys, which may be long."""
_SORTED_OUT_PER_KEY: Final = 2
"""When memory runs short. A quarter of the entries is outdated then when all that comes replaces something."""
_GROUPS_PER_PART: Final = 64
"""A power of two; a search looks through the 30 entries of one group."""


class KeyMap:
    """The newest record of each key. First `put` all records, then call `settle`, and then query it.

    Args:
        size_bytes_max: the memory limit, which decides when it `is_full`.
        record_count_max: the maximum number of records.
    """

    __slots__ = (
        "_entry_count",
        "_group_starts",
        "_is_newest",
        "_next_part",
        "_parts",
        "_recent",
        "_recent_size_bytes",
        "_size_bytes_max",
    )

    def __init__(self, *, size_bytes_max: int, record_count_max: int) -> None:
        self._size_bytes_max = min(size_bytes_max, _NUMBER_MAX)
        entry_count_max = min(record_count_max, self._size_bytes_max // _COST_BYTES)
        part_count = 1 << (entry_count_max // _ENTRIES_PER_PART).bit_length()
        self._parts: list[bytes | bytearray] = [bytearray() for _ in range(part_count)]
        self._group_starts: list[array[int]] = []
        self._recent: dict[bytes | None, int] = {}
        """Sorted out before they become entries, so that a key that always comes does not fill one part."""
        self._recent_size_bytes = 0
        self._is_newest = bytearray()
        self._entry_count = 0
        self._next_part = 0

    @property
    def record_count(self) -> int:
        """How many records were put: the number of the next one."""
        return len(self._is_newest)

    @property
    def is_full(self) -> bool:
        """Whether no further batch is to be taken in."""
        return self._size_bytes >= self._size_bytes_max

    @property
    def _size_bytes(self) -> int:
        return (self._entry_count + len(self._recent)) * _COST_BYTES + len(self._is_newest)

    def put(self, keys: Sequence[bytes | None]) -> None:
        """Take in the keys of the next records; those without a key count as the newest."""
        for begin in range(0, len(keys), _RECENT_COUNT_MAX):  # other threads have a turn in between
            some = keys[begin : begin + _RECENT_COUNT_MAX]
            first = len(self._is_newest)
            self._is_newest += bytes(len(some))
            recent = self._recent
            recent.update(zip(some, range(first, first + len(some)), strict=True))
            if None in recent:
                del recent[None]
                for number, key in enumerate(some, first):
                    if key is None:
                        self._is_newest[number] = 1
            self._recent_size_bytes += sum(map(len, filter(None, some)))
            if len(recent) >= _RECENT_COUNT_MAX or self._recent_size_bytes >= _RECENT_SIZE_BYTES_MAX:
                self._append_recent()

    def pass_over(self, count: int) -> None:
        """Number the next records, which replace nothing and are the newest of nothing."""
        self._is_newest += bytes(count)

    def settle(self, *, is_searchable: bool) -> Iterator[None]:
        """Find out which records are the newest; yields now and then, so that it can be done in turns.

        Args:
            is_searchable: whether `newest_numbers` will be asked.
        """
        self._append_recent()
        parts_per_turn = len(self._parts) * _SORTED_OUT_AT_ONCE // (self._entry_count + 1) + 1
        is_newest = self._is_newest
        for index, part in enumerate(self._parts):
            newest = _sort_out(part)
            for number in unpack(f"<{len(newest)}I", b"".join(newest.values())):
                is_newest[number] = 1
            if is_searchable:
                self._parts[index], starts = _group(newest)
                self._group_starts.append(starts)
            else:
                self._parts[index] = b""
            if index % parts_per_turn == 0:
                yield

    def are_newest(self, first: int, count: int) -> bytearray:
        """Whether each of the records that were put from number `first` on is the newest of its key: 1 or 0."""
        return self._is_newest[first : first + count]

    def newest_numbers(self, keys: Sequence[bytes | None]) -> list[int]:
        """The number of the newest record of each key; -1 for one that was never put, and for None."""
        parts, group_starts = self._parts, self._group_starts
        part_mask = len(parts) - 1
        numbers = []
        for key in keys:
            position = -1
            if key is not None:
                key_hash = hash(key)
                check = hash(key + _OTHER) & _CHECK_MASK
                index = key_hash & part_mask
                starts = group_starts[index]
                group = check % _GROUPS_PER_PART
                # A digest is as random as what it is compared with, so it is not found across two entries, either.
                position = parts[index].find(_DIGEST.pack(check, key_hash), starts[group], starts[group + 1])
            if position < 0:
                numbers.append(-1)
            else:
                begin = position + _DIGEST_SIZE_BYTES
                numbers.append(int.from_bytes(parts[index][begin : begin + 4], "little"))
        return numbers

    def _append_recent(self) -> None:
        parts = self._parts
        part_mask = len(parts) - 1
        pack = _ENTRY.pack
        for key, number in self._recent.items():
            key_hash = hash(key)
            parts[key_hash & part_mask] += pack(hash(key + _OTHER) & _CHECK_MASK, key_hash, number)  # type: ignore[operator]
        count = len(self._recent)
        self._entry_count += count
        self._recent.clear()
        self._recent_size_bytes = 0
        if count and self._size_bytes > self._size_bytes_max // 2:
            self._sort_out_some(count * _SORTED_OUT_PER_KEY)

    def _sort_out_some(self, entry_count: int) -> None:
        """Drop outdated entries of the next parts, which have about so many."""
        parts = self._parts
        for _ in range(entry_count * len(parts) // self._entry_count + 1):
            part = parts[self._next_part]
            newest = bytearray().join(chain.from_iterable(_sort_out(part).items()))
            self._entry_count -= (len(part) - len(newest)) // _ENTRY_SIZE_BYTES
            parts[self._next_part] = newest
            self._next_part = (self._next_part + 1) % len(parts)


def _sort_out(part: bytes | bytearray) -> dict[bytes, bytes]:
    """The last number of each digest."""
    return dict(iter_unpack(_DIGEST_AND_NUMBER, part))


def _group(newest: dict[bytes, bytes]) -> tuple[bytes, array[int]]:
    """Put entries together whose digests begin alike; also returns where groups begin, and where the last one ends."""
    groups: list[list[bytes]] = [[] for _ in range(_GROUPS_PER_PART)]
    for entry in map(add, newest.keys(), newest.values(), strict=False):
        groups[entry[0] % _GROUPS_PER_PART].append(entry)
    starts = array("I", accumulate((len(group) * _ENTRY_SIZE_BYTES for group in groups), initial=0))
    return b"".join(chain.from_iterable(groups)), starts
