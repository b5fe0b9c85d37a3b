"""Protects the batches that are in flight behind a refused one.

They must not get `OUT_OF_ORDER_SEQUENCE_NUMBER`. librdkafka answers that error with a new epoch, even if an earlier
batch, of any partition, has an unknown outcome. It then sends that batch with new numbers, and it is stored twice.

They must not be appended either, although a partition accepts any sequence from a producer that it does not know.
librdkafka takes their success as proof that the refused batch is stored, and reports it as delivered.
"""

from __future__ import annotations

from collections.abc import Hashable
from struct import Struct
from typing import Final

from logcluster.api.kafka.errors import RETRIED_BY_PRODUCERS
from logcluster.core.replication.producer_state import advance_sequence
from logcluster.model.errors import NotEnoughReplicas, OutOfOrderSequenceNumber
from logcluster.model.limits import PRODUCER_BATCHES_REMEMBERED

PARTITIONS_MAX: Final = 10_000
_NUMBERS: Final = Struct(">43xqhii")
"""The producer ID, epoch, base sequence and record count in a batch header."""


class Attempt:
    """One transmission of an idempotent batch."""

    __slots__ = ("error_code", "next_sequence")

    def __init__(self, next_sequence: int) -> None:
        self.next_sequence = next_sequence
        self.error_code = 0


class SequenceGaps:
    """The partitions for which one connection may have batches in flight behind a refused one."""

    __slots__ = ("_behind_counts", "_latest")

    def __init__(self) -> None:
        self._behind_counts: dict[int, int] = {}
        """By the hash of the partition, because a refused name can be long."""
        self._latest: dict[int, Attempt] = {}
        """By the hash of the partition, producer ID and epoch."""

    def note_batch(self, partition: Hashable, batch: bytes | None) -> tuple[Attempt | None, Attempt | None]:
        """Return a batch's attempt, and the one that it continues. Call it in the order of arrival.

        A client that retries returns to its oldest unresolved batch, which therefore continues nothing.
        """
        if batch is None or len(batch) < _NUMBERS.size:
            return None, None
        producer_id, epoch, sequence, count = _NUMBERS.unpack_from(batch)
        if producer_id < 0:
            return None, None
        latest, key = self._latest, hash((partition, producer_id, epoch))
        previous = latest.pop(key, None)
        attempt = latest[key] = Attempt(advance_sequence(sequence, count))
        if len(latest) > PARTITIONS_MAX:
            del latest[next(iter(latest))]
        return attempt, previous if previous is not None and previous.next_sequence == sequence else None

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
