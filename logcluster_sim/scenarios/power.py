"""Scripted power losses: replacements for a simulated disk's random generator that force a chosen outcome.

On a power loss, the disk draws for each file one of four ways of losing its unsynced writes, for each write whether it
is lost or torn, and for each directory how many changes it keeps (`SimulatedDisk.crash`).
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final, Literal

Loss = Literal["all", "first", "torn"]
"""Everything that was not synced; the first such write of each file, although later ones had reached the disk; or the
last sectors of each such write."""

WAYS_TO_LOSE_WRITES: Final = 4
"""Nothing survives, everything, a prefix, or any subset."""


class _Forgetful(random.Random):
    """Loses everything that a power loss may lose."""

    def randrange(self, *_bounds: Any, **_options: Any) -> int:
        return 0


class _Reordering(random.Random):
    """Loses the first unsynced write of each file and keeps the later ones."""

    def __init__(self) -> None:
        super().__init__(0)
        self._is_first = False

    def randrange(self, start: int, *_bounds: Any, **_options: Any) -> int:
        self._is_first = start == WAYS_TO_LOSE_WRITES
        return start - 1  # the last way is that single writes are lost; of a directory's changes, all are kept

    def random(self) -> float:
        was_first, self._is_first = self._is_first, False
        return 0.0 if was_first else 1.0


class _Tearing(random.Random):
    """Keeps only some leading sectors of each unsynced write that crosses a sector boundary."""

    def __init__(self) -> None:
        super().__init__(0)
        self._draws: Iterator[float] = iter(())

    def randrange(self, start: int, *_bounds: Any, **_options: Any) -> int:
        self._draws = iter((1.0, 0.0, 0.5, 0.0))  # not lost, but torn, half way, and the beginning is kept
        return start - 1

    def random(self) -> float:
        return next(self._draws, 1.0)


LOSSES: Final[Mapping[Loss, Callable[[], random.Random]]] = {
    "all": _Forgetful,
    "first": _Reordering,
    "torn": _Tearing,
}
