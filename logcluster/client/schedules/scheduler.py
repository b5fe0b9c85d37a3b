"""Sends a producer's delayed records to their coordinators.

Each record has its own batch, which backs its future. One request per partition is in flight at a time, and the next
carries all records that arrived meanwhile. A retried record keeps its id, so it is stored once.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from logcluster.client.context import Context
from logcluster.client.futures import RecordFuture, wait_for_end
from logcluster.client.records import Headers, ScheduleAck
from logcluster.client.schedules.calls import ID_SIZE_BYTES, ScheduleCoordinators, ScheduleId
from logcluster.client.sending.accumulator import Accumulator
from logcluster.client.sending.batch import Batch
from logcluster.client.sending.partitioner import key_hash
from logcluster.model.errors import LogClusterError, RequestError, StorageQuotaExceeded, UnknownTopicOrPartition
from logcluster.model.limits import SCHEDULED_SIZE_BYTES_MAX, SCHEDULES_PER_REQUEST_MAX
from logcluster.model.rights import AclOperation
from logcluster.record.compression import Compression
from logcluster.runtime.scope import TaskScope
from logcluster.wire.gen.logcluster.v1 import record_pb2, schedules_pb2 as pb

TIMEOUT_MS_MAX: Final = 5 * 60 * 1000
"""A record is sent again for no longer than its coordinator remembers it after its end."""
_RANDOM_BITS: Final = 80


class ScheduleFuture(RecordFuture):
    """The outcome of scheduling one record."""

    __slots__ = ("_id",)

    def __init__(self, batch: Batch, deliver_at_ms: int, schedule_id: bytes) -> None:
        super().__init__(batch, 0, deliver_at_ms)
        self._id = schedule_id

    def result(self) -> ScheduleAck:
        """The acknowledgement: the record is kept, and has an id to cancel it by. Raises: as `RecordFuture.result`."""
        ack = super().result()
        schedule_id = ScheduleId(ack.topic, ack.partition, self._timestamp_ms, self._id)
        return ScheduleAck(ack.topic, ack.partition, None, self._timestamp_ms, str(schedule_id))


class _Scheduled(NamedTuple):
    batch: Batch
    message: pb.ScheduledRecord
    partition: int | None
    """The one that the user named."""


class Scheduler:
    """Buffers and sends the delayed records of one producer.

    Args:
        accumulator: counts the bytes of all unacknowledged records, and collects the failed ones.
        on_freed: called when buffer space becomes free.
    """

    def __init__(
        self, accumulator: Accumulator, *, context: Context, scope: TaskScope, on_freed: Callable[[], None]
    ) -> None:
        self._accumulator = accumulator
        self._context = context
        self._scope = scope
        self._on_freed = on_freed
        self._coordinators = ScheduleCoordinators(context)
        self._unrouted: dict[str, list[_Scheduled]] = {}
        self._waiting: dict[tuple[str, int], list[_Scheduled]] = {}
        self._unresolved: dict[Batch, None] = {}
        self._last_id = 0

    def add(
        self,
        topic: str,
        value: bytes | None,
        key: bytes | None,
        headers: Headers,
        partition: int | None,
        *,
        deliver_at_ms: int,
        size_bytes: int,
    ) -> ScheduleFuture:
        """Take a record.

        Raises:
            RequestError: it is none.
        """
        context = self._context
        now_ms = context.clock.monotonic_ms()
        batch = Batch(
            topic,
            -1,
            compression=Compression.NONE,
            size_bytes_max=0,
            created_ms=now_ms,
            deadline_ms=now_ms + min(self._accumulator.options.delivery_timeout_ms, TIMEOUT_MS_MAX),
        )
        batch.append(0, key, value, headers)  # refuses what is no record
        batch.origin = context.origin
        batch.buffered_size_bytes = size_bytes
        schedule_id = self._next_id()
        message = pb.ScheduledRecord(
            id=schedule_id,
            deliver_at_ms=deliver_at_ms,
            record=record_pb2.Record(
                key=key,
                value=value,
                headers=[record_pb2.Header(key=name, value=content) for name, content in headers],
            ),
        )
        self._accumulator.buffered_size_bytes += size_bytes
        self._unresolved[batch] = None
        scheduled = _Scheduled(batch, message, partition)
        if topic in self._unrouted:
            self._unrouted[topic].append(scheduled)
        else:
            self._unrouted[topic] = [scheduled]
            self._scope.spawn(self._route(topic), name=f"schedule-{topic}")
        return ScheduleFuture(batch, deliver_at_ms, schedule_id)

    def _next_id(self) -> bytes:
        """An id above this producer's earlier ones: records with the same time are delivered in order of their ids.

        As a monotonic ULID: 48 bits of time, then 80 random bits, which are counted up unless the clock has advanced.
        """
        drawn = self._context.clock.now_ms() << _RANDOM_BITS | self._context.generator.getrandbits(_RANDOM_BITS)
        self._last_id = drawn if drawn >> _RANDOM_BITS > self._last_id >> _RANDOM_BITS else self._last_id + 1
        return self._last_id.to_bytes(ID_SIZE_BYTES, "big")

    @property
    def record_count(self) -> int:
        """How many records have no outcome yet."""
        return len(self._unresolved)

    async def flush(self) -> None:
        """Wait until every record has its outcome. Cancellation: atomic."""
        for batch in list(self._unresolved):
            await wait_for_end(batch)

    def fail(self, error: LogClusterError) -> None:
        """Give up all of them."""
        self._unrouted.clear()
        self._waiting.clear()
        self._settle(list(self._unresolved), error)

    async def _route(self, topic: str) -> None:
        """Find the partitions of the records that wait for their topic."""
        try:
            count = len((await self._context.metadata.topic(topic, needs=AclOperation.WRITE)).partitions)
        except LogClusterError as error:
            self._settle([scheduled.batch for scheduled in self._unrouted.pop(topic, ())], error)
            return
        chosen = self._context.generator.randrange(count)
        for scheduled in self._unrouted.pop(topic, ()):
            partition = scheduled.partition
            record = scheduled.message.record
            if partition is None:
                partition = key_hash(record.key) % count if record.HasField("key") else chosen
            if not 0 <= partition < count:
                message = f"topic {topic!r} has partitions 0 to {count - 1}, not {partition}"
                self._settle([scheduled.batch], UnknownTopicOrPartition(message, topic=topic, partition=partition))
                continue
            scheduled.batch.partition = partition
            place = (topic, partition)
            if place in self._waiting:
                self._waiting[place].append(scheduled)
            else:
                self._waiting[place] = [scheduled]
                self._scope.spawn(self._send_all(place), name=f"schedule-{topic}-{partition}")

    async def _send_all(self, place: tuple[str, int]) -> None:
        """Send what waits for a partition, a request at a time."""
        while waiting := self._waiting.get(place):
            count = size_bytes = 0
            for scheduled in waiting[:SCHEDULES_PER_REQUEST_MAX]:
                size_bytes += scheduled.message.ByteSize()
                if count and size_bytes > SCHEDULED_SIZE_BYTES_MAX:
                    break
                count += 1
            self._waiting[place] = waiting[count:]
            await self._send(place, waiting[:count])
        self._waiting.pop(place, None)

    async def _send(self, place: tuple[str, int], records: Sequence[_Scheduled]) -> None:
        """Send some records and settle them; what is refused because of one of them is sent one by one."""
        topic, partition = place
        request = pb.ScheduleRecordsRequest(
            partition=pb.SchedulePartition(
                topic=topic, topic_id=self._context.cache.topic_id(topic), partition=partition
            ),
            records=[scheduled.message for scheduled in records],
        )

        def failed(error: LogClusterError) -> None:
            for scheduled in records:
                scheduled.batch.last_error = error
                if not error.definite:
                    scheduled.batch.unknown_error = scheduled.batch.unknown_error or error

        deadline_ms = min(scheduled.batch.deadline_ms for scheduled in records)
        error: LogClusterError | None = None
        try:
            await self._coordinators.call(
                f"{topic}-{partition}",
                lambda schedules: schedules.ScheduleRecords,
                request,
                timeout_ms=max(1, deadline_ms - self._context.clock.monotonic_ms()),
                on_failure=failed,
                is_worth_it=lambda error: error.retriable and not isinstance(error, StorageQuotaExceeded),
            )
        except LogClusterError as refusal:
            error = refusal
        if isinstance(error, RequestError) and not error.retriable and len(records) > 1:
            for scheduled in records:
                await self._send(place, [scheduled])
            return
        self._settle([scheduled.batch for scheduled in records], error)

    def _settle(self, batches: Sequence[Batch], error: LogClusterError | None) -> None:
        for batch in batches:
            if self._unresolved.pop(batch, batch) is batch:
                continue
            if error is None:
                batch.succeed(-1, -1)
            else:
                batch.fail(error)
            self._accumulator.finished(batch)
        self._on_freed()
