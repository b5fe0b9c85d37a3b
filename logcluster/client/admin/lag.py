"""Pure arithmetic for the lag of a group and its trend.

One sample gives the committed offset and the end offset of each partition. Two samples give the produce and consume
rates, and from these the time until the lag reaches zero.

Invariant: an unknown value is None, never an estimate. A partition without a committed offset has no lag, because its
consumer chooses where to start. A partition whose committed or end offset decreased between two samples (after a reset,
or because the topic was recreated) has no rates.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Literal

from logcluster.model.ids import TopicPartition

Direction = Literal["unknown", "none", "shrinking", "steady", "growing", "stalled"]
"""Where a lag is going. "none": there is none; "unknown": nothing can be said; "stalled": nothing was committed between
the two looks, which also happens when commits are rarer than looks."""
_STEADY_SHARE = 0.01
"""Rates that differ by less than this share of the incoming one are called equal."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionLag:
    """The lag of a consumer group in one partition."""

    topic: str
    """The topic name."""
    partition: int
    """The partition number."""
    committed: int | None
    """The next offset that the group will read, or `None` if it has no committed offset."""
    log_start_offset: int | None
    """The first offset that can be read, or `None` if it is unknown."""
    end_offset: int | None
    """The high watermark, or `None` if no leader responded."""
    records: int | None
    """The number of unread records, excluding those that retention has deleted, or `None` if it is unknown."""
    seconds: float | None
    """The age of the first unread record in seconds, 0 if there is none, or `None` if it is unknown."""
    member_id: str | None = None
    """The member that reads the partition, if any."""
    hidden_topic_count: int = 0
    """The number of the group's topics omitted because the caller is not authorized to describe them."""

    @property
    def is_behind_log_start(self) -> bool:
        """Whether records were deleted before the group read them."""
        return (
            self.committed is not None and self.log_start_offset is not None and self.committed < self.log_start_offset
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class LagTotal:
    """Sums over partitions; of what is known."""

    records: int | None
    """None: of no partition a lag is known."""
    seconds: float | None
    """The largest one."""
    unknown_count: int
    """Partitions whose lag is not known."""
    hidden_topic_count: int = 0
    """Topics that are not in the sums because the caller may not describe them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LagTrend:
    """The trend of the lag of one partition or group.

    Attributes:
        produced_per_second: records; None if the samples do not determine it.
        consumed_per_second: records; None if the samples do not determine it.
        clear_seconds: the time until the lag is zero at these rates; None if that is unknown or never (`is_never`).
    """

    direction: Direction
    produced_per_second: float | None = None
    consumed_per_second: float | None = None
    clear_seconds: float | None = None

    @property
    def is_never(self) -> bool:
        """Whether the lag does not go away at these rates."""
        return self.direction in {"steady", "growing", "stalled"}


UNKNOWN_TREND = LagTrend(direction="unknown")


@dataclass(frozen=True, slots=True, kw_only=True)
class LagSample:
    """One sample of a group's lag. `at_ms` is monotonic time."""

    at_ms: int
    lags: tuple[PartitionLag, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class LagReport:
    """The comparison of two samples. The trends are in the same order as the lags."""

    lags: tuple[PartitionLag, ...]
    trends: tuple[LagTrend, ...]
    total: LagTotal
    trend: LagTrend
    """Of the group; one partition that is stalled does not show here."""

    @property
    def stalled_count(self) -> int:
        """Partitions with a lag in which nothing was committed."""
        return sum(trend.direction == "stalled" for trend in self.trends)


def partition_lag(
    name: TopicPartition,
    *,
    committed: int | None,
    log_start_offset: int | None,
    end_offset: int | None,
    now_ms: int,
    first_unread_ms: int | None,
    member_id: str | None = None,
) -> PartitionLag:
    """Work out one partition's lag.

    Args:
        now_ms: wall clock.
        first_unread_ms: timestamp of the first record at or after the committed offset; None: not known.
    """
    records = unread_records(committed, log_start_offset, end_offset)
    seconds: float | None = None
    if records == 0:
        seconds = 0.0
    elif records is not None and first_unread_ms is not None and first_unread_ms >= 0:
        # Producers stamp records by clocks of their own, which may be ahead.
        seconds = max(0, now_ms - first_unread_ms) / 1000
    return PartitionLag(
        topic=name.topic,
        partition=name.partition,
        committed=committed,
        log_start_offset=log_start_offset,
        end_offset=end_offset,
        records=records,
        seconds=seconds,
        member_id=member_id,
    )


def unread_records(committed: int | None, log_start_offset: int | None, end_offset: int | None) -> int | None:
    """How many offsets can be read from the committed one on; None: something is not known.

    A committed offset beyond the end (the log was truncated, or somebody insisted) leaves nothing to read.
    """
    if committed is None or end_offset is None:
        return None
    return max(0, end_offset - max(committed, log_start_offset or 0))


def total_lag(lags: Iterable[PartitionLag]) -> LagTotal:
    """Sum up partitions; one whose time is not known, but whose records are, does not count for the time."""
    known: list[int] = []
    seconds: list[float] = []
    unknown_count = hidden_count = 0
    for lag in lags:
        hidden_count = max(hidden_count, lag.hidden_topic_count)
        if lag.records is None:
            unknown_count += 1
        else:
            known.append(lag.records)
        if lag.seconds is not None:
            seconds.append(lag.seconds)
    return LagTotal(
        records=sum(known) if known else None,
        seconds=max(seconds, default=None),
        unknown_count=unknown_count,
        hidden_topic_count=hidden_count,
    )


def compare(before: LagSample, after: LagSample) -> LagReport:
    """Rates and directions, per partition and in all.

    The group's rates are the sums over the partitions that have rates; its lag is that of all.
    """
    elapsed_ms = after.at_ms - before.at_ms
    earlier = {(lag.topic, lag.partition): lag for lag in before.lags}
    moves = [_moved(earlier.get((lag.topic, lag.partition)), lag) for lag in after.lags]
    total = total_lag(after.lags)
    return LagReport(
        lags=after.lags,
        trends=tuple(
            _trend(lag.records, [] if move is None else [move], elapsed_ms)
            for lag, move in zip(after.lags, moves, strict=True)
        ),
        total=total,
        trend=_trend(total.records, [move for move in moves if move is not None], elapsed_ms),
    )


def _moved(before: PartitionLag | None, after: PartitionLag) -> tuple[int, int] | None:
    """Records that came in and that were worked off between two looks; None: that cannot be said."""
    if before is None or before.committed is None or before.end_offset is None:
        return None
    if after.committed is None or after.end_offset is None:
        return None
    produced, consumed = after.end_offset - before.end_offset, after.committed - before.committed
    return None if produced < 0 or consumed < 0 else (produced, consumed)


def _trend(records: int | None, moves: Sequence[tuple[int, int]], elapsed_ms: int) -> LagTrend:
    if records is None:
        return UNKNOWN_TREND
    has_rates = bool(moves) and elapsed_ms > 0
    produced = sum(move[0] for move in moves) * 1000 / elapsed_ms if has_rates else None
    consumed = sum(move[1] for move in moves) * 1000 / elapsed_ms if has_rates else None
    direction: Direction
    clear_seconds: float | None = None
    if records == 0:
        direction, clear_seconds = "none", 0.0
    elif produced is None or consumed is None:
        direction = "unknown"
    elif consumed == 0:
        direction = "stalled"
    elif consumed - produced > produced * _STEADY_SHARE:
        direction, clear_seconds = "shrinking", records / (consumed - produced)
    else:
        direction = "growing" if produced - consumed > produced * _STEADY_SHARE else "steady"
    return LagTrend(
        direction=direction, produced_per_second=produced, consumed_per_second=consumed, clear_seconds=clear_seconds
    )
