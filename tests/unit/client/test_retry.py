"""Deadlines of repeated calls, and an event loop that stands still meanwhile."""

from __future__ import annotations

import random

import pytest

from logcluster.client.retry import RetryPolicy, retry
from logcluster.model.errors import CoordinatorNotAvailable, Disconnected, RequestTimedOut


class Broker:
    """Is silent for some attempts; the application may keep the event loop for longer than an attempt may last.

    Args:
        blocks_ms: for each attempt, how long the loop stands still during it.
        naps_ms: the same for the pauses between attempts.
    """

    def __init__(self, *, silent: int, blocks_ms: list[int] | None = None, naps_ms: list[int] | None = None) -> None:
        self.ms = 0
        self.asked: list[int] = []
        self._silent = silent
        self._blocks_ms = blocks_ms or []
        self._naps_ms = naps_ms or []

    def monotonic_ms(self) -> int:
        return self.ms

    def now_ms(self) -> int:
        return self.ms

    async def sleep_ms(self, delay_ms: int) -> None:
        self.ms += max(delay_ms, self._naps_ms.pop(0) if self._naps_ms else 0)

    async def _answer(self, left_ms: int) -> str:
        self.asked.append(left_ms)
        blocked_ms = self._blocks_ms.pop(0) if self._blocks_ms else 0
        if len(self.asked) > self._silent:
            return "answer"
        self.ms += max(left_ms, blocked_ms)
        raise RequestTimedOut

    async def ask(self, *, timeout_ms: int = 5_000) -> str:
        return await retry(
            self._answer, clock=self, generator=random.Random(1), policy=RetryPolicy(), timeout_ms=timeout_ms
        )


async def test_a_deadline_that_ran_out_while_the_loop_stood_still_is_not_raised() -> None:
    broker = Broker(silent=1, blocks_ms=[60_000])
    assert await broker.ask() == "answer"
    assert 4_800 <= broker.asked[1] <= 5_000, "with the time that it had"


async def test_time_between_attempts_in_which_the_loop_stood_still_does_not_count() -> None:
    broker = Broker(silent=0, naps_ms=[60_000])
    calls = 0

    async def refuse_once(left_ms: int) -> int:
        nonlocal calls
        calls += 1
        if calls == 1:
            raise Disconnected
        return left_ms

    left_ms = await retry(refuse_once, clock=broker, generator=random.Random(1), policy=RetryPolicy(), timeout_ms=5_000)
    assert 4_800 <= left_ms <= 5_000


async def test_a_deadline_that_was_waited_for_is_raised_and_so_is_one_that_never_ends() -> None:
    broker = Broker(silent=99)
    with pytest.raises(RequestTimedOut):
        await broker.ask()
    assert len(broker.asked) == 1
    broker = Broker(silent=99, blocks_ms=[60_000] * 99)
    with pytest.raises(RequestTimedOut):
        await broker.ask()
    assert len(broker.asked) == 2


async def test_a_last_attempt_without_time_does_not_hide_the_refusals_before_it() -> None:
    clock = Broker(silent=0)

    async def attempt(left_ms: int) -> None:
        clock.ms += min(left_ms, 100)
        raise RequestTimedOut if left_ms <= 100 else CoordinatorNotAvailable("the disk is full")

    policy = RetryPolicy(backoff_ms=1)
    with pytest.raises(RequestTimedOut, match="the previous attempt failed: the disk is full"):
        await retry(attempt, clock=clock, generator=random.Random(1), policy=policy, timeout_ms=150)
