"""SQS clients under random faults."""

from __future__ import annotations

import pytest
from sizes import sized

from logcluster_sim.run import RunOptions, run_seed

DURATION_MS = 2_500

pytestmark = pytest.mark.timeout(600)


@pytest.mark.parametrize("seed", sized(small=[1], medium=[2], long=range(3, 9)))
def test_sqs_seeds_pass(seed: int) -> None:
    result = run_seed(RunOptions(seed=seed, sqs=True, duration_ms=DURATION_MS))
    assert [str(finding) for finding in result.findings] == []
    assert result.statistics["sqs.delivery.first"] > 10
    assert result.statistics["sqs.poll.woken"] == 4


@pytest.mark.long
def test_an_sqs_seed_always_does_the_same() -> None:
    options = RunOptions(seed=2, sqs=True, duration_ms=DURATION_MS)
    assert run_seed(options).trace_hash == run_seed(options).trace_hash
