"""`DescribeLag`. The broker runs the Python client's admin calls, over channels that have the caller's permissions."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any, Final

from logcluster.broker.requests.access import Operation
from logcluster.client.admin.cluster import Admin
from logcluster.client.admin.lag import unread_records
from logcluster.client.client import Client
from logcluster.client.context import ClientOptions
from logcluster.core.metadata.image import MetadataImage
from logcluster.model import errors
from logcluster.model.caller import Caller
from logcluster.model.ids import Endpoint, TopicPartition
from logcluster.model.limits import KIB
from logcluster.model.names import check_group_id
from logcluster.protocols.grpc.messaging.backend import Backend
from logcluster.protocols.grpc.messaging.send_responses import working_ms
from logcluster.runtime.fan_out import together
from logcluster.wire.gen.logcluster.v1 import messaging_pb2 as pb

CALL_SIZE_BYTES: Final = 256 * KIB
"""What a call takes of the messaging pool, for its client."""


class _Channels:
    """A client's `ChannelSource`. The connections are the broker's, and stay open."""

    def __init__(self, backend: Backend, caller: Caller) -> None:
        brokers = backend.image().brokers
        if backend.broker_id not in brokers:
            raise errors.BrokerNotAvailable("the broker is not registered")
        self._channels = backend.channels(caller)
        self._image = backend.image
        self.own = Endpoint(brokers[backend.broker_id].host, brokers[backend.broker_id].lane_port)

    def channel(self, endpoint: Endpoint) -> Any:
        """A client guesses the ports of its first address. A wrong guess reaches this broker."""
        is_known = any((broker.host, broker.lane_port) == endpoint for broker in self._image().brokers.values())
        return self._channels.channel(endpoint if is_known else self.own)

    async def close(self) -> None:
        pass


class Lag:
    """Serves this call for all clients."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend

    async def describe(
        self, caller: Caller, request: pb.DescribeLagRequest, *, timeout_ms: int
    ) -> pb.DescribeLagResponse:
        """Report the group's subscriptions and queues. Cancellation: atomic."""
        backend, group = self._backend, request.group
        backend.admit(caller)
        backend.access.check(caller, Operation.DESCRIBE_GROUP, group)
        check_group_id(group)
        backend.check_current()
        if not backend.pool.fits(caller.principal, CALL_SIZE_BYTES):
            raise errors.Overloaded(f"`{backend.pool.limit}` has no room for another call")
        channels = _Channels(backend, caller)
        client = Client(
            [channels.own],
            options=ClientOptions(request_timeout_ms=working_ms(timeout_ms)),
            sources={"lane": channels, "grpc": channels},
            clock=backend.clock,
            generator=backend.entropy.stream("lag"),
        )
        backend.pool.add(caller.principal, CALL_SIZE_BYTES)
        try:
            async with client:
                found = await together(
                    lambda: _group_lags(client.admin, backend.image(), group),
                    lambda: _queue_lags(client.admin, backend.image(), group),
                )
        finally:
            backend.pool.add(caller.principal, -CALL_SIZE_BYTES)
        if all(lags is None for lags in found):
            raise errors.GroupIdNotFound(f"there is no consumer group or queue {group!r}", group=group)
        partitions = (lag for lags in found for lag in lags or ())
        return pb.DescribeLagResponse(partitions=sorted(partitions, key=lambda lag: (lag.topic, lag.partition)))


async def _group_lags(admin: Admin, image: MetadataImage, group: str) -> list[pb.PartitionLag] | None:
    try:
        (facts,) = await admin.groups.describe(group)
    except errors.GroupIdNotFound:
        return None
    _check_visible(group, facts.hidden_topic_count)
    committed = {
        TopicPartition(offset.topic, offset.partition): offset.offset
        for offset in facts.offsets
        if (topic := image.topic_by_name(offset.topic)) is not None and offset.topic_id in (b"", topic.topic_id)
    }
    topics = {name.topic for name in committed}
    for member in facts.members:
        topics.update(member.topics, (name.topic for name in member.assignment))
    return await _unread(admin, [topic for topic in sorted(topics) if image.topic_by_name(topic)], committed)


async def _queue_lags(admin: Admin, image: MetadataImage, group: str) -> list[pb.PartitionLag] | None:
    try:
        facts = await admin.queues.describe(group)
    except errors.QueueNotFound:
        return None
    _check_visible(group, facts.hidden_partition_count)
    for name, error in facts.failures.items():
        raise errors.LeaderNotAvailable(f"the lag of {name} is unknown: {error.message}")
    if facts.offline_coordinator_count:
        raise errors.CoordinatorNotAvailable("a coordinator is offline, and may have more queues of the group")
    depths = {(one.topic, one.partition): one.depth for one in facts.partitions}
    # No worker has asked for some partitions yet. All their records count.
    lags = await _unread(admin, sorted({topic for topic, _ in depths}), {})
    for lag in lags:
        lag.lag = depths.get((lag.topic, lag.partition), lag.lag)
    return lags


async def _unread(
    admin: Admin, topics: Collection[str], committed: Mapping[TopicPartition, int]
) -> list[pb.PartitionLag]:
    """Count the records of every partition from its committed offset, or else from its start."""
    lags = []
    for topic in topics:
        starts, ends = await admin.list_offsets(topic, "earliest"), await admin.list_offsets(topic, "latest")
        for partition, end in enumerate(ends):
            start = starts[partition] if partition < len(starts) else 0
            lag = unread_records(committed.get(TopicPartition(topic, partition), 0), start, end) or 0
            lags.append(pb.PartitionLag(topic=topic, partition=partition, end_offset=end, lag=lag))
    return lags


def _check_visible(group: str, hidden_count: int) -> None:
    if hidden_count:
        raise errors.TopicAuthorizationFailed(
            f"group {group!r} also uses topics that you are not authorized to describe", group=group
        )
