"""The consume service, through which other brokers' listeners consume from the queues that this broker leads."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any

from logcluster.broker.peer_stream import serve_stream
from logcluster.broker.relay.consuming.durable import DurableConsuming
from logcluster.broker.relay.consuming.subscribers import Listener
from logcluster.broker.replication.ports import DirectStream
from logcluster.model.errors import Disconnected, InvalidRequest
from logcluster.wire.gen.logcluster.internal.v1 import consuming_pb2 as pb, consuming_pb2_grpc


class ConsumeServicer(consuming_pb2_grpc.ConsumeServiceServicer):
    """Serves `ConsumeService` to other brokers. Lane only."""

    def __init__(self, consuming: DurableConsuming) -> None:
        self._consuming = consuming

    async def Link(  # type: ignore[override]  # noqa: N802  # it writes to the lane's stream directly
        self, requests: AsyncIterator[pb.LinkRequest], stream: DirectStream
    ) -> None:
        """Carry the consumers of one broker, until either side ends the stream."""
        greeting = await anext(requests, None)
        if greeting is None:
            return
        if not greeting.incarnation_id:
            raise InvalidRequest("the first message of a link must identify the broker")
        leader = self._consuming.leader
        listener = Listener(
            greeting.broker_id,
            greeting.incarnation_id,
            stream.write_soon,
            abort=lambda: stream.fail(Disconnected("the leader has ended the link")),
        )
        leader.add(listener)
        try:
            await serve_stream(
                stream,
                requests,
                pb.LinkRequest,
                on_frame=lambda frame: leader.take(listener, frame.operations),
                take_frame=lambda: pb.LinkResponse(events=listener.take_events()),
            )
        finally:
            leader.remove(listener)

    async def AwaitAttachments(  # noqa: N802  # the service's name
        self, request: pb.AwaitAttachmentsRequest, context: Any
    ) -> pb.AwaitAttachmentsResponse:
        """Answer a new leader's roll call. Cancellation: atomic."""
        await self._consuming.await_attachments(request.leader_id, request.metadata_offset)
        return pb.AwaitAttachmentsResponse()
