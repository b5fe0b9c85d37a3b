"""A backup beside AMQP, MQTT and SQS clients under random faults, and its restore."""

from __future__ import annotations

import pytest
from sizes import sized

from logcluster_sim.run import RunOptions, run_seed

DURATION_MS = 3_000

pytestmark = pytest.mark.timeout(600)


@pytest.mark.parametrize("seed", sized(small=[], medium=[2], long=range(3, 7)))
def test_backup_seeds_pass(seed: int) -> None:
    result = run_seed(RunOptions(seed=seed, backup=True, duration_ms=DURATION_MS))
    assert [str(finding) for finding in result.findings] == []
    assert all(result.statistics[f"backup.owed.{protocol}"] for protocol in ("amqp", "mqtt", "sqs"))


@pytest.mark.long
def test_a_backup_seed_always_does_the_same() -> None:
    options = RunOptions(seed=2, backup=True, duration_ms=DURATION_MS)
    assert run_seed(options).trace_hash == run_seed(options).trace_hash
