"""The component that serves MQTT clients. It is imported only if `listeners.mqtt_port` is set."""

from __future__ import annotations

from logcluster.config.sections import MqttSection
from logcluster.node.context import NodeContext
from logcluster.node.metrics.registry import NodeMetrics
from logcluster.protocols.connections.component import ClientPort, node_services
from logcluster.protocols.mqtt.listener.connection import MqttConnection
from logcluster.protocols.mqtt.listener.listener import RULES, MqttListener
from logcluster.protocols.mqtt.listener.metrics import mqtt_listener_source
from logcluster.protocols.mqtt.sessions.component import MqttSessions


class Mqtt(ClientPort):
    """The MQTT listener."""

    listener: MqttListener

    def __init__(self, context: NodeContext) -> None:
        services = node_services(context, RULES)
        sessions, random_id = context.components.require(MqttSessions).requests, context.entropy.random_id
        super().__init__(context, MqttListener(MqttConnection, services, sessions, context.config.mqtt, random_id))
        context.settings.watch(lambda current: current.mqtt, self._apply)

    def _apply(self, section: MqttSection) -> None:
        self.listener.settings = section

    def add_metrics(self, metrics: NodeMetrics) -> None:
        super().add_metrics(metrics)
        metrics.add(mqtt_listener_source(self.listener, self.listener.totals))
