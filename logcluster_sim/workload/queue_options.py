"""The options of a queue's workers, drawn from a seed. They are plain values, as in `options`."""

from __future__ import annotations

import random
from dataclasses import dataclass, field
from typing import Any, Final

QUEUES_SHARE: Final = 0.25
"""Of the runs; in the others all is as without them."""
END_ACTIONS: Final = ("dead-letter", "dead-letter", "drop")


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueWorkerOptions:
    """The options of one worker.

    Args:
        prefetch: the prefetch limit, or None for the client's default.
        records_per_read_max: the maximum number of records that it holds at once.
        handling_ms_max: the maximum processing time of one record.
        outcomes: the weight of each outcome. With "keep", the record is not settled until the worker leaves.
        reads_max: the number of reads after which it leaves the queue and returns.
    """

    name: str
    prefetch: int | None = None
    records_per_read_max: int = 10
    handling_ms_max: int = 50
    outcomes: dict[str, int] = field(default_factory=lambda: {"accept": 1})
    reads_max: int = 20

    @classmethod
    def draw(cls, rng: random.Random, name: str) -> QueueWorkerOptions:
        """A worker."""
        return cls(
            name=name,
            prefetch=rng.choice([None, 1, 10, 200]),
            records_per_read_max=rng.choice([1, 10, 100]),
            handling_ms_max=rng.choice([0, 20, 200]),
            outcomes={
                "accept": 20,
                "release": rng.choice([0, 1, 5]),
                "reject": rng.choice([0, 0, 1]),
                "renew": rng.choice([0, 2]),
                "keep": rng.choice([0, 0, 1]),
            },
            reads_max=rng.choice([5, 30, 1_000]),
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueOptions:
    """The options of a run's queue.

    Args:
        topic: the topic whose records are the jobs. Other clients also write and read them.
        config: the settings of the group.
    """

    topic: str
    group: str = "queue-0"
    is_ordered: bool
    workers: tuple[QueueWorkerOptions, ...]
    config: dict[str, str]

    @property
    def failure_count_limit(self) -> int:
        return int(self.config["queue.delivery.count.limit"])

    @property
    def is_dropping(self) -> bool:
        """What ends badly leaves no letter."""
        return self.config["queue.end.action"] == "drop"

    @classmethod
    def draw(cls, rng: random.Random, *, topics: tuple[Any, ...]) -> QueueOptions:
        """Draw everything.

        Args:
            topics: names of those that promise most.
        """
        return cls(
            topic=rng.choice(topics),
            is_ordered=rng.random() < 0.5,
            workers=tuple(QueueWorkerOptions.draw(rng, f"worker-{number}") for number in range(rng.choice([1, 2, 3]))),
            config={
                "queue.delivery.count.limit": rng.choice(["1", "3", "10"]),
                "queue.end.action": rng.choice(END_ACTIONS),
                "queue.in.flight.max": rng.choice(["1", "20", "10000"]),
                "queue.record.lock.duration.ms": rng.choice(["300", "1000", "30000"]),
                "queue.retry.backoff.ms": rng.choice(["0", "20", "300"]),
                "queue.retry.backoff.max.ms": "1000",
            },
        )
