"""The routing service: virtual hosts, exchanges, queues, bindings and connections, for operators."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable
from dataclasses import replace
from typing import Any, Final

from logcluster.broker.requests.routing import RoutingRequests
from logcluster.broker.requests.routing_messages import MessageRequests
from logcluster.broker.requests.routing_session import RoutingSession
from logcluster.core.amqp.messages import Content
from logcluster.core.catalog.policies import POLICY_CHANGES_MAX
from logcluster.model.errors import InvalidRequest, LogClusterError, RequestTimedOut, ReservedName
from logcluster.model.printable import truncate_utf8
from logcluster.model.routing.entries import Policy, resource_name
from logcluster.rpc.callers import caller_of
from logcluster.rpc.deadlines import remaining_ms
from logcluster.runtime.fan_out import fan_out
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.wire.gen.logcluster.v1 import routing_pb2 as pb, routing_pb2_grpc
from logcluster.wire.routing_entries import (
    binding_from_proto,
    exchange_from_proto,
    policy_from_proto,
    queue_from_proto,
    queue_to_proto,
)
from logcluster.wire.routing_messages import (
    QUEUES_PER_COUNT_MAX,
    connection_to_proto,
    counts_to_proto,
    definition_pages,
)
from logcluster.wire.status import error_detail

Context = Any
"""`grpc.aio.ServicerContext`, or the lane's equivalent."""

_COUNTS_AT_A_TIME: Final = 100
_COUNTING_SHARE: Final = 0.75
"""Of a request's time."""
_CONNECTIONS_PER_PAGE: Final = 100
_REASON_SIZE_BYTES_MAX: Final = 200


class RoutingServicer(routing_pb2_grpc.RoutingServiceServicer):
    """Serves `RoutingService`; routing.proto describes the methods. A cancelled change may have been made."""

    def __init__(self, requests: RoutingRequests, messages: MessageRequests, *, turns: LoopBudget) -> None:
        self._messages = messages
        self._requests = requests
        self._turns = turns

    async def _session(self, context: Context, virtual_host: str) -> RoutingSession:
        return await self._requests.session(caller_of(context), virtual_host)

    async def ListDefinitions(  # noqa: N802
        self, request: pb.ListDefinitionsRequest, context: Context
    ) -> AsyncIterator[pb.ListDefinitionsResponse]:
        caller = caller_of(context)
        await self._requests.catch_up(caller)
        virtual_host = request.virtual_host if request.HasField("virtual_host") else None
        name = request.name if request.HasField("name") else None
        found, hidden_count = self._requests.definitions(caller, virtual_host, name)
        for page in definition_pages(replace(found, bindings=()) if request.omits_bindings else found):
            yield pb.ListDefinitionsResponse(definitions=page, is_partial=hidden_count > 0)
            await self._turns.next()

    async def CountQueues(  # noqa: N802
        self, request: pb.CountQueuesRequest, context: Context
    ) -> pb.CountQueuesResponse:
        caller = caller_of(context)
        await self._requests.catch_up(caller)
        if len(request.queues) > QUEUES_PER_COUNT_MAX:
            raise InvalidRequest(f"{len(request.queues)} queues exceed the limit of {QUEUES_PER_COUNT_MAX} per request")

        deadline_s = asyncio.get_running_loop().time() + _COUNTING_SHARE * remaining_ms(context) / 1000

        async def count(queue: pb.QueueName) -> pb.QueueCount:
            try:
                # One queue that does not respond must not make the whole response late.
                async with asyncio.timeout_at(deadline_s):
                    counts = await self._requests.count_queue(caller, queue.virtual_host, queue.name)
            except TimeoutError:
                hint = f"`logcluster queue describe {resource_name(queue.virtual_host, queue.name)}` shows the cause"
                return pb.QueueCount(error=error_detail(RequestTimedOut("the queue did not respond", hint=hint)))
            except LogClusterError as error:
                return pb.QueueCount(error=error_detail(error))
            return counts_to_proto(counts)

        return pb.CountQueuesResponse(counts=await fan_out(count, list(request.queues), limit=_COUNTS_AT_A_TIME))

    async def CreateVirtualHost(  # noqa: N802
        self, request: pb.CreateVirtualHostRequest, context: Context
    ) -> pb.CreateVirtualHostResponse:
        await self._requests.create_virtual_host(caller_of(context), request.name)
        return pb.CreateVirtualHostResponse()

    async def DeleteVirtualHost(  # noqa: N802
        self, request: pb.DeleteVirtualHostRequest, context: Context
    ) -> pb.DeleteVirtualHostResponse:
        await self._requests.delete_virtual_host(caller_of(context), request.name)
        return pb.DeleteVirtualHostResponse()

    async def DeclareExchange(  # noqa: N802
        self, request: pb.DeclareExchangeRequest, context: Context
    ) -> pb.DeclareExchangeResponse:
        session = await self._session(context, request.exchange.virtual_host)
        await session.declare_exchange(exchange_from_proto(request.exchange))
        return pb.DeclareExchangeResponse()

    async def DeleteExchange(  # noqa: N802
        self, request: pb.DeleteExchangeRequest, context: Context
    ) -> pb.DeleteExchangeResponse:
        session = await self._session(context, request.virtual_host)
        await session.delete_exchange(request.name, if_unused=request.if_unused)
        return pb.DeleteExchangeResponse()

    async def DeclareNamedQueue(  # noqa: N802
        self, request: pb.DeclareNamedQueueRequest, context: Context
    ) -> pb.DeclareNamedQueueResponse:
        session = await self._session(context, request.queue.virtual_host)
        wanted = queue_from_proto(request.queue)
        if not wanted.name:  # each retry would generate another name
            raise ReservedName("the name of a queue must not be empty")
        queue, _ = await session.declare_queue(
            wanted.name,
            is_durable=wanted.is_durable,
            is_exclusive=wanted.owner is not None,
            is_auto_delete=wanted.is_auto_delete,
            arguments=wanted.arguments,
        )
        return pb.DeclareNamedQueueResponse(queue=queue_to_proto(queue))

    async def DeleteNamedQueue(  # noqa: N802
        self, request: pb.DeleteNamedQueueRequest, context: Context
    ) -> pb.DeleteNamedQueueResponse:
        session = await self._session(context, request.queue.virtual_host)
        await session.delete_queue(request.queue.name, if_unused=request.if_unused, if_empty=request.if_empty)
        return pb.DeleteNamedQueueResponse()

    async def PurgeNamedQueue(  # noqa: N802
        self, request: pb.PurgeNamedQueueRequest, context: Context
    ) -> pb.PurgeNamedQueueResponse:
        session = await self._session(context, request.queue.virtual_host)
        return pb.PurgeNamedQueueResponse(purged_count=await session.purge(request.queue.name))

    async def Bind(self, request: pb.BindRequest, context: Context) -> pb.BindResponse:  # noqa: N802
        session = await self._session(context, request.binding.virtual_host)
        await session.bind(binding_from_proto(request.binding))
        return pb.BindResponse()

    async def Unbind(self, request: pb.UnbindRequest, context: Context) -> pb.UnbindResponse:  # noqa: N802
        session = await self._session(context, request.binding.virtual_host)
        await session.unbind(binding_from_proto(request.binding))
        return pb.UnbindResponse()

    async def ChangePolicies(  # noqa: N802
        self, request: pb.ChangePoliciesRequest, context: Context
    ) -> pb.ChangePoliciesResponse:
        if len(request.stored) + len(request.deleted) > POLICY_CHANGES_MAX:
            raise InvalidRequest(f"a request can change at most {POLICY_CHANGES_MAX} policies")
        stored, deleted = await self._policies(request.stored), await self._policies(request.deleted)
        await self._requests.change_policies(caller_of(context), stored, deleted)
        return pb.ChangePoliciesResponse()

    async def _policies(self, messages: Iterable[Any]) -> list[Policy]:
        policies = []
        for message in messages:
            await self._turns.begin(len(message.definition_json))
            policies.append(policy_from_proto(message))
        return policies

    async def PublishMessage(  # noqa: N802
        self, request: pb.PublishMessageRequest, context: Context
    ) -> pb.PublishMessageResponse:
        session, message = await self._session(context, request.virtual_host), request.message
        content = Content(message.exchange, message.routing_key, message.properties or bytes(2), message.body)
        try:
            return pb.PublishMessageResponse(is_routed=await self._messages.publish(session, content))
        except LogClusterError as error:  # as a status, it could make the client try the next broker
            return pb.PublishMessageResponse(error=error_detail(error))

    async def GetMessages(  # noqa: N802
        self, request: pb.GetMessagesRequest, context: Context
    ) -> pb.GetMessagesResponse:
        session = await self._session(context, request.queue.virtual_host)
        outcome: Any = request.outcome or "requeue"
        timeout_ms = remaining_ms(context)
        taken = await self._messages.get(session, request.queue.name, request.count, outcome, timeout_ms=timeout_ms)
        response = pb.GetMessagesResponse()
        for delivered, content, ready_count in taken:
            message = pb.RoutedMessage(**content._asdict())
            response.messages.add(message=message, is_redelivered=delivered.is_redelivered, ready_count=ready_count)
        return response

    async def ListConnections(  # noqa: N802
        self, request: pb.ListConnectionsRequest, context: Context
    ) -> AsyncIterator[pb.ListConnectionsResponse]:
        connections = self._requests.connections(caller_of(context))
        for start in range(0, len(connections), _CONNECTIONS_PER_PAGE):
            page = connections[start : start + _CONNECTIONS_PER_PAGE]
            yield pb.ListConnectionsResponse(connections=map(connection_to_proto, page))
            await self._turns.next()

    async def CloseConnection(  # noqa: N802
        self, request: pb.CloseConnectionRequest, context: Context
    ) -> pb.CloseConnectionResponse:
        reason = truncate_utf8(request.reason, _REASON_SIZE_BYTES_MAX) or "closed by an operator"
        self._requests.close_connection(caller_of(context), request.connection_id, reason)
        return pb.CloseConnectionResponse()
