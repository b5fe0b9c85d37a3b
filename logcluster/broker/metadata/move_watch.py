"""Tracks the moves in the cluster's metadata, and measures those that this broker leads.

It only observes: the controller completes moves, and replication copies their data. Nothing runs while no partition is
moving.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from logcluster.broker.replication import sizes
from logcluster.broker.replication.replica_manager import ReplicaManager
from logcluster.core.metadata.image import EMPTY, MetadataDelta, MetadataImage
from logcluster.core.metadata.registrations import PartitionRegistration
from logcluster.core.replication.leader import LeaderState
from logcluster.core.replication.move_progress import BytesFrom, MoveMeter, MoveProgress, Traffic, obstacle
from logcluster.model.ids import TopicIdPartition
from logcluster.runtime.clock import Clock
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.loop_budget import in_turns

log = get_logger("replicas")

SAMPLE_INTERVAL_MS: Final = 1_000
STALL_REPORT_MS: Final = 30_000
"""A stall is logged and counted once it has lasted this long, so that a broker's restart is not reported."""
NAMES_SHOWN_MAX: Final = 10


class MoveStatus(NamedTuple):
    """A move in progress. Only the partition's leader has its `progress`."""

    topic: str
    partition: PartitionRegistration
    progress: MoveProgress | None
    stall_reason: str


class _Led(NamedTuple):
    meter: MoveMeter
    leader: LeaderState
    bytes_from: BytesFrom


class MoveWatch:
    """Follows the metadata, and samples the moves that this broker leads.

    Attributes:
        on_moves: called when there are moves and `run` is not running; it must start `run`.
        remaining_bytes: what the moves led here still had to copy at the last sample.
        stalled_count: the moves led here that have been stalled for `STALL_REPORT_MS`.
    """

    def __init__(self, replicas: ReplicaManager, clock: Clock) -> None:
        self.on_moves: Callable[[], object] | None = None
        self.remaining_bytes = 0
        self.stalled_count = 0
        self._replicas = replicas
        self._clock = clock
        self._image = EMPTY
        self._moving: dict[TopicIdPartition, None] = {}
        self._meters: dict[TopicIdPartition, tuple[LeaderState, MoveMeter]] = {}
        self._traffic: dict[int, Traffic] = {}
        """By throttle."""
        self._stalled_since_ms: dict[TopicIdPartition, int] = {}
        self._reported: dict[TopicIdPartition, None] = {}
        self._is_running = False

    def on_metadata(self, image: MetadataImage, delta: MetadataDelta) -> None:
        """Note the moves that have started. Those that have ended are forgotten at the next sample."""
        self._image = image
        for partition in delta.changed_partitions:
            if partition.move is not None:
                self._moving[TopicIdPartition(partition.topic_id, partition.partition)] = None
        if self._moving and not self._is_running and self.on_moves is not None:
            self._is_running = True
            self.on_moves()

    def partitions(self) -> list[TopicIdPartition]:
        """The moving partitions, and possibly some whose move has just ended."""
        return list(self._moving)

    def status(self, key: TopicIdPartition) -> MoveStatus | None:
        """The move of a partition; None if it has none."""
        partition = self._image.partition(key.topic_id, key.partition)
        if partition is None or partition.move is None:
            return None
        topic = self._image.topics[key.topic_id]
        min_in_sync = topic.settings.min_insync_replicas
        reason = obstacle(partition, self._image.brokers, min_in_sync=min_in_sync)
        led = self._led(key)
        if led is None:
            return MoveStatus(topic.name, partition, None, reason)
        shared = self._traffic.get(partition.move.throttle_bytes_per_second, Traffic())
        reason = reason or led.meter.stall_reason(led.leader, shared=shared, now_ms=self._clock.monotonic_ms())
        return MoveStatus(topic.name, partition, led.meter.progress(led.leader, led.bytes_from), reason)

    async def run(self) -> None:
        """Sample until no partition is moving."""
        while self._moving:
            await self._clock.sleep_ms(SAMPLE_INTERVAL_MS)
            await self._sample()
            await self._report()
        self._is_running = False

    def _led(self, key: TopicIdPartition) -> _Led | None:
        """The meter of a move that is led here. A new leadership, target or throttle gets a new meter."""
        registration = self._image.partition(key.topic_id, key.partition)
        move = None if registration is None else registration.move
        partition = self._replicas.hosted.by_id.get(key)
        leader = None if partition is None else partition.leader
        if move is None or partition is None or leader is None:
            self._meters.pop(key, None)
            return None
        bytes_from = partial(sizes.bytes_from, partition.log)
        known = self._meters.get(key)
        if known is None or known[0] is not leader or known[1].move != move:
            now_ms = self._clock.monotonic_ms()
            known = self._meters[key] = (leader, MoveMeter(move, now_ms=now_ms))
            known[1].sample(leader, bytes_from, now_ms=now_ms)
        return _Led(known[1], leader, bytes_from)

    async def _sample(self) -> None:
        traffic: dict[int, Traffic] = {}
        async for some in in_turns(self.partitions(), self._clock):
            now_ms = self._clock.monotonic_ms()
            for key in some:
                if (led := self._led(key)) is not None:
                    led.meter.sample(led.leader, led.bytes_from, now_ms=now_ms)
                    throttle, own = led.meter.move.throttle_bytes_per_second, led.meter.traffic
                    total = traffic.get(throttle, Traffic())
                    traffic[throttle] = Traffic(total.copied + own.copied, total.written + own.written)
                elif (partition := self._image.partition(*key)) is None or partition.move is None:
                    del self._moving[key]
        self._traffic = traffic

    async def _report(self) -> None:
        """Update the figures, and log one event for the moves that have become stalled."""
        remaining_bytes, now_ms = 0, self._clock.monotonic_ms()
        since_ms: dict[TopicIdPartition, int] = {}
        stalled: dict[TopicIdPartition, MoveStatus] = {}
        async for some in in_turns(list(self._meters), self._clock):
            for key in some:
                status = self.status(key)
                if status is None or status.progress is None:
                    continue
                remaining_bytes += status.progress.total_bytes - status.progress.copied_bytes
                if status.stall_reason:
                    since_ms[key] = self._stalled_since_ms.get(key, now_ms)
                    if now_ms - since_ms[key] >= STALL_REPORT_MS:
                        stalled[key] = status
        if new := [status for key, status in stalled.items() if key not in self._reported]:
            log.warning(
                "moves_stalled",
                partitions=len(new),
                first=[f"{status.topic}-{status.partition.partition}" for status in new[:NAMES_SHOWN_MAX]],
                reason=new[0].stall_reason,
            )
        self._stalled_since_ms, self._reported = since_ms, dict.fromkeys(stalled)
        self.remaining_bytes, self.stalled_count = remaining_bytes, len(stalled)
