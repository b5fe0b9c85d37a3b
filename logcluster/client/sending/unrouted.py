"""Holds the records for topics whose metadata a producer does not have yet, in the order of the calls.

The records of a topic wait as one batch without a partition. When the metadata arrives, they move to the batches of
their partitions, and their futures follow automatically.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple, Protocol

from logcluster.client.context import Context
from logcluster.client.futures import RecordFuture, wait_for_end
from logcluster.client.records import Headers
from logcluster.client.sending.accumulator import Accumulator
from logcluster.client.sending.batch import Batch, Part
from logcluster.client.sending.routes import Routes
from logcluster.model.errors import LogClusterError, UnknownTopicOrPartition
from logcluster.model.rights import AclOperation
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


class _Waiting:
    """The records of one topic."""

    __slots__ = ("batch", "records")

    def __init__(self, batch: Batch) -> None:
        self.batch = batch
        self.records: list[Fields] = []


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

    def __contains__(self, topic: str) -> bool:
        return topic in self._topics

    @property
    def record_count(self) -> int:
        """How many records wait for their topics."""
        return sum(len(waiting.records) for waiting in self._topics.values())

    def add(self, topic: str, record: Fields, size_bytes: int) -> RecordFuture:
        """Keep a record from `checked_record` until its topic's partitions are known, behind earlier records."""
        waiting = self._topics.get(topic)
        if waiting is None:
            waiting = self._topics[topic] = _Waiting(self._new_batch(topic))
            self._scope.spawn(self._route(topic, waiting), name=f"find-{topic}")
        waiting.records.append(record)
        waiting.batch.buffered_size_bytes += size_bytes
        self._accumulator.buffered_size_bytes += size_bytes
        return RecordFuture(waiting.batch, len(waiting.records) - 1, record.timestamp_ms)

    async def wait_until_routed(self) -> None:
        """Wait until no record waits for its topic any more. Cancellation: atomic."""
        while self._topics:
            for waiting in list(self._topics.values()):
                await wait_for_end(waiting.batch)

    def fail(self, error: LogClusterError) -> None:
        """Give up all of them."""
        for topic in list(self._topics):
            self._fail(topic, error)

    def _new_batch(self, topic: str) -> Batch:
        now_ms = self._context.clock.monotonic_ms()
        options = self._accumulator.options
        batch = Batch(
            topic,
            -1,
            compression=options.compression,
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
            if self._routes.find(topic) is None:
                raise UnknownTopicOrPartition(f"topic {topic!r} has no partitions")
        except LogClusterError as error:
            self._fail(topic, error)
            return
        batch = waiting.batch
        self._accumulator.buffered_size_bytes -= batch.buffered_size_bytes
        batch.buffered_size_bytes = 0
        parts = [Part(index, *self._move(topic, record)) for index, record in enumerate(waiting.records)]
        del self._topics[topic]
        batch.move_to(parts)

    def _move(self, topic: str, record: Fields) -> tuple[Batch, int]:
        """Put a record where it belongs; returns where it is."""
        try:
            future = self._append(topic, *record)
        except LogClusterError as error:
            # It cannot be written, for example because there is no such partition: it fails alone.
            refused = self._new_batch(topic)
            refused.fail(error, record_count=1)
            self._accumulator.finished(refused)
            return refused, 0
        return future._batch, future._index

    def _fail(self, topic: str, error: LogClusterError) -> None:
        waiting = self._topics.pop(topic)
        waiting.batch.fail(error, record_count=len(waiting.records))
        self._accumulator.finished(waiting.batch)
        self._on_failed()
