"""Outcomes that a worker sent, and exceptions that are hard to print."""

from __future__ import annotations

from dataclasses import dataclass

from logcluster.model.limits import QUEUE_TEXT_LENGTH_MAX
from support.client.queue_cluster import RENEW, QueueCluster, offsets_of


def sent(cluster: QueueCluster, offset: int = 0, delivery_count: int = 1):
    """The outcomes that brokers received for one delivery."""
    return [
        settlement
        for request in cluster.settled
        for item in request.partitions
        for settlement in item.settlements
        if offset in offsets_of(settlement) and settlement.delivery_count == delivery_count and settlement.kind != RENEW
    ]


class Unprintable(Exception):
    def __str__(self):
        raise ValueError("no text")

    __repr__ = __str__


@dataclass(frozen=True)
class Frozen(Exception):
    code: int


HOSTILE = {
    "surrogate": (ValueError("cut \ud83d"), "cut \\ud83d"),
    "nul": (ValueError("a\0b"), "a\0b"),
    "huge": (ValueError("\ud83d" * 5_000_000), ("\\ud83d" * QUEUE_TEXT_LENGTH_MAX)[:QUEUE_TEXT_LENGTH_MAX]),
    "unprintable": (Unprintable(), "<str() failed>"),
    "frozen": (Frozen(7), "7"),
}
