"""Measures the progress of a move on the partition's leader, and finds the reason if there is none. Pure."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from logcluster.core.metadata.registrations import BrokerRegistration, PartitionRegistration
from logcluster.core.replication.leader import LeaderState
from logcluster.model.disk_space_level import DiskSpaceLevel
from logcluster.model.moves import PartitionMove, name_brokers
from logcluster.model.text import format_size

RATE_WINDOW_MS: Final = 10_000
"""Rates are averages over this time."""
WARM_UP_MS: Final = 5_000
"""A move must be measured for this long before its progress is evaluated."""
IDLE_MS_MAX: Final = 30_000
"""A move that is no closer to completion after this long is stalled, even if the cause is unknown."""

BytesFrom = Callable[[int], int]
"""The size of the leader's log from an offset to its end."""


class MoveProgress(NamedTuple):
    """Estimates for all adding replicas of a partition together."""

    total_bytes: int
    copied_bytes: int
    rate_bytes_per_second: int


class Traffic(NamedTuple):
    """Bytes per second that adding replicas copy, and that writes add to what they must copy."""

    copied: int = 0
    written: int = 0


class _Sample(NamedTuple):
    time_ms: int
    log_end_offset: int
    offsets: Mapping[int, int]


def obstacle(partition: PartitionRegistration, brokers: Mapping[int, BrokerRegistration], *, min_in_sync: int) -> str:
    """Why a move cannot complete, as far as the metadata shows it; empty if it shows no reason."""
    move, in_sync = partition.move, partition.in_sync_replicas
    if move is None:
        return ""
    if partition.leader_id is None:
        return "the partition has no leader to copy from"
    lagging = [member for member in move.adding if member not in in_sync]
    if offline := [member for member in lagging if member not in brokers or not brokers[member].is_active]:
        return f"{name_brokers(offline)} {'is' if len(offline) == 1 else 'are'} offline"
    missing = [member for member in move.target if member not in in_sync]
    needed = min(min_in_sync, len(move.target))
    if not lagging and len(move.target) - len(missing) < needed:
        return f"{needed} of the target replicas must be in sync; waiting for {name_brokers(missing)}"
    return ""


class MoveMeter:
    """The recent progress of one move under one leader.

    Attributes:
        traffic: as of the last sample.
    """

    def __init__(self, move: PartitionMove, *, now_ms: int) -> None:
        self.move = move
        self.traffic = Traffic()
        self._started_ms = self._advanced_ms = now_ms
        self._samples: deque[_Sample] = deque()
        self._remaining_bytes_min: int | None = None

    def progress(self, leader: LeaderState, bytes_from: BytesFrom) -> MoveProgress:
        """The current progress."""
        total_bytes = bytes_from(0) * len(self.move.adding)
        remaining_bytes = sum(map(bytes_from, self._lagging(leader).values()))
        return MoveProgress(total_bytes, total_bytes - remaining_bytes, self.traffic.copied)

    def sample(self, leader: LeaderState, bytes_from: BytesFrom, *, now_ms: int) -> None:
        """Record the offsets of the leader and the adding replicas, and update `traffic`."""
        offsets, samples = self._lagging(leader), self._samples
        samples.append(_Sample(now_ms, leader.log_end_offset, offsets))
        while len(samples) > 1 and now_ms - samples[1].time_ms >= RATE_WINDOW_MS:
            samples.popleft()
        first = samples[0]
        if elapsed_ms := now_ms - first.time_ms:
            copied = sum(
                max(0, bytes_from(first.offsets.get(member, offset)) - bytes_from(offset))
                for member, offset in offsets.items()
            )
            written = bytes_from(first.log_end_offset) * len(offsets)
            self.traffic = Traffic(copied * 1000 // elapsed_ms, written * 1000 // elapsed_ms)
        remaining_bytes = sum(map(bytes_from, offsets.values()))
        # Without writes, any copying is progress, even after a replica has started over.
        is_gaining = self.traffic.copied > self.traffic.written
        if is_gaining or self._remaining_bytes_min is None or remaining_bytes < self._remaining_bytes_min:
            self._remaining_bytes_min, self._advanced_ms = remaining_bytes, now_ms

    def stall_reason(self, leader: LeaderState, *, shared: Traffic, now_ms: int) -> str:
        """Why the adding replicas do not catch up; empty if they do.

        Args:
            shared: the traffic of all moves with the same throttle that this broker leads.
        """
        lagging = [leader.remotes[member] for member in self._lagging(leader) if member in leader.remotes]
        if full := [remote.broker_id for remote in lagging if remote.disk_space is DiskSpaceLevel.NONE]:
            return f"no disk space is left on {name_brokers(full)}"
        if not lagging or now_ms - self._started_ms < WARM_UP_MS:
            return ""
        if silent := [remote.broker_id for remote in lagging if not remote.is_subscribed]:
            return f"the leader has no replication stream to {name_brokers(silent)}"
        throttle, own = self.move.throttle_bytes_per_second, self.traffic
        if throttle and shared.written >= throttle and own.copied <= own.written:
            return f"the throttle ({format_size(throttle)}/s) is below the write rate ({format_size(shared.written)}/s)"
        is_queued = throttle and shared.copied > shared.written
        if is_queued or now_ms - self._advanced_ms < IDLE_MS_MAX:
            return ""
        if own.written:
            return f"the copy rate ({format_size(own.copied)}/s) is below the write rate ({format_size(own.written)}/s)"
        idle = f"nothing was copied for {(now_ms - self._advanced_ms) // 1000} s"
        if throttle:
            return f"{idle}; batches are copied whole, and the throttle ({format_size(throttle)}/s) may be too low"
        return idle

    def _lagging(self, leader: LeaderState) -> dict[int, int]:
        """The log end offsets of the adding replicas that are not in sync."""
        remotes = leader.remotes
        return {
            member: remotes[member].log_end_offset if member in remotes else 0
            for member in self.move.adding
            if member not in leader.in_sync_replicas
        }
