"""Sends a producer's delayed records to their coordinators. A retried record keeps its id, so it is stored once."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from logcluster.client.context import Context
from logcluster.client.futures import RecordFuture
from logcluster.client.records import Headers, ScheduleAck
from logcluster.client.schedules.calls import ID_SIZE_BYTES, ScheduleCoordinators, ScheduleId
from logcluster.client.sending.accumulator import Accumulator
from logcluster.client.sending.batch import Batch
from logcluster.client.sending.side_sender import SideRecord, SideSender
from logcluster.model.errors import LogClusterError, StorageQuotaExceeded
from logcluster.model.limits import SCHEDULED_SIZE_BYTES_MAX, SCHEDULES_PER_REQUEST_MAX
from logcluster.runtime.scope import TaskScope
from logcluster.wire.gen.logcluster.v1 import schedules_pb2 as pb
from logcluster.wire.record_messages import fill_record

_RANDOM_BITS: Final = 80
_TimeAndId = tuple[int, bytes]


class ScheduleFuture(RecordFuture):
    """The outcome of scheduling one record."""

    __slots__ = ("_id",)

    def __init__(self, batch: Batch, index: int, deliver_at_ms: int, schedule_id: bytes) -> None:
        RecordFuture.__init__(self, batch, index, deliver_at_ms)
        self._id = schedule_id

    def result(self) -> ScheduleAck:
        """The acknowledgement: the record is kept, and has an id to cancel it by. Raises: as `RecordFuture.result`."""
        ack = super().result()
        schedule_id = ScheduleId(ack.topic, ack.partition, self._timestamp_ms, self._id)
        return ScheduleAck(ack.topic, ack.partition, None, self._timestamp_ms, str(schedule_id))


class Scheduler(SideSender[_TimeAndId]):
    """Buffers and sends the delayed records of one producer."""

    task_name = "schedule"
    request_record_count_max = SCHEDULES_PER_REQUEST_MAX
    request_size_bytes_max = SCHEDULED_SIZE_BYTES_MAX

    def __init__(
        self, accumulator: Accumulator, *, context: Context, scope: TaskScope, on_freed: Callable[[], None]
    ) -> None:
        super().__init__(accumulator, context=context, scope=scope, on_freed=on_freed)
        self._coordinators = ScheduleCoordinators(context)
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
        """Buffer a record.

        Raises:
            RequestError: it is invalid.
        """
        schedule_id = self._next_id()
        record = (key, value, headers or (), (deliver_at_ms, schedule_id))
        batch, index = self._enqueue(topic, record, key if partition is None else partition, size_bytes)
        return ScheduleFuture(batch, index, deliver_at_ms, schedule_id)

    def _next_id(self) -> bytes:
        """An id above this producer's earlier ones: records with the same time are delivered in order of their ids.

        As a monotonic ULID: 48 bits of time, then 80 random bits, which are counted up unless the clock has advanced.
        """
        now_ms = self._context.clock.now_ms()
        if now_ms > self._last_id >> _RANDOM_BITS:
            self._last_id = now_ms << _RANDOM_BITS | self._context.generator.getrandbits(_RANDOM_BITS)
        else:
            self._last_id += 1
        return self._last_id.to_bytes(ID_SIZE_BYTES, "big")

    async def _call(
        self,
        topic: str,
        partition: int,
        records: Sequence[SideRecord[_TimeAndId]],
        *,
        timeout_ms: int,
        on_failure: Callable[[LogClusterError], None],
    ) -> None:
        request = pb.ScheduleRecordsRequest(
            partition=pb.SchedulePartition(
                topic=topic, topic_id=self._context.cache.topic_id(topic), partition=partition
            ),
        )
        add = request.records.add
        for key, value, headers, time_and_id in records:
            message = add()
            message.deliver_at_ms, message.id = time_and_id
            fill_record(message.record, key, value, headers)
        await self._coordinators.call(
            f"{topic}-{partition}",
            lambda schedules: schedules.ScheduleRecords,
            request,
            timeout_ms=timeout_ms,
            on_failure=on_failure,
            is_worth_it=lambda error: error.retriable and not isinstance(error, StorageQuotaExceeded),
        )
