"""Progress reports of backup, verification and restore."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Literal

Stage = Literal["copy", "verify", "restore"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Progress:
    """How far a stage of the work is."""

    stage: Stage
    """`"copy"` in a backup; `"verify"` and then `"restore"` in a restore."""
    fraction: float
    """The part of the stage that is done, from 0 to 1."""
    size_bytes: int
    """The bytes that the stage has handled."""


OnProgress = Callable[[Progress], None]


class Meter:
    """Counts the work of one stage, in any unit, and reports each step."""

    def __init__(self, stage: Stage, total: int, on_progress: OnProgress | None) -> None:
        self._stage = stage
        self._total = total
        self._on_progress = on_progress
        self._done = self._size_bytes = 0

    def add(self, done: int, size_bytes: int) -> None:
        self._done += done
        self._size_bytes += size_bytes
        if self._on_progress is not None:
            fraction = min(1.0, self._done / self._total) if self._total else 1.0
            self._on_progress(Progress(stage=self._stage, fraction=fraction, size_bytes=self._size_bytes))
