"""Callbacks that run once at the end of an event loop turn, such as flushing the turn's messages to each peer.

A caller that knows that no more work will arrive in this turn can run them immediately, which saves one turn of
latency.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable


class TurnEnd:
    """Runs a component's callbacks at the end of the current turn."""

    __slots__ = ("_due", "_is_armed")

    def __init__(self) -> None:
        self._due: deque[Callable[[], None]] = deque()
        self._is_armed = False

    def add(self, callback: Callable[[], None]) -> None:
        """Have `callback` called in the next turn of the running loop, or earlier by `run`."""
        self._due.append(callback)
        if not self._is_armed:
            self._arm()

    def run(self) -> None:
        """Call everybody who waits now; who comes meanwhile is for the next turn.

        As with the event loop's own callbacks, one that fails is told of, and holds up nobody.
        """
        due = self._due
        for _ in range(len(due)):
            callback = due.popleft()
            try:
                callback()
            except Exception as error:  # noqa: BLE001 - it concerns neither the others nor the caller
                what = {"message": "Exception in a callback at the end of an event loop turn", "exception": error}
                asyncio.get_running_loop().call_exception_handler(what)

    def _arm(self) -> None:
        self._is_armed = True
        asyncio.get_running_loop().call_soon(self._run_armed)

    def _run_armed(self) -> None:
        self._is_armed = False
        if self._due:
            self.run()
