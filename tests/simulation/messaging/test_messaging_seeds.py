"""Clients of MessagingService under random faults. These seeds draw members, workers and both pipelines."""

from __future__ import annotations

import pytest
from sizes import sized

from logcluster_sim.run import RunOptions, run_seed

DURATION_MS = 2_500

pytestmark = pytest.mark.timeout(600)


@pytest.mark.parametrize("seed", sized(small=[72], medium=[9], long=[28, 31, 54, 84]))
def test_messaging_seeds_pass(seed: int) -> None:
    result = run_seed(RunOptions(seed=seed, messaging=True, duration_ms=DURATION_MS))
    assert [str(finding) for finding in result.findings] == []
    for name in (
        "sent.Sender",
        "sent.BatchSender",
        "settled.acknowledge",
        "app-stream-pipeline.committed",
        "app-queue-pipeline.committed",
    ):
        assert result.statistics[f"messaging.{name}"]


@pytest.mark.long
def test_a_seed_with_users_always_does_the_same() -> None:
    options = RunOptions(seed=54, messaging=True, duration_ms=DURATION_MS)
    first = run_seed(options)
    assert any("app-guest" in line for line in first.derived)
    assert first.statistics["messaging.tenant.locked"] and first.statistics["messaging.tenant.served"]
    assert first.trace_hash == run_seed(options).trace_hash
