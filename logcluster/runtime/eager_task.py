"""Starts a coroutine immediately, so that it needs a task only if it has to wait."""

from __future__ import annotations

from collections.abc import Coroutine, Generator
from typing import Any


class EagerTask:
    """Runs `work` on construction, up to its first suspension.

    These first steps run outside any task, so they must not use the current task, as `asyncio.timeout` does. If the
    work is not done, the caller must run `rest` in a task, exactly once.

    Attributes:
        is_done: whether the work has completed.
    """

    __slots__ = ("_awaited", "_work", "is_done")

    def __init__(self, work: Coroutine[Any, Any, None]) -> None:
        self._work = work
        self._awaited: Any = None
        self.is_done = False
        try:
            self._awaited = work.send(None)
        except StopIteration:
            self.is_done = True

    def __await__(self) -> Generator[Any, Any]:
        work, awaited = self._work, self._awaited
        while True:
            try:
                try:
                    sent = yield awaited
                except BaseException as error:  # noqa: BLE001 - every exception is passed to the work
                    awaited = work.throw(error)
                else:
                    awaited = work.send(sent)
            except StopIteration:
                return

    async def rest(self) -> None:
        """Run the remaining steps; call this in a task. Cancellation is passed to the work."""
        await self
