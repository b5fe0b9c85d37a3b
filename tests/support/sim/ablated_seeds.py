"""Shows that a workload notices the loss of a safeguard, in a seed that passes with it."""

from __future__ import annotations

from dataclasses import replace

import pytest

from logcluster_sim import ablations
from logcluster_sim.ablations.known_seeds import KNOWN_SEEDS
from logcluster_sim.run import RunOptions, run_seed

SEEDS_MAX = 40
"""A change of the product changes what a seed does, so the search continues after the seed that is known to work."""


def proves_in_seeds(name: str, *, workload: str) -> None:
    known = KNOWN_SEEDS[name]
    options = RunOptions(**known._asdict(), **{workload: True})
    for seed in range(known.seed, known.seed + SEEDS_MAX):
        ablated = run_seed(replace(options, seed=seed, ablation=name))
        if {finding.name for finding in ablated.findings} & ablations.ABLATIONS[name].expected:
            assert run_seed(replace(options, seed=seed, plan=ablated.plan)).findings == ()
            return
    pytest.fail(f"no seed notices that {name} is off")
