"""The component that shows MQTT sessions and retained messages to operators."""

from __future__ import annotations

from logcluster.node.component import Component, RpcServer
from logcluster.node.components.schedules import Schedules
from logcluster.node.context import NodeContext
from logcluster.node.metrics.registry import NodeMetrics
from logcluster.protocols.mqtt.admin.administration import MqttAdministration
from logcluster.protocols.mqtt.admin.requests import MqttAdminRequests
from logcluster.protocols.mqtt.admin.service import MqttServicer
from logcluster.protocols.mqtt.sessions.component import MqttSessions
from logcluster.protocols.mqtt.sessions.metrics import MqttSessionSource
from logcluster.protocols.mqtt.sessions.remapping import RemappingCheck
from logcluster.wire.gen.logcluster.v1 import mqtt_pb2_grpc


class MqttOperations(Component):
    """Serves `MqttService` and the metrics of the shards, on every broker."""

    def __init__(self, context: NodeContext) -> None:
        sessions = context.components.require(MqttSessions)
        self._host = sessions.host
        self._requests = MqttAdminRequests(MqttAdministration(self._host), sessions.requests, access=context.access)
        schedules = context.components.require(Schedules)
        remapping = RemappingCheck(
            self._host.access,
            sessions.handover,
            context.settings.static.mqtt,
            schedules.host,
            schedules.recurring,
            context.disk,
        )
        context.admin.settings_checks.append(remapping.check)
        context.admin.partition_checks.append(remapping.check_partitions)

    def add_services(self, server: RpcServer) -> None:
        server.add_public(mqtt_pb2_grpc.add_MqttServiceServicer_to_server, MqttServicer(self._requests))

    def add_metrics(self, metrics: NodeMetrics) -> None:
        source = MqttSessionSource(self._host)
        metrics.add(source.collect)
        if metrics.is_measuring:
            metrics.add(source.collect_samples)
            metrics.add_task(source.run, name="mqtt-shards")
