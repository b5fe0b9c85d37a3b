"""The open producers of a client, which are flushed when the client is closed or the process exits.

Records that cannot be written then are reported: `close` raises `RecordsLost`, and the exit logs an error.
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from functools import cache
from types import TracebackType
from typing import Final, Protocol

from logcluster.client.origin import Origin
from logcluster.client.records import RecordsLost
from logcluster.runtime.exits import at_exit
from logcluster.runtime.threads import new_latch
from logcluster.runtime.time_limit import time_limit

logger = logging.getLogger("logcluster.client")

EXIT_FLUSH_S: Final = 10.0
"""How long the exit of the process waits for the records of one client."""
_watched: Final[dict[OpenProducers, None]] = {}
"""Strong references: a client that the program has dropped still has to report its records."""


class OpenProducer(Protocol):
    """The methods through which a client flushes and closes a producer."""

    async def __aexit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        """Flush and close."""

    def _close_within(self, timeout_ms: int) -> None:
        """Limit the close that follows."""

    async def _drain(self) -> None:
        """Wait until every record sent so far has its outcome."""

    def _unfinished(self) -> list[str]:
        """Describe the records that would be lost if the process ended now."""


class OpenProducers:
    """The open producers of one client.

    Args:
        watches_exit: false for simulated clients, whose lifetime is independent of the process.
    """

    def __init__(self, origin: Origin, *, watches_exit: bool) -> None:
        self._origin = origin
        self._watches_exit = watches_exit
        self._producers: dict[OpenProducer, None] = {}
        self._has_timed_out = False
        self._reported: list[str] = []

    def add(self, producer: OpenProducer) -> None:
        """A producer was opened."""
        self._producers[producer] = None
        if self._watches_exit:
            _watch_exit()
            _watched[self] = None

    def discard(self, producer: OpenProducer) -> None:
        """A producer was closed."""
        self._producers.pop(producer, None)
        if not self._producers:
            _watched.pop(self, None)

    def close_within(self, timeout_ms: int) -> None:
        """Limit the close that follows."""
        for producer in self._producers:
            producer._close_within(timeout_ms)

    async def close(self, error: BaseException | None) -> None:
        """Close each producer as if its block were left, with `error` if there is one.

        Raises:
            RecordsLost: records that were never awaited were not written; with `error`, that gets a note instead.
        Cancellation: records that are not acknowledged yet are given up, and logged.
        """
        losses: list[RecordsLost] = []
        try:
            while self._producers and not self._origin.is_destroyed_by(error):
                producer = next(iter(self._producers))
                try:
                    await producer.__aexit__(None if error is None else type(error), error, None)
                except RecordsLost as lost:
                    losses.append(lost)
                finally:
                    self.discard(producer)
        except BaseException:
            for loss in losses:
                logger.error("closing the client was interrupted: %s", loss.message)
            self._report("closing the client was interrupted")
            raise
        if losses:
            causes = [cause for lost in losses for cause in lost.exceptions]
            raise RecordsLost("; ".join(lost.message for lost in losses), causes)  # type: ignore[arg-type]

    def finish_at_exit(self, *, is_last: bool) -> None:
        """Flush if the client's event loop can still run, and log what is not written."""
        loop = self._origin.loop
        if not isinstance(loop, asyncio.AbstractEventLoop):
            return  # a forked child: the records are the parent's
        try:
            if not self._has_timed_out and not loop.is_closed():
                self._has_timed_out = True  # stays so after Ctrl-C
                self._has_timed_out = not self._flush_on(loop)
        finally:
            if is_last:
                self._report("the program is exiting with an open producer")

    def _flush_on(self, loop: asyncio.AbstractEventLoop) -> bool:
        """Returns whether the flush ended in time."""
        if not loop.is_running():
            return loop.run_until_complete(self._flush())
        ended = new_latch()
        flush = asyncio.run_coroutine_threadsafe(self._flush(), loop)
        flush.add_done_callback(lambda _: ended.set())
        return ended.wait(EXIT_FLUSH_S + 1) and flush.result()

    async def _flush(self) -> bool:
        with suppress(TimeoutError):
            async with time_limit(EXIT_FLUSH_S * 1000):
                for producer in list(self._producers):
                    await producer._drain()
            return True
        return False

    def _report(self, occasion: str) -> None:
        problems = [problem for producer in list(self._producers) for problem in producer._unfinished()]
        if problems and problems != self._reported:
            self._reported = problems
            logger.error("%s: %s. Close the producer or its client first.", occasion, "; ".join(problems))


@cache
def _watch_exit() -> None:
    at_exit(_finish_all)


def _finish_all(is_last: bool) -> None:
    for producers in list(_watched):
        producers.finish_at_exit(is_last=is_last)
