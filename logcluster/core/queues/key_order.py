"""Orders records with the same key: only the first unfinished one may be delivered.

The records of a key form a chain of offsets. A record that finishes early stays in the chain until it reaches the head.
Keys are identified by a hash. Two keys with the same hash wait for each other, which is harmless.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from logcluster.core.queues.shrinking import shrink
from logcluster.model.invariants import InvariantViolation


class KeyOrder:
    """The chains of unfinished records, one per key.

    Args:
        is_kept: whether order is enforced. If not, every record is available at once, and keys are only remembered.

    Attributes:
        waiting: offsets that wait for an earlier record with their key.
    """

    __slots__ = ("_gone", "_keys", "_last", "_next", "is_kept", "waiting")

    def __init__(self, *, is_kept: bool) -> None:
        self.is_kept = is_kept
        self._keys: dict[int, int | None] = {}
        self._last: dict[int, int] = {}
        self._next: dict[int, int] = {}
        self._gone: set[int] = set()
        self.waiting: set[int] = set()

    def __contains__(self, offset: int) -> bool:
        return offset in self._keys

    def key_of(self, offset: int) -> int | None:
        return self._keys.get(offset)

    def has_key(self, key: int | None) -> bool:
        """Whether a key has a chain."""
        return key in self._last

    def heads(self, offsets: Iterable[int]) -> list[int]:
        """Those of these records that are first in a chain of several."""
        return [offset for offset in offsets if offset in self._next and offset not in self.waiting]

    def cut(self, last_offset: int | None, tail: Sequence[int]) -> None:
        """End a chain at `last_offset`, or with None remove it. The records of its tail keep only their keys."""
        if not self.is_kept or (key := self._keys[tail[0]]) is None:
            return
        self.waiting.difference_update(tail)
        for offset in tail:
            self._next.pop(offset, None)
        if last_offset is None:
            del self._last[key]
        else:
            self._last[key] = last_offset
            del self._next[last_offset]

    def forget(self, offset: int) -> int | None:
        """Remove a record that is in no chain, and return its key."""
        return self._keys.pop(offset, None)

    def following(self, offset: int) -> Iterator[int]:
        """The later records with the same key, in order. Some may have finished early."""
        while (offset := self._next.get(offset, -1)) >= 0:
            yield offset

    def add(self, offsets: Sequence[int], key_hashes: Sequence[int | None]) -> Sequence[int]:
        """Add records behind all others; returns those whose turn it is."""
        self._keys.update(zip(offsets, key_hashes, strict=True))
        if not self.is_kept:
            return offsets
        last, waiting = self._last, self.waiting
        first: list[int] = []
        for offset, key in zip(offsets, key_hashes, strict=True):
            if key is None:
                first.append(offset)
                continue
            previous = last.get(key)
            last[key] = offset
            if previous is None:
                first.append(offset)
            else:
                self._next[previous] = offset
                waiting.add(offset)
        return first

    def finish(self, offsets: Iterable[int]) -> list[int]:
        """Take finished records out; returns those whose turn has come by that."""
        keys, last, following, waiting = self._keys, self._last, self._next, self.waiting
        if not self.is_kept:
            for offset in offsets:
                keys.pop(offset, None)
            return []
        turns: list[int] = []
        for offset in offsets:
            if offset in waiting:
                self._gone.add(offset)
                continue
            key = keys.pop(offset, None)
            if key is None:
                continue
            follower = following.pop(offset, None)
            while follower is not None:
                waiting.remove(follower)
                if follower not in self._gone:
                    turns.append(follower)
                    break
                self._gone.remove(follower)
                del keys[follower]
                follower = following.pop(follower, None)
            else:
                del last[key]
        return turns

    def shrink(self) -> None:
        shrink(self._keys, self._last, self._next, self._gone, self.waiting)

    def check(self) -> None:
        """Raises `InvariantViolation` if the chains are not whole."""
        if self.waiting != set(self._next.values()):
            raise InvariantViolation("a record must wait if and only if an earlier record has its key")
        if not self._gone <= self.waiting or not self.waiting <= self._keys.keys():
            raise InvariantViolation("a key's chain must contain only known records")
