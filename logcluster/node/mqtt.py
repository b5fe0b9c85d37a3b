"""The component that serves MQTT clients. It is imported only if `listeners.mqtt_port` is set."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from logcluster.api.mqtt.context import ListenerContext
from logcluster.api.mqtt.listener import MqttListener
from logcluster.api.mqtt.scheduler import Scheduler
from logcluster.broker.authentication.logins import ClientLogins
from logcluster.broker.requests.access import Operation
from logcluster.config.sections import MqttSection
from logcluster.metrics.mqtt_listener_sources import mqtt_listener_source
from logcluster.metrics.node_sources import server_source
from logcluster.node.component import Component, Listener
from logcluster.node.context import NodeContext
from logcluster.node.metrics import NodeMetrics
from logcluster.node.mqtt_sessions import MqttSessions
from logcluster.rpc.lane.network import PacedTcpNetwork
from logcluster.runtime.scope import TaskScope


class Mqtt(Component):
    """The MQTT listener."""

    def __init__(self, context: NodeContext) -> None:
        self._context = context
        security = context.security
        self.listener = MqttListener(
            ListenerContext(
                sessions=context.components.require(MqttSessions).requests,
                logins=ClientLogins(
                    context.authentication.authenticator,
                    security.certificates,
                    clock=context.clock,
                    check_access=lambda caller: context.access.check(caller, Operation.CONNECT),
                    # Until the node has loaded the users this is False, and the access check refuses the connection.
                    has_users=lambda: not context.image().rights.is_open,
                ),
                settings=context.config.mqtt,
                clock=context.clock,
                scheduler=Scheduler(context.turns),
                scope=TaskScope("mqtt"),
                quotas=context.quotas,
                budget=context.request_budget,
                random_id=context.entropy.random_id,
                is_isolated=context.isolation.is_isolated,
            ),
            network=security.network or PacedTcpNetwork(),
            ssl_context=security.tls.server_context if security.tls else None,
        )
        self.listener.ports.shared = context.shared_connections
        context.settings.watch(lambda current: current.mqtt, self._apply)

    def _apply(self, section: MqttSection) -> None:
        self.listener.context.settings = section
        self.listener.ports.connections_max = section.connections_max

    def add_metrics(self, metrics: NodeMetrics) -> None:
        metrics.add(server_source({"mqtt": self.listener}))
        metrics.add(mqtt_listener_source(self.listener.ports, self.listener.context.totals))

    def listeners(self) -> Sequence[Listener]:
        port, start = self._context.config.listeners.mqtt_port, self.listener.start
        return (Listener("mqtt_port", port, start, self.listener.stop, partial(start, is_external=True)),)
