"""Metrics of the scheduled records that this broker stores."""

from __future__ import annotations

from logcluster.broker.coordinators.schedules.dispatcher import ScheduleDispatcher
from logcluster.node.metrics.exposition import Sink


class ScheduleSource:
    """Reports pending, overdue and delivered scheduled records at scrape time."""

    def __init__(self, keeper: ScheduleDispatcher) -> None:
        self._keeper = keeper

    def collect(self, sink: Sink) -> None:
        """Put them."""
        waiting = self._keeper.statistics()
        sink.put("logcluster_schedules_pending", waiting.pending_count)
        sink.put("logcluster_schedules_late", waiting.late_count)
        sink.put("logcluster_schedule_late_seconds", waiting.late_ms / 1000)
        sink.put("logcluster_schedules_delivered_total", self._keeper.delivered_count)
        sink.put("logcluster_schedules_recurring", waiting.recurring_count)
        sink.put("logcluster_schedules_skips_total", self._keeper.firing.skipped_count)
