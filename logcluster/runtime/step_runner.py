"""Runs the generators of `model.steps` on the event loop."""

from __future__ import annotations

from logcluster.model.steps import Steps
from logcluster.runtime.loop_budget import LoopBudget


async def run_in_turns[Result](steps: Steps[Result], budget: LoopBudget) -> Result:
    """Run one step per turn of the event loop, charge its cost to `budget`, and return the result.

    The first step runs in the current turn. Cancellation: the remaining steps do not run.
    """
    while True:
        try:
            cost = next(steps)
        except StopIteration as end:
            result: Result = end.value
            return result
        budget.spend(cost)
        await budget.next()
