"""A time limit behaves the same in a task that is being cancelled."""

import asyncio
from contextlib import suppress

import pytest

from logcluster.runtime.time_limit import time_limit


@pytest.mark.parametrize("was_cancelled", [False, True])
@pytest.mark.parametrize(
    ("timeout_ms", "is_cancelled_meanwhile", "expected"),
    [(0, False, TimeoutError), (0, True, asyncio.CancelledError), (None, True, asyncio.CancelledError)],
)
async def test_only_a_new_cancellation_wins_over_the_limit(was_cancelled, timeout_ms, is_cancelled_meanwhile, expected):
    async def work():
        task = asyncio.current_task()
        if was_cancelled:
            task.cancel()
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(0)
        with pytest.raises(expected):
            async with time_limit(timeout_ms):
                if is_cancelled_meanwhile:
                    asyncio.get_running_loop().call_soon(task.cancel)
                await asyncio.Event().wait()
        return task.cancelling()

    assert await asyncio.ensure_future(work()) == was_cancelled + is_cancelled_meanwhile
