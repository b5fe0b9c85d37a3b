"""The longest time without an acknowledgement while a fault lasts, for each client and partition.

Unlike a gap, a pause needs no pending request, because the worker of a stalled queue has nothing to settle. It is
therefore meaningful only if each client uses its partitions steadily. Clients are measured separately, so that one with
small records or short timeouts cannot hide the stall of another.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Literal

from chaos.report.cluster import Fault
from chaos.report.operations import Operation

Activity = Literal["write", "queue"]


@dataclass(frozen=True, slots=True)
class Pause:
    """The longest pause of one client on one partition."""

    client: str
    activity: Activity
    partition: str
    length_ms: int


def find_pauses(operations: Iterable[Operation], faults: Sequence[Fault], end_ns: int) -> list[Pause]:
    """Return the pauses, longest first. Probes are left out, because their interval would add up to a second."""
    spans = [(fault.begin_ns, fault.end_ns or end_ns) for fault in faults if fault.status == "done"]
    if not spans:
        return []
    acknowledged: dict[tuple[str, Activity, str], list[int]] = {}
    for operation in operations:
        if operation.is_weak or operation.is_probe:
            continue
        activity: Activity = "queue" if operation.settled else "write"
        for partition in operation.settled or operation.keys:
            times_ns = acknowledged.setdefault((operation.client, activity, partition), [])
            if operation.outcome == "ok":
                times_ns.append(operation.end_ns)
    pauses = [
        Pause(*stream, max(_longest_ms(times_ns, *span) for span in spans))
        for stream, times_ns in sorted(acknowledged.items())
    ]
    return sorted(pauses, key=lambda pause: -pause.length_ms)


def _longest_ms(times_ns: Iterable[int], begin_ns: int, end_ns: int) -> int:
    moments = [begin_ns, *sorted(t_ns for t_ns in times_ns if begin_ns < t_ns < end_ns), end_ns]
    return max(later - earlier for earlier, later in pairwise(moments)) // 1_000_000
