"""The rates at which records enter and leave a queue, from two descriptions of it. Performs no I/O."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from logcluster.client.admin.queue_descriptions import QueueFacts

WINDOW_MS_MIN: Final = 500


class QueueRates(NamedTuple):
    """Records per second, or None if unknown, and the sample from which the next rates are measured.

    A record leaves when it is finished in any way: acknowledged, dead-lettered, expired or purged.
    """

    in_per_second: float | None
    out_per_second: float | None
    at_ms: int
    totals: Mapping[tuple[str, int], tuple[int, int]]
    """The records that have entered and left, by partition. Unlike a leader's counters, they survive a failover."""


def measure(facts: QueueFacts, at_ms: int, earlier: QueueRates | None) -> QueueRates:
    """Return the rates since the earlier sample."""
    totals = {(one.topic, one.partition): (one.end_offset, one.end_offset - one.depth) for one in facts.partitions}
    if earlier is None or facts.failures or totals.keys() != earlier.totals.keys():
        return QueueRates(None, None, at_ms, totals)
    if at_ms - earlier.at_ms < WINDOW_MS_MIN:
        return earlier

    def rate(index: int) -> float:
        """A redrive or a reset makes finished records unfinished, which is no negative rate."""
        count = sum(max(0, now[index] - earlier.totals[name][index]) for name, now in totals.items())
        return 1000 * count / (at_ms - earlier.at_ms)

    return QueueRates(rate(0), rate(1), at_ms, totals)
