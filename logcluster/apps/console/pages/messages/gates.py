"""Limits how many reads of records run at a time, which bounds their memory and their share of the process."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

from logcluster.apps.console.fields import InvalidInput

if TYPE_CHECKING:
    from logcluster.apps.console.context import Context


class Gate:
    """Admits a few callers at a time, in order of arrival, and refuses callers if too many wait.

    Args:
        what: the work in the plural, for the error.
    """

    def __init__(self, what: str, *, running_max: int, waiting_max: int) -> None:
        self._what = what
        self._places = asyncio.Semaphore(running_max)
        self._count_max = running_max + waiting_max
        self.count = 0
        """Callers that run or wait."""

    @asynccontextmanager
    async def enter(self) -> AsyncIterator[None]:
        """Hold a place for the block.

        Raises:
            InvalidInput: too many callers wait.
        """
        if self.count >= self._count_max:
            raise InvalidInput(
                f"the console already serves {self._count_max} {self._what}, which is its limit",
                hint="try again in a moment",
                status=429,
            )
        self.count += 1
        try:
            async with self._places:
                yield
        finally:
            self.count -= 1


class Gates:
    """The gates of one console. They are separate, so that searches and downloads do not delay plain pages."""

    def __init__(self) -> None:
        self.pages = Gate("pages of records", running_max=8, waiting_max=92)
        self.searches = Gate("searches", running_max=3, waiting_max=9)
        self.downloads = Gate("downloads", running_max=4, waiting_max=0)


def gates_of(ctx: Context) -> Gates:
    """The gates that all users share."""
    state = ctx.request.app.state
    if not hasattr(state, "record_gates"):
        state.record_gates = Gates()
    gates: Gates = state.record_gates
    return gates
