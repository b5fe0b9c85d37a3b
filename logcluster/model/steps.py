"""Long work written as a generator that yields the cost of each step and returns the result.

The generator does not know about the event loop. Its caller either runs it at once with `run_all`, or spreads it over
several turns with `runtime.step_runner.run_in_turns`. Short work yields nothing and finishes in its first step.

Costs are counted instead of timed, so work is divided in the same way on every machine and in the simulator. Unless a
generator names another unit, a cost of 1 is the work of checking one record: about half a microsecond.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable
from typing import Final, TypeAlias, TypeVar

Result = TypeVar("Result")

Steps: TypeAlias = Generator[int, None, Result]

STEP_COST_MAX: Final = 6_000
"""The cost at which a generator should end a step."""


def run_all[Result](steps: Steps[Result]) -> Result:
    """Run all remaining steps now, and return the result."""
    while True:
        try:
            next(steps)
        except StopIteration as end:
            result: Result = end.value
            return result


def run_one[Result](steps: Steps[Result]) -> Result | None:
    """Run the next step. Return the result if it was the last step, otherwise None."""
    try:
        next(steps)
    except StopIteration as end:
        result: Result = end.value
        return result
    return None


def collect[Item](items: Iterable[Item], *, items_per_step: int) -> Steps[list[Item]]:
    """Build a list from a lazy iterable. The cost of a step is its number of items."""
    collected: list[Item] = []
    for item in items:
        collected.append(item)
        if len(collected) % items_per_step == 0:
            yield items_per_step
    return collected


def group_steps[Result](steps: Steps[Result], *, work_max: int) -> Steps[Result]:
    """Merge consecutive steps until their costs add up to `work_max`.

    This is for work that has its own unit and its own limit per turn, such as the controller's. The merged steps
    therefore report a cost of 0, and do not use up the budget that requests share.
    """
    work = 0
    while True:
        try:
            work += next(steps)
        except StopIteration as end:
            result: Result = end.value
            return result
        if work >= work_max:
            work = 0
            yield 0
