"""Combines the refusals of one transaction into a record of bounded size."""

from __future__ import annotations

from typing import Final

from logcluster.model.limits import SEQUENCE_MAX
from logcluster.model.transactions import FINAL_REFUSAL, Refusals, RefusedBatch

BATCHES_PER_PARTITION_MAX: Final = 4
"""Later ones extend the first. A partition accepts no gap within a transaction, so its end proves them all."""
BATCHES_MAX: Final = 2_000
"""With the longest topic names, this many still fit into a record of the coordinator."""


def merge_refusals(known: Refusals | None, new: Refusals) -> Refusals:
    """Return refusals that demand everything that either demands."""
    known = known or Refusals()
    if known.is_final or new.is_final:
        return FINAL_REFUSAL
    by_partition: dict[tuple[str, bytes, int], list[RefusedBatch]] = {}
    for batch in (*known.batches, *new.batches):
        _add(by_partition.setdefault(batch[:3], []), batch)
    batches = tuple(batch for batches in by_partition.values() for batch in batches)
    return FINAL_REFUSAL if len(batches) > BATCHES_MAX else Refusals(batches)


def _add(batches: list[RefusedBatch], new: RefusedBatch) -> None:
    for index, batch in enumerate(batches):
        distance = (new.base_sequence - batch.base_sequence) & SEQUENCE_MAX
        has_same_start = not distance and new.base_timestamp_ms == batch.base_timestamp_ms
        if has_same_start or (len(batches) >= BATCHES_PER_PARTITION_MAX and 0 < distance <= SEQUENCE_MAX // 2):
            record_count = min(max(batch.record_count, distance + new.record_count), SEQUENCE_MAX)
            batches[index] = batch._replace(record_count=record_count)
            return
    batches.append(new)
