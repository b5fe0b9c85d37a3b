"""Passes delayed records to their coordinator, which recognizes a retry by their IDs."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from logcluster.broker.coordinators.internal_topic import CoordinatorAddress
from logcluster.broker.coordinators.schedules.host import NamedPartition
from logcluster.broker.peers import RetryPolicy
from logcluster.broker.requests.schedules import ScheduleHost
from logcluster.broker.requests.typed_records import RECORD_COST
from logcluster.core.metadata.image import TopicImage
from logcluster.model.caller import Caller
from logcluster.model.errors import LogClusterError
from logcluster.protocols.grpc.messaging.backend import Backend
from logcluster.protocols.grpc.messaging.batches import Batch
from logcluster.wire.gen.logcluster.v1 import schedules_pb2
from logcluster.wire.gen.logcluster.v1.messaging_pb2 import OutgoingRecord
from logcluster.wire.gen.logcluster.v1.schedules_pb2_grpc import ScheduleServiceStub

_POLICY: Final = RetryPolicy(backoff_ms=20, attempt_timeout_ms=1_000)


class Scheduling:
    """Serves the delayed records of all producers."""

    def __init__(self, backend: Backend, schedules: ScheduleHost) -> None:
        self._backend, self._schedules = backend, schedules

    async def schedule(
        self,
        caller: Caller,
        topic: TopicImage,
        batches: Sequence[Batch],
        *,
        records: Sequence[OutgoingRecord],
        id_of: Callable[[int], bytes],
        deadline_ms: int,
    ) -> None:
        """Leave each batch of one partition stored, or with an error. Its indexes select `records` and IDs."""
        backend, index = self._backend, batches[0].partition
        partition = schedules_pb2.SchedulePartition(topic=topic.name, topic_id=topic.topic_id, partition=index)

        async def locate() -> CoordinatorAddress:
            (found,) = await self._schedules.locate([NamedPartition(topic.name, index, topic.topic_id)])
            if isinstance(found, LogClusterError):
                raise found
            return found

        for position, batch in enumerate(batches):
            await backend.turns.begin(RECORD_COST * len(batch.indexes))
            request = schedules_pb2.ScheduleRecordsRequest(partition=partition)
            request.records.extend(_scheduled(records[index], id_of(index)) for index in batch.indexes)
            try:
                await backend.peers(caller).call(
                    locate,
                    local=None,
                    remote=partial(_schedule_remotely, request),
                    policy=_POLICY,
                    timeout_ms=deadline_ms - backend.clock.monotonic_ms(),
                )
            except LogClusterError as error:
                for failed in batches[position:]:
                    failed.error = backend.relayed(error.with_traceback(None), topic.topic_id)
                return
            batch.is_stored = True


def _scheduled(record: OutgoingRecord, schedule_id: bytes) -> schedules_pb2.ScheduledRecord:
    scheduled = schedules_pb2.ScheduledRecord(id=schedule_id, deliver_at_ms=record.deliver_at_ms)
    if record.HasField("key"):
        scheduled.record.key = record.key
    if record.HasField("value"):
        scheduled.record.value = record.value
    scheduled.record.headers.extend(record.headers)
    return scheduled


async def _schedule_remotely(request: schedules_pb2.ScheduleRecordsRequest, channel: Any, timeout_ms: int) -> None:
    stub: Any = ScheduleServiceStub(channel)
    await stub.ScheduleRecords(request, timeout=timeout_ms / 1000)
