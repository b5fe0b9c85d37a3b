"""Metrics of tiered storage."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from logcluster.broker.tiering.problems import KINDS, Finding
from logcluster.broker.tiering.status import TieringStatus
from logcluster.node.metrics.exposition import Sink, Source


def tiering_source(status: TieringStatus, findings: Callable[[], Sequence[Finding]]) -> Source:
    """Sizes, traffic and problems."""

    def collect(sink: Sink) -> None:
        sink.put("logcluster_tiering_partitions", status.partition_count)
        sink.put("logcluster_tiering_remote_bytes", status.remote_bytes)
        sink.put("logcluster_tiering_remote_segments", status.remote_segment_count)
        sink.put("logcluster_tiering_backlog_bytes", status.backlog_bytes)
        sink.put("logcluster_tiering_cache_bytes", status.cache_bytes)
        sink.put("logcluster_tiering_uploaded_bytes_total", status.uploaded_bytes)
        sink.put("logcluster_tiering_uploaded_segments_total", status.uploaded_segment_count)
        sink.put("logcluster_tiering_read_bytes_total", status.read_bytes)
        sink.put("logcluster_tiering_deleted_objects_total", status.deleted_object_count)
        sink.put("logcluster_tiering_errors_total", status.errors["write"], "write")
        sink.put("logcluster_tiering_errors_total", status.errors["read"], "read")
        sink.put("logcluster_tiering_unconfirmed_brokers", len(status.unshared_broker_ids))
        found = findings()
        for kind in KINDS:
            sink.put("logcluster_tiering_problems", sum(one.affected_count for one in found if one.kind == kind), kind)

    return collect
