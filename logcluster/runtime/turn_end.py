"""Work that is done once for everything that an event loop turn has read, in three stages.

First the turn's requests are applied together (`add_first`), then their messages are sent (`add`). Work that may block
comes last (`add_last`), so that peers need not wait for it, and its messages are sent right after it. All stages share
one callback of the event loop, which a broker runs before it polls again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

Callback = Callable[[], None]


class TurnEnd:
    """Runs callbacks at the end of the current turn.

    A callback that is added after its stage has begun waits for the next turn, so none can starve the loop. One that
    fails is reported to the loop's exception handler and does not affect the others.
    """

    __slots__ = ("_first", "_is_armed", "_last", "_sends")

    def __init__(self) -> None:
        self._first: list[Callback] = []
        self._sends: list[Callback] = []
        self._last: list[Callback] = []
        self._is_armed = False

    def add_first(self, callback: Callback) -> None:
        """Call `callback` before the turn's messages are sent."""
        self._first.append(callback)
        if not self._is_armed:
            self._arm()

    def add(self, callback: Callback) -> None:
        """Call `callback`, which sends messages, at the end of the turn or in an earlier `run`."""
        self._sends.append(callback)
        if not self._is_armed:
            self._arm()

    def add_last(self, callback: Callback) -> None:
        """Call `callback` after the turn's messages are sent."""
        self._last.append(callback)
        if not self._is_armed:
            self._arm()

    def run(self) -> None:
        """Send the waiting messages now."""
        _call_all(self._sends)

    def _arm(self) -> None:
        self._is_armed = True
        asyncio.get_running_loop().call_soon(self._run_stages)

    def _run_stages(self) -> None:
        try:
            if self._first:
                _call_all(self._first)
            if self._sends:
                _call_all(self._sends)
            if self._last:
                _call_all(self._last)
                _call_all(self._sends)
        finally:
            self._is_armed = False
            if self._first or self._sends or self._last:
                self._arm()


def _call_all(waiting: list[Callback]) -> None:
    due = waiting.copy()
    waiting.clear()
    for callback in due:
        try:
            callback()
        except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001 - the other callbacks must still run
            what = {"message": "Exception in a callback at the end of an event loop turn", "exception": error}
            asyncio.get_running_loop().call_exception_handler(what)
