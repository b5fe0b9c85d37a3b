"""Whole runs with a second cluster."""

from __future__ import annotations

import pytest

from logcluster_sim.run import RunOptions, RunResult, run_seed
from logcluster_sim.standby.story import Story


def _promotions(result: RunResult) -> list[tuple[object, object]]:
    return [(one.facts["cluster"], one.facts["is_forced"]) for one in result.timeline if one.kind == "promoting"]


@pytest.mark.parametrize(("seed", "is_forced"), [(2, False), pytest.param(19, True, marks=pytest.mark.medium)])
def test_applications_survive_a_switch_and_the_way_back(seed: int, is_forced: bool) -> None:
    result = run_seed(RunOptions(seed=seed, standby=True, brokers=1, duration_ms=2_000))
    assert result.findings == ()
    assert _promotions(result) == [("west", is_forced), ("east", False)]
    assert all(result.statistics[f"{work}.ok"] for work in ("orders", "pairs", "plain", "commit", "settle"))
    assert result.statistics["client.TopicReadOnly"]
    assert ("follow.StandbyDiverged" in result.statistics) == is_forced


@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.parametrize("seed", range(1, 7))
def test_a_standby_of_three_brokers_survives_faults(seed: int) -> None:
    assert run_seed(RunOptions(seed=seed, standby=True)).findings == ()


@pytest.mark.long
@pytest.mark.timeout(900)
def test_the_plan_of_both_clusters_replays_the_same_run() -> None:
    assert Story.draw(3, 3_000).loses_primary
    first = run_seed(RunOptions(seed=3, standby=True, brokers=1, duration_ms=3_000))
    again = run_seed(RunOptions(seed=3, standby=True, brokers=1, duration_ms=3_000, plan=first.plan))
    assert again.trace_hash == first.trace_hash
