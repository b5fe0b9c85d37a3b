"""The definition of a check, and the collector of its findings.

A new family of checks is one new module with a tuple `CHECKS`, listed in checker.py. Each check is a function over the
Index together with the rules that it may report. Invariants: every finding names a declared rule, and every rule
explains its anomaly in one line. Legal behavior is reported as a metric, never as an anomaly.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Any

from logcluster_sim.check.entries import Index


@dataclass(frozen=True, slots=True)
class Anomaly:
    """A violation, with the ordered indexes of the events that show it.

    `offsets` are the offsets involved. Reports print only the records around them.
    """

    name: str
    key: str
    detail: str
    events: tuple[int, ...]
    offsets: tuple[int, ...] = ()


@dataclass(frozen=True, slots=True)
class CheckOptions:
    """The guarantees that a run must meet, and how much to report.

    Attributes:
        drain_required: fail a history without a final drain, because it cannot show the loss of a log's tail.
        compacted_topics: topics whose records may vanish once a newer record has the same key. Absence is not checked.
        tolerated: anomalies that are reported separately and do not fail the run. A run with faults beyond the
            guarantees may lose data, but must not serve wrong data.
        unavailability_max_ms, realtime_lag_max_ms, unstable_max_ms: limits. With None, the value is only measured.
        examples_max: the number of anomalies kept per name and key. Further ones are only counted.
    """

    drain_required: bool = False
    compacted_topics: frozenset[str] = frozenset()
    tolerated: frozenset[str] = frozenset()
    unavailability_max_ms: int | None = None
    realtime_lag_max_ms: int | None = None
    unstable_max_ms: int | None = None
    examples_max: int = 8


@dataclass
class Findings:
    """Collects anomalies (bounded, with exact counts) and metrics."""

    options: CheckOptions
    rules: dict[str, str]
    anomalies: list[Anomaly] = field(default_factory=list)
    counts: dict[str, int] = field(default_factory=dict)
    metrics: dict[str, Any] = field(default_factory=dict)
    _kept: dict[tuple[str, str], int] = field(default_factory=dict)

    def add(self, name: str, key: str, detail: str, events: Iterable[int], offsets: Iterable[int | None] = ()) -> None:
        """Reports an anomaly. Raises KeyError for a name that no check declares."""
        if name not in self.rules:
            raise KeyError(f"no check declares the anomaly {name!r}")
        self.counts[name] = self.counts.get(name, 0) + 1
        kept = self._kept.get((name, key), 0)
        if kept >= self.options.examples_max:
            return
        self._kept[name, key] = kept + 1
        shown = tuple(sorted({offset for offset in offsets if offset is not None}))
        self.anomalies.append(Anomaly(name, key, detail, tuple(sorted(set(events))), shown))


@dataclass(frozen=True, slots=True)
class Check:
    """A function over the index, and the anomalies that it may report, each with its explanation."""

    run: Callable[[Index, Findings], None]
    rules: dict[str, str]
