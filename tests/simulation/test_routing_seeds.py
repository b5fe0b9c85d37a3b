"""Exchanges and named queues under random faults."""

from __future__ import annotations

import random

import pytest
from sizes import sized

from logcluster_sim.ablations.profiles import draw_profile_plan
from logcluster_sim.faults.kinds import FaultKind
from logcluster_sim.faults.plan import Fault, Plan
from logcluster_sim.run import RunOptions, run_seed

DURATION_MS = 3_000


def passes(options: RunOptions) -> dict[str, int]:
    result = run_seed(options)
    assert result.passed, f"{options}: {[str(finding) for finding in result.findings]}"
    return result.statistics


@pytest.mark.timeout(300)
@pytest.mark.parametrize("seed", sized(small=[1], medium=[2], long=range(3, 9)))
def test_seeds_pass(seed: int) -> None:
    statistics = passes(RunOptions(seed=seed, routing=True, duration_ms=DURATION_MS))
    assert statistics["routing.publish.ok"] > 10
    assert statistics["routing.settle.ack"] > 10
    assert statistics["routing.delay.ok"]
    assert statistics["routing.policy.ok"]
    assert statistics["routing.commit.ok"]


@pytest.mark.medium
@pytest.mark.timeout(300)
def test_a_delay_is_not_judged_while_a_clock_drifts() -> None:
    drift = Fault(0, FaultKind.CLOCK_DRIFT, ("node:0",), {"drift": -0.2}, 2_900)
    plan = Plan(faults=(drift,), duration_ms=DURATION_MS)
    assert passes(RunOptions(seed=1, routing=True, plan=plan, duration_ms=DURATION_MS))["routing.delay.ok"]


@pytest.mark.long
@pytest.mark.timeout(300)
def test_a_message_that_a_full_disk_refuses_is_not_delivered() -> None:
    plan = draw_profile_plan("full-disks", random.Random("111/plan"), brokers=3, duration_ms=8_000)
    passes(RunOptions(seed=111, routing=True, plan=plan))


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.parametrize("seed", range(1, 5))
def test_long_pauses_lose_no_message_and_no_queue(seed: int) -> None:
    plan = draw_profile_plan("long-pauses", random.Random(f"{seed}/plan"), brokers=3, duration_ms=25_000)
    statistics = passes(RunOptions(seed=seed, routing=True, sqs=True, plan=plan, duration_ms=plan.duration_ms))
    assert statistics["routing.stay.ok"]
