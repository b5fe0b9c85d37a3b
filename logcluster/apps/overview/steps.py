"""Runs a pure computation either at once, or in short steps between which the event loop serves others."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable
from typing import TYPE_CHECKING, Final, TypeAlias, TypeVar

if TYPE_CHECKING:
    from logcluster.client.metadata_cache import TopicFacts
    from logcluster.runtime.clock import Clock

Result = TypeVar("Result")
Steps: TypeAlias = Generator[None, None, Result]
"""A computation that yields wherever it may be paused."""

ITEMS_PER_STEP: Final = 256


def each[Item, Result](
    items: Iterable[Item], work: Callable[[Item], Result], *, weight: Callable[[Item], int] = lambda _item: 1
) -> Steps[list[Result]]:
    """Apply `work` to each item, with a pause whenever their weights add up to `ITEMS_PER_STEP`."""
    results, done = [], 0
    for item in items:
        results.append(work(item))
        if (done := done + weight(item)) >= ITEMS_PER_STEP:
            done = 0
            yield
    return results


def each_topic[Result](topics: Iterable[TopicFacts], work: Callable[[TopicFacts], Result]) -> Steps[list[Result]]:
    """As `each`, for work that grows with the number of partitions."""
    return each(topics, work, weight=lambda topic: len(topic.partitions))


def at_once[Result](steps: Steps[Result]) -> Result:
    """Run a computation without pauses."""
    while True:
        try:
            next(steps)
        except StopIteration as end:
            result: Result = end.value
            return result


async def with_pauses[Result](steps: Steps[Result], clock: Clock) -> Result:
    """Run a computation, one step in each turn of the event loop."""
    while True:
        try:
            next(steps)
        except StopIteration as end:
            result: Result = end.value
            return result
        await clock.sleep_ms(0)
