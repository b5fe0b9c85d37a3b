"""The component that authorizes requests about exchanges, named queues and their connections."""

from __future__ import annotations

from functools import partial

from logcluster.broker.coordinators.schedules.calls import count_pending
from logcluster.broker.peers import Peers
from logcluster.broker.requests.routing import RoutingRequests
from logcluster.broker.requests.routing_messages import MessageRequests
from logcluster.broker.requests.routing_session import RoutingEnvironment
from logcluster.node.component import Component
from logcluster.node.components.catalog import CatalogComponent
from logcluster.node.components.relay import RelayComponent
from logcluster.node.components.schedules import Schedules
from logcluster.node.context import NodeContext
from logcluster.runtime.scope import TaskScope


class Routing(Component):
    """Joins the catalog and the relay for listeners and operators.

    Attributes:
        requests: their only way to both.
        messages: publishes and gets messages for callers without a connection.
    """

    def __init__(self, context: NodeContext) -> None:
        self._scope = TaskScope("routing", on_fault=context.on_fault)
        self.messages = MessageRequests(context.clock, context.turns, context.pools["amqp_messages"])
        peers = Peers(context.channels, broker_id=context.node_id, clock=context.clock)
        environment = RoutingEnvironment(
            catalog=context.components.require(CatalogComponent).catalog,
            relay=context.components.require(RelayComponent).relay,
            access=context.access,
            quotas=context.quotas,
            storage=context.storage_quotas,
            count_delayed=partial(count_pending, context.components.require(Schedules).host, peers),
            is_fenced=lambda broker_id: (broker := context.image().brokers.get(broker_id)) is None or broker.is_fenced,
            scope=self._scope,
            pauses=context.lifecycle.pauses,
            random_id=context.entropy.random_id,
        )
        self.requests = RoutingRequests(
            environment,
            broker_id=context.node_id,
            incarnation_id=context.incarnation_id,
            has_users=lambda: not context.image().rights.is_open,
        )

    async def close(self) -> None:
        await self._scope.close()
