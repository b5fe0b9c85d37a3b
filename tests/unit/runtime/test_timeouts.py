"""Many waits share one timer, and each still ends at its own deadline."""

import asyncio

import pytest
from support.broker.coordinator_bench import in_virtual_time

from logcluster.runtime.timeouts import SCAN_PAUSE_MS, Timeouts
from logcluster_sim.clock import SimulatedClock


def create():
    loop = asyncio.get_running_loop()
    clock = SimulatedClock(loop)
    return loop, clock, Timeouts(clock)


@in_virtual_time
async def test_each_wait_ends_shortly_after_its_deadline():
    loop, clock, timeouts = create()

    async def lateness_ms(timeout_ms):
        deadline_ms = clock.monotonic_ms() + timeout_ms
        with pytest.raises(TimeoutError):
            await timeouts.wait(loop.create_future(), deadline_ms)
        return clock.monotonic_ms() - deadline_ms

    for _ in range(2):
        found = await asyncio.gather(*map(lateness_ms, (5_000, 100, 101, 90, 9_000, 0)))
        assert 0 <= min(found) <= max(found) <= SCAN_PAUSE_MS + 1


@in_virtual_time
async def test_waits_that_end_in_time_share_a_timer_and_leave_nothing():
    loop, clock, timeouts = create()
    timers = []
    for number in range(10):
        future = loop.create_future()
        loop.call_later(0.01, future.set_result, number)
        assert await timeouts.wait(future, clock.monotonic_ms() + 1_000) == number
        timers.append(timeouts._timer)
    assert all(timer is timers[0] for timer in timers)
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(timeouts.wait(loop.create_future(), clock.monotonic_ms() + 9_000), 0.1)
    await clock.sleep_ms(1_000)
    assert (timeouts._deadlines, timeouts._timer) == ({}, None)
