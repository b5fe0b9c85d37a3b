"""The service through which brokers reach one another's MQTT shards."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any

from logcluster.broker.peer_stream import serve_stream
from logcluster.broker.replication.ports import DirectStream
from logcluster.protocols.mqtt.sessions.host import MqttHost
from logcluster.protocols.mqtt.sessions.link_messages import decode_operations
from logcluster.protocols.mqtt.sessions.listeners import ListenerLink
from logcluster.wire.gen.logcluster.internal.v1 import mqtt_pb2 as pb, mqtt_pb2_grpc


class MqttShardServicer(mqtt_pb2_grpc.MqttShardServiceServicer):
    """Serves `MqttShardService` to other brokers. Lane only."""

    def __init__(self, host: MqttHost) -> None:
        self._host = host

    async def AttachMqttListener(  # type: ignore[override]  # noqa: N802  # it writes to the lane's stream directly
        self, requests: AsyncIterator[pb.AttachMqttListenerRequest], stream: DirectStream
    ) -> None:
        """Carry the connections of one listener, until either side ends the stream."""
        greeting = await anext(requests, None)
        if greeting is None:
            return
        listeners = await self._host.shard(greeting.shard)
        process = greeting.broker_id, greeting.incarnation_id
        link = ListenerLink(process, greeting.link_number, wake=stream.write_soon, abort=stream.fail)
        listeners.add(link)
        try:
            await serve_stream(
                stream,
                requests,
                pb.AttachMqttListenerRequest,
                on_frame=lambda frame: listeners.take(link, decode_operations(frame.operations)),
                take_frame=lambda: pb.AttachMqttListenerResponse(events=link.frames.take()),
            )
        finally:
            listeners.remove(link)

    async def ReadMqttLog(self, request: pb.ReadMqttLogRequest, context: Any) -> pb.ReadMqttLogResponse:  # noqa: N802
        """Read records or end offsets. Cancellation: atomic."""
        return await self._host.access.reads.serve(request)

    async def FindRetained(self, request: pb.FindRetainedRequest, context: Any) -> pb.FindRetainedResponse:  # noqa: N802
        """Search the retained messages. Cancellation: atomic."""
        return await self._host.find_retained(request)

    async def FindShareMembers(  # noqa: N802
        self, request: pb.FindShareMembersRequest, context: Any
    ) -> pb.FindShareMembersResponse:
        """Say which shared subscriptions have members here. Cancellation: atomic."""
        return await (await self._host.shard(request.shard)).shares.find_members(request)

    async def ReleaseMqttLog(self, request: pb.ReleaseMqttLogRequest, context: Any) -> pb.ReleaseMqttLogResponse:  # noqa: N802
        """Say which records a shard no longer needs. Cancellation: atomic."""
        return await self._host.release_log(request)
