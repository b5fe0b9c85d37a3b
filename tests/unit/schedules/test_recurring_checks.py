"""The checks of the simulator and the chaos suite notice a missing or repeated occurrence."""

import pytest

from chaos.workloads.recurring_check import problems_of
from logcluster.client.schedules.recurring import RecurringSchedule
from logcluster_sim.workload.recurring import STEADY, Recurrences


def simulated_findings(written_s, fired_count):
    steady = RecurringSchedule(
        name=STEADY,
        cron="* * * * * *",
        timezone="UTC",
        topic="t",
        missed="all",
        next_times_ms=(),
        last_fired_ms=max(written_s) * 1_000,
        fired_count=fired_count,
        problem=None,
        record=None,
    )
    written_ms = [second * 1_000 for second in written_s]
    return {name for name, _ in Recurrences({1_000}, set(), {STEADY: steady}, written_ms).wrong()}


@pytest.mark.parametrize(
    ("written_s", "fired_count", "expected"),
    [
        ([1, 3, 2], 3, set()),
        ([1, 2, 2, 3], 3, {"schedule-twice"}),
        ([1, 3], 2, {"schedule-lost"}),
        ([2, 3], 3, {"schedule-lost"}),
    ],
)
def test_both_require_one_record_for_each_second(written_s, fired_count, expected):
    assert simulated_findings(written_s, fired_count) == expected
    problems = problems_of([second * 1_000 for second in written_s], last_fired_ms=3_000, fired_count=fired_count)
    assert len(list(problems)) == len(expected)


@pytest.mark.parametrize(("count", "expected"), [(160, set()), (100, {"schedule-lost"})])
def test_the_simulator_allows_only_the_gap_that_a_jump_of_the_clock_causes(count, expected):
    assert simulated_findings([1, *range(500, 500 + count)], count + 1) == expected
