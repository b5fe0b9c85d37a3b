"""For how long a loop worked at a stretch, when only a timer can tell."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable

import pytest
import uvloop

from logcluster.runtime.event_loop import WatchedEventLoop
from logcluster.runtime.loop_work import BUSY_TICK_S, IDLE_TICK_S, LoopTicks, watched_work


class LoopByHand:
    """Runs its one timer when it is told to; clocks stand still meanwhile."""

    def __init__(self) -> None:
        self.now_s = 100.0
        self.used_ns = 0
        self.delay_s = 0.0
        self.is_cancelled = False

    def call_later(self, delay_s: float, callback: Callable[[], None]) -> LoopByHand:
        self.delay_s, self._callback = delay_s, callback
        return self

    def time(self) -> float:
        return 0.0

    def cancel(self) -> None:
        self.is_cancelled = True

    def pass_time(self, elapsed_s: float, *, used_s: float) -> None:
        self.now_s += elapsed_s
        self.used_ns += round(used_s * 1e9)
        self._callback()


@pytest.fixture
def loop() -> LoopByHand:
    return LoopByHand()


@pytest.fixture
def ticks(loop: LoopByHand) -> LoopTicks:
    return LoopTicks(loop, now_s=lambda: loop.now_s, used_ns=lambda: loop.used_ns)


def test_a_timer_ticks_often_only_while_the_loop_is_busy(loop: LoopByHand, ticks: LoopTicks) -> None:
    assert loop.delay_s == IDLE_TICK_S
    loop.pass_time(IDLE_TICK_S, used_s=0.02)
    assert loop.delay_s == BUSY_TICK_S
    loop.pass_time(BUSY_TICK_S, used_s=0.005)
    assert loop.delay_s == BUSY_TICK_S
    loop.pass_time(BUSY_TICK_S, used_s=0.0005)
    assert loop.delay_s == IDLE_TICK_S
    assert ticks.longest_work_s == pytest.approx(0), "no tick was late"
    ticks.close()
    assert loop.is_cancelled


@pytest.mark.parametrize(
    ("late_s", "used_s", "work_s"),
    [
        (0.2, 0.23, 0.23),  # it had computed for 30 ms when the tick was due
        (0.2, 0.01, 0.2),  # it waited for a disk: nobody knows since when
        (0.2, 0.9, 0.25),  # a clock of the processor that runs ahead
        (0.005, 0.05, 0.005),  # many short pieces of work
    ],
)
def test_a_late_tick_says_how_long_the_loop_was_held(
    loop: LoopByHand, ticks: LoopTicks, late_s: float, used_s: float, work_s: float
) -> None:
    assert ticks.working_since_s == loop.now_s + IDLE_TICK_S, "a waiting loop works at nothing"
    loop.pass_time(IDLE_TICK_S + late_s, used_s=used_s)
    assert ticks.longest_work_s == pytest.approx(work_s)
    loop.pass_time(loop.delay_s, used_s=0)
    assert ticks.longest_work_s == pytest.approx(work_s), "the longest one stays"


@pytest.mark.parametrize("factory", [WatchedEventLoop, uvloop.new_event_loop])
def test_the_loops_of_brokers_can_be_watched(factory: Callable[[], asyncio.AbstractEventLoop]) -> None:
    async def hold() -> float:
        with watched_work(asyncio.get_running_loop()) as work:
            assert work is not None
            await asyncio.sleep(0.01)  # it waits for I/O at least once
            time.sleep(IDLE_TICK_S + 0.1)
            assert work.working_since_s < time.monotonic() - 0.09
            while work.longest_work_s < 0.09:
                await asyncio.sleep(0.001)
            return work.longest_work_s

    with asyncio.Runner(loop_factory=factory) as runner:
        assert runner.run(hold()) >= 0.09


def test_other_loops_are_left_alone() -> None:
    async def look() -> bool:
        with watched_work(asyncio.get_running_loop()) as work:
            return work is None

    with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:
        assert runner.run(look())
