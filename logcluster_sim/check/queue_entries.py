"""The queue part of the index, as plain data: every record with its deliveries and settlements.

queue_build.py fills it and queue_checks.py reads it. Events are ordered by leader epoch first and by time second,
because a leader starts from the stored state, which includes everything that earlier leaders confirmed. Invariant:
sizes are linear in deliveries and settled records.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import NamedTuple

from logcluster_sim.check.history import Event, EventType


class Moment(NamedTuple):
    """A point in the history of a partition: a leader epoch and a time."""

    epoch: int
    t_ns: int


@dataclass(slots=True, eq=False)
class Delivery:
    """The delivery of a record to a worker.

    It happened no earlier than `asked` and no later than `given`.
    """

    event: Event
    value: str
    session: str
    count: int
    failure_count: int
    asked: Moment
    given: Moment


@dataclass(slots=True, eq=False)
class Settlement:
    """A worker's settlement of one delivery. Without a completion, its outcome is `info`.

    `answered` is the leader epoch and time of the response.
    """

    invoke: Event
    completion: Event | None
    session: str
    kind: str
    count: int
    answered: Moment

    @property
    def outcome(self) -> EventType:
        return "info" if self.completion is None else self.completion.type

    @property
    def events(self) -> tuple[int, ...]:
        """Indexes of its events."""
        return (self.invoke.index,) if self.completion is None else (self.invoke.index, self.completion.index)


@dataclass(slots=True, eq=False)
class Job:
    """One record of a queue. `record_key` is None if the record is not ordered by key."""

    offset: int
    record_key: str | None = None
    deliveries: list[Delivery] = field(default_factory=list)
    settlements: list[Settlement] = field(default_factory=list)

    def settled(self, *kinds: str) -> list[Settlement]:
        """What certainly took effect."""
        return [one for one in self.settlements if one.outcome == "ok" and one.kind in kinds]

    def may_have(self, *kinds: str) -> list[Settlement]:
        """What was not refused for certain."""
        return [one for one in self.settlements if one.outcome != "fail" and one.kind in kinds]


class FinalOutcome(NamedTuple):
    """The final outcome of a record that was not accepted."""

    reason: str
    failure_count: int


@dataclass(slots=True, eq=False)
class QueueState:
    """The final state of a queue in one partition. Below `end`, only the offsets in `left` are unfinished.

    `ended_again` lists the offsets that produced two dead letters.
    """

    event: Event
    end: int
    left: tuple[int, ...]
    ended: dict[int, FinalOutcome]
    ended_again: tuple[int, ...]
    failure_count_limit: int | None


@dataclass(slots=True, eq=False)
class Queue:
    """The queue of one group on one partition."""

    group: str
    key: str
    jobs: dict[int, Job] = field(default_factory=dict)
    state: QueueState | None = None

    def job(self, offset: int) -> Job:
        known = self.jobs.get(offset)
        if known is None:
            known = self.jobs[offset] = Job(offset)
        return known
