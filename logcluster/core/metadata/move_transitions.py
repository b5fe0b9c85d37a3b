"""Classifies what a change of a partition did to its move, for events and metrics."""

from __future__ import annotations

from typing import Literal

from logcluster.core.metadata.registrations import PartitionRegistration


def move_transition(
    before: PartitionRegistration, after: PartitionRegistration
) -> Literal["started", "completed", "canceled"] | None:
    """What a change did to a partition's move. A new target counts as a start, and a new throttle as nothing."""
    if after.move is not None:
        return "started" if before.move is None or before.move.target != after.move.target else None
    if before.move is not None and set(after.replicas) == set(before.move.original):
        return "canceled"
    return "completed" if before.move is not None or after.replicas != before.replicas else None
