"""Work that begins at once, without a task of its own: it needs one only if it has to wait."""

from __future__ import annotations

from collections.abc import Coroutine, Generator
from typing import Any


class EagerTask:
    """Does the first steps of `work` when it is made, up to where that waits.

    They belong to no task, so nothing in them may ask for the current one, as `asyncio.timeout` does. Whoever finds
    that the work is not done has a task do the `rest`, once.

    Attributes:
        is_done: nothing is left to do.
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

    def __await__(self) -> Generator[Any, Any, None]:
        work, awaited = self._work, self._awaited
        while True:
            try:
                try:
                    sent = yield awaited
                except BaseException as error:  # noqa: BLE001 - whatever it is, it is for the work
                    awaited = work.throw(error)
                else:
                    awaited = work.send(sent)
            except StopIteration:
                return

    async def rest(self) -> None:
        """What is left to do, for a task. Cancellation: that of the work."""
        await self
