"""`fan_out`: order, the limit on calls in progress, and failures."""

from __future__ import annotations

import asyncio

import pytest

from logcluster.runtime.fan_out import fan_out, together


async def test_results_keep_their_order_and_calls_stay_within_the_limit() -> None:
    running, peak = 0, 0

    async def double(number: int) -> int:
        nonlocal running, peak
        running += 1
        peak = max(peak, running)
        for _ in range(20 - number):
            await asyncio.sleep(0)
        running -= 1
        return 2 * number

    assert await fan_out(double, range(20), limit=3) == list(range(0, 40, 2))
    assert peak == 3
    assert await fan_out(double, [], limit=3) == []


async def test_a_failure_cancels_the_other_calls() -> None:
    ended = []

    async def call(number: int) -> None:
        try:
            if number == 1:
                raise KeyError(number)
            await asyncio.Event().wait()
        finally:
            ended.append(number)

    with pytest.raises(KeyError):
        await fan_out(call, range(10), limit=3)
    assert sorted(ended) == [0, 1, 2]


async def test_calls_together_wait_for_each_other() -> None:
    barrier = asyncio.Barrier(2)
    assert sorted(await together(barrier.wait, barrier.wait)) == [0, 1]
