"""Enumerates the cases (every fault for every role in every layout, up to symmetry), and defines their result."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from itertools import combinations, permutations
from typing import Final, NamedTuple

from logcluster_sim.findings import Finding
from logcluster_sim.lasting.faults import FAULTS

VOTERS: Final = 3
LAYOUTS: Final[Mapping[str, int]] = {"three": 3, "five": 5, "dedicated": 6}
"""The number of nodes. In `dedicated`, the voters are not brokers."""


class Case(NamedTuple):
    """One fault in one place.

    Attributes:
        roles: of the faulty node, or of a link's source and target: "controller" (the active one), "voter" (another
            one) or "broker" (one that does not vote).
    """

    layout: str
    fault: str
    roles: tuple[str, ...]

    def __str__(self) -> str:
        return f"{self.layout}/{self.fault}/{'-'.join(self.roles) or 'all'}"


@dataclass(slots=True)
class Result:
    """The result of a case, which passed if it has no findings.

    Attributes:
        gaps_ms: the longest time without progress during the fault, by kind of client.
        faulty: the nodes that had the case's roles.
        fenced: the broker of each fencing, in order.
        trace: the logs and the timeline, if they were requested.
    """

    case: str
    seed: int
    findings: list[Finding] = field(default_factory=list)
    gaps_ms: dict[str, int] = field(default_factory=dict)
    faulty: list[int] = field(default_factory=list)
    fenced: list[int] = field(default_factory=list)
    controller_changes: int = 0
    trace_hash: str = ""
    trace: list[str] = field(default_factory=list)


def _cases() -> Iterator[Case]:
    for layout, nodes in LAYOUTS.items():
        roles = ["controller", *["voter"] * (VOTERS - 1), *["broker"] * (nodes - VOTERS)]
        for name, fault in FAULTS.items():
            count = {"cluster": 0, "node": 1, "link": 2}[fault.scope]
            for chosen in combinations(roles, count) if fault.direction == "both" else permutations(roles, count):
                yield Case(layout, name, chosen)


CASES: Final[Mapping[str, Case]] = {str(case): case for case in _cases()}
