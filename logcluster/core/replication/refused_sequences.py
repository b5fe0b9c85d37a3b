"""Keeps a producer's later batches from overtaking one that a limit has refused, and that it will send again.

A partition normally detects the gap by the sequence numbers. It cannot if it does not know the producer, which may
then start at any sequence; see `ProducerStates.can_miss_gap`.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import Final, NamedTuple

from logcluster.model.errors import LogClusterError
from logcluster.model.ids import TopicIdPartition

REFUSALS_MAX: Final = 10_000
REFUSAL_MEMORY_MS: Final = 30_000

ProducerKey = tuple[TopicIdPartition, int, int]
"""The partition, producer ID and producer epoch."""


class _Refusal(NamedTuple):
    sequence: int
    error_type: type[LogClusterError]
    message: str
    expires_ms: int


class RefusedSequences:
    """The first retriable refusal of each producer, for all partitions of a broker. Times are monotonic."""

    def __init__(self) -> None:
        self._refusals: OrderedDict[ProducerKey, _Refusal] = OrderedDict()

    def error_for(self, key: ProducerKey, sequence: int, now_ms: int) -> LogClusterError | None:
        """Return the error for a batch that would overtake a refused one, or None if it would not."""
        refusal = self._refusals.get(key)
        if refusal is None or now_ms >= refusal.expires_ms or sequence <= refusal.sequence:
            return None
        return refusal.error_type(f"the producer's previous batch was refused: {refusal.message}")

    def record(self, key: ProducerKey, sequence: int, error: LogClusterError | None, now_ms: int) -> None:
        """Record the outcome of a batch; `error` is None if it was admitted. An earlier refusal takes precedence."""
        if self.error_for(key, sequence, now_ms) is not None:
            return
        self._refusals.pop(key, None)
        # ablation refused-producer-order: False
        if error is not None and error.retriable:
            self._refusals[key] = _Refusal(sequence, type(error), error.message, now_ms + REFUSAL_MEMORY_MS)
            if len(self._refusals) > REFUSALS_MAX:
                self._refusals.popitem(last=False)
