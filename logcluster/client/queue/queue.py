"""A queue as an application has it in its hands; `worker` is what runs behind it while it is open."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Iterator, Sequence
from types import TracebackType
from typing import Any, Final, Self

from logcluster.client.context import Context
from logcluster.client.handlers import HandlerRunner, call_on_loop
from logcluster.client.loop_yield import LOOP_HELD_MS_MAX, LoopYield
from logcluster.client.misuse import misuse
from logcluster.client.queue.delivery import (
    ACCEPT,
    RENEW,
    Delivery,
    Outcome,
    ThreadDelivery,
    coroutine_function,
    failure,
    rejected,
    released,
)
from logcluster.client.queue.leases import Lease
from logcluster.client.queue.options import QueueOptions
from logcluster.client.queue.outcomes import automatic_outcome, has_outcome, settle_again, take_earlier_intents
from logcluster.client.queue.processing import DeliveryHandler, Processing
from logcluster.client.queue.worker import Worker
from logcluster.client.resumable import Renew, Resumable
from logcluster.model.errors import InvalidRequest, LogClusterError, ShuttingDown
from logcluster.model.queues import QueueStall
from logcluster.model.transactions import TransactionIdentity
from logcluster.runtime.scope import TaskScope

PENDING_MAX: Final = 1_000
"""Handlers wait for outcomes when there are more without one."""
INTERRUPTED_MS: Final = 1_000
"""A program that is cancelled and goes on for so long was not asked to end: the work failed."""


class Queue:
    """Records that many workers share; each is settled on its own. Made by `Client.queue`:

        async with client.queue("jobs", group="workers") as queue:
            async for delivery in queue:
                async with delivery:
                    await work(delivery.value)

    Any number of tasks may take from one queue. What the application has stays its own until it is settled, however
    long that takes, unless `processing_timeout_ms` limits it. Once left, a queue can be entered again.
    """

    def __init__(self, options: QueueOptions, *, context: Context) -> None:
        self._options = options
        self._context = context
        self._clock = context.clock
        self._scope = TaskScope("client/queue")
        self._worker: Worker | None = None
        self._pace = LoopYield(context.clock)
        self._processing: Processing | None = None
        self._closing = asyncio.Lock()
        self._is_stopping = False
        self._interrupted: dict[tuple[Lease, int], asyncio.TimerHandle] = {}
        """Deliveries whose block was cancelled, with the timers that release them."""
        self.failed_count = 0
        """Records whose handler in `process` has failed."""

    async def __aenter__(self) -> Self:
        """Take part.

        Raises:
            InconsistentQueueOrder: other workers of the group want another order.
            LogClusterError: a topic does not exist, or no broker has answered.
        """
        self._context.origin.check()
        if self._worker is not None:
            raise misuse(
                InvalidRequest("the queue is already open", hint="create another queue, or close this one first")
            )
        self._scope = TaskScope("client/queue", on_fault=self._on_fault)
        self._is_stopping = False
        self._worker = Worker(self._options, self, context=self._context, scope=self._scope)
        try:
            await self._worker.begin()
        except BaseException:
            await self.close()
            raise
        return self

    async def __aexit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if self._context.origin.is_inherited or error_type is GeneratorExit:
            return  # a forked child leaves a block of its parent, or the event loop is gone
        await self._close(is_patient=error_type is None)

    def _on_fault(self, name: str, error: BaseException) -> None:
        if self._worker is not None:
            self._worker.fail(name, error)

    def stop(self) -> None:
        """Take no more records: iterating, reading or processing ends, and handlers that run finish.

        May be called at any time, also from a handler's thread or a signal handler; calling again does nothing.
        """
        self._is_stopping = True
        worker = self._worker
        if worker is not None and not call_on_loop(self._context.origin.loop, worker.inbox.tell):
            worker.inbox.tell()

    async def close(self) -> None:
        """Wait for handlers and outcomes, and give back what is not settled, which counts as no failure.

        Handlers that take longer than 30 s are cancelled. Calling again does nothing. Called from a handler, it returns
        at once, and the queue is closed when `process` ends.

        Cancellation: what is not settled goes back soon after.
        """
        if self._processing is not None and self._processing.is_asked_by_handler():
            self.stop()
            self._processing.close_when_over()
        else:
            await self._close(is_patient=True)

    async def _close(self, *, is_patient: bool) -> None:
        # Whoever closes for `process` to end lets its caller leave the block, and close, too.
        async with self._closing:
            worker = self._worker
            if worker is None:
                return
            self._context.origin.check()
            if is_patient and self._processing is not None:
                self.stop()
                if not self._processing.is_asked_by_handler():
                    await self._processing.wait_until_over()
            for timer in self._interrupted.values():
                timer.cancel()
            self._interrupted.clear()
            self._worker = None
            try:
                await worker.end()
            finally:
                await self._scope.close()

    # Facts.

    @property
    def session_id(self) -> str:
        """Who this worker is for the brokers; empty while the queue is not open."""
        return "" if self._worker is None else self._worker.session_id

    @property
    def is_paused(self) -> bool:
        """Was the queue paused, so that nothing is handed out?"""
        return self._worker is not None and self._worker.is_paused

    @property
    def last_error(self) -> LogClusterError | None:
        """Why a broker hands out no records to this worker at the moment, while it keeps trying; None if all do."""
        return None if self._worker is None else self._worker.last_error

    @property
    def stalls(self) -> list[QueueStall]:
        """Partitions in which the queue makes no progress, and why. Each is also logged as a warning."""
        return [] if self._worker is None else self._worker.stalls

    # Taking records.

    def __aiter__(self) -> Resumable[Delivery]:
        """Iterate over records; `anext` may be cancelled, or raise, and be called again: the next record comes then."""
        return Resumable(self._deliveries)

    async def _deliveries(self, renew: Renew) -> AsyncGenerator[Delivery, None]:
        try:
            while (delivery := await self.take()) is not None:
                yield delivery
        except GeneratorExit:
            raise
        except BaseException:
            renew()
            raise

    def batches(self, *, max_records: int | None = None, max_wait_ms: int | None = None) -> Resumable[list[Delivery]]:
        """Iterate over lists of records, as they are there; with `ack` of lists much cheaper per record than singly.

        Args:
            max_records: of a list.
            max_wait_ms: yield an empty list when nothing came for so long; by default wait.
        Cancellation: of `anext`: nothing was taken; call it again.
        """
        _check_max_records(max_records)
        return Resumable(lambda renew: self._batches(renew, max_records, max_wait_ms))

    async def _batches(
        self, renew: Renew, max_records: int | None, max_wait_ms: int | None
    ) -> AsyncGenerator[list[Delivery], None]:
        try:
            while (deliveries := await self.take_batch(max_records, timeout_ms=max_wait_ms)) is not None:
                yield deliveries
        except GeneratorExit:
            raise
        except BaseException:
            renew()
            raise

    async def read(self, max_records: int, *, timeout_ms: int | None = None) -> list[Delivery]:
        """Take what is there, up to `max_records`; none only at the end, or when nothing comes in time.

        Args:
            timeout_ms: how long to wait for the first; None: as long as it takes; 0: not at all.

        Raises:
            LogClusterError: the queue cannot go on.
        Cancellation: nothing was taken.
        """
        if max_records == 0:
            return []
        _check_max_records(max_records)
        return await self.take_batch(max_records, timeout_ms=timeout_ms) or []

    async def take(self) -> Delivery | None:
        """The next record; None at the end. Cancellation: nothing was taken."""
        deliveries = None if self._is_stopping else await self.take_batch(1)
        return deliveries[0] if deliveries else None

    async def take_batch(self, max_records: int | None, *, timeout_ms: int | None = None) -> list[Delivery] | None:
        """The next records; None at the end, and none when the time is over. Cancellation: nothing was taken."""
        worker = self._open()
        inbox = worker.inbox
        if self._pace.is_turn_due():
            if (wait_ms := inbox.wait_ms(self._pace.looked_ms)) is not None:
                inbox.waited(wait_ms)
            await self._clock.sleep_ms(0)
            self._pace.loop_ran()
        if not inbox.ready:
            inbox.came_back(self._pace.looked_ms)
        deadline_ms = None if timeout_ms is None else self._clock.monotonic_ms() + timeout_ms
        while not self._is_stopping:
            worker.raise_problem()
            if inbox.ready and (deliveries := inbox.take(len(inbox.ready) if max_records is None else max_records)):
                inbox.taken_ms = self._pace.looked_ms
                if self._options.processing_timeout_ms is not None:
                    worker.leases.taken(deliveries, self._clock.monotonic_ms())
                return deliveries
            if self._scope.is_closed:
                raise ShuttingDown("the queue is closed")
            if deadline_ms is None:
                await inbox.wait()
            elif (left_ms := deadline_ms - self._clock.monotonic_ms()) <= 0:
                return []
            else:
                try:
                    async with asyncio.timeout(left_ms / 1000):
                        await inbox.wait()
                except TimeoutError:
                    pass
            self._pace.loop_ran()
        return None

    def take_from_thread(self) -> Delivery | None:
        """The next record, for a loop in another thread; None: that loop has to call `take` on the event loop.

        That is whenever `take` would do more than remove a record from the inbox, so both loops behave alike.
        """
        worker = self._worker
        if worker is None or self._is_stopping or worker.has_problem:
            return None
        now_ms = self._clock.monotonic_ms()
        if now_ms - worker.inbox.taken_ms >= LOOP_HELD_MS_MAX:
            return None
        delivery = worker.inbox.take_from_thread()
        if delivery is not None and self._options.processing_timeout_ms is not None:
            call_on_loop(self._context.origin.loop, lambda: worker.leases.taken((delivery,), now_ms))
        return delivery

    def give_back(self, deliveries: Sequence[Delivery]) -> None:
        """Nobody has looked at these, which were taken last: they are the next."""
        if self._worker is not None:
            held = [one for one in deliveries if one._lease.holds(one.offset)]
            self._worker.leases.untaken(held)
            self._worker.inbox.give_back(held)

    def _open(self) -> Worker:
        self._context.origin.check()
        if self._worker is None:
            raise misuse(InvalidRequest("the queue is not open", hint="use `async with client.queue(...) as queue`"))
        return self._worker

    # Outcomes.

    async def settle(
        self, deliveries: Sequence[Delivery], outcome: Outcome, transaction: TransactionIdentity | None = None
    ) -> None:
        """Settle records of this queue; see `Delivery.ack` for errors and cancellation.

        Args:
            transaction: accept them when it is committed.
        """
        worker = self._open()
        by_lease = self._by_lease(deliveries)
        if outcome is not RENEW:
            for lease, offsets in by_lease.items():
                if lease.intended:
                    for intended, earlier in take_earlier_intents(lease, offsets, outcome).items():
                        worker.settle_by_itself({lease: earlier}, intended)
        elif self._options.processing_timeout_ms is not None:
            worker.leases.taken(deliveries, self._clock.monotonic_ms())
            if self._processing is not None:
                self._processing.renew(deliveries)
        if outcome is not RENEW and has_outcome(by_lease):
            await settle_again(worker.settler, by_lease, outcome, transaction)
        else:
            await worker.settler.settle(by_lease, outcome, transaction)

    def check_transactional(self, context: Context) -> None:
        """Check that records of this queue can be accepted in transactions of a producer with this context.

        Raises:
            InvalidRequest: why not.
        """
        if self._context.connections.is_closed:
            raise misuse(InvalidRequest("the client of this queue is closed", hint="use a queue of an open client"))
        if self._context.cache.cluster_id != context.cache.cluster_id:
            raise misuse(
                InvalidRequest("the queue belongs to another cluster", hint="a transaction cannot span clusters")
            )
        self._open()

    def aborting(self, deliveries: Sequence[Delivery], error: Exception) -> list[asyncio.Future[None]]:
        """An exception aborts the transaction that accepted these: send now the failure that it will cause.

        That concerns deliveries in a block or handler. After the abort the leader has returned them already, so the
        failure would not count, and a job that always fails would be retried without delay or limit.
        """
        worker = self._worker
        if worker is None:
            return []
        outcome = failure(error)
        automatic = [one for one in deliveries if one._is_in_block or self._processing is not None]
        return [future for one in automatic if (future := _settle_automatically(worker, one, outcome)) is not None]

    def _by_lease(self, deliveries: Sequence[Delivery]) -> dict[Lease, list[int]]:
        by_lease: dict[Lease, list[int]] = {}
        last: Lease | None = None
        try:
            for delivery in deliveries:
                lease = delivery._lease
                if lease is not last:
                    if lease.owner is not self:
                        raise misuse(
                            InvalidRequest(
                                "this record was delivered by another queue", hint="settle it through that queue"
                            )
                        )
                    last = lease
                    add = by_lease.setdefault(lease, []).append
                add(delivery.offset)
        except (AttributeError, TypeError) as error:
            hint = "pass a list of deliveries, or call the method of one delivery"
            raise misuse(InvalidRequest("the argument is not a list of deliveries", hint=hint)) from error
        return by_lease

    async def ack(self, deliveries: Sequence[Delivery]) -> None:
        """Accept many records at once; see `Delivery.ack`.

        Raises:
            InvalidRecordState: some were released or rejected, or no longer this worker's; the others are accepted.
            LogClusterError: nobody knows, of some.
        Cancellation: they are accepted all the same.
        """
        await self.settle(deliveries, ACCEPT)

    @coroutine_function
    def nack(
        self, deliveries: Sequence[Delivery], *, delay_ms: int | None = None, error: str = "", reason: str = ""
    ) -> Coroutine[Any, Any, None]:
        """Release many records at once; see `Delivery.nack`, and `ack` for errors."""
        return self.intend(deliveries, released(delay_ms, error, reason))

    @coroutine_function
    def reject(self, deliveries: Sequence[Delivery], *, error: str = "", reason: str = "") -> Coroutine[Any, Any, None]:
        """Give up many records at once; see `Delivery.reject`, and `ack` for errors."""
        return self.intend(deliveries, rejected(error, reason))

    def intend(self, deliveries: Sequence[Delivery], outcome: Outcome) -> Coroutine[Any, Any, None]:
        """As `settle`, but the outcome wins over later ones even if the result is never awaited; from any thread."""
        if isinstance(deliveries, Iterator):
            deliveries = list(deliveries)
        for lease, offsets in self._by_lease(deliveries).items():
            for offset in offsets:
                lease.intended.setdefault(offset, outcome)
        return self._settle_intended(deliveries, outcome)

    async def _settle_intended(self, deliveries: Sequence[Delivery], outcome: Outcome) -> None:
        try:
            self._context.origin.check()
        except InvalidRequest:
            for delivery in deliveries:  # a refused call has no effect
                delivery._lease.intended.pop(delivery.offset, None)
            raise
        await self.settle(deliveries, outcome)

    async def succeeded(self, delivery: Delivery) -> None:
        """The block of a delivery ended without an exception."""
        lease, offset = delivery._lease, delivery.offset
        outcome = automatic_outcome(lease, offset, ACCEPT)
        if outcome is ACCEPT:
            await self._open().settler.settle({lease: (offset,)}, outcome)
        elif outcome is not None:
            await self.ended(delivery, outcome)

    def failed(self, delivery: Delivery, error: BaseException) -> None:
        """The work on a record ended with an exception, which is on its way to whoever called."""
        worker = self._worker
        if worker is None or self._context.origin.is_inherited or isinstance(error, GeneratorExit):
            return
        if isinstance(error, Exception):
            _settle_automatically(worker, delivery, failure(error))
            return
        key = delivery._lease, delivery.offset

        # Cancelled: if the program ends, the queue is left soon, and the record goes back without a failure.
        def go_on() -> None:
            del self._interrupted[key]
            _settle_automatically(worker, delivery, failure(error))

        if key not in self._interrupted:
            self._interrupted[key] = asyncio.get_running_loop().call_later(INTERRUPTED_MS / 1000, go_on)

    async def ended(self, delivery: Delivery, outcome: Outcome) -> None:
        """A handler is done; returns when the next one may begin."""
        worker = self._worker
        if worker is None:
            return
        if outcome is ACCEPT and self._interrupted and (delivery._lease, delivery.offset) in self._interrupted:
            return  # its block was cancelled, which came first
        future = _settle_automatically(worker, delivery, outcome)
        if future is not None and worker.settler.pending_count > PENDING_MAX:
            await asyncio.wait({future})

    # Handlers.

    async def process(self, handler: DeliveryHandler, *, concurrency: int = 1) -> None:
        """Handle records in parallel, at most `concurrency` at once, until `stop` or `close`.

        A record is accepted when its handler returns. One whose handler raises is released by the group's policy,
        counted in `failed_count`, and the others go on. An outcome that the handler chose itself, such as `nack`,
        wins over both. With `processing_timeout_ms` a handler that takes longer has failed: a coroutine is cancelled,
        and a thread counts against `concurrency` until it returns.

        Args:
            handler: a coroutine function that takes a `Delivery`, or a plain function, which runs in a thread and
                calls the delivery's methods without `await`. With traces on, each call of it is a span.

        Raises:
            InvalidRequest, InvalidTransactionState, ...: the handler is unsuitable, or used the client wrongly; its
                record goes back, which is no failure.
            LogClusterError: the queue cannot go on.
        Cancellation: handlers are cancelled, too; their records go back, which is no failure.
        """
        runner = HandlerRunner[Delivery](handler, concurrency=concurrency, for_thread=ThreadDelivery.of)
        self._open()
        if self._processing is not None:
            raise misuse(
                InvalidRequest("`process` is already running", hint="call it once, with a higher `concurrency`")
            )
        handle: Callable[[Delivery], Awaitable[object]] = runner.__call__
        if self._context.options.traces:
            from logcluster.client.tracing import traced

            handle = traced(handle, group=self._options.group)
        processing = Processing(handle, self, runner=runner, timeout_ms=self._options.processing_timeout_ms)
        self._processing = processing
        try:
            await processing.run(concurrency)
        finally:
            self._processing = None
            if processing.closes_queue:
                await self._close(is_patient=False)


def _settle_automatically(worker: Worker, delivery: Delivery, outcome: Outcome) -> asyncio.Future[None] | None:
    """Settle a delivery whose handler or block has ended, unless it has an outcome already."""
    lease, offset = delivery._lease, delivery.offset
    chosen = automatic_outcome(lease, offset, outcome)
    return None if chosen is None else worker.settle_by_itself({lease: (offset,)}, chosen)


def _check_max_records(max_records: int | None) -> None:
    if max_records is not None and max_records < 1:
        raise misuse(InvalidRequest(f"max_records must be at least 1, not {max_records}"))
