"""The component that shows MQTT sessions and retained messages to operators."""

from __future__ import annotations

from logcluster.api.mqtt.admin_service import MqttServicer
from logcluster.broker.mqtt.admin import MqttAdministration
from logcluster.broker.mqtt.remapping import RemappingCheck
from logcluster.broker.requests.mqtt_admin import MqttAdminRequests
from logcluster.metrics.mqtt_session_sources import MqttSessionSource
from logcluster.node.component import Component, RpcServer
from logcluster.node.context import NodeContext
from logcluster.node.metrics import NodeMetrics
from logcluster.node.mqtt_sessions import MqttSessions
from logcluster.node.schedules import Schedules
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
