"""`MessagingService`, on the gRPC port and on the lane."""

from __future__ import annotations

from typing import Any

from logcluster.api.deadlines import remaining_ms
from logcluster.messaging.backend import Backend
from logcluster.messaging.sending import Sending
from logcluster.rpc.callers import caller_of
from logcluster.wire.gen.logcluster.v1 import messaging_pb2 as pb, messaging_pb2_grpc


class MessagingServicer(messaging_pb2_grpc.MessagingServiceServicer):
    """Passes each call, with its caller and its deadline, to `logcluster.messaging`."""

    def __init__(self, backend: Backend, *, sending: Sending) -> None:
        self._backend = backend
        self._sending = sending

    async def OpenProducer(self, request: pb.OpenProducerRequest, context: Any) -> pb.OpenProducerResponse:  # noqa: N802
        return await self._sending.open(caller_of(context), request)

    async def Send(self, request: pb.SendRequest, context: Any) -> pb.SendResponse:  # noqa: N802
        return await self._sending.send(caller_of(context), request, timeout_ms=remaining_ms(context))
