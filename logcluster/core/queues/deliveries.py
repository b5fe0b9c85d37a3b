"""What workers are given of a queue, what they say of it, and what others may know."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Literal, NamedTuple

from logcluster.model.queues import SettlementKind

RecordState = Literal["available", "in_flight", "delayed", "archiving", "blocked"]
"""Of an unfinished record. One that waits for an earlier one with its key is available, too."""


class Delivery(NamedTuple):
    """Records that are delivered alike. Those between the two offsets that were not acquired do not belong to it.

    Attributes:
        delivery_count: this one included.
        failure_count: how many of those before ended with a failure, or with a worker that was lost.
    """

    first_offset: int
    last_offset: int
    delivery_count: int
    failure_count: int
    last_reason: str


class Acquired(NamedTuple):
    """What a session got; both ascending, and no offset is in two deliveries."""

    offsets: list[int]
    deliveries: list[Delivery]


class Settlement(NamedTuple):
    """How deliveries ended, or that they go on.

    Attributes:
        offsets: exactly these; a `range` is one.
        delivery_count: as they were delivered.
        is_returned: with "release": the worker just does not want it, which counts as no failure.
        delay_ms: with "release"; None: as the policy says.
        error: a short name by which the policy may decide.
        reason: for people.
    """

    offsets: Sequence[int]
    delivery_count: int
    kind: SettlementKind
    is_returned: bool = False
    delay_ms: int | None = None
    error: str = ""
    reason: str = ""


class Refusal(NamedTuple):
    """Records that could not be settled as asked (`InvalidRecordState`); both ends included."""

    first_offset: int
    last_offset: int
    reason: str


class RecordDescription(NamedTuple):
    """An unfinished record.

    Attributes:
        not_before_ms: wall clock; 0: now.
        session_id: who has it; empty: nobody.
    """

    state: RecordState
    delivery_count: int = 0
    failure_count: int = 0
    last_reason: str = ""
    not_before_ms: int = 0
    session_id: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueDescription:
    """A queue in one partition, at one moment.

    Attributes:
        depth: unfinished records; offsets that have not been read count as one each.
        set_aside_count: records that are kept one by one, since the start offset has passed them.
        is_full: too many of them: new records are taken when some have ended.
        blocked_offset: the queue stands still here until an operator decides.
        oldest_offset: of the unfinished records; None: there is none.
    """

    start_offset: int
    depth: int
    in_flight_count: int
    delayed_count: int
    archiving_count: int
    set_aside_count: int
    is_full: bool
    blocked_offset: int | None
    oldest_offset: int | None


def by_delivery_count(acquired: Acquired, offsets: Sequence[int]) -> Iterable[tuple[list[int], int]]:
    """Group some of the acquired offsets by their delivery count."""
    position = 0
    for delivery in acquired.deliveries:
        begin = position
        while position < len(offsets) and offsets[position] <= delivery.last_offset:
            position += 1
        if position > begin:
            yield list(offsets[begin:position]), delivery.delivery_count
