"""The rules of the messaging workload that the history checker does not cover.

Sends, the outputs of transactions and all reads are in the history. The checker therefore finds lost and duplicated
records, untrue definite errors, and gaps and repeats in subscriptions without a group.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

EVENTS: Final = "app-events"
RESULTS: Final = "app-results"
READERS: Final = "app-readers"
LATE_READERS: Final = "app-late-readers"
WORKERS: Final = "app-workers"
STREAM_PIPELINE: Final = "app-stream-pipeline"
QUEUE_PIPELINE: Final = "app-queue-pipeline"

ANOMALIES: Final[Mapping[str, str]] = {
    "messaging-order": "a record follows a later one of its producer, which may have given up on it",
    "messaging-partition": "a record is not in the partition of its key, or in the one that was requested",
    "messaging-early": "a record arrives before its delay, its retry delay or another worker's lease has ended",
    "messaging-commit-ahead": "a committed offset is past a record that no member has acknowledged",
    "messaging-commit-lost": "the acknowledgements of a subscription that has closed successfully are not committed",
    "messaging-redelivered": "a subscriber receives a record that it has acknowledged, or a finished job returns",
    "messaging-processed-twice": "an input has the outputs of two transactions",
    "messaging-refused": "a valid call fails with a permanent error",
    "messaging-unauthorized": "a call succeeds although its user lacks the permission",
    "messaging-revocation": "a binding serves a user who has lost its permission, or stops serving another user",
    "messaging-stuck": "a record is not stored, delivered, committed or processed after the faults have ended",
    "messaging-leak": "a broker holds memory of the messaging pool after all clients have left",
}


class Place(NamedTuple):
    """A record of `EVENTS`."""

    partition: int
    offset: int


def outputs_of(pipeline: str, place: Place) -> list[str]:
    """Return the names of an input's results. Some inputs have none, and are only acknowledged."""
    return [f"{pipeline}/{place.partition}/{place.offset}/{part}" for part in range(place.offset % 3)]


@dataclass(slots=True)
class Book:
    """What the clients have done. Times are those of the event loop, in seconds.

    Attributes:
        has_true_clocks: whether the run is without clock faults. A delay that a wrong clock has set may last for hours.
        log: the values of `EVENTS`, as the auditor has read them.
        results: how often the auditor has read each result.
        confirmed: the values that must reach the log.
        sequences: the producer of each value without a delay, and its position among that producer's records.
        partitions: the partitions in which a value may be.
        due_ms: the delivery time of each delayed value.
        acknowledged: when each group first acknowledged a record, or tried to finish it.
        committed: when each committed offset of `READERS` was first seen.
        closed: by partition, the offset that subscriptions of `READERS` have committed by closing.
        partitions_requested: the highest partition count that has been requested for `EVENTS`.
        late_starts: by partition, an offset from which `LATE_READERS` must receive every record.
        finished: when a worker learned that a job of a group is finished.
        hidden: until when no further delivery may follow a job's delivery with this count.
    """

    has_true_clocks: bool
    partition_counts: range = range(0)
    is_calm: bool = False
    log: dict[Place, str] = field(default_factory=dict)
    results: Counter[str] = field(default_factory=Counter)
    confirmed: list[str] = field(default_factory=list)
    sequences: dict[str, tuple[object, int]] = field(default_factory=dict)
    partitions: dict[str, set[int]] = field(default_factory=dict)
    due_ms: dict[str, int] = field(default_factory=dict)
    acknowledged: defaultdict[str, dict[Place, float]] = field(default_factory=lambda: defaultdict(dict))
    committed: dict[Place, float] = field(default_factory=dict)
    closed: dict[int, int] = field(default_factory=dict)
    partitions_requested: int = 0
    late_starts: dict[int, int] = field(default_factory=dict)
    finished: dict[tuple[str, Place], float] = field(default_factory=dict)
    hidden: dict[tuple[str, Place, int], float] = field(default_factory=dict)

    def unfinished(self, groups: list[str]) -> Iterator[str]:
        """Describe the work that these groups have left."""
        stored = set(self.log.values())
        yield from (f"{value} was confirmed, but is not in the log" for value in self.confirmed if value not in stored)
        committed = dict(sorted(self.committed))
        for group in groups:
            for place in self.log:
                if group in {STREAM_PIPELINE, QUEUE_PIPELINE}:
                    yield from (f"{name} is missing" for name in outputs_of(group, place) if name not in self.results)
                elif group == LATE_READERS and place.offset < self.late_starts.get(place.partition, math.inf):
                    continue
                elif place not in self.acknowledged[group]:
                    yield f"{group} has not processed {place}"
                elif group == READERS and committed.get(place.partition, 0) <= place.offset:
                    yield f"{group} has not committed {place}"

    def violations(self) -> Iterator[tuple[str, str]]:
        """Judge the log. Yield the name and the description of each anomaly."""
        latest: dict[tuple[object, int], int] = {}
        for place, value in sorted(self.log.items()):
            if value in self.sequences:
                producer, number = self.sequences[value]
                if number < latest.get((producer, place.partition), 0):
                    yield "messaging-order", f"{value} at {place} follows a later record of its producer"
                latest[producer, place.partition] = number
            if place.partition not in self.partitions.get(value, {place.partition}):
                yield "messaging-partition", f"{value} is at {place}, and not in {sorted(self.partitions[value])}"
            acknowledged_at = self.acknowledged[READERS].get(place, math.inf)
            for commit, seen_at in self.committed.items():
                if seen_at < acknowledged_at and commit.partition == place.partition and commit.offset > place.offset:
                    yield "messaging-commit-ahead", f"{commit} was committed at {seen_at:.3f} s, ahead of {place}"
        for name, count in self.results.items():
            if count > 1:
                yield "messaging-processed-twice", f"{name} was written {count} times"
