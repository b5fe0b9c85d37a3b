"""Marks the place in each log at which a topic gained partitions, and its keys therefore moved (P7).

The controller begins a new leader epoch in every former partition, in the entry that adds the new ones. Each log
remembers where its epochs start, so this boundary is replicated like the records. Leaders refuse batches that were
partitioned for the other side of it, and ordered queues cross it together.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, TypeAlias

Expansion: TypeAlias = tuple[int, ...]
"""The first leader epoch after the change, of each former partition. Its length is the former partition count."""

MARKED_PARTITIONS_MAX: Final = 1_000
"""A larger topic gets no boundary, because so many new leaderships in one entry would stall the brokers."""


def is_outdated(expansions: Sequence[Expansion], partition: int, leader_epoch: int, partition_count: int) -> bool:
    """Whether a partition in this leader epoch is behind a boundary at which the topic outgrew `partition_count`."""
    return any(
        len(expansion) >= partition_count and partition < len(expansion) and leader_epoch >= expansion[partition]
        for expansion in expansions
    )


def count_after(expansions: Sequence[Expansion], former_count: int, current_count: int) -> int | None:
    """Return the count that followed `former_count`, or None unless every broker gets the same result at any time."""
    count = next((len(expansion) for expansion in expansions if len(expansion) > former_count), current_count)
    return count if former_count < count <= MARKED_PARTITIONS_MAX else None
