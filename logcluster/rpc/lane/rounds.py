"""Periodic checks of many connections, spread over the interval so that thousands never run at once."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Hashable
from typing import Final

from logcluster.runtime.ticks import next_tick

TURNS: Final = 20
"""Parts of an interval; in each a part of the members is visited."""


class Rounds[Member: Hashable]:
    """Calls `visit` with each member once per interval. It is idle while it has no members."""

    def __init__(self, interval_ms: int, visit: Callable[[Member], None]) -> None:
        self._pause_s = interval_ms / 1000 / TURNS
        self._visit = visit
        self._parts: list[dict[Member, None]] = [{} for _ in range(TURNS)]
        self._part_of: dict[Member, dict[Member, None]] = {}
        self._turn = 0
        self._timer: asyncio.TimerHandle | None = None

    def add(self, member: Member) -> None:
        """Visit this one, too."""
        part = min(self._parts, key=len)
        part[member] = None
        self._part_of[member] = part
        if self._timer is None:
            self._schedule()

    def remove(self, member: Member) -> None:
        """This one has left."""
        part = self._part_of.pop(member, None)
        if part is not None:
            del part[member]
        if not self._part_of and self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _schedule(self) -> None:
        loop = asyncio.get_running_loop()
        self._timer = loop.call_at(next_tick(loop, self._pause_s), self._go_on)

    def _go_on(self) -> None:
        self._schedule()
        self._turn = (self._turn + 1) % TURNS
        for member in list(self._parts[self._turn]):
            self._visit(member)
