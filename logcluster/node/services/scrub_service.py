"""Serves the requests of other brokers to verify a local log."""

from __future__ import annotations

import grpc

from logcluster.broker.scrub.repairs import Repairs
from logcluster.model.ids import TopicId
from logcluster.wire.gen.logcluster.internal.v1 import scrub_pb2 as pb, scrub_pb2_grpc


class ScrubServicer(scrub_pb2_grpc.ScrubServiceServicer):
    """Serves `ScrubService`."""

    def __init__(self, repairs: Repairs) -> None:
        self._repairs = repairs

    async def VerifyReplica(  # noqa: N802
        self, request: pb.VerifyReplicaRequest, context: grpc.aio.ServicerContext[object, object]
    ) -> pb.VerifyReplicaResponse:
        """See `Repairs.verify`."""
        intact = self._repairs.verify(TopicId(request.topic_id), request.partition, is_urgent=request.urgent)
        return pb.VerifyReplicaResponse(intact=intact)
