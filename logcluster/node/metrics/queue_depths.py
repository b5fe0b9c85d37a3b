"""The depth of the queues in the partitions that this broker leads, sampled every 15 seconds.

The leader unloads a queue without workers after a minute, which is when its depth matters most. The last sample is
therefore kept for the duration of the leadership and grows with the log. For newly led partitions, a few in each
sample, the queue state coordinators are queried, and each queue that is not known here yet is loaded once.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from logcluster.broker.queues.host import LocalQueues
from logcluster.broker.queues.supervision.deletion import PINNED_SIZE_BYTES_MIN
from logcluster.broker.replication.leadership import Leadership
from logcluster.core.catalog.cloud_entries import CloudEntry
from logcluster.core.queues.counts import QueueCounts
from logcluster.core.queues.deliveries import QueueDescription
from logcluster.core.queues.queue_partition import QueuePartitionState
from logcluster.model.errors import LogClusterError
from logcluster.model.internal_topics import is_internal
from logcluster.model.queue_names import QueueName, amqp_name, cloud_name, native_name
from logcluster.model.routing.entries import NamedQueue
from logcluster.node.metrics.batch_times import BatchTimes, Unread
from logcluster.node.metrics.exposition import Sink
from logcluster.runtime.clock import Clock
from logcluster.runtime.disk import DiskExecutor
from logcluster.runtime.loop_budget import in_turns

INTERVAL_MS: Final = 15_000
ASKED_PER_LOOK_MAX: Final = 50
ASK_TIMEOUT_MS: Final = 2_000
OUTCOMES: Final = ("accepted", "failed", "lost", "rejected", "returned")


class _Seen(NamedTuple):
    """The last sample of a queue in one partition."""

    description: QueueDescription
    read_offset: int
    end_offset: int


@dataclass(slots=True)
class _Led:
    """A partition that this broker leads.

    Attributes:
        asked_ms: when a coordinator last listed the partition's queues; negative if never.
        queues: by group.
    """

    asked_ms: int = -1
    queues: dict[str, _Seen] = field(default_factory=dict)


@dataclass(slots=True)
class QueueDepth:
    """The depth of one group's queue on one topic, in the partitions that this broker leads."""

    depth: int = 0
    in_flight: int = 0
    delayed: int = 0
    archiving: int = 0
    blocked: int = 0
    stalled: int = 0
    pinned_bytes: int = 0
    workers: int = 0
    has_receivers: bool = False
    named: NamedQueue | None = None
    oldest_ms: int | None = None
    """When the batch of the oldest unfinished record was made, by its producer's clock; None if there is none."""

    @property
    def rank(self) -> tuple[bool, int]:
        """Orders the queues for the series limit. One that pins its log may have a single record."""
        return self.pinned_bytes < PINNED_SIZE_BYTES_MIN, -self.depth


class QueueDepths:
    """Samples the queues of this broker. Call `run` in a scope.

    Args:
        has_queues: returns whether the cluster has any queues.
        series_max: the maximum number of group and topic pairs to export; those with the greatest depth are chosen.
    """

    def __init__(
        self,
        queues: LocalQueues,
        *,
        has_queues: Callable[[], bool],
        clock: Clock,
        disk: DiskExecutor,
        series_max: int,
    ) -> None:
        self._queues = queues
        self._has_queues = has_queues
        self._clock = clock
        self._times = BatchTimes(disk)
        self._series_max = series_max
        self._led: dict[Leadership, _Led] = {}
        self.depths: dict[tuple[str, str], QueueDepth] = {}

    async def run(self) -> None:
        """Look until cancelled."""
        while True:
            await self.look()
            await self._clock.sleep_ms(INTERVAL_MS)

    async def look(self) -> None:
        """Look once. Cancellation: atomic."""
        if not self._has_queues():
            self._led, self.depths = {}, {}
            return
        led: dict[Leadership, _Led] = {}
        async for topics in in_turns([name for name in self._queues.topics() if not is_internal(name)], self._clock):
            for leadership in self._queues.led(topics):
                led[leadership] = self._led.get(leadership) or _Led()
        self._led = led
        self._look_at_awake()
        for leadership in sorted(led, key=lambda leadership: led[leadership].asked_ms)[:ASKED_PER_LOOK_MAX]:
            await self._ask(leadership, led[leadership])
        await self._sum_up()

    def _look_at_awake(self) -> None:
        for group in self._queues.all_awake():
            for queue in group.queues.values():
                known = self._led.get(queue.leadership)
                if known is not None and queue.core is not None:
                    known.queues[group.group] = _look(queue.core, queue.leadership)

    async def _ask(self, leadership: Leadership, known: _Led) -> None:
        """Find out which queues the partition has, and load those that were never looked at."""
        try:
            groups = await self._queues.groups_of(leadership, timeout_ms=ASK_TIMEOUT_MS)
            known.queues = {group: seen for group, seen in known.queues.items() if group in groups}
            for group in groups:
                if group in known.queues:
                    continue
                queue = await self._queues.existing(group, leadership, timeout_ms=ASK_TIMEOUT_MS)
                if queue is not None:
                    known.queues[group] = _look(await queue.require_core(timeout_ms=ASK_TIMEOUT_MS), leadership)
        except LogClusterError:
            return  # it is the first one to be asked next time
        known.asked_ms = self._clock.monotonic_ms()

    async def _sum_up(self) -> None:
        depths: dict[tuple[str, str], QueueDepth] = {}
        unread: list[tuple[QueueDepth, Unread]] = []
        for leadership, known in self._led.items():
            replica = leadership.replica
            for group, seen in known.queues.items():
                depth = depths.setdefault((group, replica.topic), QueueDepth())
                new_count = max(0, replica.last_stable_offset - seen.end_offset)
                description = seen.description
                depth.depth += description.depth + new_count
                depth.in_flight += description.in_flight_count
                depth.delayed += description.delayed_count
                depth.archiving += description.archiving_count
                depth.blocked += description.blocked_offset is not None
                if description.depth + new_count:
                    offset = seen.read_offset if description.oldest_offset is None else description.oldest_offset
                    offset = max(offset, replica.start_offset)
                    unread.append((depth, Unread((group, replica.topic_id_partition), replica, offset)))
        for group_queues in self._queues.all_awake():
            for queue in group_queues.queues.values():
                if queue.pinned_bytes or queue.has_receivers:
                    depth = depths.setdefault((group_queues.group, queue.topic), QueueDepth())
                    depth.pinned_bytes += queue.pinned_bytes
                    depth.has_receivers |= queue.has_receivers
        self._add_workers(depths)
        self._add_named(depths)
        for stall in self._queues.stalls():
            depths.setdefault((stall.group, stall.topic), QueueDepth()).stalled += stall.is_fault
        times_ms = await self._times.look([item for _, item in unread])
        for depth, item in unread:
            time_ms = times_ms.get(item.key)
            if time_ms is not None:
                depth.oldest_ms = time_ms if depth.oldest_ms is None else min(depth.oldest_ms, time_ms)
        self.depths = depths

    def _add_workers(self, depths: dict[tuple[str, str], QueueDepth]) -> None:
        for group_queues in self._queues.all_awake():
            for session in group_queues.sessions.by_id.values():
                for topic in session.topics:
                    depths.setdefault((group_queues.group, topic), QueueDepth()).workers += 1
        for worker in self._queues.reported_workers.current():
            depths.setdefault((worker.group, worker.topic), QueueDepth()).workers += 1

    def _add_named(self, depths: dict[tuple[str, str], QueueDepth]) -> None:
        environment = self._queues.environment
        for leadership in self._led:
            replica = leadership.replica
            if (depth := depths.get((replica.topic, replica.topic))) is not None:
                depth.named = environment.named_queue_of(replica.topic_id)
                if (count := environment.consumer_count_of(replica.topic_id)) is not None:
                    depth.workers = count

    def set_series_max(self, series_max: int) -> None:
        """Use another limit from the next scrape on."""
        self._series_max = series_max

    def collect(self, sink: Sink) -> None:
        """Put what the last look found, and what has happened until now; ages are of now."""
        counts = self._queues.counters.by_queue
        names = self.depths.keys() | counts.keys()
        nothing = QueueDepth()
        ranked = sorted(names, key=lambda name: (self.depths.get(name, nothing).rank, name))
        sink.put("logcluster_series_left_out", max(0, len(ranked) - self._series_max), "queue")
        for name in ranked[: self._series_max]:
            if (depth := self.depths.get(name)) is not None:
                self._collect_depth(sink, name, depth)
            if (count := counts.get(name)) is not None:
                _collect_counts(sink, name, count)

    def _collect_depth(self, sink: Sink, labels: tuple[str, str], depth: QueueDepth) -> None:
        name = _name_of(labels[0], depth.named)
        sink.put("logcluster_queue_info", 1, *labels, name.name, name.protocol, name.virtual_host or "")
        sink.put("logcluster_queue_has_receivers", depth.has_receivers, *labels)
        sink.put("logcluster_queue_depth_records", depth.depth, *labels)
        sink.put("logcluster_queue_in_flight_records", depth.in_flight, *labels)
        sink.put("logcluster_queue_delayed_records", depth.delayed, *labels)
        sink.put("logcluster_queue_archiving_records", depth.archiving, *labels)
        sink.put("logcluster_queue_partitions_blocked", depth.blocked, *labels)
        sink.put("logcluster_queue_partitions_stalled", depth.stalled, *labels)
        sink.put("logcluster_queue_pinned_bytes", depth.pinned_bytes, *labels)
        sink.put("logcluster_queue_workers", depth.workers, *labels)
        if depth.oldest_ms is not None:
            age_ms = max(0, self._clock.now_ms() - depth.oldest_ms)
            sink.put("logcluster_queue_oldest_seconds", age_ms / 1000, *labels)
        elif not depth.depth:
            sink.put("logcluster_queue_oldest_seconds", 0, *labels)


def _name_of(group: str, named: NamedQueue | None) -> QueueName:
    if named is None:
        return native_name(group)
    return cloud_name(group) if isinstance(named, CloudEntry) else amqp_name(named)


def _look(core: QueuePartitionState, leadership: Leadership) -> _Seen:
    core.end_offset = max(core.end_offset, leadership.replica.last_stable_offset)
    return _Seen(core.describe(), core.read_offset, core.end_offset)


def _collect_counts(sink: Sink, labels: Iterable[str], counts: QueueCounts) -> None:
    sink.put("logcluster_queue_deliveries_total", counts.delivered, *labels)
    sink.put("logcluster_queue_redeliveries_total", counts.redelivered, *labels)
    for outcome in OUTCOMES:
        sink.put("logcluster_queue_settlements_total", getattr(counts, outcome), *labels, outcome)
    sink.put("logcluster_queue_dead_letters_total", counts.dead_lettered, *labels)
    sink.put("logcluster_queue_dropped_total", counts.dropped, *labels)
