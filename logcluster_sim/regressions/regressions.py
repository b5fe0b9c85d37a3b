"""Reads and runs the regression files in this directory.

A regression is a replay file (`report.replay_document`) with three more fields: `was` describes the bug, `fixed_in` is
the subject of the commit that fixed it, and `finding` is the name under which the simulator reported it. The file
contains the fault plan as well as the seed, so it stays valid when the way of drawing plans changes. To add one,
minimize the failure's replay file (`--shrink`), copy it here, name it after the bug, and fill in the three fields.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from logcluster_sim.campaign import Job, Outcome, WorkerPool
from logcluster_sim.report import CLUSTER_KIND, SeedReport

DIRECTORY: Final = Path(__file__).parent


@dataclass(frozen=True, slots=True)
class Regression:
    """A run that once failed and must now pass.

    Args:
        name: the file name without ".json".
        options: keyword arguments of `run.RunOptions` other than seed and plan.
        plan: the plan as JSON, or None to derive it from the seed. Core simulators have no plan.
    """

    name: str
    seed: int
    was: str
    fixed_in: str
    finding: str
    kind: str = CLUSTER_KIND
    options: Mapping[str, Any] = field(default_factory=dict)
    plan: Any = None

    @property
    def job(self) -> Job:
        return Job(kind=self.kind, seed=self.seed, options=self.options, plan=self.plan)


def load_regressions(directory: Path = DIRECTORY) -> list[Regression]:
    """All regressions, by name.

    Raises:
        ValueError: a file is not one.
    """
    return list(_read(sorted(directory.glob("*.json"))))


def _read(paths: list[Path]) -> Iterator[Regression]:
    for path in paths:
        document = json.loads(path.read_text(encoding="utf-8"))
        try:
            if not all(isinstance(document[name], str) and document[name] for name in ("was", "fixed_in", "finding")):
                raise ValueError(f"{path}: the fields was, fixed_in and finding must be non-empty strings")
            if document["options"].get("ablation"):
                raise ValueError(f"{path}: a regression must not have an ablation")
            yield Regression(
                name=path.stem,
                seed=document["seed"],
                was=document["was"],
                fixed_in=document["fixed_in"],
                finding=document["finding"],
                kind=document.get("kind", CLUSTER_KIND),
                options=document["options"],
                plan=document["plan"],
            )
        except (KeyError, TypeError, AttributeError) as error:
            raise ValueError(f"{path} is not a regression file: {error!r}") from error


def run_regressions(
    *,
    directory: Path = DIRECTORY,
    run_one: Callable[[Job], Outcome] | None = None,
) -> list[tuple[Regression, SeedReport]]:
    """Run every regression again; each report must have no findings.

    Args:
        run_one: runs a job; a worker process of its own by default.

    Raises:
        ValueError: a file is not a regression.
    """
    regressions = load_regressions(directory)
    if run_one is not None:
        return [(regression, run_one(regression.job).report()) for regression in regressions]
    with WorkerPool(1) as pool:
        return [(regression, pool.run_one(regression.job).report()) for regression in regressions]
