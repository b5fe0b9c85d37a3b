"""The time of a coroutine's own steps: what it awaits does not count, and its outcome is the same."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from logcluster.runtime.cpu_time import CpuTimer
from logcluster.runtime.processor import IdleProcessor


class Counter(IdleProcessor):
    """A processor whose time passes when somebody works."""

    now_ns = 0

    def used_ns(self) -> int:
        return self.now_ns

    def work(self, seconds: float) -> None:
        self.now_ns += int(seconds * 1e9)


async def test_only_its_own_steps_count() -> None:
    processor = Counter()

    async def work() -> str:
        processor.work(1)
        await asyncio.sleep(0)
        processor.work(2)
        await asyncio.sleep(0)
        return "done"

    async def others() -> None:
        for _ in range(5):
            processor.work(100)
            await asyncio.sleep(0)

    worked = CpuTimer(work(), processor)
    busy = asyncio.ensure_future(others())
    assert await worked == "done"
    assert worked.seconds == 3
    await busy


async def test_errors_and_cancellation_pass_both_ways() -> None:
    processor = Counter()
    seen: list[str] = []

    @asynccontextmanager
    async def noted() -> AsyncIterator[None]:
        try:
            yield
        except asyncio.CancelledError:
            seen.append("cancelled")
            raise
        finally:
            processor.work(1)

    async def waiting() -> None:
        async with noted():
            await asyncio.Event().wait()

    async def failing() -> None:
        await asyncio.sleep(0)
        raise ValueError("no")

    worked = CpuTimer(waiting(), processor)

    async def run() -> None:
        await worked

    task = asyncio.ensure_future(run())
    await asyncio.sleep(0)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert (seen, worked.seconds) == (["cancelled"], 1)
    with pytest.raises(ValueError, match="no"):
        await CpuTimer(failing(), processor)
