"""The definition of an ablation: a safeguard, and the findings that must result without it."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Ablation:
    """A safeguard that can be disabled for a run in this interpreter.

    Args:
        name: the name of its marks in the source, in kebab case.
        safeguard: what the product normally does, in one sentence.
        promise: the number of the guarantee in docs/promises.md that the safeguard serves.
        source: the proposal, paper or bug report that motivates it.
        expected: names of anomalies and invariants. At least one must be found; other findings do not count.
        profile: the preset of faults and workload under which the safeguard matters, or None if any will do.
        dormant: why only a scenario detects this ablation, or None if seeded runs must catch it.
    """

    name: str
    safeguard: str
    promise: str
    source: str
    expected: frozenset[str]
    profile: str | None = None
    dormant: str | None = None
