"""Marks the place in each log at which a topic gained partitions, and its keys therefore moved (P7).

The controller begins a new leader epoch in every former partition, in the entry that adds the new ones. Each log
remembers where its epochs start, so this boundary is replicated like the records. Leaders refuse batches that were
partitioned for the other side of it, and ordered queues cross it together.

A restored topic or a standby has its own leader epochs, so a setting gives it its source's boundaries as offsets.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple, TypeAlias

Expansion: TypeAlias = tuple[int, ...]
"""The first leader epoch after the change, of each former partition. Its length is the former partition count."""

MARKED_PARTITIONS_MAX: Final = 1_000
"""A larger topic gets no boundary, because so many new leaderships in one entry would stall the brokers."""
COPIED_BOUNDARIES_KEY: Final = "copied.boundaries"
_OFFSETS: Final = r"[0-9]{1,18}(,[0-9]{1,18})*"


class Boundary(NamedTuple):
    """Where the records after a change begin, in each former partition: offsets if copied, or else leader epochs."""

    positions: tuple[int, ...]
    is_copied: bool


def checked_copied_boundaries(text: str) -> str:
    if text and not re.fullmatch(f"{_OFFSETS}(;{_OFFSETS})*", text):
        raise ValueError("must be lists of offsets, with commas within a list and semicolons between them")
    return text


def copied_boundaries(text: str) -> list[tuple[int, ...]]:
    return [tuple(map(int, offsets.split(","))) for offsets in text.split(";") if offsets]


def format_boundaries(boundaries: Iterable[Sequence[int]]) -> str:
    """Reverse `copied_boundaries`. Of several with the same partition count, the last one counts."""
    by_count = {len(offsets): offsets for offsets in boundaries}
    return ";".join(",".join(map(str, offsets)) for _, offsets in sorted(by_count.items()))


def boundaries_of(expansions: Sequence[Expansion], copied: str, partition_count: int) -> list[Boundary]:
    """Return a topic's boundaries, oldest first. A topic that has become a standby again may know one in both ways."""
    by_count = {len(offsets): Boundary(offsets, is_copied=True) for offsets in copied_boundaries(copied)}
    by_count |= {len(epochs): Boundary(epochs, is_copied=False) for epochs in expansions}
    return [boundary for count, boundary in sorted(by_count.items()) if count < partition_count]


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
