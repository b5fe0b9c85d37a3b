"""Metrics of the node, the disk of its log directory, and its listeners."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from typing import NamedTuple, Protocol

import psutil

from logcluster.broker.replication.follower_reads import FollowerReads
from logcluster.broker.requests.pools import Pools
from logcluster.broker.requests.storage_quotas import StorageQuotas
from logcluster.config.live import LiveSettings
from logcluster.config.node import NodeConfig
from logcluster.model.rights import QUOTA_NAMES, STORAGE_BYTES
from logcluster.node.metrics.exposition import Sink, Source
from logcluster.rpc.lane.server import LaneServer
from logcluster.runtime.build import running_build
from logcluster.runtime.interpreter import running_interpreter


class NodeView(NamedTuple):
    """The node's current status."""

    is_ready: bool
    metadata_offset: int
    feature_level: int
    is_log_directory_failed: bool
    is_log_directory_full: bool


class Statistics(Protocol):
    """A server that provides named counters."""

    def statistics(self) -> dict[str, int]:
        """See `Boundary.statistics`."""
        ...


def node_source(config: NodeConfig, version: str, view: Callable[[], NodeView]) -> Source:
    """Who the node is and how it does.

    Args:
        view: asked at every scrape; must not wait.
    """
    roles = ",".join(config.node.roles)

    def collect(sink: Sink) -> None:
        now = view()
        sink.put("logcluster_build_info", 1, version, *running_interpreter(), running_build())
        sink.put("logcluster_identity_info", 1, config.cluster.id, str(config.node.id), config.node.rack, roles)
        sink.put("logcluster_node_ready", float(now.is_ready))
        sink.put("logcluster_metadata_offset", now.metadata_offset)
        sink.put("logcluster_metadata_feature_level", now.feature_level)
        sink.put("logcluster_log_directory_failed", float(now.is_log_directory_failed))
        sink.put("logcluster_log_directory_full", float(now.is_log_directory_full))

    return collect


def disk_source(directory: str) -> Source:
    """Room on the disk; nothing while the directory cannot be looked at."""

    def collect(sink: Sink) -> None:
        try:
            usage = psutil.disk_usage(directory)
        except OSError:
            return
        sink.put("logcluster_log_directory_free_bytes", usage.free)
        sink.put("logcluster_log_directory_disk_bytes", usage.total)

    return collect


def server_source(servers: Mapping[str, Statistics]) -> Source:
    """What every listener counts for itself, by transport."""

    def collect(sink: Sink) -> None:
        for transport, server in servers.items():
            statistics = server.statistics()
            refused = statistics["handlers_refused"] + statistics.get("calls_refused", 0)
            sink.put("logcluster_broker_requests_running", statistics["handlers_running"], transport)
            sink.put("logcluster_broker_requests_refused_total", refused, transport)
            sink.put("logcluster_broker_incidents_total", statistics["incidents"], transport)

    return collect


def lane_source(lane: LaneServer) -> Source:
    """Connections and calls of the lane, and the memory budget that it shares with the other ports."""

    def collect(sink: Sink) -> None:
        statistics = lane.statistics()
        sink.put("logcluster_lane_connections", statistics["connections"])
        sink.put("logcluster_lane_connections_total", statistics["connections_total"])
        sink.put("logcluster_lane_client_connections", statistics["client_connections"])
        sink.put("logcluster_lane_client_connections_max", lane.slots.limit)
        sink.put("logcluster_lane_connections_refused_total", statistics["connections_refused"])
        sink.put("logcluster_lane_calls_open", statistics["calls_open"])
        sink.put("logcluster_request_memory_bytes", lane.budget.size_bytes)
        sink.put("logcluster_request_memory_waiting", lane.budget.waiting_count)
        sink.put("logcluster_request_memory_evictions_total", lane.budget.evictions_total)

    return collect


class ClientServer(Statistics, Protocol):
    """The connection statistics of the Kafka, AMQP, MQTT or SQS listener."""

    @property
    def connections_max(self) -> int: ...


def kafka_source(listener: ClientServer) -> Source:
    """Connections of Kafka's clients."""

    def collect(sink: Sink) -> None:
        statistics = listener.statistics()
        sink.put("logcluster_kafka_connections", statistics["connections"])
        sink.put("logcluster_kafka_connections_max", listener.connections_max)
        sink.put("logcluster_kafka_connections_total", statistics["connections_total"])
        sink.put("logcluster_kafka_connections_refused_total", statistics["connections_refused"])
        sink.put("logcluster_kafka_connections_ended_total", statistics["connections_ended"])

    return collect


class FailureCounts(Protocol):
    """Authentication failure counts. Implemented by `Authenticator`."""

    def failures(self) -> dict[str, int]: ...


def authentication_source(authenticator: FailureCounts) -> Source:
    """Failed authentications, by listener."""

    def collect(sink: Sink) -> None:
        failures = authenticator.failures()
        # Also at 0, or the first increase would be unseen.
        for listener in ("lane", "grpc", "kafka", "amqp", "mqtt", "sqs", "http"):
            sink.put("logcluster_authentication_failures_total", failures.get(listener, 0), listener)

    return collect


def quota_source(throttled_ms: Counter[str], storage: StorageQuotas) -> Source:
    """Who is slowed, by the name of the quota, and where there is no room."""

    def collect(sink: Sink) -> None:
        for quota in QUOTA_NAMES:
            if quota != STORAGE_BYTES:  # nobody waits for that one
                sink.put("logcluster_broker_throttled_seconds_total", throttled_ms[quota] / 1000, quota)
        sink.put("logcluster_storage_quotas_used_up", len(tuple(storage.exhausted)))

    return collect


def pool_source(pools: Pools) -> Source:
    """The use of each pool, and the refusals by each limit."""

    def collect(sink: Sink) -> None:
        for name, pool in pools.items():
            sink.put("logcluster_pool_used_bytes", pool.used_bytes, name)
            sink.put("logcluster_pool_size_bytes", pool.bytes_max, name)
            sink.put("logcluster_pool_largest_user_bytes", pool.largest_user_bytes, name)
        for limit, count in pools.refusals.items():
            sink.put("logcluster_limit_refusals_total", count, limit)

    return collect


class Certificate(Protocol):
    """The status of a node's certificate. Implemented by `NodeTls`."""

    @property
    def expires_at_s(self) -> float:
        """Seconds since 1970."""
        ...

    @property
    def reload_failures(self) -> int:
        """Looks at its files that found something which cannot be used."""
        ...


def settings_source(settings: LiveSettings) -> Source:
    """Dynamic values that are not in effect."""
    return lambda sink: sink.put("logcluster_settings_ignored", len(settings.ignored))


def tls_source(certificate: Certificate) -> Source:
    """When the certificate in use expires, and whether its files can be loaded."""

    def collect(sink: Sink) -> None:
        sink.put("logcluster_tls_certificate_expiry_timestamp_seconds", certificate.expires_at_s)
        sink.put("logcluster_tls_reload_failures_total", certificate.reload_failures)

    return collect


def follower_read_source(reads: FollowerReads) -> Source:
    """Consumers that this broker sent to a follower, and the records that it served as one."""

    def collect(sink: Sink) -> None:
        sink.put("logcluster_follower_read_bytes_total", reads.served_size_bytes)
        sink.put("logcluster_follower_read_redirects_total", reads.redirect_count)

    return collect


def error_source(errors: Mapping[str, Counter[str]]) -> Source:
    """Partitions that were refused within good answers, by API and error."""

    def collect(sink: Sink) -> None:
        for api, counts in errors.items():
            for error, count in sorted(counts.items()):
                sink.put("logcluster_broker_partition_errors_total", count, api, error)

    return collect
