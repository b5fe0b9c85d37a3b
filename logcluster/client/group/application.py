"""Measures how long the application of a group consumer holds its records, and reacts when that is too long.

The application holds records in its loop body or in handlers, each of which is timed separately. If it blocks instead
of awaiting, it also blocks everything else on the event loop.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from typing import Final

from logcluster.client.fetching.deliveries import Deliveries
from logcluster.runtime.clock import Clock

logger = logging.getLogger("logcluster.client")

LOOK_MS: Final = 200
LOOP_SHARE: Final = 50
"""Of the time that the application kept the event loop, one part in so many is given back to it."""
LOOP_SHARE_MS_MAX: Final = 100


class _Handling:
    """The block of one handler call. Not a generator, because `contextmanager` fails on immutable exceptions."""

    __slots__ = ("_application",)

    def __init__(self, application: Application) -> None:
        self._application = application
        application._handling_since_ms[self] = application._clock.monotonic_ms()

    def __enter__(self) -> None:
        pass

    def __exit__(self, *_: object) -> None:
        application = self._application
        application.finished(application._clock.monotonic_ms() - application._handling_since_ms.pop(self))


class Application:
    """The processing times of one consumer's application. Other threads may read them.

    Args:
        stuck_after_ms: the processing time after which a warning is logged.
        limit_ms: the processing time after which the member leaves the group; None for no limit.
        on_slowest: called with the duration of finished work that took longer than any before.
    """

    def __init__(
        self,
        clock: Clock,
        deliveries: Deliveries,
        *,
        group: str,
        stuck_after_ms: int,
        limit_ms: int | None,
        on_slowest: Callable[[int], None],
    ) -> None:
        self._clock = clock
        self._deliveries = deliveries
        self._group = group
        self._stuck_after_ms = stuck_after_ms
        self._limit_ms = limit_ms
        self._on_slowest = on_slowest
        self._slowest_ms = 0
        self._handling_since_ms: dict[object, int] = {}
        self._loop_ran_ms = clock.monotonic_ms()
        self._progress = (0, 0, 0)
        """Of a loop in another thread: the start of its batch, how many records it had finished, and since when."""

    def handling(self) -> _Handling:
        """A handler has a record until the block is left."""
        return _Handling(self)

    def came_back(self) -> None:
        """The application is about to finish the records of its loop or `read`."""
        if (since_ms := self._deliveries.since_ms) is not None:
            self.finished(self._clock.monotonic_ms() - self._record_since_ms(since_ms))

    def finished(self, duration_ms: int) -> None:
        """Work has ended that a handover would have had to wait for."""
        if duration_ms > self._slowest_ms:
            self._slowest_ms = duration_ms
            self._on_slowest(duration_ms)

    @property
    def is_working(self) -> bool:
        """Whether a handler is running, or the application has not come back from its records."""
        return bool(self._handling_since_ms) or self._deliveries.since_ms is not None

    @property
    def away_ms(self) -> int:
        """How long the application has had what it has had longest."""
        since_ms = list(self._handling_since_ms.values())
        if (in_a_row_since_ms := self._deliveries.since_ms) is not None:
            since_ms.append(self._record_since_ms(in_a_row_since_ms))
        return self._clock.monotonic_ms() - min(since_ms) if since_ms else 0

    def _record_since_ms(self, batch_since_ms: int) -> int:
        """Since when the application has had its current record.

        The blocking loop takes a whole batch and reads no clock, so each of its records counts from when it is first
        observed here, at most `LOOK_MS` late.
        """
        count = self._deliveries.finished_elsewhere_count
        if not count:
            return batch_since_ms
        progress = self._progress
        if progress[:2] != (batch_since_ms, count):
            progress = self._progress = batch_since_ms, count, self._clock.monotonic_ms()
        return progress[2]

    @property
    def processing_since_ms(self) -> int:
        """Since when that is (wall clock), if it is long; else 0."""
        away_ms = self.away_ms
        return self._clock.now_ms() - away_ms if away_ms >= self._stuck_after_ms else 0

    @property
    def is_over_limit(self) -> bool:
        """Has it been away for longer than it may?"""
        return self._limit_ms is not None and self.away_ms >= self._limit_ms

    @property
    def loop_silent_ms(self) -> int:
        """Since when nobody has seen the event loop run; up to `LOOK_MS` says nothing."""
        return self._clock.monotonic_ms() - self._loop_ran_ms

    @property
    def turn_ms(self) -> int:
        """How long the event loop is to run before the application has the next record.

        One turn is too short for a commit, or for handing a partition over, which take a few messages each; and when
        the application needs seconds for a record, the next turn is far away.
        """
        held_ms = self.loop_silent_ms
        return 0 if held_ms < 2 * LOOK_MS else min(held_ms // LOOP_SHARE, LOOP_SHARE_MS_MAX)

    async def watch(self, on_over_limit: Callable[[], Awaitable[None]]) -> None:
        """Report an application that does not come back, and say when it is away for too long."""
        has_warned = False
        while not self.is_over_limit:
            self._loop_ran_ms = self._clock.monotonic_ms()
            if not self.processing_since_ms:
                has_warned = False
            elif not has_warned:
                has_warned = True
                logger.warning(
                    "group %s: the application has not requested records for %d ms; it keeps its partitions",
                    self._group,
                    self._stuck_after_ms,
                )
            await self._clock.sleep_ms(LOOK_MS)
        await on_over_limit()
