"""The consumer that is a member of a group: it reads its assignment and commits processed records.

A record that the application still holds is never committed automatically, so every record is processed at least once,
whichever process crashes. `assignment` tracks the partitions, and `member` keeps the membership alive in its own tasks,
however long the application takes.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from types import TracebackType
from typing import Any, Final, Self

from logcluster.client.consumer import Consumer
from logcluster.client.context import Context
from logcluster.client.error_text import add_note
from logcluster.client.fetching.deliveries import Deliveries
from logcluster.client.fetching.fetcher import Fetcher
from logcluster.client.fetching.loops import Loop
from logcluster.client.fetching.options import FetchOptions
from logcluster.client.fetching.subscription import PartitionState, Subscription
from logcluster.client.group.assignment import Assignment, is_in_hook
from logcluster.client.group.dead_letters import DeadLetterProducer
from logcluster.client.group.failures import FailedRecords, OnError
from logcluster.client.group.manual_acks import ManualAcks
from logcluster.client.group.options import GroupOptions
from logcluster.client.group.processing import Processing
from logcluster.client.group.readers import Readers
from logcluster.client.group.transactional_offsets import TransactionalOffsets
from logcluster.client.handler_limits import call_within
from logcluster.client.handler_threads import call_and_wait, is_handler_thread
from logcluster.client.handlers import HandlerRunner, call_on_loop
from logcluster.client.misuse import misuse
from logcluster.client.option_checks import check_close_timeout, check_range
from logcluster.client.records import ConsumerRecord, Handler, Key_co, PartitionKey, Value_co
from logcluster.client.typed.columns import with_decoded
from logcluster.client.typed.formats import Formats, check_untyped_handler
from logcluster.model.errors import InvalidRequest, LogClusterError
from logcluster.model.ids import TopicPartition
from logcluster.runtime.scope import TaskScope

logger = logging.getLogger("logcluster.client")

FINISH_MS_MAX: Final = 30_000
"""By default, a close waits this long for running handlers."""
HURRIED_OUTPUTS_MS: Final = 5_000
"""After an exception, a close waits this long for the outputs of processed records."""


class GroupConsumer(Consumer[Value_co, Key_co]):
    """A member of a consumer group. Create it with `Client.consumer` and the `group` option.

    ```python
    async with client.consumer("orders", group="billing") as consumer:
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, consumer.stop)
        await consumer.process(handle, concurrency=10)  # or: async for record in consumer
    ```

    It has all methods of `Consumer`, and reads the partitions that the group assigns to it.

    A record counts as processed when the application requests the next one, its handler returns, or `commit` or `ack`
    covers it. Leaving a loop or the block does not count. Processed records are committed periodically, before a
    partition moves to another member, and on close, but only after the sends that the client made meanwhile are stored.
    Read from one task at a time; for concurrency, use `process` or `manual_ack=True`.
    """

    def __init__(
        self,
        options: GroupOptions,
        *,
        context: Context,
        fetch_options: FetchOptions,
        max_records: int | None,
        create_dead_letter_producer: Callable[[], DeadLetterProducer],
        formats: Formats | None = None,
    ) -> None:
        self._create_dead_letter_producer = create_dead_letter_producer
        self._group_options = options
        super().__init__(self._join, context=context, options=fetch_options, max_records=max_records, formats=formats)

    def _join(self, subscription: Subscription, deliveries: Deliveries, scope: TaskScope) -> Assignment:
        self._assignment = Assignment(
            self._group_options,
            context=self._context,
            subscription=subscription,
            deliveries=deliveries,
            scope=scope,
        )
        self._manual_acks: ManualAcks | None = None
        if self._group_options.manual_ack:
            deliveries.manual = self._manual_acks = ManualAcks(
                deliveries, self._assignment.gate, clock=self._clock, on_finished=self._assignment.application.finished
            )
        self._last_loop: Loop | None = None
        self._closing = asyncio.Lock()
        self._readers = Readers()
        self._has_warned_of_readers = False
        self.skipped_count = 0
        """The number of records that `process` skipped because their handler failed."""
        self.transactional_offsets = TransactionalOffsets(
            self._assignment,
            deliveries,
            find=self._state,
            check=self._check_may_take_part,
            is_read_here=self._readers.include_current_task,
            context=self._context,
        )
        return self._assignment

    @property
    def _processing(self) -> Processing | None:
        return self._assignment.processing

    @property
    def _group(self) -> str:
        return self._group_options.member.group

    # -- facts ---------------------------------------------------------------------------------------------------

    @property
    def member_id(self) -> str:
        """The current member id of the consumer in its group."""
        return self._assignment.membership.member_id

    @property
    def member_epoch(self) -> int:
        """The current member epoch, or 0 while the consumer is not a member."""
        return self._assignment.membership.member_epoch

    @property
    def is_settled(self) -> bool:
        """Whether the consumer has completed its part of the rebalance and reads all of its target partitions."""
        membership = self._assignment.membership
        return membership.is_settled and not membership.has_news and not self._assignment.is_waiting

    @property
    def last_error(self) -> LogClusterError | None:
        """The error that currently prevents heartbeats or reading a partition, or `None`. The consumer retries."""
        of_decoder = None if self._decoder is None else self._decoder.error
        return self._assignment.last_error or super().last_error or of_decoder

    @property
    def processing_since_ms(self) -> int:
        """When the application received its current records, in milliseconds since 1970.

        The value is 0 unless the application has held them for a long time.
        """
        return self._assignment.processing_since_ms

    def end_at(self, offsets: Mapping[TopicPartition, int]) -> None:
        """Stop when every assigned partition has reached its offset. Call it before opening the consumer.

        Used by the client itself; not for applications. Nothing is read of a partition without an offset.
        """
        self._assignment.ends = offsets

    def has_reached_ends(self) -> bool:
        """Whether the rebalance is over and every assigned partition has reached its offset from `end_at`.

        Used by the client itself; not for applications.
        """
        return self._assignment.is_finished

    # -- the reading task ----------------------------------------------------------------------------------------

    def _begin_reading(self, loop: Loop | None) -> None:
        self._context.origin.check()
        last, self._last_loop = self._last_loop, loop
        if last is not None and last is not loop and not last.is_left:
            self._deliveries.repeat_current()
        if loop is not None:
            loop.has_begun = True
            self._acknowledge()  # a loop begins with the buffered records, without a request

    def _acknowledge(self) -> None:
        self._readers.note_request()
        self._assignment.application.came_back()
        self._assignment.gate.note_request()
        super()._acknowledge()

    def _end(self, state: PartitionState) -> None:
        super()._end(state)
        if self._processing is not None:
            self._processing.end(state, fill_ms=self._assignment.grace_ms, is_stop=True)

    def _leave_position(self, state: PartitionState) -> None:
        super()._leave_position(state)
        if self._processing is not None:
            self._processing.seek(state)

    def _set_paused(self, state: PartitionState, is_paused: bool) -> None:
        super()._set_paused(state, is_paused)
        if self._processing is not None:
            (self._processing.pause if is_paused else self._processing.resume)(state)

    async def _wait(self, fetcher: Fetcher, deadline_ms: int | None) -> None:
        if fetcher.is_awaited and not self._has_warned_of_readers and self._manual_acks is None:
            self._has_warned_of_readers = True
            logger.warning(
                "group %s: several tasks read from one consumer, so a commit can pass records that one of them has not "
                "finished; use `consumer.process(handler, concurrency=N)` instead",
                self._group_options.member.group,
            )
        await super()._wait(fetcher, deadline_ms)

    # -- opening and closing -------------------------------------------------------------------------------------

    async def __aenter__(self) -> Self:
        await super().__aenter__()
        self.transactional_offsets.opened()
        self._context.outputs.add_reader(self)
        return self

    async def __aexit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if self._context.origin.is_inherited:
            return  # a forked child leaves a block of its parent
        if self._context.origin.is_destroyed_by(error):
            return  # the session ends by itself
        self._name_current_record(error)
        await self._close(error)

    def stop(self) -> None:
        """Stop delivering records, as described for `Consumer.stop`. A handler's thread may call this too."""
        if not call_on_loop(self._context.origin.loop, super().stop):
            super().stop()

    async def close(self, *, timeout_ms: int | None = None) -> None:
        """Commit the processed records and leave the group. Does nothing if the consumer is already closed.

        If `process` is running, it is stopped first.

        Args:
            timeout_ms: How long to wait for running handlers and for the sends of processed records, in milliseconds.
                Handlers are then cancelled, and unfinished records are delivered again. By default, handlers have 30
                seconds, and sends their `delivery_timeout_ms`.

        Raises:
            RecordsLost: A send has failed, so the record that was being processed is not committed.

        Cancellation:
            The member's session expires, and uncommitted records are delivered again.
        """
        check_close_timeout(timeout_ms)
        await self._close(None, timeout_ms=timeout_ms)

    async def _close(self, error: BaseException | None, *, timeout_ms: int | None = None) -> None:
        """Close. With an `error` that is leaving the block, running handlers are not waited for."""
        began_ms = self._clock.monotonic_ms()
        # Whoever closes for `process` to end lets its caller leave the block, and close, too.
        async with self._closing:
            if error is None and self._processing is not None and not self._processing.is_asked_by_handler():
                self.stop()
                await self._processing.wait_until_over(FINISH_MS_MAX if timeout_ms is None else timeout_ms)
            try:
                if self._fetcher is not None and not self._scope.is_closed:
                    if error is None:
                        self.transactional_offsets.decide()  # after a failure, collected records stay uncommitted
                    left_ms = None if timeout_ms is None else max(0, began_ms + timeout_ms - self._clock.monotonic_ms())
                    await self._assignment.leave(outputs_ms=left_ms if error is None else HURRIED_OUTPUTS_MS)
            finally:
                self._context.outputs.readers.pop(self, None)
                self.transactional_offsets.decide()
                await super().close()
            lost = self._assignment.gate.take_failure()
            self._assignment.gate.reset()
            if lost is not None and error is None:
                raise lost
            if lost is not None and error is not None and lost.message != str(error):
                add_note(error, lost.message)

    # -- commits -------------------------------------------------------------------------------------------------

    async def commit(
        self, offsets: Mapping[PartitionKey, int] | None = None, *, metadata: str = ""
    ) -> dict[TopicPartition, int]:
        """Wait for the sends that were made while the records were being processed, and then commit offsets.

        Args:
            offsets: The next offset to read, by partition. Defaults to the position after all delivered records,
                including the current one. With concurrent handlers or `manual_ack`, and in `on_assigned` or
                `on_revoked`, it is the first unfinished record.
            metadata: A string to store with each offset.

        Returns:
            The committed offsets, by partition.

        Raises:
            RecordsLost: Such a send has failed, and its result was never checked. Nothing is committed. The next read
                raises the error too, and the records are then delivered again.
            PartitionNotAssigned: A partition has moved to another member. The other offsets are committed.
            StaleMemberEpoch: A partition was reassigned during the commit. The other offsets are committed.
            UnknownMemberId: The consumer was evicted from the group. It rejoins automatically.
            InvalidRequest: `offsets` contains an unassigned partition, or the consumer commits through transactions.
            LogClusterError: The commit failed. If `definite` is false, it may have been applied.

        Cancellation:
            The offsets may or may not have been committed.
        """
        if self._deliveries.is_transactional:
            raise InvalidRequest(
                "this consumer commits its offsets only through transactions",
                hint="use `await txn.commit_offsets(consumer)`",
            )
        if offsets is None:
            # A hook runs beside the application's loop, which may be in the middle of its records.
            offset_of = self._deliveries.commit_limit if is_in_hook.get() else self._seen_offset
            wanted = {state: offset for state in self._subscription.states if (offset := offset_of(state)) is not None}
        else:
            wanted = {self._state(key): offset for key, offset in offsets.items()}
        await self._assignment.commit(wanted, metadata=metadata)
        return {state.name: offset for state, offset in wanted.items()}

    def _seen_offset(self, state: PartitionState) -> int | None:
        handled = None if self._processing is None else self._processing.only_record(state)
        return self._deliveries.seen_offset(state, handled=handled)

    def ack(self, record: ConsumerRecord[Any, Any]) -> None:
        """Mark a record as processed, in a consumer with `manual_ack=True`. Any task or thread may call it.

        Records can be acknowledged in any order. Each partition is committed up to its first unacknowledged record,
        and is handed to another member only when all its delivered records are acknowledged. A second call, or one for
        a partition that the consumer has lost, has no effect.

        Args:
            record: A record from this consumer.

        Raises:
            InvalidRequest: The consumer was created without `manual_ack=True`.
        """
        if self._manual_acks is None:
            raise misuse(
                InvalidRequest(
                    "`ack` requires a consumer with `manual_ack=True`",
                    hint="without it, a record is acknowledged when the next one is requested, or by `commit`",
                )
            )
        ack = partial(self._manual_acks.ack, record.topic, record.partition, record.offset)
        if not call_on_loop(self._context.origin.loop, ack):
            ack()

    def committed(self) -> dict[TopicPartition, int]:
        """Return the last known committed offset of each assigned partition, without contacting the cluster."""
        if is_handler_thread(loop := self._context.origin.loop):
            return call_and_wait(loop, self.committed)
        return self._assignment.committed()

    def _check_may_take_part(self) -> None:
        """Raises InvalidRequest: its offsets cannot be committed with a transaction."""
        if self._fetcher is None or self._scope.is_closed:
            raise InvalidRequest("the consumer is not open", hint="open the consumer before starting the transaction")
        self._refuse_manual_ack("a transaction")
        if self._processing is not None:
            raise misuse(
                InvalidRequest(
                    "a consumer cannot join a transaction while `process` is running, because `process` commits its "
                    "offsets",
                    hint="iterate over the consumer instead",
                )
            )

    def _refuse_manual_ack(self, use: str) -> None:
        if self._manual_acks is not None:
            raise misuse(
                InvalidRequest(f"{use} acknowledges records itself", hint="create the consumer without `manual_ack`")
            )

    # -- handlers ------------------------------------------------------------------------------------------------

    async def process(
        self,
        handler: Handler[Value_co, Key_co],
        *,
        concurrency: int = 1,
        on_error: OnError = "stop",
        time_limit_ms: int | None = None,
    ) -> None:
        """Call a handler for each record, concurrently, until the consumer stops.

        Records with the same key are processed one at a time, in order, and a slow or failing key delays no other. A
        record is finished when its handler has returned and its sends are stored. In each partition, the committed
        offset never passes the first unfinished record, which is the next to be read when this method ends.

        Args:
            handler: A function that takes a `ConsumerRecord`. A coroutine function runs on the event loop, and a plain
                function runs in a thread. With tracing enabled, each call is a span.
            concurrency: The maximum number of concurrent handler calls, from 1 to 10,000.
            on_error: What to do when the handler raises. `"stop"` raises the exception from this method. `"skip"` logs
                the record, increments `skipped_count` and continues. `"retry"` calls the handler again, with a backoff
                from 100 ms to 30 s, while records with the same key wait. `"dead-letter"` copies the record to the
                group's dead-letter topic and continues. A function receives a `FailedRecord` and returns one of these
                actions. A record that cannot be decoded fails with `UndecodableRecord`; `"retry"` then means `"stop"`.
                A record whose send fails unchecked fails with `RecordsLost`.
            time_limit_ms: How long one call of the handler may take, in milliseconds. It is then cancelled, and fails
                with `logcluster.worker.TimeLimitExceeded`, to which `on_error` applies. A thread cannot be cancelled,
                so it can overlap with the next call for its key. By default, there is no limit.

        Raises:
            Exception: The handler's first exception, with a note that names the topic, partition and offset. That
                record is not committed. A usage error is always raised, regardless of `on_error`.
            InvalidRequest: The handler has the wrong signature, or `process` is already running.
            LogClusterError: A partition cannot be read, or a dead letter cannot be written.

        Cancellation:
            Running handlers are cancelled, and their records are delivered again.
        """
        if time_limit_ms is not None:
            check_range("time_limit_ms", time_limit_ms, 1, 2**31 - 1)
        runner = HandlerRunner[ConsumerRecord](
            handler, concurrency=concurrency, leaves_threads=time_limit_ms is not None
        )
        if self._decoder is None:
            check_untyped_handler(handler, call="client.consumer")
        if self._processing is not None:
            raise misuse(
                InvalidRequest("`process` is already running", hint="call it once, with a higher `concurrency`")
            )
        if self._deliveries.is_transactional:
            raise InvalidRequest(
                "`process` cannot be used with a consumer that commits its offsets through transactions",
                hint="iterate over the consumer instead",
            )
        self._refuse_manual_ack("`process`")
        self.transactional_offsets.decide()
        letters = self._create_dead_letter_producer()
        failed = FailedRecords(
            on_error,
            clock=self._clock,
            generator=self._context.generator,
            on_skipped=self._count_skipped,
            send_letter=letters.send,
        )
        call = self._call_of(runner, time_limit_ms)

        async def handle(record: ConsumerRecord) -> None:
            with self._assignment.application.handling():
                await call(record)

        assignment = self._assignment
        self._begin_reading(None)
        processing = assignment.processing = Processing(
            handle,
            _Records(self),
            deliveries=self._deliveries.singly,
            gate=assignment.gate,
            concurrency=concurrency,
            failed=failed,
            runner=runner,
        )
        self._keep_bytes(True)
        try:
            await processing.run()
            if self._is_stopping:
                for state in self._subscription.states:
                    assignment.note_finished(state, processing)
        finally:
            assignment.processing = None
            # What failed, was cancelled or was released is read again, here or elsewhere.
            self._deliveries.release_all()
            lost = assignment.gate.take_failure()
            self._keep_bytes(False)
            await letters.close()
        if lost is not None:
            raise lost
        if self._is_stopping:
            await assignment.commit_by_itself(is_last=True)

    def _call_of(
        self, runner: HandlerRunner[ConsumerRecord], time_limit_ms: int | None
    ) -> Callable[[ConsumerRecord], Awaitable[object]]:
        call: Callable[[ConsumerRecord], Awaitable[object]] = runner.__call__
        if time_limit_ms is not None:
            call = partial(call_within, time_limit_ms, call)
        if self._decoder is not None:
            call = with_decoded(call)
        if self._context.options.traces:
            from logcluster.client.tracing import traced

            call = traced(call, group=self._group)
        return call

    def _keep_bytes(self, keeps_bytes: bool) -> None:
        """Switch between the records for `process` and those for loops; the current batch is fetched again."""
        if self._decoder is not None:
            self._decoder.keeps_bytes = keeps_bytes
            if self._chunk is not None:
                self._deliveries.discard(self._chunk.state)

    def _count_skipped(self) -> None:
        self.skipped_count += 1


class _Records:
    """The `Source` of a consumer's handlers."""

    def __init__(self, consumer: GroupConsumer[Any, Any]) -> None:
        self._consumer = consumer

    async def take_singly(self, max_records: int) -> tuple[PartitionState, list[ConsumerRecord]] | None:
        consumer = self._consumer
        await consumer._ask_for_more()
        while (taken := consumer._deliveries.take_singly(max_records, self._skipped)) is None:
            if not await consumer._load():
                return None
        return taken

    def _skipped(self, state: PartitionState) -> Callable[[int], bool] | None:
        finished = self._consumer._assignment.finished(state)
        return None if finished is None or (state.position or 0) >= finished.end else finished.covers

    def set_full(self, state: PartitionState, is_full: bool) -> None:
        state.is_full = is_full
        if is_full:
            self._consumer._deliveries.discard(state)
        elif self._consumer._fetcher is not None:
            self._consumer._fetcher.pump()

    def turn_if_due(self) -> Awaitable[None] | None:
        return self._consumer._let_others_run() if self._consumer._loop_yield.is_turn_due() else None
