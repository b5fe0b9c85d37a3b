"""The definition of an ablation: a safeguard, how to disable it, and the findings that must result."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Ablation:
    """A safeguard that can be disabled for a run in this interpreter.

    Args:
        name: the name, in kebab case.
        safeguard: what the product normally does, in one sentence.
        promise: the number of the guarantee in docs/promises.md that the safeguard serves.
        source: the proposal, paper or bug report that motivates it.
        expected: names of anomalies and invariants. At least one must be found; other findings do not count.
        profile: the preset of faults and workload under which the safeguard matters, or None if any will do.
        patch: returns a context manager within which the safeguard is disabled.
        dormant: why the simulator cannot detect this ablation, or None if it must be caught.
    """

    name: str
    safeguard: str
    promise: str
    source: str
    expected: frozenset[str]
    profile: str | None = None
    patch: Callable[[], AbstractContextManager[None]]
    dormant: str | None = None
