"""The base of the components that serve another protocol's clients."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from operator import attrgetter

from logcluster.broker.authentication.logins import ClientLogins
from logcluster.broker.requests.access import Operation
from logcluster.node.component import Component, Listener
from logcluster.node.context import NodeContext
from logcluster.node.metrics.node_sources import server_source
from logcluster.node.metrics.registry import NodeMetrics
from logcluster.protocols.connections.listener import ClientListener, NodeServices, PortRules
from logcluster.protocols.connections.spool import Spool
from logcluster.rpc.lane.network import TcpNetwork
from logcluster.runtime.scope import TaskScope


def node_services(context: NodeContext, rules: PortRules) -> NodeServices:
    """Collect the services for a listener."""
    security = context.security
    spool = Spool(
        f"{context.config.data.dir}/spool/{rules.name}",
        context.filesystem,
        disk=context.disk,
        space=context.logs.space,
        pools=context.pools,
        clock=context.clock,
    )
    return NodeServices(
        clock=context.clock,
        quotas=context.quotas,
        pools=context.pools,
        spool=spool if rules.pushes else None,
        logins=ClientLogins(
            context.authentication.authenticator,
            security.certificates,
            clock=context.clock,
            check_access=lambda caller: context.access.check(caller, Operation.CONNECT),
            has_users=lambda: not context.image().rights.is_open,
        ),
        certificates=security.certificates,
        budget=context.request_budget,
        turns=context.turns,
        scope=TaskScope(rules.name),
        network=security.network or TcpNetwork(),
        ssl_context=security.tls.server_context if security.tls else None,
        connections_max=attrgetter(rules.slots_setting)(context.config),
        shared_connections=context.shared_connections,
        is_starting=context.authentication.is_loading,
        is_isolated=context.isolation.is_isolated,
    )


class ClientPort(Component):
    """Opens a listener's ports, and tells it about changes of its connection limit and of rights."""

    def __init__(self, context: NodeContext, listener: ClientListener) -> None:
        self._context, self.listener = context, listener
        context.settings.watch(attrgetter(listener.rules.slots_setting), partial(setattr, listener.slots, "count_max"))
        context.authentication.authenticator.on_change(listener.on_rights_changed)

    def add_metrics(self, metrics: NodeMetrics) -> None:
        metrics.add(server_source({self.listener.rules.name: self.listener}))

    def listeners(self) -> Sequence[Listener]:
        key, start = f"{self.listener.rules.name}_port", self.listener.start
        port = getattr(self._context.config.listeners, key)
        return (Listener(key, port, start, self.listener.stop, partial(start, is_external=True)),)
