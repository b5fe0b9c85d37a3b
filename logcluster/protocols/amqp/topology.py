"""The methods of the classes `exchange` and `queue`. Each returns the fields of its response."""

from __future__ import annotations

from typing import Any, Final, get_args

from logcluster.broker.requests.routing_session import RoutingSession
from logcluster.model.routing.entries import REPLY_QUEUE, Binding, Exchange, ExchangeType
from logcluster.protocols.amqp import methods
from logcluster.protocols.amqp.errors import AmqpError, ReplyCode, precondition_failed
from logcluster.protocols.amqp.fetchers import COUNT_MAX

Fields = dict[str, Any]


class Topology:
    """Changes the catalog for one channel, and remembers the queue that it declared last."""

    def __init__(self, session: RoutingSession) -> None:
        self._session = session
        self._last_queue = ""

    def queue_name(self, name: str) -> str:
        """Return the name, or that of the last declared queue if it is empty."""
        if not name and not self._last_queue:
            raise AmqpError(ReplyCode.NOT_FOUND, "no previously declared queue")
        return name or self._last_queue

    async def declare_exchange(self, method: Any) -> Fields:
        if method.passive:
            await self._session.ready()
            self._session.exchange(method.exchange)
            return {}
        if method.exchange_type not in get_args(ExchangeType):
            raise precondition_failed(f"invalid exchange type '{method.exchange_type}'")
        await self._session.declare_exchange(
            Exchange(
                name=method.exchange,
                type=method.exchange_type,
                is_durable=method.durable,
                is_auto_delete=method.auto_delete,
                is_internal=method.internal,
                arguments=method.arguments,
            )
        )
        return {}

    async def delete_exchange(self, method: Any) -> Fields:
        await self._session.delete_exchange(method.exchange, if_unused=method.if_unused)
        return {}

    async def bind_exchange(self, method: Any) -> Fields:
        await self._session.bind(_exchange_binding(method))
        return {}

    async def unbind_exchange(self, method: Any) -> Fields:
        await self._session.unbind(_exchange_binding(method))
        return {}

    async def declare_queue(self, method: Any) -> Fields:
        name = method.queue
        if method.passive or name == REPLY_QUEUE or name.startswith(f"{REPLY_QUEUE}."):
            name = self.queue_name(name)
            counts = await self._session.check_queue(name)
        elif method.arguments.get("x-delayed-retry-type", "disabled") != "disabled":
            # The catalog accepts it, because older backups may contain it.
            raise precondition_failed("invalid arg 'x-delayed-retry-type': this broker does not delay redeliveries")
        else:
            queue, counts = await self._session.declare_queue(
                name,
                is_durable=method.durable,
                is_exclusive=method.exclusive,
                is_auto_delete=method.auto_delete,
                arguments=method.arguments,
            )
            name = queue.name
        self._last_queue = name
        ready_count = min(counts.ready_count, COUNT_MAX)
        return {"queue": name, "message_count": ready_count, "consumer_count": counts.consumer_count}

    async def delete_queue(self, method: Any) -> Fields:
        name = self.queue_name(method.queue)
        count = await self._session.delete_queue(name, if_unused=method.if_unused, if_empty=method.if_empty)
        return {"message_count": min(count, COUNT_MAX)}

    async def purge_queue(self, method: Any) -> Fields:
        return {"message_count": min(await self._session.purge(self.queue_name(method.queue)), COUNT_MAX)}

    async def bind_queue(self, method: Any) -> Fields:
        await self._session.bind(self._queue_binding(method))
        return {}

    async def unbind_queue(self, method: Any) -> Fields:
        await self._session.unbind(self._queue_binding(method))
        return {}

    def _queue_binding(self, method: Any) -> Binding:
        name = self.queue_name(method.queue)
        key = method.routing_key if method.queue or method.routing_key else name
        return Binding(source=method.exchange, destination=name, routing_key=key, arguments=method.arguments)


def _exchange_binding(method: Any) -> Binding:
    return Binding(
        source=method.source,
        destination=method.destination,
        destination_type="exchange",
        routing_key=method.routing_key,
        arguments=method.arguments,
    )


TOPOLOGY_METHODS: Final = {
    methods.Exchange.Declare: (Topology.declare_exchange, methods.Exchange.DeclareOk),
    methods.Exchange.Delete: (Topology.delete_exchange, methods.Exchange.DeleteOk),
    methods.Exchange.Bind: (Topology.bind_exchange, methods.Exchange.BindOk),
    methods.Exchange.Unbind: (Topology.unbind_exchange, methods.Exchange.UnbindOk),
    methods.Queue.Declare: (Topology.declare_queue, methods.Queue.DeclareOk),
    methods.Queue.Delete: (Topology.delete_queue, methods.Queue.DeleteOk),
    methods.Queue.Purge: (Topology.purge_queue, methods.Queue.PurgeOk),
    methods.Queue.Bind: (Topology.bind_queue, methods.Queue.BindOk),
    methods.Queue.Unbind: (Topology.unbind_queue, methods.Queue.UnbindOk),
}
"""The handler and the response of each method."""
