"""Plans which part of a log a compaction pass covers, if any, and when its tombstones may be removed.

A log has a clean part, in which earlier passes have left one record per key, followed by a dirty part. A pass collects
the keys of the dirty part, and removes older records with these keys from both parts.

Invariant: a tombstone is kept for `delete_retention_ms` after the pass that removed the records it deletes. A consumer
that reads the log from its start within that time sees the last state of every key. Kafka stores that time in the
batch. Here it is stored beside the log, so that batches stay as their producer wrote them.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from logcluster.model.limits import RELATIVE_OFFSET_MAX

_TIME_STEPS: Final = 16
"""The grace of tombstones is kept to a sixteenth of its length, rounded up, so that few times are to be remembered."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CompactionPolicy:
    """The compaction settings of a topic. The fields are named after the topic settings.

    Args:
        tombstones_kept_from: tombstones from this offset on stay, even if their retention has expired.
        is_urgent: the disk is full. Anything dirty or expired is worth a pass, and no later record is waited for.
    """

    min_cleanable_dirty_ratio: float = 0.5
    min_compaction_lag_ms: int = 0
    max_compaction_lag_ms: int | None = None
    delete_retention_ms: int = 24 * 60 * 60 * 1000
    tombstones_kept_from: int | None = None
    is_urgent: bool = False


class SegmentFacts(NamedTuple):
    """The facts about a closed segment that the plan needs."""

    base_offset: int
    next_offset: int
    size_bytes: int
    batch_count: int
    oldest_ms: int
    newest_ms: int


class PassedOffset(NamedTuple):
    """A pass that ended at `passed_ms` has compacted everything below `offset`."""

    offset: int
    passed_ms: int


NOTHING_PASSED: Final = PassedOffset(0, 0)


@dataclass(frozen=True, slots=True)
class CompactionState:
    """The results of earlier passes.

    Args:
        clean_offset: there is one record per key below this offset.
        passed: the passes whose tombstones are still retained, and the last one before them, in ascending order.
        is_filled: the last pass wrote fillers into the gaps.
        removed: the newest pass whose tombstones may be gone. It tells a standby whether it has missed any.
    """

    clean_offset: int = 0
    passed: tuple[PassedOffset, ...] = ()
    is_filled: bool = False
    removed: PassedOffset = NOTHING_PASSED

    def tombstones_end(self, now_ms: int, delete_retention_ms: int) -> int:
        """Tombstones below this offset have had their grace."""
        return max(
            (offset for offset, passed_ms in self.passed if passed_ms + delete_retention_ms <= now_ms), default=0
        )

    def removing(self, tombstones_end: int) -> CompactionState:
        """What holds once a pass has begun that removes the tombstones below this offset."""
        if tombstones_end <= self.removed.offset:
            return self
        passed_ms = min(time_ms for offset, time_ms in self.passed if offset >= tombstones_end)
        return replace(self, removed=PassedOffset(tombstones_end, passed_ms))

    def after_pass(self, end_offset: int, now_ms: int, delete_retention_ms: int) -> CompactionState:
        """What holds when a pass up to `end_offset` has ended at `now_ms`."""
        step_ms = max(1, delete_retention_ms // _TIME_STEPS)
        rounded_ms = -(-now_ms // step_ms) * step_ms
        # A time that is still to come is of a clock that was wrong: what it stands for passes now.
        passed = {min(time_ms, rounded_ms): offset for offset, time_ms in self.passed}
        passed[rounded_ms] = end_offset
        ended = [time_ms for time_ms in passed if time_ms + delete_retention_ms <= now_ms]
        for time_ms in ended[:-1]:
            del passed[time_ms]
        return CompactionState(
            end_offset,
            tuple(PassedOffset(offset, time_ms) for time_ms, offset in passed.items()),
            is_filled=True,
            removed=self.removed,
        )

    def truncated(self, offset: int) -> CompactionState:
        """What holds when the log was cut at `offset`."""
        passed = tuple(PassedOffset(min(end, offset), passed_ms) for end, passed_ms in self.passed)
        removed = PassedOffset(min(self.removed.offset, offset), self.removed.passed_ms)
        return CompactionState(min(self.clean_offset, offset), passed, self.is_filled, removed)


@dataclass(frozen=True, slots=True, kw_only=True)
class CompactionPlan:
    """The work of one pass.

    Args:
        dirty_offset: keys are collected from this offset on.
        end_offset: nothing at or above this offset is changed.
        tombstones_end: tombstones below this offset may be removed.
        delete_retention_ms: how long the remaining tombstones are retained from now on.
        dirty_ratio: the dirty share of the bytes below `end_offset`.
    """

    dirty_offset: int
    end_offset: int
    tombstones_end: int
    delete_retention_ms: int
    dirty_ratio: float


def plan_pass(
    segments: Sequence[SegmentFacts],
    state: CompactionState,
    policy: CompactionPolicy,
    *,
    below_offset: int,
    now_ms: int,
) -> CompactionPlan | None:
    """Decide what to compact of the closed `segments`; None when it is not worth a pass.

    A clean part whose gaps a release before 0.14.0 left open is worth a pass by itself.

    Args:
        below_offset: of segments that reach it nothing may be removed: their records can still be truncated, or belong
            to open transactions. An urgent pass also takes a segment that ends exactly there.
    """
    youngest_ms = now_ms - policy.min_compaction_lag_ms
    end_offset = state.clean_offset
    clean_bytes = dirty_bytes = 0
    is_due = False
    last_end = below_offset if policy.is_urgent else below_offset - 1
    for segment in segments:
        if segment.next_offset > last_end or (policy.min_compaction_lag_ms and segment.newest_ms > youngest_ms):
            break
        if not state.is_filled and segment.base_offset < state.clean_offset <= segment.next_offset:
            is_due = True
        if segment.next_offset <= state.clean_offset:
            clean_bytes += segment.size_bytes
            continue
        end_offset = segment.next_offset
        dirty_bytes += segment.size_bytes
        if policy.max_compaction_lag_ms is not None:
            is_due = is_due or segment.oldest_ms < now_ms - policy.max_compaction_lag_ms
    tombstones_end = state.tombstones_end(now_ms, policy.delete_retention_ms)
    if policy.tombstones_kept_from is not None:
        tombstones_end = min(tombstones_end, policy.tombstones_kept_from)
    if policy.is_urgent and (dirty_bytes or (clean_bytes and tombstones_end > state.removed.offset)):
        is_due = True
    if not dirty_bytes and not is_due:
        return None
    dirty_ratio = dirty_bytes / (clean_bytes + dirty_bytes)
    if dirty_ratio < policy.min_cleanable_dirty_ratio and not is_due:
        return None
    return CompactionPlan(
        dirty_offset=max(state.clean_offset, segments[0].base_offset),
        end_offset=end_offset,
        tombstones_end=tombstones_end,
        delete_retention_ms=policy.delete_retention_ms,
        dirty_ratio=dirty_ratio,
    )


def group_segments(
    segments: Sequence[SegmentFacts], *, size_bytes_max: int, batch_count_max: int
) -> list[tuple[int, int]]:
    """Neighbours that become one segment, as ranges of indexes: together they are no larger than a segment may be."""
    groups: list[tuple[int, int]] = []
    begin = size_bytes = batch_count = 0
    for index, segment in enumerate(segments):
        size_bytes += segment.size_bytes
        batch_count += segment.batch_count
        span = segment.next_offset - segments[begin].base_offset
        if index > begin and (
            size_bytes > size_bytes_max or batch_count > batch_count_max or span > RELATIVE_OFFSET_MAX
        ):
            groups.append((begin, index))
            begin, size_bytes, batch_count = index, segment.size_bytes, segment.batch_count
    if segments:
        groups.append((begin, len(segments)))
    return groups
