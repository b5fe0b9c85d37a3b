"""Asks a partition's schedule coordinator, on any broker, how many delayed records wait for it."""

from __future__ import annotations

from typing import Final

import grpc

from logcluster.broker.coordinators.internal_topic import CoordinatorAddress
from logcluster.broker.coordinators.schedules.host import LocalScheduleHost, NamedPartition
from logcluster.broker.peers import Peers, RetryPolicy
from logcluster.model.errors import LogClusterError, ScheduleNotFound
from logcluster.model.limits import REQUEST_DEADLINE_MS_DEFAULT
from logcluster.wire.gen.logcluster.v1 import schedules_pb2 as pb, schedules_pb2_grpc

_RETRY: Final = RetryPolicy(backoff_ms=100, attempt_timeout_ms=2_000)


async def count_pending(host: LocalScheduleHost, peers: Peers, topic: str, topic_id: bytes) -> int:
    """Count the delayed records of a topic's first partition. Cancellation: atomic."""
    partition = NamedPartition(topic, 0, topic_id)

    async def locate() -> CoordinatorAddress:
        (found,) = await host.locate([partition], existing_only=True)
        if isinstance(found, LogClusterError):
            raise found
        return found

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
