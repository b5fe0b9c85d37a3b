"""Computes when the records of a queue expire, from their own headers and the topic's `queue.message.ttl.ms`."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Final

from logcluster.broker.cluster_clock import is_certain, stamp_ms, time_gap
from logcluster.broker.replication.replica import Replica
from logcluster.core.metadata.former_ttls import former_ttls
from logcluster.core.queues.queue_partition import QueuePartitionState
from logcluster.record.queue_records import CutBatch, timestamps_of
from logcluster.runtime.clock import Clock

EXPIRY_MS_MAX: Final = 10**18
GRACE_MS: Final = 100
"""How long a record with a time to live of 0 is kept for a worker that has asked for it."""
AWAITED_MS: Final = 5_000
"""How long a record outlasts its time to live or a length limit, if a consumer had room for it when it arrived."""
FRESH_MS: Final = 1_000
"""Such a record must be read this soon after its arrival, or the worker was not waiting when it arrived."""
LATE_MS: Final = 1_000
"""The topic's time to live counts from the append of a record whose timestamp is further before that."""
AHEAD_MS_MAX: Final = 60_000
"""A timestamp further in the future comes from a wrong clock."""
_ALL_TIMES: Final = range(1, EXPIRY_MS_MAX)


class MessageExpiry:
    """The expiry times of the records of one queue partition.

    Args:
        credit: returns how many records the workers are waiting for.

    Attributes:
        applied_rule: the `rule` that the expiry times of the records in memory are based on.
        has_doubtful_times: some of them must be computed again once the cluster time is certain.
        awaited_offset: the relay's consumers have had room since this was the end of the log.
        has_graced: a record has been given more time for them.
    """

    __slots__ = ("_clock", "_credit", "_group", "_is_delay_queue", "_replica", "applied_rule", "awaited_offset",
                 "has_doubtful_times", "has_graced")  # fmt: skip

    def __init__(self, group: str, replica: Replica, clock: Clock, credit: Callable[[], int]) -> None:
        self._group = group
        self._replica = replica
        self._clock = clock
        self._credit = credit
        self.applied_rule = self.rule
        self.has_doubtful_times = self._is_delay_queue = self.has_graced = False
        self.awaited_offset: int | None = None

    @property
    def is_outdated(self) -> bool:
        """Whether the expiry times in memory must be computed again."""
        return self.applied_rule != self.rule or (self.has_doubtful_times and is_certain(self._clock))

    @property
    def is_topics_queue(self) -> bool:
        """Whether the topic names this queue in `queue.group`. Its records then expire even without workers."""
        return self._replica.config.queue_group == self._group

    @property
    def rule(self) -> tuple[int | None, int]:
        """The topic's time to live for this queue, and the earliest time at which any time to live starts."""
        config = self._replica.config
        return (config.queue_message_ttl_ms, config.queue_message_ttl_start_ms) if self.is_topics_queue else (None, 0)

    @property
    def gap(self) -> range:
        """The expiry times that do not count as passed. Until a longer time to live is applied, that is all."""
        applied_ms, ttl_ms = self.applied_rule[0], self.rule[0]
        is_longer = applied_ms is not None and (ttl_ms is None or ttl_ms > applied_ms)
        return _ALL_TIMES if is_longer else time_gap(self._clock)

    def resume(self, core: QueuePartitionState) -> None:
        """Continue with stored expiry times. The rule may have changed since they were written."""
        ttl_ms, start_ms = self.rule
        self._is_delay_queue = core.policy.expired_action == "route"
        if core.has_expiries and core.message_ttl_ms:
            self.applied_rule = core.message_ttl_ms, start_ms
        else:
            core.message_ttl_ms = ttl_ms or 0

    def times(self, cut: CutBatch) -> Sequence[tuple[int, int]]:
        """The offset and expiry time of each record of a batch that expires."""
        ttl_ms, start_ms = self.rule
        if ttl_ms is None and not (cut.expiries and (start_ms or self._is_delay_queue)):
            return cut.expiries
        own, wall_ms = dict(cut.expiries), self._clock.now_ms()
        former = former_ttls(self._replica.config.queue_message_ttl_former)
        times = []
        for offset, timestamp_ms, arrival_ms in self._arrivals(cut):
            time_ms = own.get(offset, EXPIRY_MS_MAX)
            # ablation restore-restarts-ttl: False
            if 0 <= timestamp_ms < start_ms:
                time_ms += start_ms - timestamp_ms
            if ttl_ms is not None:
                life_ms = ttl_ms
                for end_ms, former_ms in former:
                    if timestamp_ms < end_ms:
                        life_ms = max(life_ms, former_ms)
                # ablation restore-restarts-ttl: min(time_ms, arrival_ms + life_ms)
                time_ms = min(time_ms, (arrival_ms if arrival_ms > start_ms else start_ms) + life_ms)
            if time_ms < EXPIRY_MS_MAX:
                if timestamp_ms > wall_ms + AHEAD_MS_MAX and self._may_count_from_now():
                    time_ms = min(time_ms, wall_ms + abs(time_ms - timestamp_ms))
                times.append((offset, max(1, time_ms)))
        return times

    def _arrivals(self, cut: CutBatch) -> Iterator[tuple[int, int, int]]:
        """The offset, timestamp and arrival time of each record.

        The append time is known only approximately, so a timestamp that agrees with it counts instead. In doubt, a
        delay queue prefers the timestamp, because its expiry delivers; other queues keep the record longer.
        """
        append_times, end_offset = self._replica.log.append_times, cut.header.next_offset
        stored_ms = append_times.latest_ms(end_offset - 1, end_offset, stamp_ms(self._clock))
        earliest_ms = min(append_times.earliest_ms(end_offset - 1), stored_ms) if self._is_delay_queue else stored_ms
        timestamps, credible_ms = timestamps_of(cut), earliest_ms - LATE_MS
        # ablation ttl-by-append-time: timestamps
        arrivals = (
            timestamps
            if min(timestamps, default=0) >= credible_ms
            else [one if one >= credible_ms else stored_ms for one in timestamps]
        )
        return zip(cut.offsets, timestamps, arrivals, strict=True)

    def _may_count_from_now(self) -> bool:
        """A record from the future would block a delay queue. Other queues keep it, because their expiry deletes."""
        if self._is_delay_queue and not is_certain(self._clock):
            self.has_doubtful_times = True
            return False
        return self._is_delay_queue

    def of_unread(self, cut: CutBatch, core: QueuePartitionState) -> tuple[Sequence[tuple[int, int]], dict[int, int]]:
        """As `times`, for the records that the queue is about to add.

        A time to live of 0 is over before the record is committed. As many such records as workers are waiting for get
        a short grace period. Their times without it are returned too, for `expire_after_delivery`.
        """
        times = self.times(cut)
        if not times:
            return (), {}
        read_offset, wall_ms = core.read_offset, self._clock.now_ms()
        times = [item for item in times if item[0] >= read_offset]
        if awaited := self._awaited(times, core):
            self.has_graced = True
            return _prolonged(times, awaited), awaited
        due = [item for item in times if wall_ms - FRESH_MS <= item[1] <= wall_ms + GRACE_MS]
        if not due or not self.is_topics_queue:
            return times, {}
        arrivals = {offset: arrival_ms for offset, _, arrival_ms in self._arrivals(cut)}
        immediate = [offset for offset, time_ms in due if 0 <= arrivals[offset] - time_ms <= GRACE_MS]
        graced = immediate[: max(0, self._credit() - core.ready_count)] if immediate else []
        return list((dict(times) | dict.fromkeys(graced, wall_ms + GRACE_MS)).items()), dict.fromkeys(graced, 1)

    def of_scanned(self, cut: CutBatch, core: QueuePartitionState) -> Sequence[tuple[int, int]]:
        """As `times`, for records that may be delivered ahead of their turn."""
        times = self.times(cut)
        return _prolonged(times, self._awaited(times, core))

    def _awaited(self, times: Sequence[tuple[int, int]], core: QueuePartitionState) -> dict[int, int]:
        """Return the times that could pass on the way to a waiting consumer, by offset."""
        if self.awaited_offset is None or core.policy.is_paused:
            return {}
        soon_ms = self._clock.now_ms() + AWAITED_MS
        if not (soon := [item for item in times if item[1] <= soon_ms]):
            return {}
        end_offset, gap = self._replica.last_stable_offset, self.gap
        offsets = range(self.awaited_offset, end_offset - core.waiting.counts(end_offset).ready + self._credit())
        return {offset: time_ms for offset, time_ms in soon if offset in offsets and time_ms not in gap}

    def end(self) -> None:
        """Drop the reference to the queue's group."""
        self._credit = int


def _prolonged(times: Sequence[tuple[int, int]], awaited: dict[int, int]) -> list[tuple[int, int]]:
    return [(offset, time_ms + AWAITED_MS if offset in awaited else time_ms) for offset, time_ms in times]
