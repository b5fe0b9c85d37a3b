"""Whole clusters under seeds, with clients of Apache Kafka in every run; the other seeds have them now and then.

A failing seed is looked into with `logcluster sim run --kafka --seed N --shrink`.
"""

from __future__ import annotations

import pytest
from sizes import sized

from logcluster_sim.run import RunOptions, run_seed

SEEDS = sized(small=[1], medium=range(2, 5))
DURATION_MS = 5_000


@pytest.mark.timeout(300)
@pytest.mark.parametrize("seed", SEEDS)
def test_seeds_with_clients_of_kafka_pass(seed: int) -> None:
    result = run_seed(RunOptions(seed=seed, kafka=True, duration_ms=DURATION_MS))
    again = f"logcluster sim run --kafka --seed {seed} --duration-ms {DURATION_MS}"
    assert result.passed, f"{again}: {[str(finding) for finding in result.findings]}"
    written = [event for event in result.history if event.client.startswith("kafka-producer") and event.type == "ok"]
    assert written, f"{again}: nothing was written over Kafka's protocol"
