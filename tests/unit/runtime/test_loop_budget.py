"""Who waits for a turn of the event loop, and for how long."""

from __future__ import annotations

import asyncio
from unittest.mock import patch

from logcluster.runtime.loop_budget import BRIEF_PER_TURN, TURN_COST_MAX, LoopBudget


async def test_a_brief_piece_does_not_wait_behind_long_ones() -> None:
    turns, done = LoopBudget(), list[str]()

    async def work(name: str, *, is_brief: bool) -> None:
        await turns.next(is_brief=is_brief)
        done.append(name)

    async with asyncio.TaskGroup() as group:
        for number in range(100):
            group.create_task(work(f"long {number}", is_brief=False))
        for number in range(2 * BRIEF_PER_TURN):
            group.create_task(work(f"brief {number}", is_brief=True))
    assert done.index(f"brief {BRIEF_PER_TURN - 1}") < done.index("long 1")
    assert done.index(f"brief {2 * BRIEF_PER_TURN - 1}") < done.index("long 2")
    assert done[-1] == "long 99"


async def test_who_gave_up_takes_nobody_s_turn() -> None:
    turns = LoopBudget()
    tasks = [asyncio.create_task(turns.next()) for _ in range(3)]
    await asyncio.sleep(0)
    tasks[0].cancel()
    await asyncio.wait(tasks)
    assert [task.cancelled() for task in tasks] == [True, False, False]


async def test_small_costs_rarely_take_a_turn_and_never_exhaust_the_budget() -> None:
    turns, loop, resets = LoopBudget(), asyncio.get_running_loop(), 0
    for _ in range(200):
        with patch.object(loop, "call_soon", wraps=loop.call_soon) as call_soon:
            turns.spend(TURN_COST_MAX // 100)
        resets += call_soon.call_count
        assert not turns.is_full
        await asyncio.sleep(0)
    assert resets < 40
