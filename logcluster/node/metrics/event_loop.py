"""Measures event loop lag: the delay of a timer that is scheduled every 100 ms.

A loop that was blocked for two seconds produces one sample of about two seconds. All other work of the process,
including heartbeats, is delayed by the same amount. The module also reports the longest uninterrupted run of the loop
and the functions that blocked it.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import Final

from logcluster.node.metrics.exposition import Sink
from logcluster.node.metrics.histogram import Histogram
from logcluster.runtime.clock import Clock
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.loop_work import LoopWork, watched_work
from logcluster.runtime.stall_detector import LONG_WORK_S, StallDetector
from logcluster.runtime.ticks import next_tick, wait_for_tick

INTERVAL_MS: Final = 100
BOUNDS_SECONDS: Final = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0)
WORK_BOUNDS_SECONDS: Final = (0.005, 0.01, 0.02, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0)
TOLD_WORK_S: Final = 0.1
"""Shorter work is counted only; a node's start has some."""
EVENT_INTERVAL_MS: Final = 1_000
"""One long piece of work is told in so much time, however many there are."""

log = get_logger("node")


class EventLoopWatch:
    """Measures the loop it runs in; `run` it in a scope."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.lags = Histogram(BOUNDS_SECONDS)
        self.longest_work = Histogram(WORK_BOUNDS_SECONDS)
        self.long_work: Counter[str] = Counter()
        self._quiet_until_ms = 0

    async def run(self) -> None:
        """Measure until cancelled."""
        with watched_work(asyncio.get_running_loop()) as work:
            watch = None if work is None else StallDetector(work)
            try:
                await self._measure(work, watch)
            finally:
                if watch is not None:
                    watch.close()

    async def _measure(self, work: LoopWork | None, watch: StallDetector | None) -> None:
        loop = asyncio.get_running_loop()
        if work is not None:
            work.longest_work_s = 0.0  # recovery at startup delayed no client
        while True:
            if watch is not None:
                watch.expect_turn(next_tick(loop, INTERVAL_MS / 1000) - loop.time())
            due = await wait_for_tick(self._clock, INTERVAL_MS)
            self.lags.observe(max(0.0, loop.time() - due))
            if work is not None and watch is not None:
                duration_s, work.longest_work_s = work.longest_work_s, 0.0
                self._note_work(duration_s, watch)

    def _note_work(self, duration_s: float, watch: StallDetector) -> None:
        self.longest_work.observe(duration_s)
        if duration_s < LONG_WORK_S:
            return
        found = watch.take()
        if found is None:
            return
        self.long_work[found.work] += 1
        now_ms = self._clock.monotonic_ms()
        if duration_s >= TOLD_WORK_S and now_ms >= self._quiet_until_ms:
            self._quiet_until_ms = now_ms + EVENT_INTERVAL_MS
            log.info("event_loop_held", duration_ms=round(duration_s * 1000), work=found.work, function=found.function)

    def collect(self, sink: Sink) -> None:
        """Put what was measured."""
        sink.put_histogram("logcluster_event_loop_lag_seconds", self.lags)
        sink.put_histogram("logcluster_event_loop_longest_work_seconds", self.longest_work)
        for work, count in self.long_work.items():
            sink.put("logcluster_event_loop_long_work_total", count, work)
