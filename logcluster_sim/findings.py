"""The findings of a simulated run: one type for invariants, history checks, liveness limits and crashes."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

Source = Literal["invariant", "history", "liveness", "crash"]


@dataclass(frozen=True, slots=True)
class Finding:
    """A violation detected in a run.

    Args:
        name: the rule, in kebab case. For an invariant, a key of `logcluster_sim.invariants.INVARIANTS`.
        detail: one line with the node, partition and offsets involved.
        at_ms: virtual milliseconds since the start of the run.
        source: the kind of check that detected it.
    """

    name: str
    detail: str
    at_ms: int
    source: Source

    def __str__(self) -> str:
        return f"{self.at_ms} ms: {self.source} {self.name}: {self.detail}"
