"""Proves that a safeguard is needed: disables it and runs seeds until an expected finding appears.

An ablation is caught by the lowest seed that produces one of its expected findings. Other findings are counted
separately. Workers finish in any order, so a catch counts only when all lower seeds have finished. The number of seeds
needed is therefore independent of the number of workers. Sources: simloop's ablation tests, and etcd's scripts that
reproduce its old bugs.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from logcluster_sim.ablations.known_seeds import KNOWN_SEEDS
from logcluster_sim.campaign import Job, Outcome
from logcluster_sim.report import CLUSTER_KIND
from logcluster_sim.scenarios import SCENARIOS


@dataclass(frozen=True, slots=True)
class Target:
    """An ablation to catch: its name, the safeguard that it disables, and the findings that count as a catch.

    Args:
        first_seed: where this search begins, if not where the others do.
        scenario: a scenario to run instead of seeds. It must pass with the safeguard.
    """

    name: str
    safeguard: str
    expected: tuple[str, ...]
    kind: str = CLUSTER_KIND
    options: Mapping[str, Any] = field(default_factory=dict)
    first_seed: int | None = None
    scenario: str | None = None


def with_known_catch(target: Target) -> Target:
    """Return the target with the scenario that catches it, or else with the seed that caught it last."""
    for scenario in SCENARIOS.values():
        if scenario.ablation == target.name:
            return replace(target, kind="scenario", scenario=scenario.name, expected=tuple(sorted(scenario.expected)))
    if (known := KNOWN_SEEDS.get(target.name)) is None:
        return target
    return replace(target, first_seed=known.seed, options={"duration_ms": known.duration_ms, "brokers": known.brokers})


@dataclass(slots=True)
class Search:
    """The progress of the search for one ablation."""

    target: Target
    next_seed: int
    seeds_end: int
    seeds_first: int
    running: set[int] = field(default_factory=set)
    caught_by: dict[int, list[str]] = field(default_factory=dict)
    """Expected findings by seed; the smallest seed counts."""
    others: Counter[str] = field(default_factory=Counter)
    _walls_ms: list[tuple[int, int]] = field(default_factory=list)

    @property
    def seed(self) -> int | None:
        """The seed that caught it."""
        return min(self.caught_by, default=None)

    @property
    def seeds_needed(self) -> int | None:
        return None if self.seed is None else self.seed - self.seeds_first + 1

    @property
    def is_decided(self) -> bool:
        """Caught with no smaller seed still running, or out of seeds."""
        if self.seed is not None:
            return all(seed > self.seed for seed in self.running)
        return self.next_seed >= self.seeds_end and not self.running

    @property
    def wall_ms(self) -> int:
        """Wall time of the seeds that were needed, one after another."""
        return sum(wall_ms for seed, wall_ms in self._walls_ms if self.seed is None or seed <= self.seed)

    @property
    def found_as(self) -> list[str]:
        """Expected findings of the catching seed."""
        return [] if self.seed is None else self.caught_by[self.seed]

    def record(self, seed: int, findings: Sequence[str], wall_ms: int) -> None:
        """A seed ended."""
        self.running.discard(seed)
        self._walls_ms.append((seed, wall_ms))
        expected = [name for name in findings if name in self.target.expected]
        if expected:
            self.caught_by[seed] = expected
        self.others.update(name for name in findings if name not in self.target.expected)

    def to_json(self) -> dict[str, Any]:
        """A row of the table."""
        return {
            "ablation": self.target.name,
            "safeguard": self.target.safeguard,
            "expected": list(self.target.expected),
            "found_as": self.found_as,
            "seeds_needed": self.seeds_needed,
            "seeds_tried": len(self._walls_ms),
            "seconds": round(self.wall_ms / 1000, 1),
            "caught": self.seed is not None,
            "seed": self.seed,
            "scenario": self.target.scenario,
            "other_findings": dict(sorted(self.others.items())),
        }


class AblationSearch:
    """A job source that runs the searches for several ablations in order."""

    def __init__(self, targets: Sequence[Target], *, seeds_first: int, seeds_max: int) -> None:
        self.searches: list[Search] = []
        for target in targets:
            first = seeds_first if target.first_seed is None else target.first_seed
            self.searches.append(Search(target, first, first + (1 if target.scenario else seeds_max), first))
        self._by_name = {search.target.name: search for search in self.searches}

    def next_job(self) -> Job | None:
        for search in self.searches:
            if search.seed is None and search.next_seed < search.seeds_end:
                seed = search.next_seed
                search.next_seed += 1
                search.running.add(seed)
                options = {**search.target.options, "ablation": search.target.name}
                return Job(kind=search.target.kind, seed=seed, name=search.target.scenario or "", options=options)
        return None

    def on_outcome(self, outcome: Outcome) -> None:
        self._by_name[outcome.job.options["ablation"]].record(outcome.job.seed, _findings(outcome), outcome.wall_ms)

    @property
    def decided(self) -> int:
        """How many ablations are caught or given up."""
        return sum(search.is_decided for search in self.searches)

    def describe(self) -> str:
        """Where it is, for a progress line."""
        for search in self.searches:
            if not search.is_decided:
                return f"{search.target.name}, seed {search.next_seed - 1}"
        return ""

    @property
    def all_caught(self) -> bool:
        return all(search.seed is not None for search in self.searches)


def _findings(outcome: Outcome) -> Sequence[str]:
    if outcome.job.kind != "scenario" or outcome.value is None:
        return outcome.report().finding_names
    if outcome.value["with_safeguard"]:
        return ["fails-with-safeguard"]
    return list(dict.fromkeys(finding["name"] for finding in outcome.value["without_safeguard"]))


def markdown_table(rows: Sequence[Mapping[str, Any]]) -> str:
    """The rows of the searches as a table in Markdown."""
    lines = ["| ablation | disabled safeguard | detected as | seeds needed |", "|---|---|---|---|"]
    for row in rows:
        cells = [
            f"`{row['ablation']}`",
            str(row["safeguard"]).replace("|", "\\|"),
            ", ".join(row["found_as"]) or "**not caught**",
            "-" if row["seeds_needed"] is None else str(row["seeds_needed"]),
        ]
        lines.append(f"| {' | '.join(cells)} |")
    return "\n".join(lines) + "\n"
