"""The component that exposes the metrics of the services in `NodeContext`."""

from __future__ import annotations

from functools import partial

from logcluster.model.disk_space_level import DiskSpaceLevel
from logcluster.node.component import Component
from logcluster.node.context import NodeContext
from logcluster.node.metrics.event_loop import EventLoopWatch
from logcluster.node.metrics.log_sources import LogSource, PartitionSource
from logcluster.node.metrics.node_sources import (
    NodeView,
    authentication_source,
    disk_source,
    error_source,
    follower_read_source,
    node_source,
    pool_source,
    quota_source,
    settings_source,
    tls_source,
)
from logcluster.node.metrics.quorum_sources import ControllerSource, collect_raft
from logcluster.node.metrics.registry import NodeMetrics
from logcluster.node.metrics.standby_sources import StandbySource
from logcluster.node.status.report import VERSION


class CoreMetrics(Component):
    """Metrics of the process, security, quotas, logs and the metadata quorum."""

    def __init__(self, context: NodeContext) -> None:
        self._context = context

    def add_metrics(self, metrics: NodeMetrics) -> None:
        context, quorum = self._context, self._context.quorum
        metrics.add(node_source(context.config, VERSION, self._view))
        metrics.add(settings_source(context.settings))
        metrics.add(disk_source(context.config.data.dir))
        metrics.add(error_source({"Produce": context.produce.errors, "Fetch": context.fetch.errors}))
        if context.fetch.follower_reads is not None:
            metrics.add(follower_read_source(context.fetch.follower_reads))
        metrics.add(quota_source(context.quotas.throttled_ms, context.storage_quotas))
        metrics.add(pool_source(context.pools))
        metrics.add(authentication_source(context.authentication.authenticator))
        if context.security.tls is not None:
            metrics.add(tls_source(context.security.tls))
        logs = LogSource(context.replicas, context.clock)
        metrics.before_scrape(logs.look)
        metrics.add(logs.collect)
        standby = StandbySource(context.replicas, disk=context.disk, clock=context.clock)
        metrics.before_scrape(standby.look)
        metrics.add(standby.collect)
        partitions = PartitionSource(lambda: context.replicas.partitions, context.config.metrics)
        context.settings.watch(lambda current: current.metrics, partitions.reconfigure)
        metrics.add(partitions.collect)
        if quorum.controller is not None and quorum.raft is not None:
            controller = ControllerSource(quorum.controller)
            quorum.controller.on_change = controller.changes.on_change
            metrics.add(controller.collect)
            metrics.add(partial(collect_raft, quorum.raft))
        if metrics.is_measuring:
            context.replicas.flusher.on_flush = logs.flushes.observe
            event_loop = EventLoopWatch(context.clock)
            metrics.add(event_loop.collect)
            metrics.add_task(event_loop.run, name="event-loop")

    def _view(self) -> NodeView:
        context, facts = self._context, self._context.facts()
        return NodeView(
            is_ready=not facts.reasons,
            metadata_offset=facts.metadata_offset,
            feature_level=context.image().feature_level,
            is_log_directory_failed=context.logs.failure is not None,
            is_log_directory_full=context.logs.space.room >= DiskSpaceLevel.FULL,
        )
