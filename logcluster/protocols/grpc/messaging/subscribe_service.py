"""Connects `MessagingService.Subscribe` to a transport. Its handler exchanges encoded messages, to bound their size."""

from __future__ import annotations

from typing import Any, Final, cast

import grpc

from logcluster.model.errors import InvalidRequest
from logcluster.model.limits import MIB
from logcluster.protocols.grpc.messaging.backend import Backend
from logcluster.protocols.grpc.messaging.subscribing.stream import subscribe
from logcluster.rpc.callers import caller_of
from logcluster.rpc.grpc_streams import GrpcStreams
from logcluster.rpc.large_requests import Unparsed, parse_rest, request_reader
from logcluster.runtime.log_rate_limit import KeyedLogRateLimit
from logcluster.wire.gen.logcluster.v1 import messaging_pb2 as pb

SERVICE: Final = pb.DESCRIPTOR.services_by_name["MessagingService"].full_name
REQUEST_BYTES_MAX: Final = 4 * MIB
CANCELLATION_WAIT_MS: Final = 5_000
_parse: Final = request_reader(pb.SubscribeRequest.FromString)


def subscribe_handler(backend: Backend, streams: GrpcStreams | None) -> Any:
    """Return the method's handler. `streams` is None for the lane, which authenticates whole connections."""
    log_limit = KeyedLogRateLimit(backend.clock, 60_000, per_interval_max=100)

    async def serve(_requests: Any, context: Any) -> None:
        await subscribe(backend, _Call(backend, streams, context), log_limit)

    return grpc.stream_stream_rpc_method_handler(serve)


class _Call:
    """See `Call`."""

    def __init__(self, backend: Backend, streams: GrpcStreams | None, context: Any) -> None:
        self.caller = caller_of(context)
        self._clock = backend.clock
        self._context = context
        self._turns = backend.turns
        self._stream = None if streams is None else streams.open(context)

    async def read(self) -> pb.SubscribeRequest | None:
        data = await self._context.read()
        if data is grpc.aio.EOF:
            return None
        try:
            if len(data) > REQUEST_BYTES_MAX:
                raise InvalidRequest(f"a SubscribeRequest can have at most {REQUEST_BYTES_MAX:,} bytes")
            request = _parse(data)
        finally:
            del data  # grpc.aio keeps the frames of an aborted call
        return cast(
            pb.SubscribeRequest, await parse_rest(request, self._turns) if type(request) is Unparsed else request
        )

    async def write(self, response: bytes) -> None:
        try:
            await self._context.write(response)
        except grpc.aio.InternalError:
            # The client has gone. grpc.aio would log this error unless it has cancelled the call, which it does next.
            await self._clock.sleep_ms(CANCELLATION_WAIT_MS)
            raise

    async def verify(self) -> None:
        if self._stream is not None:
            await self._stream.verify()
