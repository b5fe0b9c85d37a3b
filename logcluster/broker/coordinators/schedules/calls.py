"""A broker's own requests to a partition's schedule coordinator, on any broker."""

from __future__ import annotations

from functools import partial
from typing import Final

import grpc

from logcluster.broker.coordinators.internal_topic import CoordinatorAddress
from logcluster.broker.coordinators.schedules.host import LocalScheduleHost, NamedPartition
from logcluster.broker.peers import Peers, RetryPolicy
from logcluster.core.coordinators.schedules.records import schedule_key
from logcluster.model.errors import LogClusterError, ScheduleNotFound
from logcluster.model.limits import REQUEST_DEADLINE_MS_DEFAULT
from logcluster.wire.gen.logcluster.v1 import schedules_pb2 as pb, schedules_pb2_grpc

_RETRY: Final = RetryPolicy(backoff_ms=100, attempt_timeout_ms=2_000)


async def count_pending(host: LocalScheduleHost, peers: Peers, topic: str, topic_id: bytes) -> int:
    """Count the delayed records of a topic's first partition. Cancellation: atomic."""
    partition = NamedPartition(topic, 0, topic_id)
    locate = partial(_locate, host, partition, existing_only=True)

    async def local(timeout_ms: int) -> int:
        return (await host.list_schedules(partition, b"", count_max=1, timeout_ms=timeout_ms)).pending_count

    async def remote(channel: grpc.aio.Channel, timeout_ms: int) -> int:
        stub: schedules_pb2_grpc.ScheduleServiceAsyncStub = schedules_pb2_grpc.ScheduleServiceStub(channel)
        request = pb.ListSchedulesRequest(partition=pb.SchedulePartition(topic=topic, topic_id=topic_id), max_records=1)
        return (await stub.ListSchedules(request, timeout=timeout_ms / 1000)).count

    try:
        return await peers.call(
            locate, local=local, remote=remote, policy=_RETRY, timeout_ms=REQUEST_DEADLINE_MS_DEFAULT
        )
    except ScheduleNotFound:
        return 0


async def schedule_records(
    host: LocalScheduleHost, peers: Peers, request: pb.ScheduleRecordsRequest, timeout_ms: int
) -> None:
    """Store records that have been authorized. Cancellation: they may be stored."""
    partition = NamedPartition(request.partition.topic, request.partition.partition, request.partition.topic_id)

    async def local(timeout_ms: int) -> None:
        records = [(schedule_key(one.deliver_at_ms, one.id), one.record) for one in request.records]
        await host.schedule(partition, records, author=request.author, timeout_ms=timeout_ms)

    async def remote(channel: grpc.aio.Channel, timeout_ms: int) -> None:
        stub: schedules_pb2_grpc.ScheduleServiceAsyncStub = schedules_pb2_grpc.ScheduleServiceStub(channel)
        await stub.ScheduleRecords(request, timeout=timeout_ms / 1000)

    await peers.call(
        partial(_locate, host, partition),
        local=local,
        remote=remote,
        policy=_RETRY,
        timeout_ms=timeout_ms,
        is_retriable=lambda error: error.retriable and not host.is_deleted(partition),
    )


async def _locate(
    host: LocalScheduleHost, partition: NamedPartition, *, existing_only: bool = False
) -> CoordinatorAddress:
    (found,) = await host.locate([partition], existing_only=existing_only)
    if isinstance(found, LogClusterError):
        raise found
    return found
