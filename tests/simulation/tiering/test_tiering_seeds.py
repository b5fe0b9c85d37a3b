"""Tiered topics under random faults of the nodes and the store."""

from __future__ import annotations

import pytest
from sizes import sized

from logcluster_sim.run import RunOptions, run_seed

DURATION_MS = 2_500

pytestmark = pytest.mark.timeout(600)


@pytest.mark.parametrize("seed", sized(small=[1], medium=[2], long=range(3, 9)))
def test_tiering_seeds_pass(seed: int) -> None:
    result = run_seed(RunOptions(seed=seed, tiering=True, moves=seed > 6, duration_ms=DURATION_MS))
    assert [str(finding) for finding in result.findings] == []
    assert result.statistics["cold_read.fetched"] > 0
    assert result.probes["tiering.local_start.advanced"] > 0


@pytest.mark.long
def test_a_tiering_seed_always_does_the_same() -> None:
    options = RunOptions(seed=2, tiering=True, duration_ms=DURATION_MS)
    assert run_seed(options).trace_hash == run_seed(options).trace_hash
