"""Concurrency with a bounded amount of memory."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from types import TracebackType
from typing import Self

from logcluster.runtime.native import mypyc_attr
from logcluster.runtime.scope import TaskScope


@mypyc_attr(allow_interpreted_subclasses=True)
class Window:
    """Runs work in the background, in the order of submission, within limits on its count and size.

    The first failure is raised by every later call. Leaving the block waits for the work, or cancels it after an error.
    """

    def __init__(self, *, count_max: int, size_bytes_max: int = 0) -> None:
        self._scope = TaskScope("window", on_fault=self._fail)
        self._count_max = count_max
        self._size_bytes_max = size_bytes_max
        self._count = self._size_bytes = 0
        self._failure: BaseException | None = None
        self._changed = asyncio.Event()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        try:
            if error is None:
                await self.drain()
        finally:
            await self.close()

    async def close(self) -> None:
        """Cancel the work."""
        await self._scope.close()

    async def submit(self, work: Callable[[], Awaitable[object]], size_bytes: int = 0) -> None:
        """Wait for room, and start the work."""
        await self.wait_until(lambda: self._count < self._count_max and self._size_bytes <= self._size_bytes_max)
        self._count += 1
        self._size_bytes += size_bytes
        self._scope.spawn(self._run(work, size_bytes), name="work")

    async def drain(self) -> None:
        """Wait until all work is done."""
        await self.wait_until(lambda: not self._count)

    async def wait_until(self, condition: Callable[[], bool]) -> None:
        """Wait for a condition that only the end of some work can make true."""
        while self._failure is None and not condition():
            self._changed.clear()
            await self._changed.wait()
        if self._failure is not None:
            raise self._failure

    async def _run(self, work: Callable[[], Awaitable[object]], size_bytes: int) -> None:
        await work()
        self._count -= 1
        self._size_bytes -= size_bytes
        self._changed.set()

    def _fail(self, name: str, error: BaseException) -> None:
        self._failure = self._failure or error
        self._changed.set()


async def for_each[Item](items: Iterable[Item], work: Callable[[Item], Awaitable[object]], *, count_max: int) -> None:
    """Do the work for each item, `count_max` at a time. The first failure cancels the rest."""
    async with Window(count_max=count_max) as window:
        for item in items:
            await window.submit(partial(work, item))
