"""Compares the logs of a partition, to find those that may lead.

A log that is a prefix of another never leads. Where logs diverge, at most one of the branches was committed: the one
whose high watermark is beyond the fork or, if that does not decide, the one with the newest leader epoch (KIP-966,
unclean recovery).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol


class ComparedLog(Protocol):
    """What a comparison needs to know about a log."""

    @property
    def end_offset(self) -> int: ...

    @property
    def high_watermark(self) -> int: ...

    @property
    def leader_epochs(self) -> tuple[tuple[int, int], ...]: ...

    @property
    def leader_epoch(self) -> int: ...


def common_end(one: ComparedLog, other: ComparedLog) -> int:
    """Return the offset below which two logs have the same history."""
    ends, other_ends = _epoch_ends(one), _epoch_ends(other)
    shared = ends.keys() & other_ends.keys()
    if shared:
        return min(ends[max(shared)], other_ends[max(shared)])
    # Retention has removed what they shared, or one of them is empty.
    later_start = max(log.leader_epochs[0][1] if log.leader_epochs else log.end_offset for log in (one, other))
    return min(one.end_offset, other.end_offset, later_start)


def _epoch_ends(log: ComparedLog) -> dict[int, int]:
    """Return the end offset of each epoch that has records in the log."""
    starts = [start for _, start in log.leader_epochs]
    ends = [*starts[1:], log.end_offset]
    return {epoch: end for (epoch, start), end in zip(log.leader_epochs, ends, strict=False) if start < end}


def best_copies(logs: Mapping[int, ComparedLog]) -> tuple[int, ...]:
    """Return the brokers that have the best log. Their logs are identical; `logs` must not be empty."""
    longest = [log for log in logs.values() if not any(_is_shorter_prefix(log, other) for other in logs.values())]

    def rank(log: ComparedLog) -> tuple[int, int, int]:
        forks = (common_end(log, other) for other in longest)
        contradictions = sum(
            log.high_watermark <= fork < other.high_watermark for fork, other in zip(forks, longest, strict=True)
        )
        return -contradictions, log.leader_epoch, log.end_offset

    best = max(longest, key=rank)
    return tuple(
        broker_id for broker_id, log in logs.items() if common_end(log, best) == log.end_offset == best.end_offset
    )


def _is_shorter_prefix(log: ComparedLog, other: ComparedLog) -> bool:
    return common_end(log, other) == log.end_offset < other.end_offset
