"""Counters of what has happened to the records of a queue."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

QUEUES_MAX: Final = 10_000


@dataclass(slots=True)
class QueueCounts:
    """Counters that only grow. Deliveries are counted by the leader that started them.

    Attributes:
        redelivered: deliveries in `delivered` that were not a record's first.
        returned: deliveries that the worker returned or never received.
        lost: deliveries that ended with a lost worker or an expired lock.
        dead_lettered: records that were written to the dead-letter topic.
        dropped: records that were discarded.
    """

    delivered: int = 0
    redelivered: int = 0
    accepted: int = 0
    failed: int = 0
    rejected: int = 0
    returned: int = 0
    lost: int = 0
    dead_lettered: int = 0
    dropped: int = 0


class CountBook:
    """The counters of many queues, by group and topic. The oldest entries are evicted to make room for new ones."""

    def __init__(self) -> None:
        self.by_queue: dict[tuple[str, str], QueueCounts] = {}

    def of(self, group: str, topic: str) -> QueueCounts:
        """The counts of a queue, begun if there are none."""
        counts = self.by_queue.get((group, topic))
        if counts is None:
            if len(self.by_queue) >= QUEUES_MAX:
                del self.by_queue[next(iter(self.by_queue))]
            counts = self.by_queue[group, topic] = QueueCounts()
        return counts
