"""Collects the reports of all nodes, and turns them into symptoms.

A node that nobody reaches is down, which fencing handles. A failing link is therefore a symptom only if its target has
been seen running since the link began to fail.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

ROUND_MS: Final = 1_000
"""How often a node probes each peer."""
LATE_MS: Final = 500
"""A probe or a sync that has been pending for this long is reported."""
FRESH_MS: Final = 2 * ROUND_MS + LATE_MS
"""How long a report counts."""
HEARSAY_MS: Final = ROUND_MS + LATE_MS
"""A peer that a report lists as reached has responded at most this long before."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeReport:
    """What a node has observed.

    Attributes:
        reached: the peers that respond to its probes.
        failing_ms: for how long each of the other peers has not responded.
        disk_slow_ms: for how long its syncs have been slow; 0 if they are not.
        has_controller: it is an unfenced broker whose heartbeats are answered.
    """

    reached: Collection[int] = ()
    failing_ms: Mapping[int, int] = field(default_factory=dict)
    disk_slow_ms: int = 0
    has_controller: bool = False


class Symptom(NamedTuple):
    """`source` cannot reach `target`. If they are the same node, its disk is slow.

    Attributes:
        is_lasting: it is old enough to act on. Younger symptoms only help to tell which node is at fault.
    """

    source: int
    target: int
    age_ms: int = 0
    is_lasting: bool = True

    @property
    def is_disk(self) -> bool:
        return self.source == self.target

    def involves(self, node_id: int) -> bool:
        return node_id in (self.source, self.target)


class Evidence:
    """The latest report of each node, including this one.

    Attributes:
        symptoms: as of the last `update`.
    """

    def __init__(self) -> None:
        self.symptoms: tuple[Symptom, ...] = ()
        self._reports: dict[int, tuple[int, NodeReport]] = {}
        self._lasting_from_ms: dict[tuple[int, int], int] = {}

    def add(self, node_id: int, report: NodeReport, *, now_ms: int) -> None:
        self._reports[node_id] = (now_ms, report)

    def report_of(self, node_id: int, *, since_ms: int) -> NodeReport | None:
        """The node's latest report, unless it arrived before `since_ms`."""
        received_ms, report = self._reports.get(node_id, (since_ms, None))
        return report if received_ms >= since_ms else None

    def has_complaints(self) -> bool:
        """Whether `update` has anything to look at."""
        return bool(self.symptoms) or any(one.failing_ms or one.disk_slow_ms for _, one in self._reports.values())

    def is_running(self, node_id: int) -> bool:
        """Whether this node or another one has just heard from it."""
        return self._seen_ms(node_id) is not None

    def update(self, *, now_ms: int, timeout_ms: int) -> None:
        """Drop outdated reports, and recompute `symptoms`. They count as lasting after `timeout_ms`."""
        self._reports = {node_id: one for node_id, one in self._reports.items() if now_ms - one[0] <= FRESH_MS}
        known, self._lasting_from_ms = self._lasting_from_ms, {}
        symptoms = []
        for source, target, age_ms in self._complaints():
            # A link that is old when it first counts leads to a node that has just returned. Reconnecting takes time.
            wait_ms = 2 * timeout_ms if age_ms > timeout_ms + HEARSAY_MS else HEARSAY_MS
            from_ms = self._lasting_from_ms[source, target] = known.get((source, target), now_ms + wait_ms)
            received_ms, _ = self._reports[source]
            symptoms.append(Symptom(source, target, age_ms, received_ms >= from_ms and age_ms >= timeout_ms))
        self.symptoms = tuple(sorted(symptoms))

    def _complaints(self) -> Iterator[tuple[int, int, int]]:
        targets = {target for _, report in self._reports.values() for target in report.failing_ms}
        seen = {target: self._seen_ms(target) for target in targets}
        for source, (received_ms, report) in self._reports.items():
            if report.disk_slow_ms:
                yield source, source, report.disk_slow_ms
            for target, age_ms in report.failing_ms.items():
                if (seen_ms := seen[target]) is not None and seen_ms > received_ms - age_ms:
                    yield source, target, age_ms

    def _seen_ms(self, node_id: int) -> int | None:
        """The latest time at which the node is known to have run."""
        times = (
            received_ms if source == node_id else received_ms - HEARSAY_MS
            for source, (received_ms, report) in self._reports.items()
            if source == node_id or node_id in report.reached
        )
        return max(times, default=None)
