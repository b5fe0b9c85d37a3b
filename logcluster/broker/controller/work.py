"""How much of the controller's long work one turn of the event loop takes.

`work_max` is counted in records written or applied: 200 take some two milliseconds, after which one more piece may
follow.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TypeVar

from logcluster.core.controller.pieces import Pieces
from logcluster.runtime.loop_budget import LoopBudget

T = TypeVar("T")


def by_turn(pieces: Iterator[int], *, work_max: int) -> Iterator[None]:
    """Group pieces: what lies between two steps of the iterator is for one turn."""
    work = 0
    for cost in pieces:
        work += cost
        if work >= work_max:
            work = 0
            yield


async def in_turns(pieces: Pieces[T], turns: LoopBudget, *, work_max: int) -> T:
    """Do all the work, and let others have their turn in between. Cancellation: what was done is lost."""
    work = 0
    while True:
        try:
            work += next(pieces)
        except StopIteration as end:
            made: T = end.value
            return made
        if work >= work_max:
            work = 0
            await turns.next()
