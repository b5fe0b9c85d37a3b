"""A cache of immutable values from the object store, which loads them in the background within a memory budget."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Hashable, Sequence
from dataclasses import dataclass
from typing import Any, Final, TypeVar

from logcluster.model.errors import LogClusterError
from logcluster.runtime.clock import Clock
from logcluster.runtime.scope import TaskScope

Value = TypeVar("Value")
Load = tuple[Hashable, int, Callable[[], Awaitable[object]]]
"""The key of a value, its size, and the function that loads it."""
UNUSED_MS: Final = 5_000
"""How long a loaded value is protected from eviction while it waits for its reader."""
ERROR_MS: Final = 1_000
"""How long an error is repeated instead of the load, so that readers that do not wait see it too."""


@dataclass(slots=True)
class _Entry:
    size_bytes: int
    is_needed: bool
    value: Any = None
    error: LogClusterError | None = None
    loaded_ms: int | None = None
    is_reported: bool = False


class LoadingCache:
    """Values by key. Those that were used are evicted first, the least recently used one first.

    A load starts only if its value fits beside those that nobody has used yet. Otherwise, many readers would evict each
    other's values before using them. One needed value is always admitted, whatever its size: the reader would
    not get to the values that were prefetched for it without that one.

    Args:
        on_loaded: called when a load has ended.
    """

    def __init__(self, size_bytes_max: int, *, clock: Clock, scope: TaskScope, on_loaded: Callable[[], None]) -> None:
        self.size_bytes = 0
        self._size_bytes_max = size_bytes_max
        self._clock = clock
        self._scope = scope
        self._on_loaded = on_loaded
        self._used: dict[Hashable, _Entry] = {}
        self._unused: dict[Hashable, _Entry] = {}
        self._unused_size_bytes = 0

    def get(self, key: Hashable, size_bytes: int, load: Callable[[], Awaitable[Value]]) -> Value | None:
        """Return the value. If it is not loaded yet, start loading it if there is room, and return None.

        Raises:
            LogClusterError: the latest load failed.
        """
        entry = self._used.get(key) or self._unused.get(key)
        if entry is not None and entry.error is not None and self._is_outdated(entry):
            self._remove(key)
            entry = None
        if entry is None:
            if self._fits(size_bytes, self._size_bytes_max) or not any(one.is_needed for one in self._unused.values()):
                self._start(key, size_bytes, load, is_needed=True)
            return None
        if entry.loaded_ms is None:
            return None
        self._remove(key)
        self._add_used(key, entry)
        if entry.error is not None:
            entry.is_reported = True
            raise entry.error.with_traceback(None)
        value: Value = entry.value
        return value

    def __contains__(self, key: Hashable) -> bool:
        return key in self._unused or key in self._used

    def prefetch(self, loads: Sequence[Load]) -> bool:
        """Start loading values that are not in the cache and may be needed soon: all of them, or none.

        Half of the budget is left for values that are needed now. Returns whether there was room.
        """
        if not self._fits(sum(size_bytes for _, size_bytes, _ in loads), self._size_bytes_max // 2):
            return False
        for load in loads:
            self._start(*load, is_needed=False)
        return True

    def _is_outdated(self, entry: _Entry) -> bool:
        assert entry.loaded_ms is not None
        return self._clock.monotonic_ms() - entry.loaded_ms >= (ERROR_MS if entry.is_reported else UNUSED_MS)

    def _fits(self, size_bytes: int, unused_size_bytes_max: int) -> bool:
        """Whether there is room beside the unused values, after dropping those that nobody came back for."""
        if self._unused_size_bytes + size_bytes > unused_size_bytes_max:
            for abandoned, entry in list(self._unused.items()):
                if entry.loaded_ms is not None and self._is_outdated(entry):
                    self._remove(abandoned)
        return self._unused_size_bytes + size_bytes <= unused_size_bytes_max

    def _start(self, key: Hashable, size_bytes: int, load: Callable[[], Awaitable[object]], *, is_needed: bool) -> None:
        if self._scope.is_closed:
            return
        while self._used and self.size_bytes + size_bytes > self._size_bytes_max:
            self._remove(next(iter(self._used)))
        entry = self._unused[key] = _Entry(size_bytes, is_needed)
        self.size_bytes += size_bytes
        self._unused_size_bytes += size_bytes
        self._scope.spawn(self._load(key, entry, load), name="load")

    async def _load(self, key: Hashable, entry: _Entry, load: Callable[[], Awaitable[object]]) -> None:
        try:
            entry.value = await load()
        except LogClusterError as error:
            entry.error = error
            self._remove(key)  # an error must not keep other values from loading
            self._add_used(key, entry)
        entry.loaded_ms = self._clock.monotonic_ms()
        self._on_loaded()

    def _add_used(self, key: Hashable, entry: _Entry) -> None:
        self._used[key] = entry
        self.size_bytes += entry.size_bytes

    def _remove(self, key: Hashable) -> None:
        entry = self._used.pop(key, None)
        if entry is None:
            entry = self._unused.pop(key)
            self._unused_size_bytes -= entry.size_bytes
        self.size_bytes -= entry.size_bytes
