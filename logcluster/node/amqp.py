"""The component that serves AMQP 0-9-1 clients. It is imported only if `listeners.amqp_port` is set."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from logcluster.api.amqp.context import ListenerContext
from logcluster.api.amqp.handshake import FRAME_BYTES_MAX, Tuning
from logcluster.api.amqp.listener import AmqpListener
from logcluster.api.amqp.login import Logins
from logcluster.broker.requests.access import Operation
from logcluster.config.sections import AmqpSection
from logcluster.metrics.amqp_sources import amqp_source
from logcluster.metrics.node_sources import server_source
from logcluster.model.disk_space_level import DiskSpaceLevel
from logcluster.node.catalog import CatalogComponent
from logcluster.node.component import Component, Listener
from logcluster.node.context import NodeContext
from logcluster.node.metrics import NodeMetrics
from logcluster.node.routing import Routing
from logcluster.rpc.lane.network import TcpNetwork
from logcluster.runtime.scope import TaskScope


class Amqp(Component):
    """The AMQP listener."""

    def __init__(self, context: NodeContext) -> None:
        self._context = context
        config, security = context.config, context.security
        self.listener = AmqpListener(
            ListenerContext(
                requests=context.components.require(Routing).requests,
                clock=context.clock,
                turns=context.turns,
                scope=TaskScope("amqp"),
                quotas=context.quotas,
                budget=context.request_budget,
                random_id=context.entropy.random_id,
                is_isolated=context.isolation.is_isolated,
                is_disk_full=lambda: context.logs.space.room >= DiskSpaceLevel.FULL,
            ),
            Logins(
                context.authentication.authenticator,
                security.certificates,
                clock=context.clock,
                check_access=lambda caller: context.access.check(caller, Operation.CONNECT),
                has_users=self._has_users,
            ),
            cluster_id=config.cluster.id,
            offer=_offer(config.amqp),
            network=security.network or TcpNetwork(),
            ssl_context=security.tls.server_context if security.tls else None,
            connections_max=config.listeners.connections_max,
        )
        context.settings.watch(lambda current: current.listeners.connections_max, self._set_connections_max)
        context.settings.watch(lambda current: current.amqp, self._set_offer)

    def _has_users(self) -> bool:
        # Until the node has loaded the users this is False, and the access check then refuses the connection.
        return not self._context.image().rights.is_open

    def _set_connections_max(self, connections_max: int) -> None:
        self.listener.ports.connections_max = connections_max

    def _set_offer(self, section: AmqpSection) -> None:
        self.listener.offer = _offer(section)

    def add_metrics(self, metrics: NodeMetrics) -> None:
        listener, catalog = self.listener, self._context.components.require(CatalogComponent).catalog
        metrics.add(server_source({"amqp": listener}))
        metrics.add(amqp_source(listener.ports, listener.context.totals, catalog))

    def listeners(self) -> Sequence[Listener]:
        port, start = self._context.config.listeners.amqp_port, self.listener.start
        return (Listener("amqp_port", port, start, self.listener.stop, partial(start, is_external=True)),)


def _offer(section: AmqpSection) -> Tuning:
    return Tuning(section.channels_max, FRAME_BYTES_MAX, section.heartbeat_s)
