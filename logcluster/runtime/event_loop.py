"""A broker's asyncio event loop, which polls for I/O less often while it is busy and measures its blocking time.

asyncio polls the operating system between any two turns, and a record takes about a dozen turns to pass through a
broker. Each poll costs 10 to 20 microseconds and rarely finds anything. This selector skips the poll for a few short
turns while callbacks are ready. An idle loop behaves as usual.
"""

from __future__ import annotations

import asyncio
import selectors
import sys
from math import inf
from typing import Final

from logcluster.runtime.clock import monotonic_s

TURNS_WITHOUT_POLL_MAX: Final = 6
"""How many turns in a row may pass without looking for I/O; bounds how long a busy loop lets a socket wait."""
WORK_WITHOUT_POLL_S: Final = 0.01
"""Nor is a poll skipped after so much work: turns that change thousands of partitions take milliseconds each.

A poll more in so much time costs nothing, even where other programs take most of it."""


class PatientSelector(selectors.DefaultSelector):
    """A selector that skips non-blocking polls for up to `TURNS_WITHOUT_POLL_MAX` consecutive short turns.

    Attributes:
        working_since_s: the monotonic time at which the loop became busy; infinite while it waits.
        longest_work_s: the longest time between two polls since this attribute was reset to 0.
    """

    def __init__(self) -> None:
        super().__init__()
        self._skipped = 0
        self.working_since_s = inf
        self.longest_work_s = 0.0

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        """As `selectors.BaseSelector.select`; may return nothing at once when `timeout` is 0 or less."""
        if (
            timeout is not None
            and timeout <= 0
            and self._skipped < TURNS_WITHOUT_POLL_MAX
            and monotonic_s() - self.working_since_s < WORK_WITHOUT_POLL_S
        ):
            self._skipped += 1
            return []
        self._skipped = 0
        duration_s = monotonic_s() - self.working_since_s
        self.longest_work_s = max(self.longest_work_s, duration_s)
        self.working_since_s = inf
        ready: list[tuple[selectors.SelectorKey, int]] = super().select(timeout)
        self.working_since_s = monotonic_s()
        return ready


class WatchedEventLoop(asyncio.SelectorEventLoop):
    """An event loop that reports how long it runs without polling for I/O."""

    def __init__(self) -> None:
        self.selector = PatientSelector()
        super().__init__(self.selector)


def loop_kind(loop: asyncio.AbstractEventLoop) -> str:
    """Return "uvloop" or "asyncio", without importing uvloop."""
    uvloop = sys.modules.get("uvloop")
    return "uvloop" if uvloop is not None and isinstance(loop, uvloop.Loop) else "asyncio"


def new_event_loop() -> asyncio.AbstractEventLoop:
    """A fresh event loop with a `PatientSelector`."""
    return WatchedEventLoop()
