"""The changes of a shard that are not committed yet, and the effects that wait for them.

A shard changes its memory first and records the change here. Whatever a client could observe waits for the commit. The
changes are retried until they are committed or the leadership ends, which discards the memory. Changes between two
calls of `end` are atomic, and all commit in order, so a new leader finds a state that the old one had.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final, TypeAlias

from logcluster.core.mqtt.records import Change
from logcluster.model.limits import KIB

Effect: TypeAlias = Callable[[], None]

BATCH_BYTES: Final = 256 * KIB
BATCH_CHANGES: Final = 2_000
"""A batch ends with the operation that reaches one of these limits."""
CHANGE_OVERHEAD_BYTES: Final = 16


class Batch:
    """Changes that commit together.

    Attributes:
        on_committed: run in order after the commit.
        on_stored: run when the state store has the changes too.
    """

    __slots__ = ("changes", "on_committed", "on_stored", "size_bytes")

    def __init__(self) -> None:
        self.changes: list[Change] = []
        self.size_bytes = 0
        self.on_committed: list[Effect] = []
        self.on_stored: list[Effect] = []


class Journal:
    """Collects changes in batches.

    Args:
        encode: encodes a record. It is called at once, so the record may change afterwards.
        wake: asks the writer to call `take` soon.

    Attributes:
        size_bytes: of the uncommitted changes.
    """

    def __init__(self, encode: Callable[[tuple[object, ...]], bytes], wake: Effect) -> None:
        self.size_bytes = 0
        self._encode = encode
        self._wake = wake
        self._open = Batch()
        self._full: deque[Batch] = deque()
        self._taken: Batch | None = None

    def put(self, key: bytes, record: tuple[object, ...]) -> None:
        value = self._encode(record)
        self._add(key, value, len(key) + len(value))

    def delete(self, key: bytes) -> None:
        self._add(key, None, len(key))

    def _add(self, key: bytes, value: bytes | None, size_bytes: int) -> None:
        self._open.changes.append((key, value))
        self._open.size_bytes += size_bytes + CHANGE_OVERHEAD_BYTES
        self.size_bytes += size_bytes + CHANGE_OVERHEAD_BYTES

    def hold(self, size_bytes: int) -> None:
        """Count memory that is not recorded, but stays in use until the store has this operation."""
        self._open.size_bytes += size_bytes
        self.size_bytes += size_bytes

    def end(self) -> None:
        """End an atomic operation."""
        batch = self._open
        if batch.changes:
            if batch.size_bytes >= BATCH_BYTES or len(batch.changes) >= BATCH_CHANGES:
                self._full.append(batch)
                self._open = Batch()
            self._wake()

    def _last(self) -> Batch | None:
        if self._open.changes:
            return self._open
        return self._full[-1] if self._full else self._taken

    def after(self, effect: Effect) -> None:
        """Run an effect when all changes so far are committed, which may be now."""
        batch = self._last()
        if batch is None:
            effect()
        else:
            batch.on_committed.append(effect)

    def when_stored(self, effect: Effect) -> None:
        """Run an effect when the store has the change that was just made. Call it before `end`."""
        self._open.on_stored.append(effect)

    @property
    def has_changes(self) -> bool:
        return bool(self._full or self._open.changes)

    def discard(self) -> None:
        """Forget all changes and effects, because the leadership has ended."""
        self._open, self._taken = Batch(), None
        self._full.clear()

    def take(self) -> Batch:
        """Return the next batch. The writer calls `committed` before it takes another."""
        if self._full:
            self._taken = self._full.popleft()
        else:
            self._taken, self._open = self._open, Batch()
        return self._taken

    def committed(self) -> None:
        """Run the effects of the batch that was taken."""
        batch = self._taken
        assert batch is not None
        self.size_bytes -= batch.size_bytes
        for effect in batch.on_committed:  # an effect may append another
            effect()
        self._taken = None
