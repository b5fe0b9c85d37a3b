"""The replication service: validates a follower's stream and passes it to a `ReplicaFeed`. Lane only."""

from __future__ import annotations

from collections.abc import AsyncIterator
from functools import partial
from typing import Any, Final, Protocol

import grpc

from logcluster.broker.replication.feed import ReplicaFeed
from logcluster.broker.replication.ports import DirectStream
from logcluster.model.errors import (
    InconsistentClusterId,
    InvalidRequest,
    NotReady,
    StaleBrokerEpoch,
)
from logcluster.runtime.scope import TaskScope
from logcluster.wire.gen.logcluster.internal.v1 import replication_pb2 as pb
from logcluster.wire.replica_messages import Reports, read_request

SERVICE: Final = "logcluster.internal.v1.ReplicationService"


class FeedHost(Protocol):
    """The part of the replica manager that the servicer uses."""

    @property
    def broker_id(self) -> int: ...

    @property
    def broker_epoch(self) -> int | None: ...

    @property
    def cluster_id(self) -> str: ...

    def known_broker_epoch(self, broker_id: int) -> int | None:
        """Epoch of the broker's registration in the metadata applied here."""

    def open_feed(self, stream: DirectStream, *, follower_id: int, follower_broker_epoch: int) -> ReplicaFeed:
        """A feed for one stream."""


def add_replication_service(servicer: ReplicationServicer, lane: Any) -> None:
    """Register it as the generated function would, but for messages in fixed fields."""
    method: Any = grpc.stream_stream_rpc_method_handler(servicer.Replicate, request_deserializer=read_request)
    lane.add_registered_method_handlers(SERVICE, {"Replicate": method})


class ReplicationServicer:
    """Serves the followers of the partitions that this broker leads."""

    def __init__(self, host: FeedHost) -> None:
        self._host = host

    async def Replicate(  # noqa: N802  # the service's name
        self, requests: AsyncIterator[pb.ReplicateRequest | Reports], stream: DirectStream
    ) -> None:
        """One stream of one follower broker; ends when either side does.

        Raises:
            InvalidRequest, InconsistentClusterId, StaleBrokerEpoch, NotReady: the first message is refused.
        """
        first = await anext(requests, None)
        if first is None:
            return
        feed = self._open(first, stream)
        try:
            async with TaskScope(f"feed-{feed.follower_id}", on_fault=partial(_fail, stream)) as scope:
                scope.spawn(feed.run_cold_reads(), name="cold-reads")
                await feed.take(first)
                async for request in requests:
                    await feed.take(request)
        finally:
            feed.close()

    def _open(self, first: pb.ReplicateRequest | Reports, stream: DirectStream) -> ReplicaFeed:
        host = self._host
        if isinstance(first, Reports) or not first.HasField("hello"):
            raise InvalidRequest("the first message of a replica stream must identify the follower")
        hello = first.hello
        if hello.cluster_id != host.cluster_id:
            raise InconsistentClusterId(cluster_id=hello.cluster_id)
        own_epoch = host.broker_epoch
        if own_epoch is None:
            raise NotReady("the broker has not registered yet")
        if hello.leader_id != host.broker_id:
            raise InvalidRequest("the stream is addressed to a different broker", broker_id=host.broker_id)
        if hello.leader_broker_epoch > own_epoch:
            raise NotReady("this broker's metadata does not contain its own registration yet", broker_epoch=own_epoch)
        known = host.known_broker_epoch(hello.broker_id)
        if known is not None and hello.broker_epoch < known:
            raise StaleBrokerEpoch(broker_id=hello.broker_id, broker_epoch=known)
        return host.open_feed(stream, follower_id=hello.broker_id, follower_broker_epoch=hello.broker_epoch)


def _fail(stream: DirectStream, _name: str, error: BaseException) -> None:
    """Nobody reads from disk any more: the stream ends, too."""
    stream.fail(error)
