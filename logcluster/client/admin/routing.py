"""`client.admin.routing`: the admin calls for the virtual hosts, exchanges, queues and bindings of AMQP clients."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, Literal

from logcluster.client.admin.calls import ATTEMPT_MS, AdminCalls
from logcluster.client.connections import Stubs, call
from logcluster.client.context import Context
from logcluster.client.metadata import answer_from_wire
from logcluster.core.amqp.named_properties import decode_properties, encode_properties
from logcluster.model.denials import DENIAL_TYPES
from logcluster.model.errors import InvalidRequest, LogClusterError, NotFound, UnsupportedVersion
from logcluster.model.routing.entries import (
    Binding,
    ConnectionDescription,
    Definitions,
    Exchange,
    FetchedMessage,
    NamedQueue,
    Policy,
    QueueCounts,
    Table,
)
from logcluster.runtime.fan_out import fan_out
from logcluster.wire.gen.logcluster.v1 import metadata_pb2, routing_pb2 as pb
from logcluster.wire.routing_entries import (
    binding_to_proto,
    definitions_from_proto,
    exchange_to_proto,
    policy_to_proto,
    queue_from_proto,
    queue_to_proto,
)
from logcluster.wire.routing_messages import connection_from_proto, counts_from_proto, joined
from logcluster.wire.status import error_from_detail

_QUEUES_PER_REQUEST: Final = 100
_COUNTS_AT_A_TIME: Final = 4
_BROKERS_AT_A_TIME: Final = 32
_BROKER_TIMEOUT_MS: Final = 2_000


@dataclass(frozen=True, slots=True, kw_only=True)
class DefinitionListing(Definitions):
    """The result of `RoutingAdmin.definitions`."""

    is_partial: bool = False
    """Whether ACLs hide some entries from the caller."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ConnectionListing:
    """The result of `RoutingAdmin.connections`."""

    connections: tuple[ConnectionDescription, ...]
    """The connections, ordered by broker and ID."""
    unreachable: Mapping[int, str]
    """The brokers whose connections are missing, each with the reason."""


class RoutingAdmin:
    """The admin calls for what AMQP clients use. Available as `Admin.routing`.

    Declaring an equivalent entry again, and deleting one that does not exist, succeed and change nothing. On a
    cluster with users, a virtual host must be created before its entries.
    """

    def __init__(self, context: Context) -> None:
        self._context = context
        self._calls = AdminCalls(context)

    async def definitions(
        self, virtual_host: str | None = None, *, with_bindings: bool = True, name: str | None = None
    ) -> DefinitionListing:
        """Return the entries that the caller may describe, including exclusive queues, at one instant.

        The predeclared exchanges are not listed.

        Args:
            virtual_host: Only the entries of this virtual host. By default, those of all.
            with_bindings: Whether to list the bindings, of which there can be many.
            name: Only the exchange and the queue of this name, and their bindings, in `virtual_host` or `/`. The
                caller must be allowed to describe it.
        """

        def read(page: pb.ListDefinitionsResponse) -> tuple[Definitions, bool]:
            return definitions_from_proto(page.definitions), page.is_partial

        with _checking_text():
            request = pb.ListDefinitionsRequest(virtual_host=virtual_host, omits_bindings=not with_bindings, name=name)
            pages = await self._calls.ask(
                lambda stubs: partial(_read_all, stubs.routing.ListDefinitions, read), request
            )
        found = joined(definitions for definitions, _ in pages)
        return DefinitionListing(
            virtual_hosts=found.virtual_hosts,
            exchanges=found.exchanges,
            queues=found.queues,
            bindings=found.bindings,
            policies=found.policies,
            is_partial=any(is_partial for _, is_partial in pages),
        )

    async def count(self, queues: Iterable[NamedQueue]) -> list[QueueCounts | LogClusterError]:
        """Count the messages and consumers of queues. A queue that cannot be counted has its error in the list.

        Args:
            queues: The queues. Only their virtual host and name matter.
        """
        with _checking_text():
            names = [pb.QueueName(virtual_host=queue.virtual_host, name=queue.name) for queue in queues]
            requests = [
                pb.CountQueuesRequest(queues=names[start : start + _QUEUES_PER_REQUEST])
                for start in range(0, len(names), _QUEUES_PER_REQUEST)
            ]
            ask = partial(self._calls.ask, lambda stubs: stubs.routing.CountQueues)
            responses = await fan_out(ask, requests, limit=_COUNTS_AT_A_TIME)
        return [_counts(count) for response in responses for count in response.counts]

    async def create_virtual_host(self, name: str) -> None:
        """Create a virtual host.

        Args:
            name: The name that clients give when they connect.
        """
        with _checking_text():
            await self._ask("CreateVirtualHost", pb.CreateVirtualHostRequest(name=name))

    async def delete_virtual_host(self, name: str) -> None:
        """Delete a virtual host with all its exchanges, queues and messages.

        Args:
            name: The virtual host.
        """
        with _checking_text():
            await self._ask("DeleteVirtualHost", pb.DeleteVirtualHostRequest(name=name))

    async def declare_exchange(self, exchange: Exchange) -> None:
        """Create an exchange, or check that the existing one is equivalent.

        Args:
            exchange: The exchange, such as `Exchange(name="orders", type="topic")`.

        Raises:
            PreconditionFailed: The arguments are invalid, or the exchange exists with other attributes.
            ReservedName: The name is empty or starts with `amq.`.
        """
        with _checking_text():
            await self._ask("DeclareExchange", pb.DeclareExchangeRequest(exchange=exchange_to_proto(exchange)))

    async def delete_exchange(self, name: str, *, virtual_host: str = "/", if_unused: bool = False) -> None:
        """Delete an exchange with its bindings.

        Args:
            name: The exchange.
            virtual_host: Its virtual host.
            if_unused: Raise `PreconditionFailed` if anything is bound to the exchange.
        """
        with _checking_text():
            request = pb.DeleteExchangeRequest(virtual_host=virtual_host, name=name, if_unused=if_unused)
            await self._ask("DeleteExchange", request)

    async def declare_queue(self, queue: NamedQueue) -> NamedQueue:
        """Create a queue with its topic, or check that the existing one is equivalent. Return the stored entry.

        Args:
            queue: The queue, such as `NamedQueue(name="jobs", arguments={"x-max-length": 1000})`.

        Raises:
            PreconditionFailed: The arguments are invalid, or the queue exists with other attributes.
            QueueLocked: An exclusive queue has the name.
            ReservedName: The name is empty.
        """
        with _checking_text():
            response = await self._ask("DeclareNamedQueue", pb.DeclareNamedQueueRequest(queue=queue_to_proto(queue)))
        return queue_from_proto(response.queue)

    async def delete_queue(
        self, name: str, *, virtual_host: str = "/", if_unused: bool = False, if_empty: bool = False
    ) -> None:
        """Delete a queue with its topic and bindings. Its consumers are cancelled.

        Args:
            name: The queue.
            virtual_host: Its virtual host.
            if_unused: Raise `PreconditionFailed` if the queue has consumers.
            if_empty: Raise `PreconditionFailed` if the queue has any unfinished messages.
        """
        with _checking_text():
            queue = pb.QueueName(virtual_host=virtual_host, name=name)
            request = pb.DeleteNamedQueueRequest(queue=queue, if_unused=if_unused, if_empty=if_empty)
            await self._ask("DeleteNamedQueue", request)

    async def purge_queue(self, name: str, *, virtual_host: str = "/") -> int:
        """Remove the ready messages of a queue, and return their number. It is too low if the call was retried.

        Args:
            name: The queue.
            virtual_host: Its virtual host.

        Raises:
            QueueNotFound: The queue does not exist.
        """
        with _checking_text():
            request = pb.PurgeNamedQueueRequest(queue=pb.QueueName(virtual_host=virtual_host, name=name))
            return int((await self._ask("PurgeNamedQueue", request)).purged_count)

    async def bind(self, binding: Binding) -> None:
        """Add a binding.

        Args:
            binding: The binding, such as `Binding(source="orders", destination="jobs", routing_key="eu.#")`.

        Raises:
            ExchangeNotFound: An exchange does not exist.
            QueueNotFound: The queue does not exist.
        """
        with _checking_text():
            await self._ask("Bind", pb.BindRequest(binding=binding_to_proto(binding)))

    async def unbind(self, binding: Binding) -> None:
        """Remove a binding.

        Args:
            binding: The binding, with the routing key and the arguments that it was added with.
        """
        with _checking_text():
            await self._ask("Unbind", pb.UnbindRequest(binding=binding_to_proto(binding)))

    async def set_policy(self, policy: Policy) -> None:
        """Create or replace a policy, and return when it is in effect. It needs `alter` on the cluster.

        Args:
            policy: The policy, such as `Policy(name="short", pattern="^jobs", definition={"max-length": 1000})`.

        Raises:
            PreconditionFailed: The pattern, a key or a value is invalid.
        """
        await self.change_policies([policy])

    async def delete_policy(self, name: str, *, virtual_host: str = "/", is_operator: bool = False) -> None:
        """Delete a policy. Its queues and exchanges get the next policy that matches them, if there is one.

        Args:
            name: The policy.
            virtual_host: Its virtual host.
            is_operator: Whether it is an operator policy.
        """
        policy = Policy(virtual_host=virtual_host, name=name, pattern="", is_operator=is_operator)
        await self.change_policies(delete=[policy])

    async def change_policies(self, policies: Iterable[Policy] = (), *, delete: Iterable[Policy] = ()) -> None:
        """Set and delete up to 100 policies atomically, so that no queue gets another policy in between.

        Args:
            policies: The policies to create or replace.
            delete: The policies to delete. Only their virtual host, name and `is_operator` matter.
        """
        with _checking_text():
            request = pb.ChangePoliciesRequest(
                stored=map(policy_to_proto, policies), deleted=map(policy_to_proto, delete)
            )
            await self._ask("ChangePolicies", request)

    async def publish(
        self,
        exchange: str,
        routing_key: str,
        body: bytes,
        *,
        properties: Table | bytes | None = None,
        virtual_host: str = "/",
    ) -> bool:
        """Publish one message, wait until it is stored, and return whether it has reached a queue.

        The call is not retried, and after an error some queues may have the message.

        Args:
            exchange: The exchange, or an empty string for the default one.
            routing_key: The routing key.
            body: The body.
            properties: AMQP's properties by name, such as `content_type` and `headers`, or encoded as in a content
                header.
            virtual_host: The virtual host of the exchange.

        Raises:
            ExchangeNotFound: The exchange does not exist.
            QueueFull: A length limit has refused the message.
        """
        with _checking_text():
            encoded = properties if isinstance(properties, bytes) else encode_properties(properties or {})
            message = pb.RoutedMessage(exchange=exchange, routing_key=routing_key, properties=encoded, body=body)
            request = pb.PublishMessageRequest(virtual_host=virtual_host, message=message)
        response = await self._calls.ask_once(lambda stubs: stubs.routing.PublishMessage, request)
        if response.HasField("error"):
            raise error_from_detail(response.error)
        return bool(response.is_routed)

    async def get(
        self,
        name: str,
        *,
        count: int = 1,
        outcome: Literal["requeue", "ack", "reject"] = "requeue",
        virtual_host: str = "/",
    ) -> list[FetchedMessage]:
        """Return the next ready messages of a queue, for inspection.

        Args:
            name: The queue.
            count: The most messages to return. One call returns at most 1,000, or about 4 MiB.
            outcome: What the broker does with them before it responds. With `ack` or `reject`, they have left the
                queue even if the response is lost.
            virtual_host: The virtual host of the queue.

        Raises:
            QueueNotFound: The queue does not exist.
        """
        with _checking_text():
            queue = pb.QueueName(virtual_host=virtual_host, name=name)
            request = pb.GetMessagesRequest(queue=queue, count=min(count, 2**31 - 1), outcome=outcome)
        response = await self._calls.ask_once(lambda stubs: stubs.routing.GetMessages, request)
        return [
            FetchedMessage(
                exchange=one.message.exchange,
                routing_key=one.message.routing_key,
                properties=decode_properties(one.message.properties),
                body=one.message.body,
                is_redelivered=one.is_redelivered,
                ready_count=one.ready_count,
            )
            for one in response.messages
        ]

    async def connections(self) -> ConnectionListing:
        """Return the AMQP connections of all brokers. The result names each broker that did not respond."""
        broker_ids = await self._broker_ids()

        async def ask(broker_id: int) -> list[ConnectionDescription] | LogClusterError:
            try:
                with _checking_text():
                    stream = self._context.connections.stubs(broker_id).routing.ListConnections
                    read = partial(_read_all, stream, lambda page: list(map(connection_from_proto, page.connections)))
                    pages = await call(read, pb.ListConnectionsRequest(), timeout_ms=_BROKER_TIMEOUT_MS)
            except LogClusterError as error:
                return error
            return sorted((one for page in pages for one in page), key=lambda one: one.connection_id)

        results = dict(zip(broker_ids, await fan_out(ask, broker_ids, limit=_BROKERS_AT_A_TIME), strict=True))
        errors = {broker_id: found for broker_id, found in results.items() if isinstance(found, LogClusterError)}
        for error in errors.values():
            is_refusal = isinstance(error, (UnsupportedVersion, *DENIAL_TYPES.values()))
            if is_refusal and len(errors) == len(results):
                raise error
        return ConnectionListing(
            connections=tuple(one for found in results.values() if isinstance(found, list) for one in found),
            unreachable={broker_id: error.message for broker_id, error in errors.items()},
        )

    async def close_connection(self, broker_id: int, connection_id: int, *, reason: str = "") -> None:
        """Close an AMQP connection. Its unacknowledged messages are requeued, and its exclusive queues deleted.

        Args:
            broker_id: The broker of the connection.
            connection_id: Its ID on that broker.
            reason: A text for the client.

        Raises:
            NotFound: There is no such connection.
        """
        if broker_id not in await self._broker_ids() or not 0 <= connection_id < 1 << 64:
            raise NotFound(f"there is no connection {connection_id} on broker {broker_id}")
        with _checking_text():
            request = pb.CloseConnectionRequest(connection_id=connection_id, reason=reason)
            method = self._context.connections.stubs(broker_id).routing.CloseConnection
            await call(method, request, timeout_ms=self._calls.timeout_ms(None, ATTEMPT_MS))

    async def _ask(self, method: str, request: object) -> Any:
        def method_of(stubs: Stubs) -> Any:
            return getattr(stubs.routing, method)

        return await self._calls.ask(method_of, request)

    async def _broker_ids(self) -> list[int]:
        response = await self._calls.ask(lambda stubs: stubs.metadata.GetMetadata, metadata_pb2.GetMetadataRequest())
        answer = answer_from_wire(response)
        self._context.cache.apply(answer)
        return sorted(broker.broker_id for broker in answer.brokers)


async def _read_all(method: Any, read: Callable[[Any], Any], request: object, **options: Any) -> list[Any]:
    """Make a streaming method look like a unary one, so that a broken stream is retried from its start."""
    stream = method(request, **options)
    try:
        return [read(page) async for page in stream]
    finally:
        stream.cancel()


@contextmanager
def _checking_text() -> Iterator[None]:
    try:
        yield
    except UnicodeError as error:
        raise InvalidRequest("names and routing keys must be valid UTF-8") from error


def _counts(count: pb.QueueCount) -> QueueCounts | LogClusterError:
    if count.HasField("error"):
        return error_from_detail(count.error)
    return counts_from_proto(count)
