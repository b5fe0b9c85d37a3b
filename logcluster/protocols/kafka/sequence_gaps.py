"""Protects the batches that are in flight behind a refused one.

They must not get `OUT_OF_ORDER_SEQUENCE_NUMBER`. librdkafka answers that error with a new epoch, even if an earlier
batch, of any partition, has an unknown outcome. It then sends that batch with new numbers, and it is stored twice.

They must not be appended either, although a partition accepts any sequence from a producer that it does not know.
librdkafka takes their success as proof that the refused batch is stored, and reports it as delivered. `Admission.admit`
refuses them, but only the connection sees every refusal: some occur before the partition has a leader here.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable
from struct import Struct, error as struct_error
from typing import Final

from logcluster.broker.requests.produce_call import Attempt, IncomingBatch
from logcluster.model.errors import NotEnoughReplicas, OutOfOrderSequenceNumber
from logcluster.model.limits import PRODUCER_BATCHES_REMEMBERED, SEQUENCE_MAX
from logcluster.protocols.kafka.errors import RETRIED_BY_PRODUCERS

PARTITIONS_MAX: Final = 10_000
_HEADER_FIELDS: Final = Struct(">43xqhii")
"""The producer ID, epoch, base sequence and record count in a batch header."""


class SequenceGaps:
    """The partitions for which one connection may have batches in flight behind a refused one."""

    __slots__ = ("_behind_counts", "_latest")

    def __init__(self) -> None:
        self._behind_counts: dict[int, int] = {}
        """By the hash of the partition, because a refused name can be long."""
        self._latest: dict[int, Attempt] = {}
        """By the hash of the partition, producer ID and epoch."""

    def note_batches(self, batches: Iterable[IncomingBatch]) -> None:
        """Give each idempotent batch its attempt, and the one that it continues. Call it in the order of arrival.

        A client that retries returns to its oldest unresolved batch, which therefore continues nothing.
        """
        latest = self._latest
        for batch in batches:
            try:
                producer_id, epoch, sequence, count = _HEADER_FIELDS.unpack_from(batch.data)
            except struct_error:
                continue
            if producer_id >= 0:
                key = hash((batch.topic_id or batch.topic, batch.partition, producer_id, epoch))
                previous = latest.pop(key, None)
                batch.attempt = latest[key] = Attempt((sequence + count) & SEQUENCE_MAX)
                if previous is not None and previous.next_sequence == sequence:
                    batch.previous = previous
        while len(latest) > PARTITIONS_MAX:
            del latest[next(iter(latest))]

    def code_for(self, partition: Hashable, code: int) -> int:
        """Return the code to send instead of a batch's error code. Call it in the order of the partition's errors."""
        counts, key = self._behind_counts, hash(partition)
        if code in RETRIED_BY_PRODUCERS:
            counts.pop(key, None)
            counts[key] = PRODUCER_BATCHES_REMEMBERED - 1
            if len(counts) > PARTITIONS_MAX:
                del counts[next(iter(counts))]
        # ablation kafka-gap-is-retried: False
        elif code == OutOfOrderSequenceNumber.code and counts.get(key):
            counts[key] -= 1
            return NotEnoughReplicas.code
        return code
