"""Limits the long-running work in each event loop turn, so that heartbeats and other calls are not delayed.

Threads would not help: Python code holds the interpreter lock, and the loop would wait up to 5 ms for it after every
system call. Work is counted in steps of known cost rather than timed, so the behavior is the same on every machine and
in the simulator.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Sequence
from typing import Final

from logcluster.runtime.clock import Clock

PARTITIONS_PER_TURN: Final = 256
"""The partitions of one request to process per turn, when each takes tens of microseconds."""
TURN_COST_MAX: Final = 6_000
"""The budget of one turn. The unit is the inspection of one record, about half a microsecond."""
CARRIED_COST_MAX: Final = TURN_COST_MAX // 16
"""Up to this cost is carried over to later turns, because resetting the budget takes a turn itself."""
BRIEF_PER_TURN: Final = 32
"""The number of brief steps that may resume in one turn, ahead of long ones."""
BYTES_PER_FREE_TURN: Final = 64 * 1024
FREE_PARTITIONS_MAX: Final = 32
"""A message about so few partitions is not charged, which keeps the resets of the budget off the usual path."""


class LoopBudget:
    """Shares the turns of one event loop among all long-running work.

    The caller reports the cost of each step. At most one waiting step resumes per turn, in order. Brief steps have a
    separate queue and do not wait behind long ones.
    """

    __slots__ = ("_brief", "_cost", "_is_armed", "_waiting", "is_full")

    def __init__(self) -> None:
        self.is_full = False
        """Whether this turn's budget is exhausted, so that no more long work should start."""
        self._cost = 0
        self._is_armed = False
        self._waiting: deque[asyncio.Future[None]] = deque()
        self._brief: deque[asyncio.Future[None]] = deque()

    def spend(self, cost: int) -> None:
        """Charge completed work to this turn's budget."""
        self._cost += cost
        # ablation full-turn-takes-no-more: False
        if self._cost >= TURN_COST_MAX:
            self.is_full = True
        if self._cost > CARRIED_COST_MAX and not self._is_armed:
            self._arm()

    async def begin(self, cost: int) -> None:
        """Wait for a turn with remaining budget, and charge the next step's cost to it. Cancellation: atomic."""
        if self.is_full:
            await self.next()
        self.spend(cost)

    async def next(self, *, is_brief: bool = False) -> None:
        """Wait for a later turn. Cancellation: atomic.

        Args:
            is_brief: the step costs at most a few dozen units, and should not wait seconds behind thousands of long
                ones.
        """
        future = asyncio.get_running_loop().create_future()
        (self._brief if is_brief else self._waiting).append(future)
        if not self._is_armed:
            self._arm()
        await future

    async def rest(self, size_bytes: int) -> None:
        """Leave turns free after a step that copied this much and could not be split. Cancellation: atomic.

        Another client's call takes dozens of turns, and would otherwise wait for such a step in each of them.
        """
        for _ in range(size_bytes // BYTES_PER_FREE_TURN):
            await self.next(is_brief=True)

    def _arm(self) -> None:
        self._is_armed = True
        asyncio.get_running_loop().call_soon(self._begin_turn)

    def _begin_turn(self) -> None:
        self._is_armed = False
        self._cost = 0
        self.is_full = False
        _resume(self._waiting, 1)
        _resume(self._brief, BRIEF_PER_TURN)
        if self._waiting or self._brief:
            self._arm()


def _resume(waiting: deque[asyncio.Future[None]], count: int) -> None:
    while waiting and count:
        future = waiting.popleft()
        if not future.done():
            future.set_result(None)
            count -= 1


def partitions_cost(count: int, per_turn: int = PARTITIONS_PER_TURN) -> int:
    """The cost of a message about `count` partitions, if `per_turn` of them fill a turn."""
    return 0 if count <= FREE_PARTITIONS_MAX else count * TURN_COST_MAX // per_turn


async def in_turns[Item](
    items: Sequence[Item], clock: Clock, *, size: int = PARTITIONS_PER_TURN
) -> AsyncIterator[Sequence[Item]]:
    """Yield `items` in chunks of at most `size`, one per turn.

    A small number of items is yielded in the current turn.
    """
    if len(items) <= size:
        yield items
        return
    for start in range(0, len(items), size):
        if start:
            await clock.sleep_ms(0)
        yield items[start : start + size]
