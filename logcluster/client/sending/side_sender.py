"""The common part of the senders whose records do not travel in produce requests.

New records join one batch per topic, which backs their futures. Routing moves them to batches per partition, each of
which becomes one request. One request per partition is in flight at a time, so its records keep their order.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Sequence
from typing import ClassVar, Final, TypeVar

from logcluster.client.context import Context
from logcluster.client.futures import wait_for_end
from logcluster.client.records import Headers
from logcluster.client.sending.accumulator import Accumulator
from logcluster.client.sending.batch import Batch, Part
from logcluster.client.sending.partitioner import key_hash_of
from logcluster.client.sending.routes import DELETED_HINT
from logcluster.model.errors import Disconnected, LogClusterError, RequestError, UnknownTopicId, UnknownTopicOrPartition
from logcluster.model.limits import HEADERS_PER_RECORD_MAX
from logcluster.model.rights import AclOperation
from logcluster.record.builder import build_batch
from logcluster.record.compression import Compression
from logcluster.runtime.scope import TaskScope

TIMEOUT_MS_MAX: Final = 5 * 60 * 1000
"""A record is retried no longer than the cluster, by default, remembers its ID."""
_RECORD_FRAMING_BYTES: Final = 48
_HEADER_FRAMING_BYTES: Final = 16
"""Upper bounds for what a request needs in addition to the bytes of a record and of a header."""
_new_tuple: Final = tuple.__new__

Extra = TypeVar("Extra")
SideRecord = tuple[bytes | None, bytes | None, Headers, Extra]
"""The key, the value, the headers, and what the kind of sender adds to them."""
_Entry = tuple[SideRecord[Extra], int | bytes | None, int, int, int]
"""A record, its destination, its size in the buffer, its size in a request, and its deadline.

Plain tuples are much cheaper than named ones, both to create and for the garbage collector.
"""


class _SideBatch[Extra](Batch):
    """Records that share an outcome. They are encoded when they are sent, so the builder stays empty."""

    __slots__ = ("entries", "request_size_bytes")

    def __init__(self, topic: str, partition: int, *, created_ms: int, deadline_ms: int) -> None:
        super().__init__(
            topic,
            partition,
            compression=Compression.NONE,
            size_bytes_max=0,
            created_ms=created_ms,
            deadline_ms=deadline_ms,
        )
        self.entries: list[_Entry[Extra]] = []
        self.request_size_bytes = 0


class SideSender[Extra](ABC):
    """Buffers and sends one kind of a producer's records.

    Args:
        accumulator: counts the bytes of all unacknowledged records, and collects the failed ones.
        on_freed: called when buffer space becomes free.
    """

    task_name: ClassVar[str]
    request_record_count_max: ClassVar[int]
    request_size_bytes_max: ClassVar[int]

    def __init__(
        self, accumulator: Accumulator, *, context: Context, scope: TaskScope, on_freed: Callable[[], None]
    ) -> None:
        self._accumulator = accumulator
        self._context = context
        self._scope = scope
        self._on_freed = on_freed
        self._timeout_ms = min(accumulator.options.delivery_timeout_ms, TIMEOUT_MS_MAX)
        self._unrouted: dict[str, _SideBatch[Extra]] = {}
        self._waiting: dict[tuple[str, int], deque[_SideBatch[Extra]]] = {}
        self._unresolved: dict[_SideBatch[Extra], None] = {}

    @abstractmethod
    async def _call(
        self,
        topic: str,
        partition: int,
        records: Sequence[SideRecord[Extra]],
        *,
        timeout_ms: int,
        on_failure: Callable[[LogClusterError], None],
    ) -> None:
        """Store the records, with retries, which end if `on_failure` raises."""

    def _enqueue(
        self,
        topic: str,
        record: SideRecord[Extra],
        destination: int | bytes | None,
        size_bytes: int,
        extra_bytes: int = 0,
    ) -> tuple[Batch, int]:
        """Buffer a record whose types are checked, and return the batch and the index for its future.

        Args:
            destination: a partition, the key that chooses one, or None for a random one.
            size_bytes: counts against the producer's buffer.
            extra_bytes: the size of variable-length fields other than the key, the value and the headers.

        Raises:
            RequestError: no batch can hold the record.
        """
        key, value, headers, _ = record
        request_size_bytes = _RECORD_FRAMING_BYTES + len(key or b"") + len(value or b"") + extra_bytes
        for name, content in headers:
            request_size_bytes += _HEADER_FRAMING_BYTES + len(name.encode()) + len(content or b"")
        if request_size_bytes > self.request_size_bytes_max or len(headers) > HEADERS_PER_RECORD_MAX:
            build_batch([(0, key, value, headers)])  # raises the same errors as for an ordinary record
        deadline_ms = self._context.clock.monotonic_ms() + self._timeout_ms
        batch = self._unrouted.get(topic)
        if batch is None:
            batch = self._unrouted[topic] = self._new_batch(topic, -1, deadline_ms)
            self._scope.spawn(self._route(batch), name=f"{self.task_name}-{topic}")
        batch.entries.append((record, destination, size_bytes, request_size_bytes, deadline_ms))
        batch.buffered_size_bytes += size_bytes
        self._accumulator.buffered_size_bytes += size_bytes
        return batch, len(batch.entries) - 1

    def _new_batch(self, topic: str, partition: int, deadline_ms: int) -> _SideBatch[Extra]:
        batch: _SideBatch[Extra] = _SideBatch(
            topic, partition, created_ms=deadline_ms - self._timeout_ms, deadline_ms=deadline_ms
        )
        batch.origin = self._context.origin
        self._unresolved[batch] = None
        return batch

    @property
    def record_count(self) -> int:
        """How many records have no outcome yet."""
        return sum(len(batch.entries) for batch in self._unresolved)

    async def flush(self) -> None:
        """Wait until every record has its outcome. Cancellation: atomic."""
        batches: list[Batch] = list(self._unresolved)
        while batches:
            batch = batches.pop()
            await wait_for_end(batch)
            batches += {part.batch: None for part in batch.parts}

    def fail(self, error: LogClusterError) -> None:
        """Give up all records. Those in flight may have been stored."""
        self._unrouted.clear()
        self._waiting.clear()
        for batch in list(self._unresolved):
            if batch.attempts and batch.unknown_error is None:
                batch.unknown_error = Disconnected(f"the producer stopped waiting for the response: {error.message}")
            self._settle(batch, error)

    async def _route(self, unrouted: _SideBatch[Extra]) -> None:
        """Find the partitions of the records that wait for their topic."""
        topic = unrouted.topic
        try:
            count = len((await self._context.metadata.topic(topic, needs=AclOperation.WRITE)).partitions)
        except LogClusterError as error:
            self._settle(unrouted, error)
            return
        finally:
            if self._unrouted.get(topic) is unrouted:
                del self._unrouted[topic]
        if unrouted.is_done:
            return
        for batch in self._distribute(unrouted, count):
            place = (topic, batch.partition)
            if not 0 <= batch.partition < count:
                message = f"topic {topic!r} has partitions 0 to {count - 1}, not {batch.partition}"
                self._settle(batch, UnknownTopicOrPartition(message, topic=topic, partition=batch.partition))
            elif place in self._waiting:
                self._waiting[place].append(batch)
            else:
                self._waiting[place] = deque([batch])
                self._scope.spawn(self._send_all(place), name=f"{self.task_name}-{topic}-{batch.partition}")

    def _distribute(self, unrouted: _SideBatch[Extra], partition_count: int) -> list[_SideBatch[Extra]]:
        """Move each record to the last unsent batch of its partition. Return the batches that had to be created."""
        topic, chosen = unrouted.topic, self._context.generator.randrange(partition_count)
        partitioner = self._context.metadata.cache.producer_defaults(topic).partitioner
        key_hash = key_hash_of(self._accumulator.options.partitioner or partitioner)
        count_max, size_bytes_max = self.request_record_count_max, self.request_size_bytes_max
        last: dict[int, _SideBatch[Extra]] = {}
        created: list[_SideBatch[Extra]] = []
        parts: list[Part] = []
        for index, entry in enumerate(unrouted.entries):
            _, destination, size_bytes, request_size_bytes, deadline_ms = entry
            if isinstance(destination, bytes):
                partition = key_hash(destination) % partition_count
            else:
                partition = chosen if destination is None else destination
            batch = last.get(partition)
            if batch is None and (waiting := self._waiting.get((topic, partition))):
                batch = last[partition] = waiting[-1]
            if (
                batch is None
                or len(batch.entries) == count_max
                or batch.request_size_bytes + request_size_bytes > size_bytes_max
            ):
                batch = last[partition] = self._new_batch(topic, partition, deadline_ms)
                created.append(batch)
            parts.append(_new_tuple(Part, (index, batch, len(batch.entries))))
            batch.entries.append(entry)
            batch.buffered_size_bytes += size_bytes
            batch.request_size_bytes += request_size_bytes
        self._move(unrouted, parts)
        return created

    async def _send_all(self, place: tuple[str, int]) -> None:
        """Send what waits for a partition, a request at a time."""
        while waiting := self._waiting.get(place):
            await self._send(waiting.popleft())
        self._waiting.pop(place, None)

    async def _send(self, batch: _SideBatch[Extra]) -> None:
        """Send a batch and settle it. If the request is rejected, its records are sent one by one."""
        cache = self._context.cache
        topic_id = cache.topic_id(batch.topic)

        def failed(error: LogClusterError) -> None:
            if not error.definite:
                batch.unknown_error = batch.unknown_error or error
            if isinstance(error, UnknownTopicId | UnknownTopicOrPartition):  # deleted, or too new for the broker
                self._context.metadata.request_refresh()
                if deleted := cache.deletion_error(batch.topic, topic_id, hint=DELETED_HINT):
                    raise deleted

        if batch.is_done:
            return
        timeout_ms = max(1, batch.deadline_ms - self._context.clock.monotonic_ms())
        records = [entry[0] for entry in batch.entries]
        error: LogClusterError | None = None
        batch.attempts += 1
        try:
            await self._call(batch.topic, batch.partition, records, timeout_ms=timeout_ms, on_failure=failed)
        except LogClusterError as refusal:
            error = refusal
        if isinstance(error, RequestError) and not error.retriable and len(batch.entries) > 1:
            for single in self._split(batch):
                await self._send(single)
        else:
            self._settle(batch, error)

    def _split(self, batch: _SideBatch[Extra]) -> list[_SideBatch[Extra]]:
        """Give each record its own batch."""
        singles = []
        for entry in batch.entries:
            _, _, size_bytes, _, deadline_ms = entry
            single = self._new_batch(batch.topic, batch.partition, deadline_ms)
            single.entries.append(entry)
            single.buffered_size_bytes = size_bytes
            single.unknown_error = batch.unknown_error
            singles.append(single)
        self._move(batch, [Part(index, single, 0) for index, single in enumerate(singles)])
        return singles

    def _move(self, batch: _SideBatch[Extra], parts: list[Part]) -> None:
        del self._unresolved[batch]
        batch.entries.clear()
        batch.move_to(parts)

    def _settle(self, batch: _SideBatch[Extra], error: LogClusterError | None) -> None:
        if batch.is_done:
            return
        del self._unresolved[batch]
        if error is None:
            batch.succeed(-1, -1)
        else:
            batch.fail(error, record_count=len(batch.entries))
        batch.entries.clear()  # futures keep the batch
        self._accumulator.finished(batch)
        self._on_freed()
