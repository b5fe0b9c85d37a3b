"""The asynchronous consumer, which reads partitions in order from a given position.

A `PartitionSource` decides what is read, `fetcher` prefetches, this module delivers, and `deliveries` tracks what was
delivered. Partitions take turns batch by batch. Positions reflect what the application has received, so leaving a loop
and starting another neither skips nor repeats records.

Errors and cancellation neither lose nor repeat records. An error of one partition is raised once, after the records
that were already fetched, and the other partitions continue. The partition resumes automatically if the cause can be
removed, such as a revoked permission; otherwise it waits for a `seek`.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncGenerator, Callable, Iterator, Mapping, Sequence
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any, Generic, Self, TypeVar

from logcluster.client.context import Context
from logcluster.client.error_text import add_note
from logcluster.client.fetching.chunk import Chunk
from logcluster.client.fetching.deliveries import Deliveries, Firsts
from logcluster.client.fetching.fetcher import Fetcher
from logcluster.client.fetching.loops import Loop
from logcluster.client.fetching.options import FetchOptions
from logcluster.client.fetching.partition_source import MakeSource
from logcluster.client.fetching.selection import find_positions
from logcluster.client.fetching.subscription import PartitionState, Subscription
from logcluster.client.handler_threads import call_and_wait, is_handler_thread
from logcluster.client.loop_yield import LoopYield
from logcluster.client.misuse import RequiresAsyncWith, misuse
from logcluster.client.option_checks import check_batch_bound
from logcluster.client.record_columns import RecordColumns
from logcluster.client.records import ConsumerRecord, Key_co, PartitionKey, Points, Value_co, normalize_point, place_of
from logcluster.client.resumable import Renew, Resumable
from logcluster.client.typed.columns import BatchDecoder
from logcluster.client.typed.formats import Formats
from logcluster.model.errors import InvalidRequest, LogClusterError, ShuttingDown
from logcluster.model.ids import TopicPartition
from logcluster.runtime.scope import TaskScope
from logcluster.runtime.time_limit import time_limit

logger = logging.getLogger("logcluster.client")

Item = TypeVar("Item")
Taken = TypeVar("Taken", list[ConsumerRecord[Any, Any]], RecordColumns[Any, Any])


class Consumer(Generic[Value_co, Key_co]):
    """Reads records from topics. Create it with `Client.consumer`.

    ```python
    async with client.consumer("orders") as consumer:
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, consumer.stop)
        async for record in consumer:
            print(record.value)
    ```

    The records of each partition arrive in offset order. Leaving a loop and starting another one neither skips nor
    repeats records. After an error, the application can read again from the same consumer.

    An exception that leaves the block gets a note that identifies the current record. A closed consumer can be opened
    again, and then starts over.
    """

    def __init__(
        self,
        make_source: MakeSource,
        *,
        context: Context,
        options: FetchOptions,
        max_records: int | None,
        formats: Formats | None = None,
    ) -> None:
        self._formats = formats
        self._make_source = make_source
        self._context = context
        self._metadata = context.metadata
        self._clock = context.clock
        self._options = options
        self._max_records = max_records
        self._foreign_loop: Loop | None = None
        self._start_over()

    def _start_over(self) -> None:
        """Be as if newly made: nothing is read, and nothing runs."""
        self._scope = TaskScope("client/consumer")
        self._subscription = Subscription()
        self._deliveries = Deliveries(self._max_records)
        self._source = self._make_source(self._subscription, self._deliveries, self._scope)
        self._fetcher: Fetcher | None = None
        self._loop_yield = LoopYield(self._clock)
        self._is_stopping = False
        self._chunk: Chunk | None = None
        self._decoder = None if self._formats is None else BatchDecoder(self._formats, context=self._context)

    if not TYPE_CHECKING:
        __enter__ = RequiresAsyncWith()

    async def __aenter__(self) -> Self:
        if self._scope.is_closed:
            self._start_over()
        elif self._fetcher is not None:
            raise misuse(
                InvalidRequest("the consumer is already open", hint="create another consumer, or close this one first")
            )
        self._fetcher = Fetcher(
            self._subscription,
            context=self._context,
            scope=self._scope,
            options=self._options,
            discard=self._deliveries.discard,
        )
        try:
            await self._source.begin(self._fetcher)
        except BaseException:
            await self.close()
            raise
        return self

    async def __aexit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if self._context.origin.is_inherited:
            return  # a forked child leaves a block of its parent
        self._name_current_record(error)
        await self.close()

    def _name_current_record(self, error: BaseException | None) -> None:
        """Let an exception that leaves the block say which record it may be about."""
        records = self._deliveries.current
        if isinstance(error, Exception) and records:
            add_note(error, f"while processing {place_of(records)}")

    def stop(self) -> None:
        """Stop delivering records. Iteration, `read` and `process` then end normally.

        A group consumer waits for running handlers and commits the processed records, so that none is handled twice.

        This method can be called at any time, including from a signal handler. Calling it again has no effect.
        """
        if is_handler_thread(loop := self._context.origin.loop):
            call_and_wait(loop, self.stop)
            return
        self._is_stopping = True
        for state in self._subscription.states:
            self._end(state)
        if self._fetcher is not None:
            self._fetcher.tell()

    def _end(self, state: PartitionState) -> None:
        self._deliveries.end(state)

    async def close(self) -> None:
        """Stop fetching and release the consumer's resources. Does nothing if it is already closed."""
        if self._fetcher is not None:
            self._fetcher.close()
        await self._scope.close()

    # Reading.

    def __aiter__(self) -> Resumable[ConsumerRecord[Value_co, Key_co]]:
        """Iterate over records. After a cancellation or an error, the iterator continues with the next record."""
        return self._iterator(self._records)

    def _iterator(self, begin: Callable[[Renew, Loop], AsyncGenerator[Item]]) -> Resumable[Item]:
        loop = self._foreign_loop or Loop()
        iterator = Resumable(lambda renew: begin(renew, loop))
        if loop is not self._foreign_loop:
            loop.watch(iterator)
        return iterator

    def iterate_for(self, loop: Loop, begin: Callable[[], Item]) -> Item:
        """Create an iterator on behalf of a loop in another thread.

        Used by the client itself; not for applications.
        """
        self._foreign_loop = loop
        try:
            return begin()
        finally:
            self._foreign_loop = None

    def _begin_reading(self, loop: Loop | None) -> None:
        """A loop takes its first step, or with None, the application reads in another way."""

    async def _records(self, renew: Renew, loop: Loop) -> AsyncGenerator[ConsumerRecord[Any, Any]]:
        try:
            self._begin_reading(loop)
            while True:
                for record in self._deliveries.loop(self._loop_yield.run, self._loop_yield.looked_ms):
                    yield record
                await self._ask_for_more()
                if not self._deliveries.has_ready and not await self._load():
                    return
        except GeneratorExit:
            raise
        except BaseException:
            renew()
            raise

    def batches(
        self, *, max_records: int | None = None, max_wait_ms: int | None = None
    ) -> Resumable[list[ConsumerRecord[Value_co, Key_co]]]:
        """Iterate over lists of records. This uses much less CPU time per record than iterating over single records.

        Args:
            max_records: The maximum length of a list. Defaults to the size of a batch in the log.
            max_wait_ms: Yield an empty list if no record arrives for this many milliseconds. By default, wait
                indefinitely.

        Returns:
            An iterator of lists. The records of one list are from the same partition.

        Cancellation:
            No records are consumed, and iteration can continue.
        """
        check_batch_bound(max_records)
        return self._iterator(partial(self._batches, Deliveries.take, max_records, max_wait_ms))

    def columns(
        self, *, max_records: int | None = None, max_wait_ms: int | None = None
    ) -> Resumable[RecordColumns[Value_co, Key_co]]:
        """Iterate over batches in columnar form. This is the fastest way to read, because it creates no record objects.

        Positions and commits work as they do for `batches`.

        Args:
            max_records: The maximum number of records per item. Defaults to the size of a batch in the log.
            max_wait_ms: Yield empty columns if no record arrives for this many milliseconds. By default, wait
                indefinitely.

        Returns:
            An iterator of `RecordColumns`, each from one partition.

        Cancellation:
            No records are consumed, and iteration can continue.
        """
        check_batch_bound(max_records)
        return self._iterator(partial(self._batches, Deliveries.take_columns, max_records, max_wait_ms))

    async def _batches(
        self,
        take: Callable[[Deliveries, int | None], Taken],
        max_records: int | None,
        max_wait_ms: int | None,
        renew: Renew,
        loop: Loop,
    ) -> AsyncGenerator[Taken]:
        try:
            self._begin_reading(loop)
            while True:
                await self._ask_for_more()
                deadline_ms = None if max_wait_ms is None else self._clock.monotonic_ms() + max_wait_ms
                records = take(self._deliveries, max_records)
                if not records:
                    if not await self._load(deadline_ms):
                        return
                    records = take(self._deliveries, max_records)
                if records:
                    self._deliveries.arrived(self._loop_yield.looked_ms, records)
                if records or deadline_ms is not None:
                    yield records
        except GeneratorExit:
            raise
        except BaseException:
            renew()
            raise

    async def take_loop(self, max_records: int, loop: Loop) -> Iterator[ConsumerRecord[Any, Any]] | None:
        """Return the next records of one partition for a loop in another thread, or `None` at the end.

        Used by the client itself; not for applications. The consumer tracks the progress of that loop, and may end the
        iterator early.
        """
        if not loop.has_begun:
            self._begin_reading(loop)
        await self._ask_for_more()
        if not self._deliveries.has_ready and not await self._load():
            return None
        return self._deliveries.loop_elsewhere(max_records, self._loop_yield.looked_ms)

    def seen(self, count: int) -> None:
        """Record how many records of `take_loop` the other thread saw before it was interrupted.

        Used by the client itself; not for applications.
        """
        self._deliveries.seen_elsewhere(count)

    async def take_batch(self, max_records: int) -> list[ConsumerRecord[Any, Any]] | None:
        """Return at least one record of one partition, or `None` at the end.

        Used by the client itself; not for applications.
        """
        await self._ask_for_more()
        while not (records := self._deliveries.take(max_records)):
            if not await self._load():
                return None
        self._deliveries.arrived(self._loop_yield.looked_ms, records)
        return records

    def give_back(self, records: Sequence[ConsumerRecord] | RecordColumns) -> None:
        """Return the most recently taken records of one partition, which the application has not seen.

        Used by the client itself; not for applications.
        """
        if records:
            self._deliveries.give_back(records)
            if self._fetcher is not None:
                self._fetcher.pump()

    def is_at(self, record: ConsumerRecord) -> None:
        """Mark a record of the last `take_batch` as current, and the records before it as processed.

        Used by the client itself; not for applications.
        """
        self._deliveries.is_at(record, self._clock.monotonic_ms())

    async def read(self, max_records: int, *, timeout_ms: int | None = None) -> list[ConsumerRecord[Value_co, Key_co]]:
        """Read up to `max_records` records.

        The call returns fewer records if the timeout expires, the consumer reaches its end, or a group consumer loses a
        partition. If an error occurs after some records were read, they are returned, and the next call raises the
        error.

        Args:
            max_records: The number of records to wait for.
            timeout_ms: How long to wait for all of them, in milliseconds. `0` returns only records that are already
                fetched. By default, wait indefinitely.

        Returns:
            The records, possibly from several partitions.

        Raises:
            UnknownServerError: The consumer has failed permanently because of a bug.
            UndecodableRecord: The next record of a partition does not match `value_type` or `key_type`. The error is
                raised again until `seek` moves past the record.
            LogClusterError: A partition cannot be read. The other partitions continue.

        Cancellation:
            No records are consumed; the next call returns them. To read with a time limit, use `timeout_ms`.
        """
        self._begin_reading(None)
        await self._ask_for_more()
        deadline_ms = None if timeout_ms is None else self._clock.monotonic_ms() + timeout_ms
        deliveries = self._deliveries
        records: list[ConsumerRecord[Any, Any]] = []
        taken: dict[PartitionState, Firsts] = {}
        lost_count = deliveries.lost_count
        try:
            while len(records) < max_records and deliveries.lost_count == lost_count:
                more = deliveries.take(max_records - len(records), taken)
                if more:
                    records += more
                elif not await self._load(deadline_ms, has_some=bool(records)) or (
                    not deliveries.has_ready and self._is_late(deadline_ms)
                ):
                    break
        except GeneratorExit:  # nobody will ever read on
            raise
        except BaseException:
            deliveries.undo(len(records), taken)
            raise
        if records:
            deliveries.arrived(self._loop_yield.looked_ms)
        return records

    async def _ask_for_more(self) -> None:
        """The application has processed what it had; if it was long about it, others have a turn.

        Cancellation: nothing was taken.
        """
        self._context.origin.check()
        if self._source.is_overdue:
            await self._source.leave_overdue()
        self._acknowledge()
        self._source.raise_failure()
        if self._loop_yield.is_turn_due():
            await self._let_others_run()

    def _acknowledge(self) -> None:
        self._deliveries.processed()

    async def _let_others_run(self) -> None:
        """Let the event loop do what has become due."""
        await self._clock.sleep_ms(self._source.turn_ms)
        self._loop_yield.loop_ran()

    # Making more ready.

    def _is_late(self, deadline_ms: int | None) -> bool:
        return deadline_ms is not None and self._clock.monotonic_ms() >= deadline_ms

    async def _load(self, deadline_ms: int | None = None, *, has_some: bool = False) -> bool:
        """Make more records ready; False when there will be none. With a deadline it may return with none ready.

        Args:
            has_some: the caller holds records already: false is returned before an error, which the next call raises.

        Raises:
            LogClusterError: a partition cannot be read on.
        """
        deliveries = self._deliveries
        deliveries.settle()
        fetcher = self._fetcher
        if fetcher is None:
            raise misuse(
                InvalidRequest("the consumer is not open", hint="use `async with client.consumer(...) as consumer`")
            )
        while not deliveries.has_ready:
            chunk = await self._current_chunk(fetcher)
            if self._is_stopping:
                await self._source.stopped()
                return False
            if self._deliveries.has_ready:
                break  # another task has opened a batch meanwhile, which the next one must not replace
            if deliveries.records_left == 0:
                return False
            if chunk is not None:
                if has_some and chunk.error is not None:
                    return False
                self._deliver_from(chunk)
                continue
            if self._source.is_finished:
                return False
            if fetcher.failure or fetcher.interruption or self._source.has_failure or self._scope.is_closed:
                if has_some:
                    return False
                self._source.raise_failure()
                interruption, fetcher.interruption = fetcher.interruption, None
                raise fetcher.failure or interruption or ShuttingDown("the consumer is closed")
            if self._is_late(deadline_ms):
                return True
            await self._wait(fetcher, deadline_ms)
            self._loop_yield.loop_ran()
        return True

    async def _current_chunk(self, fetcher: Fetcher) -> Chunk | None:
        """What was fetched and is to be delivered next; None: nothing is there."""
        while self._chunk is None or not self._chunk.is_current:
            self._chunk = fetcher.take()
            if self._chunk is None:
                return None
            # However fast records come, the loop gets its turn, and the next fetch goes out meanwhile.
            await self._clock.sleep_ms(0)
            self._loop_yield.loop_ran()
        return self._chunk

    async def _wait(self, fetcher: Fetcher, deadline_ms: int | None) -> None:
        fetcher.pump()
        if deadline_ms is None:
            await fetcher.wait()
            return
        left_ms = max(0, deadline_ms - self._clock.monotonic_ms())
        try:
            async with time_limit(left_ms):
                await fetcher.wait()
        except TimeoutError:
            return

    def _deliver_from(self, chunk: Chunk) -> None:
        try:
            self._open_next_batch(chunk)
        except BaseException:
            if chunk.error is None:  # for example a MemoryError; the batch has left the chunk, and must not be passed
                chunk.state.forget_fetched()
            raise

    def _open_next_batch(self, chunk: Chunk) -> None:
        """Decode one more batch of the chunk, or drop the chunk when nothing of it is left."""
        state = chunk.state
        if chunk.error is not None:
            self._chunk = None
            if self._fetcher is not None and self._fetcher.goes_on_elsewhere(state, chunk.error):
                self._deliveries.left_place(state, is_gone=True)
                return
            if state.is_waiting_for_seek:
                logger.warning(
                    "%s is suspended until the next seek: %s",
                    state.name,
                    chunk.error.message,
                    extra={"precedes_error": True},
                )
            state.raised_error = type(chunk.error)
            raise chunk.error
        try:
            opened = chunk.next_batch()
        except LogClusterError as error:
            # Read from here again after the error was raised: never past it.
            state.forget_fetched()
            self._chunk = Chunk(state, b"", next_offset=0, error=error)
            return
        if opened is None:
            self._chunk = None
            return
        if self._decoder is not None and self._fetcher is not None and opened[0]:
            columns, next_offset, undecodable = self._decoder.decode(state, *opened, self._fetcher)
            opened = columns, next_offset
            if undecodable is not None:
                self._chunk = Chunk(state, b"", next_offset=0, error=undecodable)
        self._deliveries.buffer(state, *opened)

    # Positions.

    @property
    def assignment(self) -> list[TopicPartition]:
        """The partitions that the consumer currently reads."""
        return [state.name for state in self._subscription.states]

    def positions(self) -> dict[TopicPartition, int]:
        """Return the offset of the next record for each partition whose position is known."""
        if is_handler_thread(loop := self._context.origin.loop):
            return call_and_wait(loop, self.positions)
        self._deliveries.settle()
        return {state.name: state.position for state in self._subscription.states if state.position is not None}

    def position(self, partition: PartitionKey) -> int | None:
        """Return the offset of the next record of a partition, or `None` if it is not known yet.

        Args:
            partition: A `(topic, number)` pair, or only the number if the consumer reads one topic.

        Raises:
            InvalidRequest: The consumer does not read the partition.
        """
        if is_handler_thread(loop := self._context.origin.loop):
            return call_and_wait(loop, lambda: self.position(partition))
        self._deliveries.settle()
        return self._state(partition).position

    @property
    def last_error(self) -> LogClusterError | None:
        """The error that currently prevents reading a partition, or `None`. The consumer retries."""
        return None if self._fetcher is None else self._fetcher.stalls.last_error

    def lag(self) -> dict[TopicPartition, int]:
        """Return the number of unread records for each partition, as of the latest fetch responses."""
        if is_handler_thread(loop := self._context.origin.loop):
            return call_and_wait(loop, self.lag)
        self._deliveries.settle()
        return {state.name: lag for state in self._subscription.states if (lag := state.lag) is not None}

    async def seek(self, point: Points, *, partition: PartitionKey | None = None) -> None:
        """Move the position of one, several or all partitions.

        Args:
            point: `"earliest"`, `"latest"`, an offset, a `datetime` or a `Timestamp`, or a mapping from partition to
                one of these.
            partition: The partition to move, if `point` is not a mapping. Defaults to all partitions.

        Raises:
            InvalidRequest: The consumer does not read a given partition.
            LogClusterError: The offset could not be looked up.
        """
        if isinstance(point, Mapping):
            targets = [(self._state(key), place) for key, place in point.items()]
        else:
            states = list(self._subscription.states) if partition is None else [self._state(partition)]
            targets = [(state, point) for state in states]
        for state, place in targets:
            normalize_point(place)
            self._leave_position(state)
            state.start = place
            state.position = None
            state.not_before_ms = 0
        if self._fetcher is None:
            raise misuse(
                InvalidRequest("the consumer is not open", hint="use `async with client.consumer(...) as consumer`")
            )
        await find_positions(self._fetcher, [state for state, _ in targets], context=self._context)
        for state, _ in targets:
            self._deliveries.sought(state)
        self._fetcher.pump()

    def _leave_position(self, state: PartitionState) -> None:
        self._deliveries.discard(state)
        self._deliveries.left_place(state)

    def _set_paused(self, state: PartitionState, is_paused: bool) -> None:
        if is_paused:
            self._deliveries.discard(state)
        state.is_paused = is_paused

    def pause(self, *partitions: PartitionKey) -> None:
        """Stop delivering records from some partitions until `resume` is called.

        Args:
            *partitions: Partition numbers or `(topic, number)` pairs. Defaults to all partitions.
        """
        if is_handler_thread(loop := self._context.origin.loop):
            call_and_wait(loop, lambda: self.pause(*partitions))
            return
        for state in self._named(partitions):
            self._set_paused(state, True)

    def resume(self, *partitions: PartitionKey) -> None:
        """Continue delivering records from paused partitions.

        Args:
            *partitions: Partition numbers or `(topic, number)` pairs. Defaults to all partitions.
        """
        if is_handler_thread(loop := self._context.origin.loop):
            call_and_wait(loop, lambda: self.resume(*partitions))
            return
        for state in self._named(partitions):
            self._set_paused(state, False)
        if self._fetcher is not None:
            self._fetcher.pump()

    def _named(self, partitions: Sequence[PartitionKey]) -> list[PartitionState]:
        return [self._state(key) for key in partitions] if partitions else list(self._subscription.states)

    def _state(self, key: PartitionKey) -> PartitionState:
        if isinstance(key, int):
            return self._subscription.state(None, key)
        return self._subscription.state(key[0], key[1])
