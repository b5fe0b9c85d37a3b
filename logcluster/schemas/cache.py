"""A cache with a size limit that evicts the least recently used entries."""

from __future__ import annotations

from collections import OrderedDict


class BoundedCache[Key, Value]:
    """Holds entries up to a total weight. The newest entry is kept whatever it weighs."""

    def __init__(self, weight_max: int) -> None:
        self._weight_max = weight_max
        self._weight = 0
        self._entries: OrderedDict[Key, tuple[Value, int]] = OrderedDict()

    def __len__(self) -> int:
        return len(self._entries)

    def get(self, key: Key) -> Value | None:
        """The value, or None if there is none."""
        entry = self._entries.get(key)
        if entry is None:
            return None
        self._entries.move_to_end(key)
        return entry[0]

    def put(self, key: Key, value: Value, weight: int = 1) -> None:
        """Add or replace an entry."""
        self._weight += weight - self._entries.pop(key, (value, 0))[1]
        self._entries[key] = value, weight
        while self._weight > self._weight_max and len(self._entries) > 1:
            self._weight -= self._entries.popitem(last=False)[1][1]
