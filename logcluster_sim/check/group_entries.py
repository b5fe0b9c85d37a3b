"""The group part of the index, as plain data that group_build.py fills and group_checks.py reads.

docs/development/checking.md describes the underlying events. A moment is the index of an event. An attempt to set a
committed offset takes effect at some moment from `first` to `last`. If its outcome is unknown, it takes effect at any
moment from `first` on, or never (`last` is NEVER). A client that rejoins is a new member with a new name.

Invariants: sizes are linear in the group operations and the records delivered to members. Dictionaries keep the order
of the history, so reports do not depend on hashes.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

from logcluster_sim.check.history import Event, EventType

NEVER: Final = 1 << 62
"""A moment that does not come, and an offset beyond all others."""
BEFORE_THE_RUN: Final = -1
MARKS: Final = frozenset({"assigned", "revoked", "lost", "leave"})
"""Events that take no time: a pair, or one `ok` without an invocation."""


@dataclass(slots=True, eq=False)
class OffsetWrite:
    """An attempt to set the committed offset of a partition. An offset of None removes it.

    `is_unknown` is set if the history does not give the offset. `member` is None for a client outside the group.
    """

    offset: int | None
    outcome: EventType
    first: int
    last: int
    events: tuple[int, ...]
    member: str | None = None
    is_unknown: bool = False


@dataclass(slots=True, eq=False)
class OffsetRead:
    """The committed offset of a partition as returned to a client, or None if nothing was committed.

    `is_by_policy` is set if a member used its start policy, which is legal only when nothing is committed.
    """

    offset: int | None
    invoke: Event
    completion: Event
    is_by_policy: bool = False

    @property
    def events(self) -> tuple[int, ...]:
        """Indexes of its events."""
        return (self.invoke.index, self.completion.index)


@dataclass(slots=True, eq=False)
class Interval:
    """A member's ownership of a partition, assigned in `epoch`, from `assigned` until the member knows that it ended.

    `before` is when the member's previous interval ended.
    """

    member: str
    epoch: int
    assigned: Event
    ended: Event | None = None
    before: int = BEFORE_THE_RUN


@dataclass(slots=True)
class Position:
    """A member's position in a partition since `event`. `is_start`: it started there and has received nothing yet."""

    offset: int
    event: Event
    is_start: bool


@dataclass(slots=True)
class Span:
    """Records in [low, end) that no member reads after `event`. Deliveries before `deadline` count as covering them."""

    low: int
    end: int
    event: Event
    deadline: int
    events: tuple[int, ...]


@dataclass(slots=True)
class Breach:
    """A violation that follows from the order of events alone: the anomaly's name and its evidence."""

    name: str
    detail: str
    events: list[int]
    offsets: list[int | None]


@dataclass
class GroupKey:
    """Everything known about one partition in one group.

    Attributes:
        handed: for each offset, the index of the first poll that delivered it to any member.
        strongest: the intervals with the highest epochs, at most one each for two members.
        positions: the positions of members whose start was recorded.
        spans: the ranges that the group as a whole has passed.
        start_spans, step_spans: the ranges that one member skipped, at its start and later.
        accounted: records below this offset may be skipped deliberately.
        covered: records below this offset were examined. None if none were.
        highest: the highest commit acknowledged since the group was last repositioned, at `moved_at`.
    """

    key: str
    writes: list[OffsetWrite] = field(default_factory=list)
    reads: list[OffsetRead] = field(default_factory=list)
    refused: dict[int, Event] = field(default_factory=dict)
    told: dict[str, OffsetRead] = field(default_factory=dict)
    handed: dict[int, int] = field(default_factory=dict)
    intervals: dict[str, Interval] = field(default_factory=dict)
    strongest: list[Interval] = field(default_factory=list)
    positions: dict[str, Position] = field(default_factory=dict)
    spans: list[Span] = field(default_factory=list)
    start_spans: list[Span] = field(default_factory=list)
    step_spans: list[Span] = field(default_factory=list)
    breaches: list[Breach] = field(default_factory=list)
    is_started: bool = False
    first_handed: int | None = None
    handed_end: int = 0
    handed_by: Event | None = None
    accounted: int = 0
    covered: int | None = None
    highest: OffsetWrite | None = None
    moved_at: int = BEFORE_THE_RUN

    def rival_of(self, member: str) -> Interval | None:
        """The interval with the highest epoch among those of other members."""
        return next((interval for interval in self.strongest if interval.member != member), None)

    def moved(self, moment: int, offset: int | None) -> None:
        """The group may go on from this offset although more was committed (None: from anywhere)."""
        if self.highest is not None and (offset is None or offset < (self.highest.offset or 0)):
            self.highest = None
        self.moved_at = max(self.moved_at, moment)

    def cover(self, end: int, event: Event, deadline: int, events: tuple[int, ...]) -> None:
        """Nobody of the group will come back for what lies below `end`."""
        low = self.covered
        if low is None:  # Where the group began is known only if a start is on record.
            low = 0 if self.is_started else end if self.first_handed is None else min(self.first_handed, end)
        self.covered = max(low, end)
        low = max(low, self.accounted)
        if end > low:
            self.spans.append(Span(low, end, event, deadline, events))


@dataclass
class GroupIndex:
    """Everything known about one consumer group.

    Attributes:
        held: the partitions with an open interval, by member.
        left: when each member left permanently.
        epochs_from: when the group was last deleted. Epochs restart then, so earlier assignments prove nothing.
    """

    name: str
    keys: dict[str, GroupKey] = field(default_factory=dict)
    client_of: dict[str, str] = field(default_factory=dict)
    held: dict[str, dict[str, None]] = field(default_factory=dict)
    left: dict[str, Event] = field(default_factory=dict)
    wipes: list[OffsetWrite] = field(default_factory=list)
    epochs_from: int = BEFORE_THE_RUN
    commits: dict[str, int] = field(default_factory=lambda: {"ok": 0, "fail": 0, "info": 0})
    record_count: int = 0
    redelivered_count: int = 0

    def key(self, key: str) -> GroupKey:
        """The entry of a partition, made when it is first named."""
        known = self.keys.get(key)
        if known is None:
            known = self.keys[key] = GroupKey(key, moved_at=self.epochs_from)
        return known
