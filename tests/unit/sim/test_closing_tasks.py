"""The end of a world leaves no suspended coroutine, whose finalizer would fail in another test."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Generator
from typing import Any

from logcluster_sim.event_loop import close_task


class Pause:
    def __await__(self) -> Generator[None]:
        yield


async def pause() -> None:
    await Pause()


def test_closing_a_task_ends_the_frames_that_its_cleanup_starts() -> None:
    cleanups: list[Any] = []

    async def work() -> None:
        stack = contextlib.AsyncExitStack()
        for _ in range(4):
            stack.push_async_callback(pause)
        try:
            await asyncio.Event().wait()
        finally:
            cleanups.append(stack.__aexit__(None, None, None))
            await cleanups[0]

    with contextlib.closing(asyncio.new_event_loop()) as loop:
        task = loop.create_task(work())
        loop.run_until_complete(asyncio.sleep(0))
        close_task(task)
    assert cleanups[0].cr_frame is None
