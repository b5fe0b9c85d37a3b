"""What an event loop is found at when it does one thing for too long."""

from __future__ import annotations

import asyncio
import math
import sys
import time
from contextlib import suppress
from types import FunctionType, SimpleNamespace

import pytest
import uvloop

from logcluster.node.metrics.event_loop import EventLoopWatch
from logcluster.runtime.clock import SystemClock
from logcluster.runtime.event_loop import PatientSelector, WatchedEventLoop
from logcluster.runtime.loop_work import IDLE_TICK_S
from logcluster.runtime.stall_detector import Stall, StallDetector, describe_stall


def as_if_in(module, function):
    """The function as if it stood in another module."""
    return FunctionType(function.__code__, {**function.__globals__, "__name__": module}, closure=function.__closure__)


def nested(*modules, innermost):
    """A call of `innermost` through one function in each module, the outermost first."""
    call = innermost
    for module in reversed(modules):

        def step(inner=call):
            return inner()

        moved = as_if_in(module, step)
        moved.__defaults__ = (call,)
        call = moved
    return call


def look():
    return describe_stall(sys._getframe())


def test_work_is_named_by_who_was_called_and_by_where_it_is():
    step = "nested.<locals>.step"
    found = nested("logcluster.cli.app", "asyncio.events", "logcluster.rpc.lane", "logcluster.core.a", innermost=look)()
    assert found == Stall(f"core.a.{step}", f"core.a.{step}")
    found = nested("asyncio.events", "logcluster.broker.a", "json", "logcluster.storage.b", "json", innermost=look)()
    assert found == Stall(f"broker.a.{step}", f"storage.b.{step}")
    assert nested("asyncio.events", "logcluster.rpc.lane", innermost=look)().work == f"rpc.lane.{step}"
    assert nested("logcluster.cli.app", "asyncio.events", "json", innermost=look)() is None


def test_a_waiting_loop_works_at_nothing():
    selector = PatientSelector()
    watch = StallDetector(selector)
    try:
        nested("logcluster.broker.a", innermost=lambda: time.sleep(0.2))()
        assert watch.take() is None
    finally:
        watch.close()
        selector.close()


@pytest.mark.parametrize("factory", [WatchedEventLoop, uvloop.new_event_loop])
def test_a_loop_that_is_held_is_measured_counted_and_told(factory, caplog):
    caplog.set_level("INFO", logger="logcluster")
    watch = EventLoopWatch(SystemClock())

    async def scene():
        task = asyncio.create_task(watch.run())
        while not watch.long_work:
            await asyncio.sleep(0)
            nested("logcluster.broker.a", innermost=lambda: time.sleep(0.2))()
            await asyncio.sleep(0.15)
        task.cancel()

    with asyncio.Runner(loop_factory=factory) as runner:
        runner.run(scene())
    assert list(watch.long_work) == ["broker.a.nested.<locals>.step"]
    # uvloop counts in milliseconds, from a tick that `next_tick` puts up to 1.1 intervals ahead.
    assert watch.longest_work.sum >= 0.2 - 1.1 * IDLE_TICK_S - 0.002
    told = next(record.getMessage() for record in caplog.records)
    assert told.startswith("event_loop_held duration_ms=") and "work=broker.a.nested.<locals>.step" in told


def test_the_watch_keeps_no_frame_that_it_has_sampled():
    watch = StallDetector(SimpleNamespace(working_since_s=0.0))
    buffer = bytearray(8)

    def hold():
        view = memoryview(buffer)
        while watch.take() is None:
            time.sleep(0.001)
        watch._loop_work.working_since_s = math.inf
        return len(view)

    try:
        nested("logcluster.broker.a", innermost=hold)()
        for _ in range(2_000):  # a sample may still be in progress
            with suppress(BufferError):
                buffer.append(0)
                break
            time.sleep(0.001)
        assert len(buffer) == 9
    finally:
        watch.close()
