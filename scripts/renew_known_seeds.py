"""Finds the next seed that catches each ablation, and writes it into `known_seeds.py`.

Usage: scripts/renew-known-seeds PREFIX...
"""

from __future__ import annotations

import re
import sys
from pathlib import Path

from logcluster_sim.ablations import ABLATIONS, known_seeds
from logcluster_sim.run import RunOptions, run_seed

SEEDS_MAX = 200


def renew(name: str) -> bool:
    known, path = known_seeds.KNOWN_SEEDS[name], Path(known_seeds.__file__)
    for seed in range(known.seed, known.seed + SEEDS_MAX):
        result = run_seed(RunOptions(**known._replace(seed=seed)._asdict(), ablation=name))
        if {finding.name for finding in result.findings} & ABLATIONS[name].expected:
            source = path.read_text(encoding="utf-8")
            path.write_text(re.sub(rf'(?<="{name}": KnownSeed\()[\d_]+', str(seed), source), encoding="utf-8")
            print(f"{name}: seed {seed}", flush=True)
            return True
    print(f"{name}: not caught in {SEEDS_MAX} seeds", flush=True)
    return False


if __name__ == "__main__":
    names = [name for name in known_seeds.KNOWN_SEEDS if name.startswith(tuple(sys.argv[1:]))]
    if not names:
        sys.exit(__doc__)
    missed = [name for name in names if not renew(name)]
    sys.exit(1 if missed else 0)
