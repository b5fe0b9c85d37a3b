"""The decisions of key compaction, as values: whether a pass is worth it, and what stays how long."""

from __future__ import annotations

from hypothesis import given, settings, strategies as st

from logcluster.core.compaction.plan import (
    CompactionPolicy,
    CompactionState,
    SegmentFacts,
    group_segments,
    plan_pass,
)

NOW_MS = 10_000_000


def segments(*sizes: int, newest_ms: int = NOW_MS - 5_000) -> list[SegmentFacts]:
    """Neighbours of ten offsets each."""
    return [
        SegmentFacts(10 * number, 10 * number + 10, size, 10, newest_ms - 1_000, newest_ms)
        for number, size in enumerate(sizes)
    ]


def end_of_plan(found: list[SegmentFacts], policy: CompactionPolicy, **arguments: int) -> int | None:
    state = CompactionState(arguments.pop("clean_offset", 0), is_filled=True)
    plan = plan_pass(found, state, policy, below_offset=arguments.get("below_offset", 1_000), now_ms=NOW_MS)
    return None if plan is None else plan.end_offset


def test_a_log_is_compacted_when_enough_of_it_is_dirty() -> None:
    policy = CompactionPolicy(min_cleanable_dirty_ratio=0.5)
    assert end_of_plan(segments(100, 100), policy) == 20
    assert end_of_plan(segments(100, 99), policy, clean_offset=10) is None
    assert end_of_plan(segments(100, 100), policy, clean_offset=10) == 20
    assert end_of_plan(segments(100, 100), policy, clean_offset=20) is None
    assert end_of_plan([], policy) is None


def test_only_segments_wholly_below_the_bound_are_compacted() -> None:
    assert end_of_plan(segments(100, 100, 100), CompactionPolicy(), below_offset=21) == 20
    assert end_of_plan(segments(100, 100, 100), CompactionPolicy(), below_offset=20) == 10
    assert end_of_plan(segments(100, 100, 100), CompactionPolicy(), below_offset=10) is None


def test_young_records_are_left_alone() -> None:
    found = [*segments(100), *segments(100, 100, newest_ms=NOW_MS)[1:]]
    assert end_of_plan(found, CompactionPolicy(min_compaction_lag_ms=1_000)) == 10
    assert end_of_plan(found, CompactionPolicy(min_compaction_lag_ms=5_001)) is None
    assert end_of_plan(found, CompactionPolicy()) == 20


def test_old_records_are_compacted_however_few_they_are() -> None:
    found = segments(1_000, 1)
    assert end_of_plan(found, CompactionPolicy(max_compaction_lag_ms=6_000), clean_offset=10) is None
    assert end_of_plan(found, CompactionPolicy(max_compaction_lag_ms=5_999), clean_offset=10) == 20


def test_neighbours_are_joined_as_long_as_they_fit() -> None:
    found = segments(40, 40, 40, 200, 10, 10)
    assert group_segments(found, size_bytes_max=100, batch_count_max=1_000) == [(0, 2), (2, 3), (3, 4), (4, 6)]
    assert group_segments(found, size_bytes_max=1_000, batch_count_max=20) == [(0, 2), (2, 4), (4, 6)]
    far = found[1]._replace(next_offset=2**31 + 10)
    assert group_segments([found[0], far], size_bytes_max=1_000, batch_count_max=1_000) == [(0, 1), (1, 2)]
    assert group_segments([], size_bytes_max=1, batch_count_max=1) == []


@given(
    steps=st.lists(st.tuples(st.integers(0, 3_000), st.integers(1, 50)), max_size=200),
    grace_ms=st.integers(0, 10_000),
)
@settings(deadline=None)
def test_tombstones_have_their_grace_and_not_much_more(steps: list[tuple[int, int]], grace_ms: int) -> None:
    state, now_ms = CompactionState(), NOW_MS
    passed = [(0, 0)]
    for wait_ms, count in steps:
        now_ms += wait_ms
        end = state.tombstones_end(now_ms, grace_ms)
        assert end <= max(offset for offset, at_ms in passed if at_ms + grace_ms <= now_ms)
        late_ms = grace_ms + max(1, grace_ms // 16)
        assert end >= max(offset for offset, at_ms in passed if at_ms + late_ms <= now_ms)
        state = state.after_pass(state.clean_offset + count, now_ms, grace_ms)
        passed.append((state.clean_offset, now_ms))
        assert len(state.passed) <= 19


def test_a_clock_that_was_ahead_keeps_no_tombstone_for_ever() -> None:
    state = CompactionState().after_pass(10, NOW_MS * 1_000, 1_600)
    state = state.after_pass(20, NOW_MS, 1_600)
    assert state.tombstones_end(NOW_MS + 1_700, 1_600) == 20


def test_what_is_cut_off_is_dirty_again() -> None:
    state = CompactionState().after_pass(100, NOW_MS, 0).truncated(60)
    assert state.clean_offset == 60
    assert state.tombstones_end(NOW_MS + 10, 0) == 60
