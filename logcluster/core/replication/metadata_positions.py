"""Decides whether a broker's metadata is recent enough to show that no other broker has led its partition (P3).

Each position must have been requested after the request in question arrived. Either kind of proof is sufficient, so
neither a failed follower nor a missing controller prevents one. No clock is involved.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from typing import NamedTuple


class MetadataPosition(NamedTuple):
    """A node's progress in the metadata log."""

    applied_offset: int | None = None
    """The offset that its broker has applied. None before it registers: an earlier process may have known more."""
    log_offset: int | None = None
    """The offset of the last entry in its Raft log, committed or not. None if the node is not a voter."""
    voters: frozenset[int] = frozenset()
    """The voters according to that log."""


def covers_all_commits(applied_offset: int, positions: Iterable[MetadataPosition]) -> bool:
    """Whether a majority of the voters has nothing newer. Every committed election would be in one of their logs."""
    counts = Counter(one.voters for one in positions if one.log_offset is not None and one.log_offset <= applied_offset)
    return any(2 * count > len(voters) for voters, count in counts.items())


def possible_successors(
    applied_offset: int, electable: Iterable[int], positions: Mapping[int, MetadataPosition]
) -> list[int]:
    """The electable followers that may have learned of their election."""
    offsets = {broker_id: positions.get(broker_id, MetadataPosition()).applied_offset for broker_id in electable}
    return [broker_id for broker_id, offset in offsets.items() if offset is None or offset > applied_offset]
