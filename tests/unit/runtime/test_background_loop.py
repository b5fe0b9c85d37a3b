"""A loop beside a loop: it runs while the first one stands still, and ends with it."""

from __future__ import annotations

import asyncio
import threading
import time

from logcluster.runtime.background_loop import ThreadedLoop


async def test_work_goes_on_while_the_first_loop_is_blocked_and_ends_when_it_is_closed() -> None:
    done = threading.Event()
    is_cancelled = False

    async def work() -> None:
        nonlocal is_cancelled
        try:
            await asyncio.sleep(0.01)
            done.set()
            await asyncio.sleep(3_600)
        except asyncio.CancelledError:
            is_cancelled = True
            raise

    second = ThreadedLoop()
    second.start(work)
    assert done.wait(30), "blocks the first loop"
    await second.close()
    assert is_cancelled
    await second.close()


async def test_the_line_that_keeps_the_first_loop_busy_is_named() -> None:
    places: list[str] = []
    seen = threading.Event()
    second = ThreadedLoop()

    async def work() -> None:
        await asyncio.sleep(0.05)
        places.append(second.first_loop_is_at())
        seen.set()

    def charge_the_customer() -> None:
        while not seen.is_set():
            time.sleep(0.01)

    second.start(work)
    charge_the_customer()
    await second.close()
    assert "test_background_loop.py:" in places[0] and places[0].endswith("in charge_the_customer")


def test_it_ends_with_a_first_loop_that_was_closed_without_a_word() -> None:
    async def work() -> None:
        await asyncio.sleep(3_600)

    async def forget() -> ThreadedLoop:
        second = ThreadedLoop()
        second.start(work)
        return second

    second = asyncio.run(forget())
    assert second._thread is not None
    second._thread.join(30)
    assert not second._thread.is_alive()


async def test_closing_what_was_never_started_does_nothing() -> None:
    await ThreadedLoop().close()
