"""Keeps a passing refusal from turning into `OUT_OF_ORDER_SEQUENCE_NUMBER` for the batches in flight behind it.

librdkafka answers that error with a new epoch, even if an earlier batch, of any partition, has an unknown outcome. It
then sends that batch with new numbers, and the batch is stored twice.
"""

from __future__ import annotations

from collections.abc import Hashable
from typing import Final

from logcluster.api.kafka.errors import RETRIED_BY_PRODUCERS
from logcluster.model.errors import NotEnoughReplicas, OutOfOrderSequenceNumber
from logcluster.model.limits import PRODUCER_BATCHES_REMEMBERED

PARTITIONS_MAX: Final = 10_000


class SequenceGaps:
    """The partitions for which one connection may have batches in flight behind a refused one."""

    __slots__ = ("_behind_counts",)

    def __init__(self) -> None:
        self._behind_counts: dict[int, int] = {}
        """By the hash of the partition, because a refused name can be long."""

    def code_for(self, partition: Hashable, code: int) -> int:
        """Return the code to send instead of a batch's error code. Call it in the order of the partition's errors."""
        counts, key = self._behind_counts, hash(partition)
        if code in RETRIED_BY_PRODUCERS:
            counts.pop(key, None)
            counts[key] = PRODUCER_BATCHES_REMEMBERED - 1
            if len(counts) > PARTITIONS_MAX:
                del counts[next(iter(counts))]
        elif code == OutOfOrderSequenceNumber.code and counts.get(key):
            counts[key] -= 1
            return NotEnoughReplicas.code
        return code
