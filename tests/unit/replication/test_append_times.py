"""The periods of a log never place an append earlier than it was, and stay few."""

import random

import pytest

from logcluster.core.replication.append_times import PERIOD_MS, PERIODS_MAX, AppendTimes

START_MS = 1_790_000_000_000
DAY_MS = 86_400_000


@pytest.mark.parametrize("pause_ms_max", [100, 2_000, 60_000, DAY_MS // 10])
def test_merged_periods_are_late_by_a_few_percent_of_their_age(pause_ms_max):
    rng, times, appended, now_ms = random.Random(1), AppendTimes(), [], START_MS
    for offset in range(20_000):
        now_ms += rng.randrange(pause_ms_max)
        times.note(offset, offset + 1, now_ms)
        appended.append(now_ms)
        assert len(times) <= PERIODS_MAX
    for offset, time_ms in enumerate(appended):
        assert times.earliest_ms(offset) <= time_ms
        assert 0 <= times.latest_ms(offset, offset + 1, now_ms) - time_ms <= PERIOD_MS + (now_ms - time_ms) // 40


def test_a_clock_that_jumps_about_leaves_few_periods():
    rng, times = random.Random(1), AppendTimes()
    for offset in range(5_000):
        times.note(offset, offset + 1, rng.randrange(2 * START_MS))
    assert len(times) <= PERIODS_MAX


def test_a_time_in_the_future_gives_way_to_the_next_credible_one():
    times = AppendTimes()
    times.note(0, 5, START_MS + 1000 * DAY_MS)
    assert times.latest_ms(0, 5, START_MS) == START_MS
    times.complete(5, START_MS + 1)
    assert times.latest_ms(0, 5, START_MS + DAY_MS) == START_MS + 1


def test_a_clock_that_is_behind_does_not_age_earlier_records():
    times = AppendTimes()
    times.note(0, 5, START_MS)
    times.note(5, 6, START_MS - 1000 * DAY_MS)
    assert times.latest_ms(0, 6, START_MS + 1) == START_MS


def test_adopted_times_hold_only_for_the_leaders_records():
    leader, follower = AppendTimes([5, 100, 100, 9, 900, 900]), AppendTimes()
    follower.adopt(0, leader.between(0, 9))
    follower.note(0, 7, START_MS)
    assert [follower.latest_ms(0, end, START_MS) for end in (5, 7)] == [100, 900]
    follower.complete(7, START_MS)
    follower.note(7, 9, START_MS)
    assert [follower.latest_ms(0, end, START_MS) for end in (7, 9)] == [900, START_MS]


def test_a_follower_that_only_adopts_times_keeps_a_bounded_number():
    leader, follower = AppendTimes(), AppendTimes()
    for offset in range(3 * PERIODS_MAX):
        leader.note(offset, offset + 1, offset * 1_000)
        follower.adopt(offset, leader.between(offset, offset + 1))
    assert len(follower) <= PERIODS_MAX
    now_ms = 3 * PERIODS_MAX * 1_000
    assert all(follower.latest_ms(offset, offset + 1, now_ms) >= offset * 1_000 for offset in range(3 * PERIODS_MAX))


def test_the_end_as_of_a_time_is_never_after_a_later_record():
    times = AppendTimes([2, 90_000, 90_000, 5, 1_000, 1_400, 9, 2_000, 2_000])  # the first is from a wrong clock
    assert [times.end_as_of(time_ms) for time_ms in (999, 1_200, 1_400, 1_999, 2_000)] == [0, 0, 5, 5, 9]
