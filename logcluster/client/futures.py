"""Awaitables for unacknowledged records. Each is a batch and an index, which avoids an asyncio future per record.

Invariants: checking a result claims the record, so the producer does not also report it as lost; cancelling a waiting
task does not affect the record.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from functools import partial
from itertools import pairwise, repeat
from typing import Any, Final, overload

from logcluster.client.handler_threads import call_and_wait, is_handler_thread
from logcluster.client.misuse import misuse
from logcluster.client.records import RecordAck, RecordsLost
from logcluster.client.sending.batch import Batch, error_of
from logcluster.client.sending.receivers import Receiver
from logcluster.model.errors import LogClusterError
from logcluster.model.text import count_text

_new_tuple: Final = tuple.__new__


def _no_outcome() -> asyncio.InvalidStateError:
    return misuse(asyncio.InvalidStateError("the record has not been acknowledged or failed yet"))


class RecordFuture:
    """The pending result of `Producer.send_nowait`. Awaiting it returns the `RecordAck` or raises the error.

    Any number of tasks can await it. Cancelling a waiting task does not affect the record. Once the application has
    seen a failure through this future, the producer no longer reports it as `RecordsLost`.
    """

    __slots__ = ("_batch", "_index", "_timestamp_ms")

    def __init__(self, batch: Batch, index: int, timestamp_ms: int) -> None:
        self._batch = batch
        self._index = index
        self._timestamp_ms = timestamp_ms

    def _leaf(self) -> Batch:
        """The batch the record is in now."""
        batch = self._batch
        if batch.parts:
            batch, self._index = batch.leaf(self._index)
            self._batch = batch
        return batch

    def done(self) -> bool:
        """Return whether the record has been acknowledged or has failed."""
        return self._leaf().is_done

    def result(self) -> RecordAck:
        """Return the acknowledgement without waiting.

        Raises:
            LogClusterError: The record failed. If `definite` is false, it may have been written.
            asyncio.InvalidStateError: The result is not available yet.
        """
        batch = self._leaf() if self._batch.parts else self._batch
        if not batch.is_done:
            raise _no_outcome()
        if batch.error is not None:
            batch.take(self._index, Receiver())
            raise batch.error
        offset = batch.base_offset
        timestamp_ms = batch.log_append_time_ms
        # As `RecordAck(...)`, without a Python function in between.
        return _new_tuple(
            RecordAck,
            (
                batch.topic,
                batch.partition,
                offset + self._index if offset >= 0 else -1,
                timestamp_ms if timestamp_ms >= 0 else self._timestamp_ms,
            ),
        )

    def exception(self) -> LogClusterError | None:
        """Return the error of a failed record, or `None` if the record was acknowledged.

        Raises:
            asyncio.InvalidStateError: The result is not available yet.
        """
        batch = self._leaf()
        if not batch.is_done:
            raise _no_outcome()
        if batch.error is not None:
            batch.take(self._index)
        return batch.error

    def add_done_callback(self, callback: Callable[[RecordFuture], object]) -> None:
        """Register a function to call on the event loop when the result is available.

        Args:
            callback: A function that takes this future. It is called immediately if the future is already done.
        """
        origin = self._batch.origin
        if origin is not None and is_handler_thread(origin.loop):
            call_and_wait(origin.loop, partial(self.add_done_callback, callback))
            return
        if self.done():
            callback(self)
            return
        waiter = asyncio.get_running_loop().create_future()
        waiter.add_done_callback(lambda _: self.add_done_callback(callback))
        self._batch.waiters.append(waiter)

    def __await__(self) -> Generator[Any, None, RecordAck]:
        while not (batch := self._leaf() if self._batch.parts else self._batch).is_done:
            loop = asyncio.get_running_loop()
            if batch.origin is not None and batch.origin.loop is not loop:
                batch.origin.check()
            batch.take(self._index)
            waiter = loop.create_future()
            batch.waiters.append(waiter)
            try:
                yield from waiter
            except asyncio.CancelledError:
                self._leaf().abandoned.add(self._index)
                raise
        return self.result()


class SentRecords(Sequence[RecordAck]):
    """The acknowledgements of `Producer.send_many`: a sequence of `RecordAck` in the order of the records.

    Each acknowledgement is created when it is accessed, so a million records need only a few hundred entries.
    """

    def __init__(self) -> None:
        self._runs: list[tuple[Batch, int, int]] = []
        """Batch, place of the first record in it, timestamp."""
        self._starts: list[int] = []
        self._count = 0
        self._found_count = 0
        """So many runs, from the first on, are known to have found their partitions."""

    def add(self, batch: Batch, index: int, count: int, timestamp_ms: int) -> None:
        """Add `count` records with one timestamp, starting at `index` in the batch.

        Used by the client itself; not for applications.
        """
        self._runs.append((batch, index, timestamp_ms))
        self._starts.append(self._count)
        self._count += count

    def places(self, start: int) -> Iterator[tuple[Batch, int]]:
        """Yield the batch and index of each record from position `start` on, at which a call of `add` began.

        Used by the client itself; not for applications.
        """
        first_run = bisect_left(self._starts, start)
        bounds = pairwise([*self._starts[first_run:], self._count])
        for (batch, first, _), (begin, end) in zip(self._runs[first_run:], bounds, strict=True):
            yield from zip(repeat(batch), range(first, first + end - begin))

    def add_held(self, future: RecordFuture, timestamp_ms: int) -> None:
        """Add one record that may not have a partition yet; see `find_held`.

        Used by the client itself; not for applications.
        """
        self.add(future._batch, future._index, 1, timestamp_ms)

    async def find_held(self) -> None:
        """Wait until all records have partitions, and raise the error of the first that cannot get one.

        Used by the client itself; not for applications.
        """
        new, self._found_count = self._runs[self._found_count :], len(self._runs)
        failure: LogClusterError | None = None
        for waiting, first, _ in new:
            if waiting.partition >= 0:
                continue
            await wait_for_end(waiting)
            batch, index = waiting.leaf(first)
            if batch.partition < 0 and batch.error is not None:
                batch.take(index, Receiver())
                failure = failure or batch.error
        if failure is not None:
            raise failure

    @property
    def batches(self) -> list[Batch]:
        """The batches that contain the records, in order.

        Used by the client itself; not for applications.
        """
        return list(dict.fromkeys(batch for batch, _, _ in self._runs))

    def losses(self) -> list[tuple[Batch, int]]:
        """Return each batch with its number of these records, and mark their results as checked.

        Used by the client itself; not for applications.
        """
        ends = [*self._starts[1:], self._count]
        found = []
        receiver = Receiver()
        for (batch, first, _), start, end in zip(self._runs, self._starts, ends, strict=True):
            if not batch.parts:
                for index in range(first, first + end - start):
                    batch.take(index, receiver)
                found.append((batch, end - start))
                continue
            for index in range(first, first + end - start):
                leaf, leaf_index = batch.leaf(index)
                leaf.take(leaf_index, receiver)
                found.append((leaf, 1))
        return found

    def __len__(self) -> int:
        return self._count

    @overload
    def __getitem__(self, index: int) -> RecordAck: ...

    @overload
    def __getitem__(self, index: slice) -> list[RecordAck]: ...

    def __getitem__(self, index: int | slice) -> RecordAck | list[RecordAck]:
        if isinstance(index, slice):
            return [self[number] for number in range(self._count)[index]]
        return self.future(index).result()

    def future(self, index: int) -> RecordFuture:
        """Return the future of one record.

        Args:
            index: The position of the record. A negative index counts from the end.
        """
        number = range(self._count)[index]
        run = bisect_right(self._starts, number) - 1
        batch, first, timestamp_ms = self._runs[run]
        return RecordFuture(batch, first + number - self._starts[run], timestamp_ms)


class Outcomes(Sequence[RecordAck | LogClusterError]):
    """The acknowledgement or error of each record of a `send_many`, created on access."""

    def __init__(self, sent: SentRecords) -> None:
        self._sent = sent

    def __len__(self) -> int:
        return len(self._sent)

    @overload
    def __getitem__(self, index: int) -> RecordAck | LogClusterError: ...

    @overload
    def __getitem__(self, index: slice) -> list[RecordAck | LogClusterError]: ...

    def __getitem__(self, index: int | slice) -> RecordAck | LogClusterError | list[RecordAck | LogClusterError]:
        if isinstance(index, slice):
            return [self[number] for number in range(len(self))[index]]
        future = self._sent.future(index)
        return future.exception() or future.result()


async def wait_for_end(batch: Batch) -> None:
    """Wait until the batch has its outcome, or its records went to others. Cancellation: atomic."""
    while not batch.is_done:
        waiter = asyncio.get_running_loop().create_future()
        batch.waiters.append(waiter)
        await waiter


async def wait_for(batch: Batch) -> None:
    """Wait until all records of the batch have their outcome, wherever they went. Cancellation: atomic."""
    await wait_for_end(batch)
    for part in batch.parts:
        await wait_for(part.batch)


def has_failed(batch: Batch) -> bool:
    """Whether some record of a finished batch was not written."""
    return batch.error is not None or any(has_failed(part.batch) for part in batch.parts)


def lost_records(losses: Iterable[tuple[Batch, int]]) -> RecordsLost | None:
    """One error that names what was lost, by partition and reason; None when nothing was.

    Args:
        losses: batches, and how many of their records count; those that did not fail do not.
    """
    groups: dict[tuple[str, int, type[LogClusterError], str], tuple[LogClusterError, int]] = {}
    for batch, count in losses:
        if batch.error is None or count == 0:
            continue
        key = (batch.topic, batch.partition, type(batch.error), batch.error.message)
        groups[key] = (batch.error, groups.get(key, (batch.error, 0))[1] + count)
    if not groups:
        return None
    errors = []
    for (topic, partition, error_type, message), (error, count) in groups.items():
        place = f"{topic}-{partition}" if partition >= 0 else topic
        certainty = "not written" if error.definite else "possibly not written"
        text = f"{place}: {count_text(count, 'record')} {certainty}: {message}"
        errors.append(error_of(error_type, text, error, topic=topic, partition=partition, record_count=count))
    total = sum(count for _, count in groups.values())
    if len(errors) == 1:
        verb = "may not have been" if not error.definite else "was not" if total == 1 else "were not"
        return RecordsLost(f"{count_text(total, 'record')} {verb} written to {place}: {message}", errors)
    details = "; ".join(error.message for error in errors[:10])
    return RecordsLost(f"{total:,} records were not acknowledged: {details}", errors)
