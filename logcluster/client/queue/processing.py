"""Runs queue handlers concurrently. A record that fails returns to the queue, and the others continue."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any, Final, Protocol

from logcluster.client.error_text import add_note, describe_error
from logcluster.client.handler_limits import call_within, handler_limit
from logcluster.client.handlers import HandlerRunner
from logcluster.client.misuse import is_misuse
from logcluster.client.outputs import Outputs, begin_handling, is_neighbours
from logcluster.client.queue.delivery import ACCEPT, RETURN, Delivery, Lease, Outcome, failure
from logcluster.client.records import Key, Value, place_of
from logcluster.model.errors import ShuttingDown
from logcluster.runtime.scope import TaskScope
from logcluster.runtime.time_limit import time_limit

logger = logging.getLogger("logcluster.client")

FINISH_MS_MAX: Final = 30_000
"""Whoever closes a queue waits so long for handlers that run."""
CANCELLED_MS_MAX: Final = 500
"""A close with a deadline waits this long for the handlers that it has cancelled."""
DeliveryHandler = Callable[[Delivery[Value, Key]], Awaitable[object]] | Callable[[Any], object]
"""Processes one record: a coroutine function, or a plain function, which runs in a thread."""


class Source(Protocol):
    """What handlers need of a queue."""

    failed_count: int

    async def take(self) -> Delivery | None:
        """The next record; None at the end. Cancellation: nothing was taken."""
        ...

    async def ended(self, delivery: Delivery, outcome: Outcome) -> None:
        """A handler is done; returns when the next one may begin."""
        ...


class Processing:
    """One call of `Queue.process`.

    Args:
        handler: calls `runner`, possibly within a span.
        time_limit_ms: returns the limit of the queue's policy. Unlike `timeout_ms`, it cannot be restarted.
    """

    def __init__(
        self,
        handler: Callable[[Delivery], Awaitable[object]],
        source: Source,
        *,
        runner: HandlerRunner[Delivery],
        outputs: Outputs,
        timeout_ms: int | None,
        time_limit_ms: Callable[[], int | None],
    ) -> None:
        self.cancelled_count = 0
        """How many handlers were running at the deadline of a close."""
        self._running_count = 0
        self._handler = handler
        self._runner = runner
        self._source = source
        self._outputs = outputs
        self._timeout_ms = timeout_ms
        self._time_limit_ms = time_limit_ms
        self._workers: list[asyncio.Task[None]] = []
        self._timeouts: dict[tuple[Lease, int], asyncio.Timeout] = {}
        """Of the handlers that are running, by delivery."""
        self._close_timer: asyncio.TimerHandle | None = None
        self._is_over = asyncio.Event()
        self._late: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    async def run(self, concurrency: int) -> None:
        """Handle records until there are no more.

        Raises:
            LogClusterError: the queue cannot go on.
            ShuttingDown: handlers did not finish in time.
            Exception: a usage error in a handler.
        """
        try:
            async with TaskScope("client/process", on_fault=lambda _name, _error: None) as scope:
                for number in range(concurrency):
                    self._workers.append(scope.spawn(self._work(), name=f"worker-{number}"))
                running: set[asyncio.Future[None]] = {*self._workers, self._late}
                try:
                    while running != {self._late}:
                        done, running = await asyncio.wait(running, return_when=asyncio.FIRST_COMPLETED)
                        for task in done:
                            task.result()
                finally:
                    self._runner.close()
        finally:
            self._late.cancel()
            if self._close_timer is not None:
                self._close_timer.cancel()
            self._is_over.set()

    def is_asked_by_handler(self) -> bool:
        """Does a handler run this, which nobody can wait for here?"""
        return asyncio.current_task() in self._workers or self._runner.is_caller

    async def wait_until_over(self, timeout_ms: int | None) -> None:
        """Wait for the handlers that run, of a queue that stops; those that take too long are cancelled."""
        try:
            async with time_limit(FINISH_MS_MAX if timeout_ms is None else timeout_ms):
                await self._is_over.wait()
        except TimeoutError:
            self._give_up()
            with suppress(TimeoutError):
                async with time_limit(None if timeout_ms is None else CANCELLED_MS_MAX):
                    await self._is_over.wait()

    def close_when_over(self) -> None:
        """A handler closes the queue: as `wait_until_over`, without waiting for that handler itself."""
        if self._close_timer is None:
            self._close_timer = asyncio.get_running_loop().call_later(FINISH_MS_MAX / 1000, self._give_up)

    @property
    def closes_queue(self) -> bool:
        """Whether a handler has asked to close the queue."""
        return self._close_timer is not None

    def _give_up(self) -> None:
        if not self._late.done():
            self.cancelled_count = self._running_count
            self._late.set_exception(ShuttingDown("the queue was closed, and its handlers did not finish in time"))

    def renew(self, deliveries: Iterable[Delivery]) -> None:
        """Restart the time limit of the handlers that are working on these deliveries."""
        for delivery in deliveries:
            timeout = self._timeouts.get((delivery._lease, delivery.offset))
            if self._timeout_ms is not None and timeout is not None and not timeout.expired():
                timeout.reschedule(asyncio.get_running_loop().time() + self._timeout_ms / 1000)

    async def _work(self) -> None:
        while not self._runner.is_closed and (delivery := await self._source.take()) is not None:
            handled = delivery._input = begin_handling(self._outputs)
            self._running_count += 1
            try:
                outcome = await self._handle(delivery)
            finally:
                self._running_count -= 1
                handled.close()
            await self._source.ended(delivery, RETURN if self._runner.has_cancelled else outcome)

    async def _handle(self, delivery: Delivery) -> Outcome:
        limit_ms = self._time_limit_ms()
        handler = self._handler if limit_ms is None else partial(call_within, limit_ms, self._handler)
        try:
            if self._timeout_ms is None:
                await handler(delivery)
            else:
                key = delivery._lease, delivery.offset
                async with handler_limit(self._timeout_ms) as self._timeouts[key]:
                    try:
                        await handler(delivery)
                    finally:
                        del self._timeouts[key]
            if (handled := delivery._input) is not None and (handled.calls or handled.raised):
                await handled.wait_for_calls()
        except asyncio.CancelledError as error:
            task = asyncio.current_task()
            if task is None or task.cancelling():
                await self._source.ended(delivery, RETURN)
                raise
            return self._failed(delivery, error)  # not of this worker: the handler met a cancelled task of its own
        except Exception as error:
            if is_misuse(error):
                await self._source.ended(delivery, RETURN)
                add_note(error, f"this usage error is not counted as a failure of {place_of([delivery])}")
                raise
            return self._failed(delivery, error)
        return ACCEPT

    def _failed(self, delivery: Delivery, error: BaseException) -> Outcome:
        if is_neighbours(error):
            return RETURN
        self._source.failed_count += 1
        logger.warning("the handler failed: %s: %r", place_of([delivery]), describe_error(error))
        return failure(error)
