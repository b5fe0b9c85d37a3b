"""`MessagingService`, on the gRPC port and on the lane."""

from __future__ import annotations

from typing import Any

import grpc

from logcluster.protocols.grpc.lease_service import RECEIPT_OUTCOMES, add_leases
from logcluster.protocols.grpc.messaging.backend import Backend
from logcluster.protocols.grpc.messaging.lag import Lag
from logcluster.protocols.grpc.messaging.sending import Sending
from logcluster.protocols.grpc.messaging.sending_batches import BatchSending
from logcluster.protocols.grpc.messaging.topics import Topics
from logcluster.protocols.grpc.messaging.transacting import Transacting
from logcluster.protocols.grpc.messaging.working import Working
from logcluster.rpc.callers import caller_of
from logcluster.rpc.deadlines import remaining_ms
from logcluster.rpc.large_requests import request_reader
from logcluster.wire.batch_requests import SplitRequest, split_request
from logcluster.wire.gen.logcluster.v1 import messaging_pb2 as pb, messaging_pb2_grpc


class MessagingServicer(messaging_pb2_grpc.MessagingServiceServicer):
    """Passes each call, with its caller and its deadline, to `logcluster.protocols.grpc.messaging`."""

    def __init__(
        self,
        backend: Backend,
        *,
        sending: Sending,
        batch_sending: BatchSending,
        working: Working,
        transacting: Transacting,
        topics: Topics,
        lag: Lag,
    ) -> None:
        self._backend = backend
        self._sending = sending
        self._batch_sending = batch_sending
        self._working = working
        self._transacting = transacting
        self._topics = topics
        self._lag = lag

    async def OpenProducer(self, request: pb.OpenProducerRequest, context: Any) -> pb.OpenProducerResponse:  # noqa: N802
        return await self._sending.open(caller_of(context), request)

    async def Send(self, request: pb.SendRequest, context: Any) -> pb.SendResponse:  # noqa: N802
        return await self._sending.send(caller_of(context), request, timeout_ms=remaining_ms(context))

    async def SendBatches(self, request: pb.SendBatchesRequest | SplitRequest, context: Any) -> pb.SendBatchesResponse:  # noqa: N802
        split = request if isinstance(request, SplitRequest) else SplitRequest(request, {})
        return await self._batch_sending.send(caller_of(context), split, timeout_ms=remaining_ms(context))

    async def Receive(self, request: pb.ReceiveRequest, context: Any) -> pb.ReceiveResponse:  # noqa: N802
        work = await self._working.receive(caller_of(context), request, context.time_remaining)
        response = pb.ReceiveResponse(
            lease_ms=work.lease_ms, time_limit_ms=work.time_limit_ms, may_prefetch=work.may_prefetch
        )
        await add_leases(response.leases.add, work.records, self._backend.turns)
        return response

    async def Settle(self, request: pb.SettleRequest, context: Any) -> pb.SettleResponse:  # noqa: N802
        outcomes = await self._working.settle(caller_of(context), request)
        return pb.SettleResponse(outcomes=[RECEIPT_OUTCOMES[outcome] for outcome in outcomes])

    async def Transact(self, request: pb.TransactRequest, context: Any) -> pb.TransactResponse:  # noqa: N802
        return await self._transacting.transact(caller_of(context), request, timeout_ms=remaining_ms(context))

    async def CreateTopic(self, request: pb.CreateTopicRequest, context: Any) -> pb.CreateTopicResponse:  # noqa: N802
        topic = await self._topics.create(caller_of(context), request, timeout_ms=remaining_ms(context))
        return pb.CreateTopicResponse(topic=topic)

    async def DescribeTopic(self, request: pb.DescribeTopicRequest, context: Any) -> pb.DescribeTopicResponse:  # noqa: N802
        return pb.DescribeTopicResponse(topic=await self._topics.describe(caller_of(context), request))

    async def DescribeLag(self, request: pb.DescribeLagRequest, context: Any) -> pb.DescribeLagResponse:  # noqa: N802
        return await self._lag.describe(caller_of(context), request, timeout_ms=remaining_ms(context))


def send_batches_handler(servicer: MessagingServicer) -> Any:
    """Replaces the generated handler, which would copy the records."""
    parse = request_reader(pb.SendBatchesRequest.FromString)

    def deserialize(data: Any) -> Any:
        # The lane may pass a view of a buffer that it uses again.
        return (split_request(data) if type(data) is bytes else None) or parse(data)

    return grpc.unary_unary_rpc_method_handler(
        servicer.SendBatches,
        request_deserializer=deserialize,
        response_serializer=pb.SendBatchesResponse.SerializeToString,
    )
