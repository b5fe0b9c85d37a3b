"""Chooses among eligible leader replicas when recovery has truncated a torn write from some of their logs (ADR 58).

Corruption of the newest records looks like a torn write, so a torn log may lack committed records. An intact eligible
replica is therefore preferred. If all are torn, the longest is elected: eligible logs agree below the high watermark,
so if any of them has all committed records, the longest does too.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping, Sequence, Set
from dataclasses import dataclass
from typing import Final

from logcluster.core.controller.state import PartitionKey
from logcluster.model.probes import probe


@dataclass(frozen=True, slots=True)
class _Report:
    end_offsets: Mapping[PartitionKey, int]
    deadlines_ms: Mapping[PartitionKey, int]
    """Only of the partitions without a leader."""
    overdue: Set[PartitionKey]


_NO_REPORT: Final = _Report({}, {}, frozenset())


class TornLogs:
    """The torn logs that brokers have reported to the active controller.

    Args:
        unheard: the brokers that have not sent a heartbeat to this controller. Any of their logs may be torn.
        wait_ms: how long a torn log of a leaderless partition waits for the other eligible replicas.
    """

    def __init__(self, unheard: Iterable[int] = (), *, wait_ms: int = 0) -> None:
        self._unheard = set(unheard)
        self._wait_ms = wait_ms
        self._reports: dict[int, _Report] = {}

    def note(
        self,
        broker_id: int,
        end_offsets: Mapping[PartitionKey, int],
        *,
        leaderless: Container[PartitionKey],
        now_ms: int,
    ) -> bool:
        """Record the torn logs in a heartbeat. Returns whether a delayed election may now be possible."""
        is_first = broker_id in self._unheard
        self._unheard.discard(broker_id)
        before = self._reports.pop(broker_id, _NO_REPORT)
        if not end_offsets:
            return is_first or before is not _NO_REPORT
        deadlines_ms = {
            key: before.deadlines_ms.get(key, now_ms + self._wait_ms) for key in end_offsets if key in leaderless
        }
        overdue = {key for key, deadline_ms in deadlines_ms.items() if now_ms >= deadline_ms}
        self._reports[broker_id] = _Report(end_offsets, deadlines_ms, overdue)
        return before.overdue != overdue or before.end_offsets.keys() != end_offsets.keys()

    def forget(self, broker_id: int) -> None:
        """Drop the report of a process that has been replaced or unregistered."""
        self._reports.pop(broker_id, None)

    def concerns(self, key: PartitionKey) -> bool:
        """Whether any replica of the partition is torn."""
        return bool(self._reports) and any(key in report.end_offsets for report in self._reports.values())

    def choose(self, key: PartitionKey, eligible: Sequence[int], active: Set[int], *, may_wait: bool) -> int | None:
        """Return the eligible replica that should lead, or None if none is active or the election must wait."""
        candidates = [member for member in eligible if member in active]
        if not candidates:
            return None
        ends = {
            member: report.end_offsets[key]
            for member in eligible
            if (report := self._reports.get(member)) is not None and key in report.end_offsets
        }
        for member in candidates:
            if member not in ends and member not in self._unheard:
                return member
        longest = max(candidates, key=lambda member: ends.get(member, -1))
        if not may_wait or len(eligible) == 1:
            return longest
        if len(ends) == len(eligible) and ends[longest] == max(ends.values()):
            return longest
        if key in self._reports.get(longest, _NO_REPORT).overdue:
            return longest
        probe("controller.election.torn_log_waits")
        return None
