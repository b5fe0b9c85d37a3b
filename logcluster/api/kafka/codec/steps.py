"""Long work on messages as a generator: it yields after each piece what that cost, and returns the result.

What is short yields nothing and is done at once; see `runtime.turns` for the others.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Final, TypeVar

from logcluster.runtime.loop_budget import LoopBudget

Result = TypeVar("Result")
Steps = Generator[int, None, Result]
PARTS_PER_STEP: Final = 256
"""Partitions, topics and the like, when each is a matter of some microseconds."""
PART_COST: Final = 10
"""Of one of them, as `runtime.turns` counts."""
STEP_COST: Final = PARTS_PER_STEP * PART_COST


def begin(steps: Steps[Result]) -> Result | None:
    """Do the first piece; returns the result if that is all there is to do."""
    try:
        next(steps)
    except StopIteration as done:
        result: Result = done.value
        return result
    return None


def do_all(steps: Steps[Result]) -> Result:
    """Do all of it now."""
    while True:
        try:
            next(steps)
        except StopIteration as done:
            result: Result = done.value
            return result


async def finish(steps: Steps[Result], turns: LoopBudget) -> Result:
    """Do all of it, a piece per turn of the event loop. Cancellation: the rest is not done."""
    while True:
        try:
            cost = next(steps)
        except StopIteration as done:
            result: Result = done.value
            return result
        turns.spend(cost)
        await turns.next()
