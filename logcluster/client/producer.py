"""The asynchronous producer.

The path of one record is short and synchronous: find the partition, append to its open batch, return a `RecordFuture`.
`routes` owns the topics, `unrouted` the records whose topic is not known yet, `accumulator` the batches with their
order and retries, and `sender` the requests. Records are buffered in the order of the calls, whichever method is used.

A cancelled `send` has either not buffered the record (it was waiting for metadata or space), or the record is still
sent and only its result is lost.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from itertools import islice
from types import TracebackType
from typing import TYPE_CHECKING, Any, Generic, Literal, Self, TypeVar, cast

from logcluster.client.context import Context
from logcluster.client.futures import Outcomes, RecordFuture, SentRecords, has_failed, lost_records, wait_for
from logcluster.client.handler_threads import call_and_wait, is_handler_thread, running_calls
from logcluster.client.misuse import RequiresAsyncWith, misuse
from logcluster.client.option_checks import check_close_timeout
from logcluster.client.outputs import handled_input, running_input
from logcluster.client.records import Headers, Key, RecordAck, RecordsLost, Value, header_pairs
from logcluster.client.schedules.calls import cancel
from logcluster.client.schedules.scheduler import Scheduler
from logcluster.client.schedules.timing import Timing
from logcluster.client.send_calls import announced
from logcluster.client.sending.accumulator import Accumulator, AccumulatorOptions, PartitionQueue
from logcluster.client.sending.arguments import (
    ARGUMENT_ERRORS,
    PLAUSIBLE_TIMESTAMP_MS_MAX,
    checked_record,
    checked_timestamp,
    key_and_value,
)
from logcluster.client.sending.batch import Batch
from logcluster.client.sending.chunks import RECORD_OVERHEAD_BYTES, Chunk, append_each, extend, safe_to_collect
from logcluster.client.sending.once import OnceSender
from logcluster.client.sending.routes import Routes
from logcluster.client.sending.sender import Sender
from logcluster.client.sending.side_sender import SideSender
from logcluster.client.sending.unrouted import Fields, UnroutedRecords
from logcluster.model.error_reasons import RECORD_EXCEEDS_BUFFER
from logcluster.model.errors import (
    BufferFull,
    InvalidRequest,
    InvalidTransactionState,
    LogClusterError,
    RequestTimedOut,
    ShuttingDown,
    UnknownServerError,
)
from logcluster.model.limits import HEADERS_PER_RECORD_MAX, MIB
from logcluster.model.text import count_text
from logcluster.record.expiry import expiry_header
from logcluster.record.priority import priority_header
from logcluster.record.values import Values
from logcluster.runtime.scope import TaskScope

if TYPE_CHECKING:
    from logcluster.client.group.consumer import GroupConsumer

    # import circle: in the public API, a producer returns a transaction, which is a producer
    from logcluster.client.transactions.transaction import Transaction

logger = logging.getLogger("logcluster.client")

_Side = TypeVar("_Side", bound=SideSender[Any])
Acks = Literal["all", "leader", "none", 1, 0, -1]
CANCELLED_FLUSH_MS_MAX = 5_000
"""So long records in flight are waited for when the block is left by cancellation, or by Ctrl-C."""
_INTERRUPTIONS = (asyncio.CancelledError, KeyboardInterrupt)
TURN_RECORDS_MAX = 2_000
"""After so many records without a pause, `send_many` lets the loop send."""
PREPARED_BYTES_MAX = 1 * MIB
"""A larger record might not fit into any batch, which its caller must be told."""
ATTEMPT_MS_MAX = 10_000
"""One request waits no longer for the replicas; then the batch is sent again."""


class ProducerNotOpen(ShuttingDown):
    """A producer was used before it was opened. It is a `ShuttingDown`, like the use of a closed producer."""


class Producer(Generic[Value, Key]):
    """Writes records to topics. Create it with `Client.producer`.

    ```python
    async with client.producer() as producer:
        ack = await producer.send("orders", b"value", key=b"alice")
    ```

    With `value_type=Order`, it is a `Producer[Order]`, which sends `Order` objects instead of bytes.

    Leaving the block flushes the producer. It raises `RecordsLost` if a record failed and the application never checked
    its result. If the block is cancelled, the flush is limited to 5 seconds.

    An invalid argument fails only its own call. However, a broker rejects a batch as a whole, so a record that violates
    a setting of its topic, such as a record without a key for a compacted topic, fails the other records of its batch.
    """

    def __init__(self, options: AccumulatorOptions, *, context: Context, acks: int) -> None:
        self._options = options
        self._context = context
        self._acks = acks
        self._metadata = context.metadata
        self._clock = context.clock
        self._cluster_clock = context.connections.cluster_clock
        self._buffer_size_bytes = options.buffer_size_bytes
        self._outputs = context.outputs
        self._readers = context.outputs.readers
        self._is_open = self._is_closing = False
        self._sender: Sender | None = None
        self._posted: deque[Callable[[], None]] = deque()
        """Functions from other threads, each of which buffers a prepared record."""
        self._start_over()

    def _start_over(self) -> None:
        """Be as if newly made: nothing is buffered, and nothing runs."""
        self._scope = TaskScope("client/producer", on_fault=self._on_fault)
        self._accumulator = Accumulator(self._options)
        self._routes = Routes(self._accumulator, context=self._context)
        self._unrouted = UnroutedRecords(
            self._routes,
            self._accumulator,
            context=self._context,
            scope=self._scope,
            append=self._take,
            on_failed=self._free_space,
        )
        self._side_senders: dict[type, SideSender[Any]] = {}
        self._close_deadline_ms: int | None = None

    def _side_sender(self, kind: type[_Side]) -> _Side:
        """Create it on first use: every transaction is a producer, and none needs one."""
        if kind not in self._side_senders:
            self._side_senders[kind] = kind(
                self._accumulator, context=self._context, scope=self._scope, on_freed=self._free_space
            )
        return cast("_Side", self._side_senders[kind])

    if not TYPE_CHECKING:
        __enter__ = RequiresAsyncWith()

    async def __aenter__(self) -> Self:
        """Open the producer. A closed producer can be opened again, and then gets a new producer id.

        Raises:
            InvalidRequest: The producer is already open, or its client is closed or belongs to another event loop or
                process.
        """
        self._context.origin.check()
        if self._is_open:
            raise misuse(
                InvalidRequest(
                    "the producer is already open",
                    hint="share the open producer, or create another one with `client.producer()`",
                )
            )
        if self._context.connections.is_closed:
            raise misuse(
                InvalidRequest(
                    "the client of this producer is closed",
                    hint="create a new producer with `client.producer()` on an open client",
                )
            )
        if self._scope.is_closed:
            self._start_over()
        self._sender = Sender(
            self._accumulator,
            context=self._context,
            scope=self._scope,
            on_fault=self._on_fault,
            acks=self._acks,
            timeout_ms=min(self._context.options.request_timeout_ms, ATTEMPT_MS_MAX),
        )
        self._metadata.listen(self._metadata_changed)
        self._is_open, self._is_closing = True, False
        self._sender.start()
        self._register()
        return self

    def _register(self) -> None:
        """Have the client close this producer, unless it is closed before."""
        self._context.producers.add(self)

    async def __aexit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if self._context.origin.is_inherited:
            return  # the records are the parent's, which sends them
        self._context.origin.check()
        self._is_closing = True
        self._take_posted()
        try:
            await self._finish(is_hurried=error_type is not None and issubclass(error_type, _INTERRUPTIONS))
        except asyncio.CancelledError, KeyboardInterrupt:
            if unfinished := self._unfinished():
                logger.error("closing a producer was interrupted: %s", "; ".join(unfinished))
            raise
        finally:
            await self._stop()
        lost = self._take_losses()
        if lost is None:
            return
        if error is None:
            raise lost
        error.add_note(str(lost))
        if not isinstance(error, Exception):  # a cancellation or `sys.exit` shows no notes
            logger.error("%s", lost.message)

    async def close(self, *, timeout_ms: int | None = None) -> None:
        """Flush and close the producer. Does nothing if it is already closed.

        Args:
            timeout_ms: How long to wait for acknowledgements, in milliseconds. The remaining records then fail, but may
                have been written. By default, each has its `delivery_timeout_ms`.

        Raises:
            RecordsLost: Records whose results were never checked could not be written.
        """
        check_close_timeout(timeout_ms)
        if self._is_open:
            if timeout_ms is not None:
                self._close_within(timeout_ms)
            await self.__aexit__(None, None, None)

    def _close_within(self, timeout_ms: int) -> None:
        self._close_deadline_ms = self._clock.monotonic_ms() + timeout_ms

    @property
    def _close_left_ms(self) -> int | None:
        deadline_ms = self._close_deadline_ms
        return None if deadline_ms is None else max(0, deadline_ms - self._clock.monotonic_ms())

    @property
    def buffered_size_bytes(self) -> int:
        """The total size of the records that have been neither acknowledged nor failed."""
        return self._accumulator.buffered_size_bytes

    def transaction(
        self, consumer: GroupConsumer[Any, Any] | None = None, *, prepare: bool = False
    ) -> Transaction[Value, Key]:
        """Create the next transaction of a producer that has a `transactional_id`. Start it with `async with`.

        A producer can have one open transaction at a time.

        Args:
            consumer: A group consumer whose delivered records are committed with the transaction. After an abort, they
                are delivered again. From then on, the consumer commits only through transactions.
            prepare: Required if the transaction will end with `Transaction.prepare`. Its records then stay in the
                client until that call, and their acknowledgements have offset -1.

        Raises:
            InvalidTransactionState: The producer has no `transactional_id`.
            ProducerFenced: Another producer has taken over the transactional id.
        """
        raise misuse(
            InvalidTransactionState(
                "this producer is not transactional", hint='create it with `client.producer(transactional_id="...")`'
            )
        )

    # Sending.

    @announced
    async def send(  # noqa: PLR0913 - the record's fields
        self,
        topic: str,
        value: Value,
        key: Key | None = None,
        headers: Headers | Mapping[str, bytes | None] | None = None,
        partition: int | None = None,
        timestamp_ms: int | None = None,
        *,
        deliver_at_ms: int | None = None,
        delay_ms: int | None = None,
        ttl_ms: int | None = None,
        priority: int | None = None,
        message_id: str | None = None,
    ) -> RecordAck:
        """Write one record and wait for its acknowledgement. Waits for space if the buffer is full.

        Args:
            topic: The topic name.
            value: The record value, or `None` for a tombstone.
            key: The record key. Records with the same key go to the same partition, as with Kafka's clients, and stay
                in order. Without a key, the producer chooses the partition.
            headers: Pairs of name and value, or a mapping. Their order is preserved.
            partition: The partition number. Overrides the choice by key.
            timestamp_ms: The record timestamp in milliseconds since 1970. Defaults to the current time. Cannot be set
                on a delayed record.
            deliver_at_ms: Delay the record until this time, in milliseconds since 1970 and at most one year ahead. The
                cluster stores the record durably and appends it to the topic when it is due.
            delay_ms: Delay the record by this many milliseconds. Cannot be combined with `deliver_at_ms`.
            ttl_ms: The time to live in milliseconds, counted from now or, for a delayed record, from its delivery time.
                Consumers skip expired records, and queues dead-letter them. By default, records do not expire.
            priority: From 0 (the default) to 255. A queue whose group sets `queue.priority.max` delivers the records
                of a partition with the highest priority first. Consumers ignore it.
            message_id: Store the record only if its partition has not stored this ID within the topic's
                `message.deduplication.ms`, from any producer. Without a key, the ID chooses the partition. Such records
                stay in order among themselves, but not with other records, and always use `acks="all"`. They cannot be
                delayed, be tombstones, have a `timestamp_ms` or be part of a transaction.

        Returns:
            The partition and offset of the record. For a delayed record, a `ScheduleAck` with the id for `cancel`.
            If its `message_id` was stored before, `is_duplicate` is true and the offset is that of the original.

        Raises:
            BufferFull: No buffer space became available within `delivery_timeout_ms`.
            RequestError: An argument is invalid, or the topic or partition does not exist.
            LogClusterError: The record was not acknowledged. If `definite` is false, it may have been written.

        Cancellation:
            A record that is already in the buffer is still sent. Any other counts as a failed send for
            acknowledgements and transactions.
        """
        has_waited = False
        while True:
            try:
                future = self._take(
                    topic,
                    value,
                    key,
                    headers,
                    partition,
                    timestamp_ms,
                    deliver_at_ms=deliver_at_ms,
                    delay_ms=delay_ms,
                    ttl_ms=ttl_ms,
                    priority=priority,
                    message_id=message_id,
                )
                break
            except BufferFull:
                if has_waited:
                    raise
            with self._failing_if_cancelled(topic):
                await self._wait_for_space(value, key)
            has_waited = True
        return await future

    def send_nowait(  # noqa: C901, PLR0913 - the record's fields; inlined for speed
        self,
        topic: str,
        value: Value,
        key: Key | None = None,
        headers: Headers | Mapping[str, bytes | None] | None = None,
        partition: int | None = None,
        timestamp_ms: int | None = None,
        *,
        deliver_at_ms: int | None = None,
        delay_ms: int | None = None,
        ttl_ms: int | None = None,
        priority: int | None = None,
        message_id: str | None = None,
    ) -> RecordFuture:
        """Add one record to the buffer and return immediately.

        Checking the result is optional. If the record fails and its result was never checked, the next `flush` or
        `close` raises `RecordsLost`, and the records that were being processed are not acknowledged.

        Args:
            topic: The topic name.
            value: The record value, or `None` for a tombstone.
            key: The record key. Records with the same key go to the same partition, as with Kafka's clients, and stay
                in order. Without a key, the producer chooses the partition.
            headers: Pairs of name and value, or a mapping. Their order is preserved.
            partition: The partition number. Overrides the choice by key.
            timestamp_ms: The record timestamp in milliseconds since 1970. Defaults to the current time. Cannot be set
                on a delayed record.
            deliver_at_ms: Delay the record until this time, in milliseconds since 1970 and at most one year ahead. The
                cluster stores the record durably and appends it to the topic when it is due.
            delay_ms: Delay the record by this many milliseconds. Cannot be combined with `deliver_at_ms`.
            ttl_ms: The time to live in milliseconds, counted from now or, for a delayed record, from its delivery time.
                Consumers skip expired records, and queues dead-letter them. By default, records do not expire.
            priority: From 0 (the default) to 255. A queue whose group sets `queue.priority.max` delivers the records
                of a partition with the highest priority first. Consumers ignore it.
            message_id: Store the record only if its partition has not stored this ID within the topic's
                `message.deduplication.ms`, from any producer. Without a key, the ID chooses the partition. Such records
                stay in order among themselves, but not with other records, and always use `acks="all"`. They cannot be
                delayed, be tombstones, have a `timestamp_ms` or be part of a transaction.

        Returns:
            A future for the acknowledgement.

        Raises:
            BufferFull: The record does not fit into the remaining `buffer_size_bytes`.
            RequestError: The record is invalid, or the partition does not exist.
        """
        if running_calls and is_handler_thread(self._context.origin.loop):
            options = Timing(deliver_at_ms, delay_ms, ttl_ms, priority, message_id)._asdict()
            take = partial(self._take, topic, value, key, headers, partition, timestamp_ms, **options)
            return call_and_wait(self._context.origin.loop, take)
        if message_id is not None or not (deliver_at_ms is delay_ms is ttl_ms is priority is None):
            timing = Timing(deliver_at_ms, delay_ms, ttl_ms, priority, message_id)
            return self._take_timed(topic, value, key, headers, partition, timestamp_ms, timing)
        if timestamp_ms is None:
            clock = self._cluster_clock
            timestamp_ms = now_ms if (now_ms := clock.now_ms()) >= clock.floor_ms else clock.stamp_ms()
        elif type(timestamp_ms) is not int or not 0 <= timestamp_ms <= PLAUSIBLE_TIMESTAMP_MS_MAX:
            timestamp_ms = self._unusual_timestamp(timestamp_ms)
        try:
            route = self._routes.get(topic)
            # Key and value are bytes here, because a typed producer has encoded them. A cast would cost time.
            size_bytes = RECORD_OVERHEAD_BYTES + (len(value) if value else 0) + (len(key) if key else 0)  # type: ignore[arg-type]
            accumulator = self._accumulator
            buffered_size_bytes = accumulator.buffered_size_bytes + size_bytes
            if buffered_size_bytes > self._buffer_size_bytes:
                self._refuse(size_bytes)
            if route is None:
                return self._hold(topic, Fields(*checked_record(topic, value, key, headers, partition), timestamp_ms))
            pairs = header_pairs(headers) if headers else ()
            is_free = key is None and partition is None
            queue = route.sticky_queue if is_free else route.queue_of(key, partition)  # type: ignore[arg-type]
            if queue is None or (is_free and (queue.open_batch is None or queue.is_avoided)):
                queue = route.rotate()
            batch = queue.open_batch
            index = 0
            if batch is not None:
                index = batch.builder.record_count
                if not batch.append(timestamp_ms, key, value, pairs):  # type: ignore[arg-type]
                    batch = None
            if batch is None:
                queue = route.rotate() if is_free and queue.open_batch is not None else queue
                batch, index = self._append_to_new(queue, timestamp_ms, key, value, pairs)  # type: ignore[arg-type]
        except ARGUMENT_ERRORS:
            checked_record(topic, value, key, headers, partition)  # raises an error that names the argument
            raise
        batch.buffered_size_bytes += size_bytes
        accumulator.buffered_size_bytes = buffered_size_bytes
        if self._readers or self._outputs.is_partner or handled_input() is not None:
            self._note_output(batch, index)
        return RecordFuture(batch, index, timestamp_ms)

    _take: Callable[..., RecordFuture] = send_nowait
    """For internal calls. What a subclass adds to `send_nowait` applies only to calls from the application."""

    def prepare_send(
        self, topic: str, value: Value, key: Key | None, headers: object, *, count: int
    ) -> Callable[[], RecordFuture] | None:
        """Check a record in any thread, and return a function that buffers it on the event loop.

        Returns `None` unless `count` such records would be taken now, and no acknowledgement has to wait for them.
        Used by the client itself; not for applications.
        """
        is_output = self._readers or self._outputs.is_partner or handled_input() is not None
        if is_output or self._is_closing or self._options.transactional_id is not None or self._context.options.traces:
            return None
        if type(topic) is not str or topic not in self._routes or not (data := self._encode_early(topic, value, key)):
            return None
        value_data, key_data, pairs, _ = checked_record(topic, *data, headers, None)
        size_bytes = RECORD_OVERHEAD_BYTES + len(value_data or b"") + len(key_data or b"")
        size_bytes += sum(len(name) + len(content or b"") for name, content in pairs) if pairs else 0
        free_bytes = self._buffer_size_bytes - self._accumulator.buffered_size_bytes
        if size_bytes > min(free_bytes // count, PREPARED_BYTES_MAX) or len(pairs) > HEADERS_PER_RECORD_MAX:
            return None
        return partial(self._take_prepared, topic, value_data, key_data, pairs)

    def _encode_early(self, topic: str, value: object, key: object) -> tuple[object, object] | None:
        """Return the value and key as they are stored, or None if only the event loop may encode them."""
        return value, key

    def _take_prepared(self, topic: str, value: bytes | None, key: bytes | None, headers: Headers) -> RecordFuture:
        try:
            return self._take(topic, value, key, headers)
        except LogClusterError as error:  # another thread has filled or closed the producer in the meantime
            return self._unrouted.refuse(topic, error)

    def _take_posted(self) -> None:
        posted = self._posted
        for _ in range(len(posted)):
            posted[0]()
            posted.popleft()  # only now, so that the record is always counted somewhere

    def _note_output(self, batch: Batch, index: int) -> None:
        """Make acknowledgements wait for a record. A transaction reports its failures when it commits."""
        if self._options.transactional_id is None and not self._unrouted.is_moving:
            self._context.outputs.note(batch, index)

    @contextmanager
    def _failing_if_cancelled(self, topic: str) -> Iterator[None]:
        """Surround the waits of a call whose records are not all buffered. Its caller cannot tell that they are not."""
        try:
            yield
        except asyncio.CancelledError:
            batch = self._unrouted.new_batch(topic)
            self._note_output(batch, 0)
            batch.claimed.add(0)  # the cancellation is the caller's report, so `flush` and `close` make no other
            batch.abandoned.add(0)
            batch.fail(RequestTimedOut("the call was cancelled before its records were buffered"), record_count=1)
            self._accumulator.finished(batch)
            raise

    def _noted(self, future: RecordFuture) -> RecordFuture:
        self._note_output(future._batch, future._index)
        return future

    def _unusual_timestamp(self, timestamp_ms: object) -> int:
        """Validate a timestamp. A record with an implausible one gets its own batch, which the broker may reject."""
        self._context.origin.check_thread()
        timestamp_ms = checked_timestamp(timestamp_ms)
        if timestamp_ms > PLAUSIBLE_TIMESTAMP_MS_MAX:
            self._accumulator.close_batches()
        return timestamp_ms

    def _take_timed(
        self,
        topic: str,
        value: Any,
        key: Any,
        headers: Headers | Mapping[str, bytes | None] | None,
        partition: int | None,
        timestamp_ms: int | None,
        timing: Timing,
    ) -> RecordFuture:
        """Buffer a record that is delayed, or has a time to live, a priority or a message ID."""
        now_ms = self._context.cluster_time_ms()
        deliver_at_ms = timing.resolve(now_ms)
        value, key, pairs, partition = checked_record(topic, value, key, headers, partition)
        if timing.ttl_ms is not None:
            pairs = [*pairs, expiry_header(max(deliver_at_ms or 0, now_ms) + timing.ttl_ms)]
        if timing.priority is not None:
            pairs = [*pairs, priority_header(timing.priority)]
        message_id = timing.message_id
        if deliver_at_ms is None and message_id is None:
            return self._take(topic, value, key, pairs, partition, timestamp_ms)
        self._check_open()
        self._context.origin.check_thread()
        self._check_side_record(timing, timestamp_ms)
        size_bytes = RECORD_OVERHEAD_BYTES + len(value or b"") + len(key or b"")
        if self._accumulator.buffered_size_bytes + size_bytes > self._buffer_size_bytes:
            self._refuse(size_bytes)
        if message_id is not None:
            future: RecordFuture = self._side_sender(OnceSender).add(
                topic, value, key, pairs, partition, message_id=message_id, size_bytes=size_bytes
            )
        else:
            assert deliver_at_ms is not None
            future = self._side_sender(Scheduler).add(
                topic, value, key, pairs, partition, deliver_at_ms=deliver_at_ms, size_bytes=size_bytes
            )
        return self._noted(future)

    def _check_side_record(self, timing: Timing, timestamp_ms: int | None) -> None:
        """Check a record that is delayed or has a message ID, which the cluster appends on the producer's behalf."""
        if timing.message_id is None:
            kind, timestamp = "a delayed record", "its delivery time"
        else:
            kind, timestamp = "a record with a `message_id`", "set by the leader"
        self._check_outside_transaction(kind)
        if timestamp_ms is not None:
            raise InvalidRequest(
                f"`timestamp_ms` cannot be set on {kind}", hint=f"omit it; the timestamp of {kind} is {timestamp}"
            )

    def _check_outside_transaction(self, kind: str) -> None:
        """Raises InvalidTransactionState in a transaction, which cannot send this kind of record."""

    async def cancel(self, schedule_id: str) -> None:
        """Cancel a delayed record that this or any other producer sent. Cancelling it again has no effect.

        Args:
            schedule_id: The `schedule_id` from the acknowledgement of the record.

        Raises:
            ScheduleNotFound: The record has been delivered, or is being delivered.
            InvalidRequest: The id is malformed.
            LogClusterError: The request failed. If `definite` is false, the record may have been cancelled.

        Cancellation:
            The record may or may not have been cancelled.
        """
        self._context.origin.check()
        await cancel(schedule_id, context=self._context)

    @announced
    async def send_many(
        self,
        topic: str,
        records: Iterable[Value | tuple[Key | None, Value]],
        *,
        partition: int | None = None,
        headers: Headers | Mapping[str, bytes | None] = (),
    ) -> SentRecords:
        """Write many records and wait for all acknowledgements. Waits for space if the buffer is full.

        Args:
            topic: The topic name.
            records: Values, or `(key, value)` pairs. Values without keys or headers use the least CPU time.
            partition: The partition for all records. By default, it is chosen for each record as in `send`.
            headers: Headers to add to every record.

        Returns:
            The acknowledgements, in the order of the records.

        Raises:
            RecordsLost: Some records were not acknowledged. Its `outcomes` has the result of each record.
            RequestError: A record is invalid. The records before it are still sent, unless the producer has a
                `value_type` or `key_type`.
            LogClusterError: The topic could not be found. Nothing was written.

        Cancellation:
            Records that are already in the buffer are still sent. Any others count as a failed send, as for `send`.
        """
        sent = SentRecords()
        remaining = iter(cast("Chunk", records)) if isinstance(records, list) else safe_to_collect(records)
        _, _, pairs, partition = checked_record(topic, None, None, headers, partition)
        self._check_open()
        with self._failing_if_cancelled(topic):
            while chunk := list(islice(remaining, TURN_RECORDS_MAX)):
                begin = 0
                while (begin := self._append_chunk(topic, chunk, begin, partition, pairs, sent)) < len(chunk):
                    record = chunk[begin]
                    await sent.find_held()
                    await self._wait_for_space(*(record if isinstance(record, tuple) else (record,)))
                await self._clock.sleep_ms(0)
                await sent.find_held()
        batches = sent.batches
        for batch in batches:
            await wait_for(batch)
        if any(map(has_failed, batches)):
            lost = lost_records(sent.losses())
            if lost is not None:
                lost.outcomes = Outcomes(sent)
                raise lost
        return sent

    async def flush(self) -> None:
        """Wait until every record sent so far has been acknowledged or has failed.

        Raises:
            RecordsLost: Records whose results were never checked could not be written. Each is reported once. In a
                handler, only that handler's records are reported. A transaction reports failures when it commits.

        Cancellation:
            The records are still sent.
        """
        await self._drain()
        if self._options.transactional_id is None:
            handled = running_input()
            if (lost := self._take_losses() if handled is None else handled.take_own_failure()) is not None:
                raise lost

    def _take_losses(self) -> RecordsLost | None:
        lost = lost_records((batch, batch.lost_count) for batch in self._accumulator.failed)
        self._accumulator.failed.clear()
        return lost

    async def _drain(self) -> None:
        """Wait until every record sent so far has its outcome."""
        self._context.origin.check()
        await self._unrouted.wait_until_routed()
        self._accumulator.close_batches()
        if self._sender is not None:
            self._sender.wake_all()
        for batch in self._accumulator.unresolved:
            await wait_for(batch)
        for side_sender in list(self._side_senders.values()):
            await side_sender.flush()

    def _append_chunk(
        self,
        topic: str,
        chunk: Chunk,
        begin: int,
        partition: int | None,
        headers: Headers,
        sent: SentRecords,
    ) -> int:
        """Append records of the chunk from `begin` on until the buffer is full; returns where to go on."""
        self._check_open()
        timestamp_ms = self._cluster_clock.stamp_ms()
        if not self._is_known(topic):
            return self._hold_chunk(topic, chunk, begin, partition, headers, sent)
        are_values = not headers and set(map(type, chunk)) == {bytes}
        values = Values(cast("list[bytes]", chunk)) if are_values else None
        accumulator = self._accumulator
        position, sent_count = begin, len(sent)
        try:
            while position < len(chunk):
                key, value = key_and_value(chunk[position])
                future = self._take(topic, value, key, headers, partition, timestamp_ms)
                position += 1
                batch, count = future._batch, 1
                if values is not None and position < len(chunk):
                    count += extend(accumulator, batch, timestamp_ms, values, position)
                    position += count - 1
                sent.add(batch, future._index, count, timestamp_ms)
                if not are_values:
                    route = self._routes[topic]
                    position = append_each(accumulator, route, chunk, position, partition, headers, timestamp_ms, sent)
        except BufferFull:
            pass
        finally:
            if self._readers or self._outputs.is_partner or handled_input() is not None:
                for batch, index in sent.places(sent_count):
                    self._note_output(batch, index)
        return position

    def _hold_chunk(
        self,
        topic: str,
        chunk: Chunk,
        begin: int,
        partition: int | None,
        headers: Headers,
        sent: SentRecords,
    ) -> int:
        """As `_append_chunk`, of a topic that is not known yet."""
        timestamp_ms = self._cluster_clock.stamp_ms()
        for position in range(begin, len(chunk)):
            key, value = key_and_value(chunk[position])
            try:
                future = self._take(topic, value, key, headers, partition, timestamp_ms)
            except BufferFull:
                return position
            sent.add_held(future, timestamp_ms)
        return len(chunk)

    # Where records go.

    def _append_to_new(
        self, queue: PartitionQueue, timestamp_ms: int, key: bytes | None, value: bytes | None, headers: Headers
    ) -> tuple[Batch, int]:
        """The open batch is full or there is none; returns where the record went."""
        batch = queue.open_batch
        if batch is not None:
            index = batch.record_count
            if batch.append(timestamp_ms, key, value, headers):
                return batch, index
        origin = self._context.origin
        origin.check_thread()
        batch = queue.begin_batch(self._clock.monotonic_ms())
        batch.origin = origin
        try:
            batch.append(timestamp_ms, key, value, headers)
        except BaseException:
            queue.discard_if_empty(batch)
            raise
        if timestamp_ms > PLAUSIBLE_TIMESTAMP_MS_MAX:
            queue.close_batch()  # see `_unusual_timestamp`
        assert self._sender is not None
        self._sender.wake(queue)
        return batch, 0

    def _refuse(self, size_bytes: int, *, has_waited: bool = False) -> None:
        self._check_open()
        facts = {"size_bytes": size_bytes, "buffer_size_bytes": self._buffer_size_bytes}
        if size_bytes > self._buffer_size_bytes:
            raise BufferFull(
                f"a record of {size_bytes} bytes does not fit into a buffer of {self._buffer_size_bytes} bytes",
                hint="increase `buffer_size_bytes`, or send smaller records",
                reason=RECORD_EXCEEDS_BUFFER,
                **facts,
            )
        hint = "the brokers acknowledge too slowly: see `logcluster cluster health` and `logcluster quota ls`"
        raise BufferFull(
            f"the producer's buffer is full: {self._accumulator.buffered_size_bytes} bytes are waiting for "
            "acknowledgement",
            hint=hint if has_waited else None,
            **facts,
        )

    async def _wait_for_space(self, value: Any, key: Any = None) -> None:
        await self._wait_for_bytes(RECORD_OVERHEAD_BYTES + len(key or b"") + len(value or b""))

    async def _wait_for_bytes(self, size_bytes: int) -> None:
        deadline_ms = self._clock.monotonic_ms() + self._options.delivery_timeout_ms
        while self._accumulator.buffered_size_bytes + size_bytes > self._buffer_size_bytes:
            self._check_open()
            if size_bytes > self._buffer_size_bytes or self._clock.monotonic_ms() >= deadline_ms:
                self._refuse(size_bytes, has_waited=True)
            assert self._sender is not None
            await self._sender.wait_for_space()

    def _free_space(self) -> None:
        """Batches were given up: whoever waits for space may find some."""
        if self._sender is not None:
            self._sender.free_space()

    def _is_known(self, topic: str) -> bool:
        """Are the topic's partitions known, and does no record wait for them any more?"""
        return topic in self._routes or (topic not in self._unrouted and self._routes.find(topic) is not None)

    def _hold(self, topic: str, record: Fields) -> RecordFuture:
        """There is no route yet."""
        self._check_open()
        self._context.origin.check_thread()
        size_bytes = RECORD_OVERHEAD_BYTES + len(record.value or b"") + len(record.key or b"")
        if self._accumulator.buffered_size_bytes + size_bytes > self._buffer_size_bytes:
            self._refuse(size_bytes)  # an array has more bytes than items
        if self._is_known(topic):
            return self._take(topic, *record)
        return self._noted(self._unrouted.add(topic, record, size_bytes))

    def _metadata_changed(self) -> None:
        try:
            if self._routes.follow_metadata():
                self._free_space()
        except Exception as error:  # noqa: BLE001  # a bug must not leave anybody waiting
            self._on_fault("metadata-changed", error)

    # The end.

    def _check_open(self) -> None:
        self._context.origin.check()
        if self._sender is None:
            hint = "use `async with client.producer() as producer`, or `with` for the blocking client"
            raise misuse(ProducerNotOpen("the producer has not been opened", hint=hint))
        if not self._is_open:
            raise misuse(ShuttingDown("the producer is closed", hint="send inside `async with client.producer()`"))

    def _unfinished(self) -> list[str]:
        """Descriptions of the records that would be lost without notice if the process ended now."""
        accumulator = self._accumulator
        lost = lost_records((batch, batch.lost_count) for batch in accumulator.failed)
        count = sum(batch.record_count for batch in accumulator.unresolved)
        count += self._unrouted.record_count + sum(one.record_count for one in self._side_senders.values())
        waiting = [f"{count_text(count, 'record')} not acknowledged, and possibly not written"] if count else []
        return waiting if lost is None else [lost.message, *waiting]

    def _on_fault(self, task_name: str, error: BaseException) -> None:
        """A bug: nothing may wait for a task that is gone."""
        logger.error("%s failed", task_name, exc_info=error)
        failure = UnknownServerError(f"the producer failed: {error!r}", hint="this is a bug in the client")
        failure.__cause__ = error
        self._fail_all(failure)
        self._free_space()

    def _fail_all(self, error: LogClusterError) -> None:
        self._unrouted.fail(error)
        for side_sender in self._side_senders.values():
            side_sender.fail(error)
        for queue in self._accumulator.queues:
            queue.abandon(error)

    async def _finish(self, *, is_hurried: bool) -> None:
        limit_ms = CANCELLED_FLUSH_MS_MAX if is_hurried else self._close_left_ms
        if limit_ms is None or self._scope.is_closed:
            await self._drain()
            return
        flush = self._scope.spawn(self._drain(), name="flush")
        await asyncio.wait([flush], timeout=limit_ms / 1000)

    async def _stop(self, error: LogClusterError | None = None) -> None:
        """End everything; what has no outcome yet gets this one."""
        self._is_open = False
        self._context.producers.discard(self)
        self._routes.clear()
        self._metadata.unlisten(self._metadata_changed)
        if self._sender is not None:
            self._sender.close()
        await self._scope.close()
        if self._side_senders or not (self._unrouted.is_idle and self._accumulator.is_idle):
            self._fail_all(error or ShuttingDown("the producer was closed before the record was acknowledged"))
