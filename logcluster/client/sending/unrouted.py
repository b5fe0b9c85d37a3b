"""Holds the records for topics whose metadata a producer does not have yet, in the order of the calls.

The records of a topic wait as one batch without a partition. When the metadata arrives, they move to the batches of
their partitions, and their futures follow automatically. Records that cannot be encoded yet wait in the same way.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple, NoReturn, Protocol

from logcluster.client.context import Context
from logcluster.client.futures import RecordFuture, wait_for_end
from logcluster.client.records import Headers, RecordAck
from logcluster.client.sending.accumulator import Accumulator
from logcluster.client.sending.batch import Batch, Part
from logcluster.client.sending.routes import Routes
from logcluster.model.errors import LogClusterError, UnknownTopicOrPartition
from logcluster.model.invariants import InvariantViolation
from logcluster.model.rights import AclOperation
from logcluster.record.compression import Compression
from logcluster.runtime.scope import TaskScope


class Append(Protocol):
    """Puts a record into a batch of its partition; `Producer.send_nowait`."""

    def __call__(
        self,
        topic: str,
        value: bytes | None,
        key: bytes | None,
        headers: Headers,
        partition: int | None,
        timestamp_ms: int,
        /,
    ) -> RecordFuture: ...


class Fields(NamedTuple):
    """What `Append` takes beside the topic."""

    value: bytes | None
    key: bytes | None
    headers: Headers
    partition: int | None
    timestamp_ms: int


class Deferred(Protocol):
    """A record that needs more than the metadata before it can join a batch."""

    async def prepare(self) -> None:
        """Wait for what it needs. A `LogClusterError` fails all waiting records of the topic."""
        ...

    def take(self) -> RecordFuture:
        """Buffer the record. A `LogClusterError` fails only this record."""
        ...


class _DeferredFuture(RecordFuture):
    """Returns the acknowledgement of the record's own future, which for a delayed record has its id."""

    __slots__ = ("record", "taken")

    def __init__(self, batch: Batch, index: int, record: Deferred) -> None:
        super().__init__(batch, index, -1)
        self.record: Deferred | None = record
        self.taken: RecordFuture | None = None

    def take(self) -> RecordFuture:
        record, self.record = self.record, None
        assert record is not None
        self.taken = record.take()
        return self.taken

    def result(self) -> RecordAck:
        return super().result() if self.taken is None else self.taken.result()


class _Waiting:
    """The records of one topic."""

    __slots__ = ("batch", "deferred", "records")

    def __init__(self, batch: Batch) -> None:
        self.batch = batch
        self.records: list[Fields | _DeferredFuture] = []
        self.deferred: list[Deferred] = []


class UnroutedRecords:
    """The records of one producer that are waiting for topic metadata.

    Args:
        append: appends a record whose topic is now known.
        on_failed: called when records have failed and their buffer space is free.
    """

    def __init__(
        self,
        routes: Routes,
        accumulator: Accumulator,
        *,
        context: Context,
        scope: TaskScope,
        append: Append,
        on_failed: Callable[[], None],
    ) -> None:
        self._routes = routes
        self._accumulator = accumulator
        self._context = context
        self._scope = scope
        self._append = append
        self._on_failed = on_failed
        self._topics: dict[str, _Waiting] = {}
        self.is_moving = False
        """The records that are being appended were sent earlier."""

    def __contains__(self, topic: str) -> bool:
        return topic in self._topics

    @property
    def record_count(self) -> int:
        """How many records wait for their topics."""
        return sum(len(waiting.records) for waiting in self._topics.values())

    def add(self, topic: str, record: Fields, size_bytes: int) -> RecordFuture:
        """Keep a record from `checked_record` until its topic's partitions are known, behind earlier records."""
        waiting = self._reserve(topic, size_bytes)
        waiting.records.append(record)
        return RecordFuture(waiting.batch, len(waiting.records) - 1, record.timestamp_ms)

    def add_deferred(self, topic: str, record: Deferred, size_bytes: int) -> RecordFuture:
        """Like `add`, but all records of the topic also wait until this one is prepared."""
        waiting = self._reserve(topic, size_bytes)
        future = _DeferredFuture(waiting.batch, len(waiting.records), record)
        waiting.records.append(future)
        waiting.deferred.append(record)
        return future

    def has_deferred(self, topic: str) -> bool:
        """Whether a new record of the topic must be deferred too, so that it does not overtake one."""
        return (waiting := self._topics.get(topic)) is not None and bool(waiting.deferred)

    async def wait_for_deferred(self, topic: str) -> None:
        """Wait until `has_deferred` is false. Cancellation: atomic."""
        while self.has_deferred(topic):
            await wait_for_end(self._topics[topic].batch)

    def _reserve(self, topic: str, size_bytes: int) -> _Waiting:
        waiting = self._topics.get(topic)
        if waiting is None:
            waiting = self._topics[topic] = _Waiting(self.new_batch(topic))
            self._scope.spawn(self._route(topic, waiting), name=f"find-{topic}")
        waiting.batch.buffered_size_bytes += size_bytes
        self._accumulator.buffered_size_bytes += size_bytes
        return waiting

    async def wait_until_routed(self) -> None:
        """Wait until no record waits for its topic any more. Cancellation: atomic."""
        while self._topics:
            for waiting in list(self._topics.values()):
                await wait_for_end(waiting.batch)

    def fail(self, error: LogClusterError) -> None:
        """Give up all of them."""
        for topic in list(self._topics):
            self._fail(topic, error)

    @property
    def is_idle(self) -> bool:
        """Whether no record waits."""
        return not self._topics

    def close(self) -> None:
        """Release the producer's callbacks. The scope must be closed, and no record may wait."""
        self._append = self._on_failed = _closed

    def new_batch(self, topic: str) -> Batch:
        """Return an empty batch without a partition."""
        now_ms = self._context.clock.monotonic_ms()
        options = self._accumulator.options
        batch = Batch(
            topic,
            -1,
            compression=Compression.NONE,
            size_bytes_max=options.batch_size_bytes,
            created_ms=now_ms,
            deadline_ms=now_ms + options.delivery_timeout_ms,
        )
        batch.origin = self._context.origin
        return batch

    async def _route(self, topic: str, waiting: _Waiting) -> None:
        """Move the records to their partitions as soon as these are known."""
        try:
            await self._context.metadata.topic(topic, needs=AclOperation.WRITE)
            for deferred in waiting.deferred:  # includes those that are added meanwhile
                await deferred.prepare()
            if self._routes.find(topic) is None:
                raise UnknownTopicOrPartition(f"topic {topic!r} has no partitions")
        except LogClusterError as error:
            self._fail(topic, error)
            return
        batch = waiting.batch
        self._accumulator.buffered_size_bytes -= batch.buffered_size_bytes
        batch.buffered_size_bytes = 0
        self.is_moving = True
        try:
            parts = [Part(index, *self._move(topic, record)) for index, record in enumerate(waiting.records)]
        finally:
            self.is_moving = False
        del self._topics[topic]
        batch.move_to(parts)
        if waiting.deferred:
            self._on_failed()  # their sizes were estimates, and some may have been refused

    def _move(self, topic: str, record: Fields | _DeferredFuture) -> tuple[Batch, int]:
        """Put a record where it belongs; returns where it is."""
        try:
            future = self._append(topic, *record) if isinstance(record, Fields) else record.take()
        except LogClusterError as error:
            future = self.refuse(topic, error)  # for example, there is no such partition
        return future._batch, future._index

    def refuse(self, topic: str, error: LogClusterError) -> RecordFuture:
        """Fail one record whose call has already returned."""
        refused = self.new_batch(topic)
        refused.fail(error, record_count=1)
        self._accumulator.finished(refused)
        return RecordFuture(refused, 0, -1)

    def _fail(self, topic: str, error: LogClusterError) -> None:
        waiting = self._topics.pop(topic)
        waiting.batch.fail(error, record_count=len(waiting.records))
        self._accumulator.finished(waiting.batch)
        self._on_failed()


def _closed(*_arguments: object) -> NoReturn:
    raise InvariantViolation("a closed producer has no unrouted records")
