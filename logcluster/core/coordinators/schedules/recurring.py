"""The decisions about recurring schedules. Each is a timeline whose flights are made from its definition.

One write commits a flight and moves the schedule past the flight's occurrences, so each occurrence is in exactly one
flight. A flight has its own copy of the record and destination, so replacing the schedule cannot change a batch that
may already have been sent. Only the leader computes times; replicas replay the stored results.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from logcluster.core.coordinators.machine import Result
from logcluster.core.coordinators.schedules.authorship import without_author
from logcluster.core.coordinators.schedules.coordinator import END_REMEMBERED_MS
from logcluster.core.coordinators.schedules.records import (
    ID_SIZE_BYTES,
    Cargo,
    Definition,
    DefinitionRecord,
    Flight,
    FlightRecord,
    Progress,
    ProgressRecord,
    TimelineRecord,
    schedule_key,
    schedule_name,
)
from logcluster.core.coordinators.schedules.timeline import Timeline
from logcluster.core.coordinators.schedules.timetable import Timetable
from logcluster.model.errors import ScheduleAlreadyExists, ScheduleChanged
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.model.limits import MISSED_AFTER_MS, MISSED_OCCURRENCES_MAX, SEQUENCE_MAX
from logcluster.model.probes import probe

READ_VALID_MS: Final = END_REMEMBERED_MS // 2
"""A create request expires before a deletion that followed its read is forgotten."""
OWED_MAX: Final = 1_000
_MISSED_FIRED: Final = {"skip": 0, "latest": 1, "all": MISSED_OCCURRENCES_MAX}

Timetables = Callable[[Definition], Timetable]
"""Raises InvalidRequest for an invalid expression or an unknown time zone."""


class Creation(NamedTuple):
    """A request to create a schedule, with what its sender read before."""

    definition: Definition
    replace: bool
    version: int
    read_at_ms: int


class Departure(NamedTuple):
    """The conditions under which a flight is made."""

    definition: Definition
    """The definition for which the other fields were computed."""
    due_ms: int
    destination: TopicIdPartition
    records_max: int
    producer: tuple[int, int]
    """The producer ID and its next sequence number in the destination."""


class Due(NamedTuple):
    """The result of moving a schedule to the present."""

    progress: Progress
    has_skipped: bool


def advance(progress: Progress, definition: Definition, timetables: Timetables, wall_ms: int) -> Due:
    """Move the occurrences up to `wall_ms` to `owed`, except those that the rule for missed occurrences skips."""
    first_ms = progress.next_ms
    if first_ms is None or first_ms > wall_ms:
        return Due(progress, has_skipped=False)
    timetable = timetables(definition)
    missed_until_ms = wall_ms - MISSED_AFTER_MS
    # The stored time counts even if this broker's time zone data would not produce it.
    times = [first_ms]
    if first_ms <= missed_until_ms:
        times += timetable.last_between(first_ms, missed_until_ms, _MISSED_FIRED[definition.missed])
    missed_count = len(times) if first_ms <= missed_until_ms else 0
    next_ms = None
    for time_ms in timetable.after(max(first_ms, missed_until_ms)):
        if time_ms > wall_ms:
            next_ms = time_ms
            break
        times.append(time_ms)
    is_superseded = definition.missed == "latest" and len(times) > missed_count
    skipped_count = max(0, missed_count - (0 if is_superseded else _MISSED_FIRED[definition.missed]))
    owed = (*progress.owed, *times[skipped_count:])[-OWED_MAX:]
    return Due(progress._replace(next_ms=next_ms, owed=owed, passed_ms=times[-1]), has_skipped=skipped_count > 0)


def due_count_max(progress: Progress, definition: Definition, wall_ms: int) -> int:
    """An upper bound of the occurrences that `advance` computes, found without computing any."""
    if progress.next_ms is None or progress.next_ms > wall_ms:
        return 0
    period_ms_min = 1_000 if len(definition.cron.split()) == 6 else 60_000
    late_count = (wall_ms - progress.next_ms) // period_ms_min
    return 1 + min(late_count, MISSED_AFTER_MS // period_ms_min + _MISSED_FIRED[definition.missed])


def create(
    timeline: Timeline, creation: Creation, timetables: Timetables, wall_ms: int, *, is_orphan: bool = False
) -> Result[TimelineRecord, None]:
    """Create or replace a schedule. The same definition again changes nothing.

    Args:
        is_orphan: the topic of the current definition has been deleted, so the schedule no longer exists.

    Raises:
        ScheduleChanged: the request is outdated.
        ScheduleAlreadyExists: the schedule has another definition, and `replace` is not set.
    """
    name, new, before = schedule_name(timeline.name), creation.definition, timeline.progress
    old = None if is_orphan else timeline.definition
    if old == new:
        return Result(response=None)
    if is_outdated(creation, before, wall_ms):
        probe("schedules.recurring.outdated")
        raise ScheduleChanged(f"schedule {name!r} has changed since the request was made")
    if old is not None and not creation.replace:
        old, new = (one._replace(content=without_author(one.content)) for one in (old, new))
        raise ScheduleAlreadyExists(f"schedule {name!r} already exists with a different {_differences(old, new)}")
    version = max(before.version + 1, wall_ms)
    if old is None:
        # A small difference between clocks must not repeat an occurrence of a deleted schedule of this name.
        passed_ms = before.passed_ms if before.passed_ms < wall_ms + END_REMEMBERED_MS else 0
        progress = Progress(created_version=version, passed_ms=passed_ms)
    else:
        probe("schedules.recurring.replaced")
        # ablation recurring-replace: before
        progress = advance(before, old, timetables, wall_ms).progress
    next_ms = timetables(new).first_after(max(wall_ms, progress.passed_ms))
    progress = progress._replace(version=version, next_ms=next_ms)
    records: list[TimelineRecord] = [DefinitionRecord(timeline.name, new), ProgressRecord(timeline.name, progress)]
    if old is None and timeline.flight is not None:
        records.append(FlightRecord(timeline.name, None))
    return Result(records=tuple(records), response=None)


def restore(
    timeline: Timeline, definition: Definition, progress: Progress, wall_ms: int
) -> Result[TimelineRecord, None]:
    """Continue a schedule from a backup, unless the name is in use."""
    if timeline.definition is not None:
        return Result(response=None)
    version = max(timeline.progress.version + 1, wall_ms)
    restored = progress._replace(version=version, created_version=version)
    return Result(
        records=(DefinitionRecord(timeline.name, definition), ProgressRecord(timeline.name, restored)), response=None
    )


def is_outdated(creation: Creation, progress: Progress, wall_ms: int) -> bool:
    """Whether the schedule may have been changed or deleted since the sender of a request read it."""
    # ablation recurring-version: abs(wall_ms - creation.read_at_ms) > READ_VALID_MS
    return creation.version != progress.version or abs(wall_ms - creation.read_at_ms) > READ_VALID_MS


def delete(timeline: Timeline, created_version: int, wall_ms: int) -> Result[TimelineRecord, bool]:
    """Delete the schedule that was created with this version, and say whether it still existed.

    Its flight is abandoned, so that a partition that rejects it does not block a new schedule of the same name.
    """
    before = timeline.progress
    if timeline.definition is None or before.created_version != created_version:
        return Result(response=False)
    deleted = Progress(version=max(before.version + 1, wall_ms), passed_ms=before.passed_ms)
    return Result(
        records=(
            DefinitionRecord(timeline.name, None),
            FlightRecord(timeline.name, None),
            ProgressRecord(timeline.name, deleted),
        ),
        response=True,
    )


def purge(timeline: Timeline, topic_id: TopicId, wall_ms: int) -> Result[TimelineRecord, bool]:
    """Remove the schedule, or only its flight, if it is for this deleted topic. Says whether the schedule was."""
    if timeline.definition is not None and timeline.definition.topic_id == topic_id:
        return delete(timeline, timeline.progress.created_version, wall_ms)
    cargo = timeline.flight and timeline.flight.cargo
    if cargo and cargo.destination.topic_id == topic_id:
        return Result(records=(FlightRecord(timeline.name, None),), response=False)
    return Result(response=False)


def next_work_ms(timeline: Timeline) -> int | None:
    """When a flight must be sent or made; None if never."""
    return 0 if timeline.flight is not None or timeline.progress.owed else timeline.progress.next_ms


def is_forgettable(timeline: Timeline, wall_ms: int) -> bool:
    """Whether a schedule was deleted so long ago that every request from before the deletion has expired."""
    return timeline.definition is None and 0 < timeline.progress.version <= wall_ms - END_REMEMBERED_MS


def forget(timeline: Timeline, wall_ms: int) -> Result[TimelineRecord, None]:
    """Remove the last record of a deleted schedule, if `is_forgettable`."""
    if not is_forgettable(timeline, wall_ms):
        return Result(response=None)
    return Result(records=(ProgressRecord(timeline.name, None),), response=None)


def compose(
    timeline: Timeline, departure: Departure, timetables: Timetables
) -> Result[TimelineRecord, tuple[Flight | None, bool]]:
    """Make a flight of the due occurrences, if there are any, and say whether missed ones were skipped."""
    definition = timeline.definition
    if timeline.flight is not None or definition != departure.definition:
        return Result(response=(None, False))
    progress, has_skipped = advance(timeline.progress, departure.definition, timetables, departure.due_ms)
    times, rest = progress.owed[: departure.records_max], progress.owed[departure.records_max :]
    moved = ProgressRecord(timeline.name, progress._replace(owed=rest))
    if not times:
        return Result(records=(moved,), response=(None, has_skipped))
    keys = tuple(schedule_key(time_ms, bytes(ID_SIZE_BYTES)) for time_ms in times)
    cargo = Cargo(departure.destination, departure.definition.content)
    flight = Flight(*departure.producer, departure.due_ms, keys, cargo)
    # ablation recurring-one-write: first timeline.replay(moved)
    # ablation recurring-one-write: with records=(FlightRecord(timeline.name, flight),)
    return Result(records=(moved, FlightRecord(timeline.name, flight)), response=(flight, has_skipped))


def finish(timeline: Timeline, flight: Flight) -> Result[TimelineRecord, None]:
    """Record that a flight is in its partition. Its producer can then be used for the next one."""
    if timeline.flight != flight:
        return Result(response=None)
    progress = timeline.progress.after_arrival(flight)

    def keep_producer() -> None:
        timeline.producer = flight.producer_id, (flight.base_sequence + len(flight.keys)) % (SEQUENCE_MAX + 1)
        timeline.producer_destination = None if flight.cargo is None else flight.cargo.destination

    return Result(
        records=(FlightRecord(timeline.name, None), ProgressRecord(timeline.name, progress)),
        response=None,
        on_appended=keep_producer,
    )


def _differences(old: Definition, new: Definition) -> str:
    if old.topic_id != new.topic_id:
        return "topic"  # the caller may have no rights on it, and must not be able to guess its record
    names = ("cron expression", "time zone", "topic", "record", "rule for missed occurrences")
    return " and ".join(name for name, one, other in zip(names, old, new, strict=True) if one != other)
