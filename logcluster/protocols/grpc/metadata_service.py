"""The metadata service. Any broker describes brokers, topics and leaders from its own metadata image."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

import grpc

from logcluster.broker.metadata.controller_client import ControllerClient
from logcluster.broker.metadata.loader import MetadataLoader
from logcluster.broker.requests.admin.forwarding import CALLER_KEY, FORWARDED_KEY
from logcluster.broker.requests.audit import caller_from_text
from logcluster.broker.requests.metadata import MetadataRequests, QuorumRequests
from logcluster.broker.requests.partitions import in_turns
from logcluster.core.metadata.image import MetadataImage
from logcluster.core.metadata.registrations import BrokerRegistration, PartitionRegistration
from logcluster.model.caller import Caller
from logcluster.model.errors import InvalidRequest, LogClusterError, NotReady
from logcluster.model.internal_topics import is_internal
from logcluster.protocols.grpc.encoded_topics import EncodedTopics
from logcluster.rpc.callers import caller_of
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.wire.external_addresses import external_to_pb
from logcluster.wire.gen.logcluster.v1 import metadata_pb2 as pb, metadata_pb2_grpc
from logcluster.wire.status import error_detail

Context = grpc.aio.ServicerContext[Any, Any]
LEADERS_WAIT_MS: Final = 200
LOST_LEADERS_MAX: Final = 1_000


class MetadataServicer(metadata_pb2_grpc.MetadataServiceServicer):
    """Serves the cluster metadata, the quorum description and the node status.

    Args:
        node_status: reports the status of this node.
        turns: the budget that all long-running work on this event loop shares.
        time_ms: returns the cluster time, or 0 if it is in doubt.
    """

    def __init__(
        self,
        requests: MetadataRequests,
        quorum: QuorumRequests,
        *,
        loader: MetadataLoader,
        client: ControllerClient,
        node_status: Callable[[], pb.GetNodeStatusResponse],
        turns: LoopBudget | None = None,
        time_ms: Callable[[], int] = lambda: 0,
        is_stale: Callable[[], bool] = bool,
    ) -> None:
        self._is_stale = is_stale
        self._time_ms = time_ms
        self._loader = loader
        self._turns = turns or LoopBudget()
        self._encoded = EncodedTopics(self._turns)
        self._client = client
        self._quorum = quorum
        self._node_status = node_status
        self._requests = requests

    async def GetMetadata(  # noqa: N802
        self, request: pb.GetMetadataRequest, context: Context
    ) -> pb.GetMetadataResponse:
        caller = caller_of(context)
        self._requests.connect(caller)
        lost_leaders = [lost for lost in request.lost_leaders if self._requests.may_describe(caller, lost.topic)]
        if lost_leaders:
            await self._wait_for_leaders(lost_leaders)
        image = self._loader.image
        if not image.offset:
            # An empty answer would read as "every topic was deleted".
            raise NotReady(
                "this node has not loaded the cluster metadata yet", hint="retry later, or connect to another broker"
            )
        full = self._loader.full_brokers
        response = pb.GetMetadataResponse(
            cluster_id=image.cluster_id,
            controller_id=self._client.controller_id,
            metadata_offset=image.offset,
            time_ms=self._time_ms(),
            stale=self._is_stale(),
            brokers=[
                _broker(image.brokers[broker_id], disk_full=broker_id in full, is_external=caller.is_external)
                for broker_id in sorted(image.brokers)
            ],
        )
        for lost in lost_leaders:
            _add_leaders(response, image, lost)
        await self._add_topics(response, image, request, caller)
        return response

    async def _wait_for_leaders(self, lost: Sequence[pb.TopicLeaders]) -> None:
        """Wait a moment until each of these partitions has a newer leader than the client knows.

        A client that has lost thousands of leaders would otherwise ask, and be answered, after every few elections.

        Raises:
            InvalidRequest: too many partitions, or not an epoch for each.
        """
        if any(len(one.partitions) != len(one.leader_epochs) for one in lost):
            raise InvalidRequest("each partition that lost its leader must be listed with a leader epoch")
        if sum(len(one.partitions) for one in lost) > LOST_LEADERS_MAX:
            raise InvalidRequest(f"a request may list at most {LOST_LEADERS_MAX} partitions that lost their leaders")
        left = [(one.topic, *known) for one in lost for known in zip(one.partitions, one.leader_epochs, strict=True)]

        def is_led(image: MetadataImage) -> bool:
            while left:
                topic_name, index, leader_epoch = left[-1]
                topic = image.topic_by_name(topic_name)
                partition = None if topic is None else topic.partitions.get(index)
                if partition is not None and not _has_newer_leader(partition, leader_epoch):
                    return False
                left.pop()
            return True

        await self._loader.wait_until(is_led, timeout_ms=LEADERS_WAIT_MS)

    async def _add_topics(
        self, response: pb.GetMetadataResponse, image: MetadataImage, request: pb.GetMetadataRequest, caller: Caller
    ) -> None:
        """Add what was asked for and may be seen; a topic that was named and cannot be shown carries the error."""
        names: dict[str, None] = {}
        if request.all_topics:
            names = dict.fromkeys(
                name for name in sorted(image.topic_ids) if request.include_internal or not is_internal(name)
            )
            if not self._requests.sees_all(caller):
                seen = [
                    name async for name in in_turns(names, self._turns) if self._requests.may_describe(caller, name)
                ]
                names = dict.fromkeys(seen)
        names.update(dict.fromkeys(request.topics))
        online = frozenset(broker_id for broker_id, broker in image.brokers.items() if not broker.is_fenced)
        async for name in in_turns(names, self._turns):
            try:
                topic = self._requests.topic(caller, image, name)
            except LogClusterError as error:
                response.topics.add(name=name, internal=is_internal(name), error=error_detail(error))
            else:
                response.topics.add().MergeFromString(await self._encoded.encode(topic, online=online))

    async def DescribeQuorum(  # noqa: N802
        self, request: pb.DescribeQuorumRequest, context: Context
    ) -> pb.DescribeQuorumResponse:
        return await self._quorum.describe(caller_of(context), is_forwarded=is_forwarded(context))

    async def GetNodeStatus(  # noqa: N802
        self, request: pb.GetNodeStatusRequest, context: Context
    ) -> pb.GetNodeStatusResponse:
        return self._requests.node_status(caller_of(context), self._node_status)


def origin_of(context: Context) -> Caller | None:
    """For whom another node has passed this call on, as it says."""
    for key, value in context.invocation_metadata() or ():
        if key == CALLER_KEY and isinstance(value, str):
            return caller_from_text(value)
    return None


def is_forwarded(context: Context) -> bool:
    """Did another node pass this call on?"""
    return any(key == FORWARDED_KEY for key, _ in context.invocation_metadata() or ())


def _has_newer_leader(partition: PartitionRegistration, leader_epoch: int) -> bool:
    return partition.leader_id is not None and partition.leader_epoch > leader_epoch


def _add_leaders(response: pb.GetMetadataResponse, image: MetadataImage, lost: pb.TopicLeaders) -> None:
    """Say who leads the partitions that have newer leaders than the client knows."""
    topic = image.topic_by_name(lost.topic)
    if topic is None:
        return
    found = [
        partition
        for index, leader_epoch in zip(lost.partitions, lost.leader_epochs, strict=True)
        if (partition := topic.partitions.get(index)) is not None and _has_newer_leader(partition, leader_epoch)
    ]
    response.leaders.add(
        topic=topic.name,
        topic_id=topic.topic_id,
        partitions=[partition.partition for partition in found],
        leader_epochs=[partition.leader_epoch for partition in found],
        leader_ids=[partition.leader_id for partition in found if partition.leader_id is not None],
    )


def _broker(broker: BrokerRegistration, *, disk_full: bool, is_external: bool) -> pb.Broker:
    if broker.is_fenced:
        state = pb.BROKER_STATE_FENCED
    elif broker.in_controlled_shutdown:
        state = pb.BROKER_STATE_SHUTTING_DOWN
    else:
        state = pb.BROKER_STATE_ACTIVE
    address = broker.external if is_external else broker
    return pb.Broker(
        broker_id=broker.broker_id,
        host=address.host,
        grpc_port=address.grpc_port,
        lane_port=address.lane_port,
        http_port=0 if is_external else broker.http_port,
        kafka_port=address.kafka_port,
        external=external_to_pb(broker.external) if broker.external.host else None,
        is_external=is_external,
        rack=broker.rack,
        machine=broker.machine_name,
        broker_epoch=broker.broker_epoch,
        state=state,
        disk_full=disk_full,
        decommissioning=broker.is_decommissioning,
        gateway=broker.is_gateway,
        impairment=broker.impairment,
    )
