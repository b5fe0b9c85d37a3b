"""Periodic timers share their wake-ups, and the stall detector's alarm sleeps while it is postponed."""

import asyncio
import threading
from contextlib import closing

import pytest
import uvloop

from logcluster.runtime.alarm import Alarm
from logcluster.runtime.clock import SystemClock
from logcluster.runtime.event_loop import WatchedEventLoop
from logcluster.runtime.ticks import next_tick, wait_for_tick


@pytest.mark.parametrize(
    ("factory", "now_s", "interval_s", "due_s"),
    [
        (WatchedEventLoop, 7.101, 0.1, 7.2),
        (WatchedEventLoop, 7.163, 0.1, 7.2),
        (WatchedEventLoop, 7.017, 0.2, 7.2),
        (WatchedEventLoop, 7.199, 0.1, 7.3),  # fired early
        (asyncio.SelectorEventLoop, 7.163, 0.1, 7.263),
    ],
)
def test_only_the_timers_of_brokers_are_aligned(factory, now_s, interval_s, due_s):
    with closing(factory()) as loop:
        loop.time = lambda: now_s
        assert next_tick(loop, interval_s) == pytest.approx(due_s)


@pytest.mark.parametrize("factory", [WatchedEventLoop, uvloop.new_event_loop])
def test_no_tick_is_taken_twice(factory):
    async def ticks():
        return [round(await wait_for_tick(SystemClock(), 20) * 1000) for _ in range(5)]

    with asyncio.Runner(loop_factory=factory) as runner:
        taken = runner.run(ticks())
    assert len(set(taken)) == 5
    assert {tick % 20 for tick in taken} == {0}


def test_an_alarm_is_silent_while_postponed_and_then_repeats():
    with closing(Alarm(0.001)) as alarm:
        alarm.postpone(3_600)
        waiter = threading.Thread(target=alarm.wait, daemon=True)
        waiter.start()
        waiter.join(0.1)
        assert waiter.is_alive()
        alarm.postpone(0)
        waiter.join()
        alarm.wait()
