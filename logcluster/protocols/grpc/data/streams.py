"""ProduceStream and FetchStream: sequences of Produce and Fetch calls on one gRPC stream.

Only the gRPC port serves them. The lane pipelines unary calls at a lower cost.
"""

from __future__ import annotations

from typing import Any, Final, cast

import grpc

from logcluster.broker.requests.fetch import FetchedPartition
from logcluster.broker.requests.fetch_cursor import FetchCursor
from logcluster.model.errors import InvalidRequest
from logcluster.protocols.grpc.data.service import Context, DataServicer
from logcluster.rpc.grpc_carrier import GrpcServer
from logcluster.rpc.grpc_streams import CarriedCall, GrpcStreams, replacing_handlers
from logcluster.wire.fetch_answers import join_stream_answer
from logcluster.wire.gen.logcluster.v1 import data_pb2 as pb, data_pb2_grpc

SERVICE: Final = pb.DESCRIPTOR.services_by_name["DataService"].full_name
HEARTBEAT_MS_DEFAULT: Final = 5_000
HEARTBEAT_MS_MIN: Final = 100
HEARTBEAT_MS_MAX: Final = 60_000


class DataStreams:
    """Serves the two streams with the handlers of the unary calls."""

    def __init__(self, data: DataServicer, streams: GrpcStreams) -> None:
        self._data = data
        self._streams = streams
        self._produce = streams.bind(
            f"/{SERVICE}/Produce",
            grpc.unary_unary_rpc_method_handler(
                self._produce_one, pb.ProduceStreamRequest.FromString, pb.ProduceStreamResponse.SerializeToString
            ),
        )
        self._fetch = streams.bind(
            f"/{SERVICE}/Fetch", grpc.unary_unary_rpc_method_handler(self._fetch_one, response_serializer=bytes)
        )

    async def produce(self, _requests: Any, context: Context) -> None:
        """Serve ProduceStream. Cancellation: what was appended stays."""
        await self._streams.pipeline(self._produce, context)

    async def _produce_one(self, message: pb.ProduceStreamRequest, call: CarriedCall) -> pb.ProduceStreamResponse:
        response, throttle_ms = await self._data.start_produce(message.request, call.caller)
        call.start_next(throttle_ms)
        return pb.ProduceStreamResponse(response=await response)

    async def fetch(self, message: pb.FetchStreamRequest, context: Context) -> None:
        """Serve FetchStream. Cancellation: atomic.

        Raises:
            InvalidRequest: a limit is negative, or see `FetchCursor`.
        """
        stream, request, clock = self._streams.open(context), message.request, self._streams.clock
        if min(request.max_wait_ms, request.min_bytes, request.max_bytes) < 0:
            raise InvalidRequest("max_wait_ms, min_bytes and max_bytes must not be negative")
        request.max_wait_ms = min(max(request.max_wait_ms or HEARTBEAT_MS_DEFAULT, HEARTBEAT_MS_MIN), HEARTBEAT_MS_MAX)
        cursor = FetchCursor(await self._data.fetch_items(request, context))
        while cursor:
            next_ms = clock.monotonic_ms() + HEARTBEAT_MS_MIN
            await stream.send(await stream.call(self._fetch, (request, cursor)))
            if not cursor.has_advanced:
                # A throttled fetch, for example, returns without waiting for records.
                await clock.sleep_ms(max(0, next_ms - clock.monotonic_ms()))

    async def _fetch_one(self, state: tuple[pb.FetchRequest, FetchCursor], call: CarriedCall) -> bytes:
        request, cursor = state
        parts, throttle_ms = await self._data.fetch_parts(request, call, self._encode, cursor.items())
        cursor.advance(fetched for fetched, _ in parts)
        return join_stream_answer((pieces for _, pieces in parts), throttle_ms)

    async def _encode(self, fetched: FetchedPartition) -> tuple[tuple[FetchedPartition, list[bytes]], int]:
        pieces, size_bytes = await self._data.encode_fetched(fetched)
        return (fetched, pieces), size_bytes


def add_data_service(data: DataServicer, server: GrpcServer) -> None:
    """Register the service with its streams, whose handlers exchange encoded messages unlike the generated ones."""
    streams = DataStreams(data, server.streams)
    handlers: dict[str, Any] = {
        "ProduceStream": grpc.stream_stream_rpc_method_handler(streams.produce),
        "FetchStream": grpc.unary_stream_rpc_method_handler(streams.fetch, pb.FetchStreamRequest.FromString),
    }
    with replacing_handlers(server, SERVICE, handlers):
        data_pb2_grpc.add_DataServiceServicer_to_server(data, cast(grpc.aio.Server, server))
