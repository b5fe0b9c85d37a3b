"""`Queue`, the application's interface to a queue. `worker` runs behind it while it is open."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from inspect import markcoroutinefunction
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Generic, Self

from logcluster.client.context import Context
from logcluster.client.handlers import HandlerRunner, call_on_loop
from logcluster.client.loop_yield import LOOP_HELD_MS_MAX, LoopYield
from logcluster.client.misuse import RequiresAsyncWith, misuse
from logcluster.client.option_checks import check_close_timeout
from logcluster.client.outputs import Input, is_neighbours, running_input
from logcluster.client.queue.delivery import (
    ACCEPT,
    RENEW,
    RETURN,
    Delivery,
    Lease,
    Outcome,
    ThreadDelivery,
    failure,
    rejected,
    released,
)
from logcluster.client.queue.options import QueueOptions
from logcluster.client.queue.outcomes import automatic_outcome, has_outcome, settle_again, take_earlier_intents
from logcluster.client.queue.processing import DeliveryHandler, Processing
from logcluster.client.queue.worker import Worker
from logcluster.client.records import Key_co, RecordsLost, Value_co, place_of
from logcluster.client.resumable import Renew, Resumable
from logcluster.client.typed.formats import Formats, check_untyped_handler
from logcluster.model.errors import InvalidRequest, LogClusterError, ShuttingDown
from logcluster.model.queues import QueueStall
from logcluster.model.transactions import TransactionIdentity
from logcluster.runtime.scope import TaskScope
from logcluster.runtime.time_limit import time_limit

logger = logging.getLogger("logcluster.client")

PENDING_MAX: Final = 1_000
"""Handlers wait for outcomes when there are more without one."""
LAST_SETTLEMENTS_MS: Final = 500
"""Settlements have this long even after the deadline of a close, which slow handlers may have used up."""
INTERRUPTED_MS: Final = 1_000
"""A program that is cancelled and goes on for so long was not asked to end: the work failed."""


class Queue(Generic[Value_co, Key_co]):
    """A queue worker, which shares records with the other workers of its group. Create it with `Client.queue`.

    ```python
    async with client.queue("jobs", group="workers") as queue:
        async for delivery in queue:
            async with delivery:
                await work(delivery.value)
    ```

    Each record is settled individually. It stays locked to this worker until it is settled, unless
    `processing_timeout_ms` expires first. Any number of tasks can read from one queue, and a closed queue can be opened
    again.
    """

    def __init__(self, options: QueueOptions, *, context: Context, formats: Formats | None = None) -> None:
        self._options = options
        self._formats = formats
        self._on_undecodable: Callable[[Delivery, LogClusterError], None] | None = None
        self._context = context
        self._clock = context.clock
        self._outputs = context.outputs
        self._scope = TaskScope("client/queue")
        self._worker: Worker | None = None
        self._loop_yield = LoopYield(context.clock)
        self._processing: Processing | None = None
        self._enforces_time_limit = True
        self._closing = asyncio.Lock()
        self._is_stopping = False
        self._interrupted: dict[tuple[Lease, int], asyncio.TimerHandle] = {}
        """Deliveries whose block was cancelled, with the timers that release them."""
        self.failed_count = 0
        """The number of records whose handler failed in `process`."""
        self.undecodable_count = 0
        """The number of records that were rejected because they do not match `value_type` or `key_type`."""

    if not TYPE_CHECKING:
        __enter__ = RequiresAsyncWith()

    async def __aenter__(self) -> Self:
        """Open the queue and join the group.

        Raises:
            InconsistentQueueOrder: Other workers of the group use a different value of `ordered`.
            LogClusterError: A topic does not exist, or no broker responded.
        """
        self._context.origin.check()
        if self._worker is not None:
            raise misuse(
                InvalidRequest("the queue is already open", hint="create another queue, or close this one first")
            )
        self._scope = TaskScope("client/queue", on_fault=self._on_fault)
        self._is_stopping = False
        self._worker = Worker(self._options, self, context=self._context, scope=self._scope)
        self._outputs.add_reader(self)
        try:
            if self._formats is not None:
                self._worker.decode_with(self._formats, on_rejected=self._count_undecodable)
            await self._worker.begin()
        except BaseException:
            await self.close()
            raise
        return self

    async def __aexit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if self._context.origin.is_inherited or self._context.origin.is_destroyed_by(error):
            return  # a forked child leaves a block of its parent, or the event loop is gone
        await self._close(is_patient=error_type is None)

    def _count_undecodable(self, delivery: Delivery, error: LogClusterError) -> None:
        self.undecodable_count += 1
        if self._on_undecodable is not None:
            self._on_undecodable(delivery, error)

    def _on_fault(self, name: str, error: BaseException) -> None:
        if self._worker is not None:
            self._worker.fail(name, error)

    def stop(self) -> None:
        """Stop delivering records. Iteration, `read` and `process` then end normally, and running handlers finish.

        This method can be called at any time, including from a handler's thread or a signal handler. Calling it again
        has no effect.
        """
        self._is_stopping = True
        worker = self._worker
        if worker is not None and not call_on_loop(self._context.origin.loop, worker.inbox.tell):
            worker.inbox.tell()

    async def close(self, *, timeout_ms: int | None = None) -> None:
        """Wait for running handlers and pending settlements, then return unsettled records to the queue.

        Returned records do not count as failed. If a handler calls this method, it returns immediately, and the queue
        closes when `process` ends. Calling it again has no effect.

        Args:
            timeout_ms: How long to wait for handlers and settlements, in milliseconds. Handlers are then cancelled. By
                default, they have 30 seconds, and settlements 10 more.

        Raises:
            RequestTimedOut: `timeout_ms` expired before some settlements were confirmed. The log names their records.

        Cancellation:
            Unsettled records return to the queue shortly afterwards.
        """
        check_close_timeout(timeout_ms)
        if self._processing is not None and self._processing.is_asked_by_handler():
            self.stop()
            self._processing.close_when_over()
        else:
            await self._close(is_patient=True, timeout_ms=timeout_ms)

    async def _close(self, *, is_patient: bool, timeout_ms: int | None = None) -> None:
        began_ms = self._clock.monotonic_ms()
        # Whoever closes for `process` to end lets its caller leave the block, and close, too.
        async with self._closing:
            worker = self._worker
            if worker is None:
                return
            self._context.origin.check()
            if is_patient and self._processing is not None:
                self.stop()
                if not self._processing.is_asked_by_handler():
                    await self._processing.wait_until_over(timeout_ms)
            for timer in self._interrupted.values():
                timer.cancel()
            self._interrupted.clear()
            self._worker = None
            self._outputs.readers.pop(self, None)
            left_ms = None if timeout_ms is None else began_ms + timeout_ms - self._clock.monotonic_ms()
            try:
                unconfirmed = await worker.end(None if left_ms is None else max(left_ms, LAST_SETTLEMENTS_MS))
            finally:
                await self._scope.close()
            if unconfirmed is not None and timeout_ms is not None:
                raise unconfirmed

    # Facts.

    @property
    def _group(self) -> str:
        return self._options.group

    @property
    def session_id(self) -> str:
        """The id by which the brokers know this worker. Empty while the queue is not open."""
        return "" if self._worker is None else self._worker.session_id

    @property
    def is_paused(self) -> bool:
        """Whether an operator has paused the queue, so that it delivers no records."""
        return self._worker is not None and self._worker.is_paused

    @property
    def last_error(self) -> LogClusterError | None:
        """The error that currently prevents a broker from delivering records, or `None`. The worker keeps retrying."""
        return None if self._worker is None else self._worker.last_error

    @property
    def stalls(self) -> list[QueueStall]:
        """The partitions in which the queue makes no progress, with the reasons. Each is also logged as a warning."""
        return [] if self._worker is None else self._worker.stalls

    # Taking records.

    def __aiter__(self) -> Resumable[Delivery[Value_co, Key_co]]:
        """Iterate over deliveries. After a cancellation or an error, the iterator continues with the next one."""
        return Resumable(self._deliveries)

    async def _deliveries(self, renew: Renew) -> AsyncGenerator[Delivery[Any, Any]]:
        try:
            while (delivery := await self.take()) is not None:
                yield delivery
        except GeneratorExit:
            raise
        except BaseException:
            renew()
            raise

    def batches(
        self, *, max_records: int | None = None, max_wait_ms: int | None = None
    ) -> Resumable[list[Delivery[Value_co, Key_co]]]:
        """Iterate over lists of deliveries. Combined with `ack`, this uses much less CPU time per record.

        Args:
            max_records: The maximum length of a list. Defaults to all records that are available.
            max_wait_ms: Yield an empty list if no record arrives for this many milliseconds. By default, wait
                indefinitely.

        Cancellation:
            No records are consumed, and iteration can continue.
        """
        _check_max_records(max_records)
        return Resumable(lambda renew: self._batches(renew, max_records, max_wait_ms))

    async def _batches(
        self, renew: Renew, max_records: int | None, max_wait_ms: int | None
    ) -> AsyncGenerator[list[Delivery[Any, Any]]]:
        try:
            while (deliveries := await self.take_batch(max_records, timeout_ms=max_wait_ms)) is not None:
                yield deliveries
        except GeneratorExit:
            raise
        except BaseException:
            renew()
            raise

    async def read(self, max_records: int, *, timeout_ms: int | None = None) -> list[Delivery[Value_co, Key_co]]:
        """Wait for at least one delivery, and return those that are available.

        Args:
            max_records: The maximum number of deliveries.
            timeout_ms: How long to wait for the first delivery, in milliseconds. `0` does not wait. By default, wait
                indefinitely.

        Returns:
            The deliveries. The list is empty if the timeout expired or the queue was stopped.

        Raises:
            LogClusterError: The queue cannot deliver records, for example because a permission was revoked.

        Cancellation:
            No records are consumed.
        """
        if max_records == 0:
            return []
        _check_max_records(max_records)
        return await self.take_batch(max_records, timeout_ms=timeout_ms) or []

    async def take(self) -> Delivery[Any, Any] | None:
        """Return the next delivery, or `None` after `stop`. A cancelled call consumes nothing.

        Used by the client itself; not for applications.
        """
        deliveries = None if self._is_stopping else await self.take_batch(1)
        return deliveries[0] if deliveries else None

    async def take_batch(
        self, max_records: int | None, *, timeout_ms: int | None = None
    ) -> list[Delivery[Any, Any]] | None:
        """Return the next deliveries, an empty list on timeout, or `None` after `stop`.

        Used by the client itself; not for applications. A cancelled call consumes nothing.
        """
        worker = self._open()
        inbox = worker.inbox
        if self._loop_yield.is_turn_due():
            if (wait_ms := inbox.wait_ms(self._loop_yield.looked_ms)) is not None:
                inbox.waited(wait_ms)
            await self._clock.sleep_ms(0)
            self._loop_yield.loop_ran()
        if not inbox.ready:
            inbox.came_back(self._loop_yield.looked_ms)
        deadline_ms = None if timeout_ms is None else self._clock.monotonic_ms() + timeout_ms
        while not self._is_stopping:
            worker.raise_problem()
            if inbox.ready and (deliveries := inbox.take(len(inbox.ready) if max_records is None else max_records)):
                self._hand_out(worker, deliveries)
                return deliveries
            if self._scope.is_closed:
                raise ShuttingDown("the queue is closed")
            if deadline_ms is None:
                await inbox.wait()
            elif (left_ms := deadline_ms - self._clock.monotonic_ms()) <= 0:
                return []
            else:
                try:
                    async with time_limit(left_ms):
                        await inbox.wait()
                except TimeoutError:
                    pass
            self._loop_yield.loop_ran()
        return None

    def _hand_out(self, worker: Worker, deliveries: list[Delivery]) -> None:
        worker.inbox.taken_ms = self._loop_yield.looked_ms
        if first_send := self._outputs.count:
            for delivery in deliveries:
                delivery._first_send = first_send
        if self._options.processing_timeout_ms is not None:
            worker.leases.taken(deliveries, self._clock.monotonic_ms())

    def take_from_thread(self) -> Delivery | None:
        """Return the next delivery to a loop in another thread, or `None` if that loop must call `take`.

        Used by the client itself; not for applications. It returns `None` whenever `take` would do more than remove a
        record from the inbox, so both loops behave alike.
        """
        worker = self._worker
        if worker is None or self._is_stopping or worker.has_problem:
            return None
        now_ms = self._clock.monotonic_ms()
        if now_ms - worker.inbox.taken_ms >= LOOP_HELD_MS_MAX:
            return None
        delivery = worker.inbox.take_from_thread()
        if delivery is None:
            return None
        delivery._first_send = self._outputs.count
        if self._options.processing_timeout_ms is not None:
            call_on_loop(self._context.origin.loop, lambda: worker.leases.taken((delivery,), now_ms))
        return delivery

    def give_back(self, deliveries: Sequence[Delivery[Any, Any]]) -> None:
        """Put the most recently taken deliveries, which the application has not seen, back at the front.

        Used by the client itself; not for applications.
        """
        if self._worker is not None:
            held = [one for one in deliveries if one._lease.holds(one.offset)]
            self._worker.leases.untaken(held)
            self._worker.inbox.give_back(held)

    def _time_limit_ms(self) -> int | None:
        return None if self._worker is None else self._worker.time_limit_ms

    def _hand_over_time_limit(self, *, has_own: bool) -> Callable[[], int | None]:
        """Leave the policy's time limit to a caller that can also end threads, and return a function that reads it."""
        self._enforces_time_limit = False
        self._options = replace(self._options, has_own_time_limit=has_own)
        return self._time_limit_ms

    def _open(self) -> Worker:
        self._context.origin.check()
        if self._worker is None:
            raise misuse(InvalidRequest("the queue is not open", hint="use `async with client.queue(...) as queue`"))
        return self._worker

    # Outcomes.

    async def settle(
        self, deliveries: Sequence[Delivery], outcome: Outcome, transaction: TransactionIdentity | None = None
    ) -> None:
        """Settle deliveries now, or accept them when `transaction` commits. Raises the errors of `Delivery.ack`.

        Used by the client itself; not for applications.
        """
        worker = self._open()
        if isinstance(deliveries, Iterator):
            deliveries = list(deliveries)
        by_lease = self._by_lease(deliveries)
        if outcome is ACCEPT and (handled := running_input()) is not None and (handled.calls or handled.raised):
            await handled.wait_for_calls()
        if outcome is ACCEPT and (inputs := worker.confirming.unconfirmed(deliveries)):
            if transaction is None:
                await self._accept_after_outputs(worker, inputs)
                return
            for opened, some in inputs.items():
                if (lost := await opened.failure()) is not None:
                    if is_neighbours(lost):
                        for delivery in some:
                            _settle_automatically(worker, delivery, RETURN)
                    raise lost
        if outcome is RENEW and self._options.processing_timeout_ms is not None:
            worker.leases.taken(deliveries, self._clock.monotonic_ms())
            if self._processing is not None:
                self._processing.renew(deliveries)
        await _settle_explicitly(worker, by_lease, outcome, transaction)

    async def _accept_after_outputs(self, worker: Worker, inputs: Mapping[Input, list[Delivery]]) -> None:
        """Accept or fail each delivery when its outputs have ended, even if this call is cancelled."""
        losses: list[RecordsLost] = []
        accepted: list[Delivery] = []

        def settle(deliveries: Sequence[Delivery], lost: RecordsLost | None) -> None:
            if lost is None:
                accepted.extend(deliveries)
            else:
                losses.append(lost)
            outcome = ACCEPT if lost is None else failure(lost)
            for delivery in deliveries:
                _settle_automatically(worker, delivery, outcome)

        for opened, deliveries in inputs.items():
            worker.confirming.add(opened, deliveries, settle)
        for opened in inputs:
            await worker.confirming.wait_for(opened)
        await _settle_explicitly(worker, self._by_lease(accepted), ACCEPT, None)  # reports the broker's response
        if losses:
            raise losses[0]

    def check_transactional(self, context: Context) -> None:
        """Raise `InvalidRequest` unless a producer with this context can accept records of this queue.

        Used by the client itself; not for applications.
        """
        if self._context.connections.is_closed:
            raise misuse(InvalidRequest("the client of this queue is closed", hint="use a queue of an open client"))
        if self._context.cache.cluster_id != context.cache.cluster_id:
            raise misuse(
                InvalidRequest("the queue belongs to another cluster", hint="a transaction cannot span clusters")
            )
        self._open()

    def aborting(self, deliveries: Sequence[Delivery], error: Exception) -> list[asyncio.Future[None]]:
        """Report the failure of deliveries now, before an exception aborts the transaction that accepted them.

        Used by the client itself; not for applications. It applies to deliveries in a block or handler. After the
        abort, the leader has already returned them, so the failure would not count, and a job that always fails would
        be retried without delay or limit.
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

    async def ack(self, deliveries: Sequence[Delivery[Any, Any]]) -> None:
        """Acknowledge several deliveries in one call; see `Delivery.ack`.

        Args:
            deliveries: Deliveries from this queue. Omit those that were already failed or rejected.

        Raises:
            RecordsLost: A send failed, and its result was never checked. The deliveries that were being processed when
                it was made fail with this error, and the others are acknowledged.
            InvalidRecordState: Some deliveries were already settled with another outcome, or are no longer held by this
                worker. The others are settled.
            LogClusterError: The broker did not confirm the outcome of some deliveries.

        Cancellation:
            The deliveries are still acknowledged.
        """
        await self.settle(deliveries, ACCEPT)

    @markcoroutinefunction
    def nack(
        self,
        deliveries: Sequence[Delivery[Any, Any]],
        *,
        delay_ms: int | None = None,
        error: str = "",
        reason: str = "",
    ) -> Coroutine[Any, Any, None]:
        """Fail several deliveries in one call; see `Delivery.nack`.

        Args:
            deliveries: Deliveries from this queue.
            delay_ms: The delay before redelivery in milliseconds, up to 366 days. Defaults to the backoff of the
                group's retry policy.
            error: A short error name, such as an exception class name, that the group's policy can match.
            reason: A description of the failure for people, truncated to 1,000 characters. It appears in `last_reason`
                and in the dead letter.

        Raises:
            InvalidRecordState: Some deliveries were already settled with another outcome, or are no longer held by this
                worker. The others are settled.
            LogClusterError: The broker did not confirm the outcome of some deliveries.
        """
        return self.intend(deliveries, released(delay_ms, error, reason))

    @markcoroutinefunction
    def reject(
        self, deliveries: Sequence[Delivery[Any, Any]], *, error: str = "", reason: str = ""
    ) -> Coroutine[Any, Any, None]:
        """Reject several deliveries in one call; see `Delivery.reject`.

        Args:
            deliveries: Deliveries from this queue.
            error: A short error name, such as an exception class name, that the group's policy can match.
            reason: A description of the failure for people, truncated to 1,000 characters. It appears in `last_reason`
                and in the dead letter.

        Raises:
            InvalidRecordState: Some deliveries were already settled with another outcome, or are no longer held by this
                worker. The others are settled.
            LogClusterError: The broker did not confirm the outcome of some deliveries.
        """
        return self.intend(deliveries, rejected(error, reason))

    def intend(self, deliveries: Sequence[Delivery], outcome: Outcome) -> Coroutine[Any, Any, None]:
        """Like `settle`, but the outcome takes precedence over later ones even if the result is never awaited.

        Used by the client itself; not for applications. Any thread may call it.
        """
        if isinstance(deliveries, Iterator):
            deliveries = list(deliveries)
        for lease, offsets in self._by_lease(deliveries).items():
            for offset in offsets:
                lease.intended.setdefault(offset, outcome)
        return self._nack_or_reject(deliveries, outcome)

    async def _nack_or_reject(self, deliveries: Sequence[Delivery], outcome: Outcome) -> None:
        try:
            self._context.origin.check()
        except InvalidRequest:
            for delivery in deliveries:  # a refused call has no effect
                delivery._lease.intended.pop(delivery.offset, None)
            raise
        await self.settle(deliveries, outcome)

    async def succeeded(self, delivery: Delivery) -> None:
        """Accept a delivery whose block ended without an exception, unless it has an outcome already.

        Used by the client itself; not for applications.
        """
        lease, offset = delivery._lease, delivery.offset
        outcome = automatic_outcome(lease, offset, ACCEPT)
        if outcome is ACCEPT:
            await self.settle((delivery,), outcome)
        elif outcome is not None:
            await self.ended(delivery, outcome)

    def failed(self, delivery: Delivery, error: BaseException) -> None:
        """Release a delivery whose block ended with an exception, which propagates to the application.

        Used by the client itself; not for applications.
        """
        worker = self._worker
        if worker is None or self._context.origin.is_inherited or self._context.origin.is_destroyed_by(error):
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
        """Settle a delivery whose handler has finished, and return when the next handler may start.

        Used by the client itself; not for applications.
        """
        worker = self._worker
        if worker is None:
            return
        if outcome is ACCEPT and self._interrupted and (delivery._lease, delivery.offset) in self._interrupted:
            return  # its block was cancelled, which came first
        handled = delivery._input
        if outcome is ACCEPT and handled is not None and handled.has_outputs:
            worker.confirming.add(handled, (delivery,), partial(self._outputs_ended, worker))
            if len(worker.confirming) + worker.settler.pending_count > PENDING_MAX:
                await worker.confirming.wait_until(PENDING_MAX // 2)
                await worker.settler.wait_until(PENDING_MAX)
            return
        future = _settle_automatically(worker, delivery, outcome)
        if future is not None and worker.settler.pending_count > PENDING_MAX:
            await asyncio.wait({future})

    def _outputs_ended(self, worker: Worker, deliveries: Sequence[Delivery], lost: RecordsLost | None) -> None:
        (delivery,) = deliveries
        is_blamed = lost is not None and not is_neighbours(lost)
        if lost is not None and is_blamed and automatic_outcome(delivery._lease, delivery.offset, ACCEPT) is ACCEPT:
            self.failed_count += 1
            logger.warning("a send of the handler failed: %s: %s", place_of(deliveries), lost.message)
        _settle_automatically(worker, delivery, ACCEPT if lost is None else failure(lost))

    # Handlers.

    async def process(self, handler: DeliveryHandler[Value_co, Key_co], *, concurrency: int = 1) -> None:
        """Call a handler for each delivery, concurrently, until `stop` or `close` is called.

        A record is acknowledged when its handler has returned and its sends are stored. If the handler raises, or one
        of its sends fails unchecked, the delivery fails according to the group's policy, `failed_count` is incremented,
        and processing continues. An outcome that the handler sets itself, such as `nack`, takes precedence.

        A handler that exceeds `processing_timeout_ms` fails with `TimeLimitExceeded`. A coroutine is then cancelled; a
        thread counts against `concurrency` until it returns.

        Args:
            handler: A function that takes a `Delivery`. A coroutine function runs on the event loop. A plain function
                runs in a thread and calls the methods of the delivery without `await`; annotate its argument as
                `logcluster.sync.BlockingDelivery`. With tracing enabled, each call is a span.
            concurrency: The maximum number of concurrent handler calls, from 1 to 10,000.

        Raises:
            InvalidRequest: The handler has the wrong signature or misused the client. Its record is returned to the
                queue and does not count as failed.
            InvalidTransactionState: The handler misused a transaction. Its record is returned in the same way.
            LogClusterError: The queue cannot deliver records, for example because a permission was revoked.

        Cancellation:
            Running handlers are cancelled. Their records are returned to the queue and do not count as failed.
        """
        runner = HandlerRunner[Delivery](handler, concurrency=concurrency, for_thread=ThreadDelivery.of)
        self._open()
        if self._formats is None:
            check_untyped_handler(handler, call="client.queue")
        if self._processing is not None:
            raise misuse(
                InvalidRequest("`process` is already running", hint="call it once, with a higher `concurrency`")
            )
        handle: Callable[[Delivery], Awaitable[object]] = runner.__call__
        if self._context.options.traces:
            from logcluster.client.tracing import traced

            handle = traced(handle, group=self._options.group)
        processing = Processing(
            handle,
            self,
            runner=runner,
            outputs=self._outputs,
            timeout_ms=self._options.processing_timeout_ms,
            time_limit_ms=lambda: self._time_limit_ms() if self._enforces_time_limit else None,
        )
        self._processing = processing
        try:
            await processing.run(concurrency)
        finally:
            self._processing = None
            if processing.closes_queue:
                await self._close(is_patient=False)


def _settle_explicitly(
    worker: Worker, by_lease: Mapping[Lease, list[int]], outcome: Outcome, transaction: TransactionIdentity | None
) -> Awaitable[None]:
    if outcome is not RENEW:
        for lease, offsets in by_lease.items():
            if lease.intended:
                for intended, earlier in take_earlier_intents(lease, offsets, outcome).items():
                    worker.settle_by_itself({lease: earlier}, intended)
        if has_outcome(by_lease):
            return settle_again(worker.settler, by_lease, outcome, transaction)
    return worker.settler.settle(by_lease, outcome, transaction)


def _settle_automatically(worker: Worker, delivery: Delivery, outcome: Outcome) -> asyncio.Future[None] | None:
    """Settle a delivery whose handler or block has ended, unless it has an outcome already."""
    lease, offset = delivery._lease, delivery.offset
    chosen = automatic_outcome(lease, offset, outcome)
    if chosen is ACCEPT:
        # With an empty inbox, the next record may depend on this accept. A retry may not survive another crash.
        return worker.settler.accept(lease, offset, is_busy=bool(worker.inbox.ready) and not lease.failure_count)
    if chosen is None and outcome is not ACCEPT and offset not in lease.outcomes:
        lease.intended[offset] = outcome  # the lock is lost, but a handler around the failed block must not accept late
    return None if chosen is None else worker.settle_by_itself({lease: (offset,)}, chosen)


def _check_max_records(max_records: int | None) -> None:
    if max_records is not None and max_records < 1:
        raise misuse(InvalidRequest(f"max_records must be at least 1, not {max_records}"))
