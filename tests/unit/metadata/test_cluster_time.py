"""The rules by which a node derives the cluster time from several clocks."""

from __future__ import annotations

import pytest
from hypothesis import given, strategies as st

from logcluster.core.cluster_time import GRACE_MS_MIN, TOLERANCE_MS, ClusterTime, Reading

HOUR_MS = 3_600_000
WRONG = pytest.mark.parametrize("wrong_ms", [12 * HOUR_MS, -12 * HOUR_MS], ids=["ahead", "behind"])


def running(grace_ms=HOUR_MS):
    time = ClusterTime(0, now_ms=0, grace_ms=grace_ms)
    time.compare(0, Reading("own", 0), [])
    return time


def compare(time, now_ms, own_ms, *others_ms, silent_count=0):
    peers = [Reading(f"machine-{number}", offset_ms) for number, offset_ms in enumerate(others_ms)]
    time.compare(now_ms, Reading("own", own_ms), peers, silent_count=silent_count)
    return time.offset_ms


@given(
    machines=st.integers(2, 7),
    position=st.integers(0, 6),
    errors_ms=st.lists(st.integers(-3_000, 3_000) | st.integers(-(10**12), 10**12), max_size=30),
)
def test_one_wrong_clock_among_three_or_more_cannot_move_the_time(machines, position, errors_ms):
    time = running()
    for number, error_ms in enumerate(errors_ms):
        clocks = [error_ms if index == position % (machines + 1) else 0 for index in range(machines + 1)]
        assert abs(compare(time, number * HOUR_MS, *clocks)) <= TOLERANCE_MS


@WRONG
def test_of_two_machines_the_steady_one_is_followed_for_ever(wrong_ms):
    time = running()
    assert [compare(time, hours * HOUR_MS, wrong_ms, 0) for hours in range(5)] == [0] * 5


@WRONG
def test_a_majority_moves_the_time_at_once(wrong_ms):
    assert compare(running(), 1, 0, wrong_ms, wrong_ms) == wrong_ms


@WRONG
def test_the_nodes_of_one_machine_have_one_vote(wrong_ms):
    time = running()
    time.compare(1, Reading("a", wrong_ms), [Reading("a", wrong_ms)] * 4 + [Reading("b", 0)])
    assert time.offset_ms == 0


@WRONG
@pytest.mark.parametrize(
    ("steady_ms", "grace_ms"), [(1, GRACE_MS_MIN), (HOUR_MS // 2, HOUR_MS // 2), (9 * HOUR_MS, HOUR_MS)]
)
def test_a_jump_of_the_only_clock_is_accepted_after_the_grace_period(wrong_ms, steady_ms, grace_ms):
    time = running()
    assert compare(time, steady_ms, wrong_ms) == 0
    assert compare(time, steady_ms + grace_ms - 1, wrong_ms) == 0
    assert compare(time, steady_ms + grace_ms, wrong_ms) == wrong_ms


def test_the_grace_period_starts_again_with_each_jump():
    time = running(grace_ms=10)
    rounds = [(0, HOUR_MS), (5, 0), (10, HOUR_MS), (20, 2 * HOUR_MS), (29, 2 * HOUR_MS)]
    assert [compare(time, now_ms, own_ms) for now_ms, own_ms in rounds] == [0] * 5


def test_an_isolated_node_never_accepts_its_own_jump():
    time = running()
    assert [compare(time, hours * HOUR_MS, HOUR_MS, silent_count=2) for hours in range(5)] == [0] * 5


@WRONG
def test_a_starting_node_without_a_majority_takes_the_time_of_a_running_one(wrong_ms):
    time = ClusterTime(wrong_ms, now_ms=0, grace_ms=HOUR_MS)
    time.compare(0, Reading("a", wrong_ms), [Reading("b", 0, cluster_offset_ms=0)], silent_count=1)
    assert (time.offset_ms, time.is_established) == (0, True)


@pytest.mark.parametrize("clocks", [(0, HOUR_MS), (HOUR_MS, 0)])
def test_two_starting_nodes_take_the_earlier_clock(clocks):
    assert compare(ClusterTime(clocks[0], now_ms=0, grace_ms=HOUR_MS), 0, *clocks) == 0


@pytest.mark.parametrize(("time_ms", "offset_ms"), [(100, 0), (60_000, 0), (70_000, 10_000), (-900, -1_000)])
def test_a_slow_response_is_no_evidence_of_a_wrong_clock(time_ms, offset_ms):
    assert running().offset_of(time_ms, sent_ms=100, received_ms=60_000) == offset_ms


NOW_MS = 1_000 * HOUR_MS


def restarted(absence_ms):
    time = ClusterTime(NOW_MS, now_ms=0, grace_ms=HOUR_MS)
    time.resume(NOW_MS - absence_ms)
    return time


def test_after_a_short_absence_the_only_clock_is_believed():
    time = restarted(HOUR_MS)
    compare(time, 0, NOW_MS)
    assert time.is_established


@pytest.mark.parametrize(
    ("absence_ms", "peers", "silent_count"),
    [(HOUR_MS // 2, [], 2), (12 * HOUR_MS, [], 0), (12 * HOUR_MS, [Reading("own", NOW_MS)], 0)],
    ids=["others-silent", "alone", "same-machine"],
)
def test_without_a_witness_the_absence_is_a_gap_for_the_grace_period(absence_ms, peers, silent_count):
    time = restarted(absence_ms)
    wait_ms = HOUR_MS if silent_count else GRACE_MS_MIN
    time.compare(wait_ms - 1, Reading("own", NOW_MS), peers, silent_count=silent_count)
    assert time.gap == range(NOW_MS - absence_ms + GRACE_MS_MIN, NOW_MS + 1)
    time.compare(wait_ms, Reading("own", NOW_MS), peers, silent_count=silent_count)
    assert not time.gap


@pytest.mark.parametrize("witness", [Reading("other", NOW_MS), Reading("own", NOW_MS, cluster_offset_ms=NOW_MS)])
def test_a_witness_closes_the_gap(witness):
    time = restarted(12 * HOUR_MS)
    time.compare(0, Reading("own", NOW_MS), [witness])
    assert not time.gap


def test_the_gap_stays_until_a_late_correction_is_accepted():
    time, right_ms = restarted(12 * HOUR_MS), NOW_MS - 12 * HOUR_MS
    for now_ms in (GRACE_MS_MIN - 1, GRACE_MS_MIN):
        assert compare(time, now_ms, right_ms) == NOW_MS
        assert time.gap
    assert compare(time, 2 * HOUR_MS, right_ms) == right_ms
    assert not time.gap


def test_a_clock_that_went_back_during_a_restart_does_not_stamp():
    time = restarted(-12 * HOUR_MS)
    compare(time, 0, NOW_MS)
    assert time.latest_offset_ms(NOW_MS) == NOW_MS + 12 * HOUR_MS


def test_a_doubt_outlasts_the_silence_of_the_machine_with_the_later_clock():
    time = ClusterTime(0, now_ms=0, grace_ms=HOUR_MS)
    compare(time, 0, 0, 12 * HOUR_MS, silent_count=1)
    compare(time, 1_000, 0, silent_count=2)
    assert time.is_in_doubt and time.latest_offset_ms(0) == 12 * HOUR_MS
    compare(time, 2_000, 0, 0, silent_count=1)
    assert not time.is_in_doubt
