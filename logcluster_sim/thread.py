"""A second thread of a simulated process. It keeps running while the process blocks, and is killed with it."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import TYPE_CHECKING, Any

from logcluster.client.context import Context, Standby
from logcluster.runtime.background_loop import Work
from logcluster_sim.process import Process

if TYPE_CHECKING:
    from logcluster_sim.world import World


class SimulatedThread:
    """Implements `runtime.background_loop.BackgroundLoop`."""

    def __init__(self, process: Process, thread: Process) -> None:
        process.threads.append(thread)
        self._thread = thread
        self._task: asyncio.Task[None] | None = None

    def start(self, work: Work) -> None:
        self._task = self._thread.spawn(work(), name="standby")

    async def close(self) -> None:
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait({self._task})

    def first_loop_is_at(self) -> str:
        return "blocking work"


def standby(world: World, process: Process, **options: Any) -> Standby:
    """What clients of a process have beside their event loop; each thread has a client of its own."""
    threads: list[Process] = []

    def loop() -> SimulatedThread:
        threads.append(world.process(process.name, clock=process.clock))
        return SimulatedThread(process, threads[-1])

    def connect() -> AbstractAsyncContextManager[Context]:
        @asynccontextmanager
        async def connected() -> AsyncIterator[Context]:
            async with world.connect(threads[-1], **options) as client:
                yield client._open()

        return connected()

    return Standby(loop=loop, connect=connect)
