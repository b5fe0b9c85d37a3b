"""The MQTT service: sessions and retained messages, for operators."""

from __future__ import annotations

from typing import Any

from logcluster.model.errors import InvalidRequest
from logcluster.protocols.mqtt.admin.requests import MqttAdminRequests
from logcluster.rpc.callers import caller_of
from logcluster.wire.gen.logcluster.v1 import mqtt_pb2 as pb, mqtt_pb2_grpc
from logcluster.wire.mqtt_descriptions import STATE_NAMES, retained_to_proto, session_to_proto

Context = Any
"""`grpc.aio.ServicerContext`, or the lane's equivalent."""


class MqttServicer(mqtt_pb2_grpc.MqttServiceServicer):
    """Serves `MqttService`; mqtt.proto describes the methods."""

    def __init__(self, requests: MqttAdminRequests) -> None:
        self._requests = requests

    async def FindMqttShards(  # noqa: N802
        self, request: pb.FindMqttShardsRequest, context: Context
    ) -> pb.FindMqttShardsResponse:
        leaders = self._requests.leaders(caller_of(context), request.name if request.HasField("name") else None)
        return pb.FindMqttShardsResponse(
            shards=[pb.MqttShard(partition=index, leader_id=leader_id) for index, leader_id in leaders.items()]
        )

    async def ListMqttSessions(  # noqa: N802
        self, request: pb.ListMqttSessionsRequest, context: Context
    ) -> pb.ListMqttSessionsResponse:
        if request.state and request.state not in STATE_NAMES:
            raise InvalidRequest(f"unknown session state {request.state}")
        page = await self._requests.sessions(
            caller_of(context),
            request.partition,
            prefix=request.prefix,
            state=STATE_NAMES.get(request.state),
            after=request.after,
            limit=request.limit,
        )
        return pb.ListMqttSessionsResponse(
            sessions=map(session_to_proto, page.sessions), has_more=page.has_more, match_count=page.match_count
        )

    async def DescribeMqttSession(  # noqa: N802
        self, request: pb.DescribeMqttSessionRequest, context: Context
    ) -> pb.DescribeMqttSessionResponse:
        session = await self._requests.describe(caller_of(context), request.name)
        return pb.DescribeMqttSessionResponse(session=session_to_proto(session))

    async def DeleteMqttSession(  # noqa: N802
        self, request: pb.DeleteMqttSessionRequest, context: Context
    ) -> pb.DeleteMqttSessionResponse:
        return pb.DeleteMqttSessionResponse(existed=await self._requests.delete(caller_of(context), request.name))

    async def ListRetainedMessages(  # noqa: N802
        self, request: pb.ListRetainedMessagesRequest, context: Context
    ) -> pb.ListRetainedMessagesResponse:
        messages, has_more = await self._requests.retained(
            caller_of(context),
            request.topic_filter,
            after=request.after,
            limit=request.limit,
            payload_bytes_max=request.payload_bytes_max,
        )
        return pb.ListRetainedMessagesResponse(messages=map(retained_to_proto, messages), has_more=has_more)

    async def DeleteRetainedMessages(  # noqa: N802
        self, request: pb.DeleteRetainedMessagesRequest, context: Context
    ) -> pb.DeleteRetainedMessagesResponse:
        await self._requests.delete_retained(caller_of(context), request.topics)
        return pb.DeleteRetainedMessagesResponse()
