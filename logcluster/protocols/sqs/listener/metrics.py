"""Metrics of the listener for the SQS and MNS APIs."""

from __future__ import annotations

from collections.abc import Mapping

from logcluster.node.metrics.exposition import Sink, Source
from logcluster.node.metrics.node_sources import ClientServer


def sqs_source(listener: ClientServer, requests: Mapping[tuple[str, str, int], int]) -> Source:
    """Connections, waiting receives, and requests by API, action and status."""

    def collect(sink: Sink) -> None:
        statistics = listener.statistics()
        sink.put("logcluster_sqs_connections", statistics["connections"])
        sink.put("logcluster_sqs_connections_max", listener.connections_max)
        sink.put("logcluster_sqs_connections_total", statistics["connections_total"])
        sink.put("logcluster_sqs_connections_refused_total", statistics["connections_refused"])
        sink.put("logcluster_sqs_receives_waiting", statistics["receives_waiting"])
        for (api, action, status), count in requests.items():
            sink.put("logcluster_sqs_requests_total", count, api, action or "unknown", str(status))

    return collect
