"""Metrics of the MQTT listener."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol

from logcluster.core.mqtt.reasons import Reason
from logcluster.node.metrics.exposition import Sink, Source
from logcluster.node.metrics.node_sources import ClientServer


class MqttTotals(Protocol):
    """The counts of the MQTT listener."""

    published: int
    acknowledged: int
    refused: int
    dropped: int
    delivered: int
    oversized: int

    @property
    def errors(self) -> Mapping[Reason, int]: ...


def mqtt_listener_source(ports: ClientServer, totals: MqttTotals) -> Source:
    """Connections, messages and errors."""

    def collect(sink: Sink) -> None:
        statistics = ports.statistics()
        sink.put("logcluster_mqtt_connections", statistics["connections"])
        sink.put("logcluster_mqtt_connections_max", ports.connections_max)
        sink.put("logcluster_mqtt_connections_total", statistics["connections_total"])
        sink.put("logcluster_mqtt_connections_refused_total", statistics["connections_refused"])
        for event in ("published", "acknowledged", "refused", "dropped", "delivered", "oversized"):
            sink.put("logcluster_mqtt_messages_total", getattr(totals, event), event)
        for reason, count in totals.errors.items():
            sink.put("logcluster_mqtt_errors_total", count, reason.name.lower())

    return collect
