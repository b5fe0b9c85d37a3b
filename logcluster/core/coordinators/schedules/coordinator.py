"""The decisions of the schedule coordinator: store, cancel, batch and remove records.

A record is delivered exactly once. A batch's records, producer ID and sequence number are committed before it is sent.
After a crash, the next coordinator sends the same batch, and the partition deduplicates it. Its records are removed
only after delivery.

A handler that needs the state of individual records receives a `Look` at the state store. If that is outdated, the
handler returns None, and the caller reads the store again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple

from logcluster.core.coordinators.machine import Coordinator, Result
from logcluster.core.coordinators.schedules.recent import State
from logcluster.core.coordinators.schedules.records import (
    RECURRING_PREFIX,
    Counts,
    CountsRecord,
    End,
    EndRecord,
    Flight,
    FlightRecord,
    ScheduledRecord,
    TimelineRecord,
    is_recurring,
)
from logcluster.core.coordinators.schedules.timeline import Timeline
from logcluster.model.internal_topics import SCHEDULE_TOPIC
from logcluster.model.limits import KIB, SEQUENCE_MAX
from logcluster.model.probes import probe

END_REMEMBERED_MS: Final = 10 * 60 * 1000
"""For so long a request that comes again finds that its records are over."""
FLIGHT_RECORDS_MAX: Final = 1_000
FLIGHT_SIZE_BYTES_MAX: Final = 512 * KIB
WAITED_MS: Final = 100
"""Records that have waited for less than that are gathered: small batches cost as much as large ones."""
RECORD_OVERHEAD_BYTES: Final = 16
"""At most what a record in a batch has beside its content."""


class BatchLimits(NamedTuple):
    """The limits of what a partition currently accepts. Other records keep waiting."""

    size_bytes_max: int
    """Of the records of a batch."""
    fits: Callable[[bytes], bool]
    """Whether it takes a record with this content at all."""


class Terms(NamedTuple):
    """The conditions under which a batch is assembled."""

    due_ms: int
    """What has to come by then; stands in the records."""
    room: BatchLimits
    new_producer_id: int | None = None
    """For the timeline's first batch in this leadership."""


class Look(NamedTuple):
    """The values of some keys in the state store, and when they were read."""

    token: object
    """Of `Timeline.recent` before that; None: the timeline was not in memory."""
    found: Mapping[bytes, State]


class ScheduleCoordinator(Coordinator[Timeline, TimelineRecord]):
    """The stateless request handlers for timelines."""

    topic = SCHEDULE_TOPIC
    follows_metadata = False  # the dispatcher notices deleted topics

    def new_entity(self, key: str) -> Timeline:
        """A timeline on which nothing is."""
        return Timeline(key)

    def shard_key(self, key: str) -> str:
        """All recurring schedules share a shard."""
        return RECURRING_PREFIX if is_recurring(key) else key

    # -- producers ---------------------------------------------------------------------------------------------------

    def schedule(
        self, timeline: Timeline, records: Sequence[tuple[bytes, bytes]], look: Look, _now_ms: int, _wall_ms: int
    ) -> Result[TimelineRecord, bool | None]:
        """Keep records, given as key and content. Those that are known, or were, change nothing."""
        stored = _stored(timeline, look)
        if stored is None:
            return Result(response=None)
        new = {
            key: content
            for key, content in records
            # ablation schedule-memory: not isinstance(timeline.recent.resolve(key, stored), bytes)
            if timeline.recent.resolve(key, stored) is None
        }
        if len(new) < len(records):
            probe("schedules.schedule.repeated")
        if not new:
            return Result(response=True)
        pending, over, size_bytes = timeline.counts
        counts = Counts(pending + len(new), over, size_bytes + sum(map(len, new.values())))
        return Result(
            records=(
                *(ScheduledRecord(timeline.name, key, content) for key, content in new.items()),
                CountsRecord(timeline.name, counts),
            ),
            response=True,
        )

    def cancel(
        self, timeline: Timeline, keys: Sequence[bytes], look: Look, _now_ms: int, wall_ms: int
    ) -> Result[TimelineRecord, list[bool] | None]:
        """Let records not come; says of each whether it will not. Cancelled again, it is cancelled."""
        stored = _stored(timeline, look)
        if stored is None:
            return Result(response=None)
        flying = frozenset(() if timeline.flight is None else timeline.flight.keys)
        answers: list[bool] = []
        cancelled: dict[bytes, int] = {}
        for key in keys:
            state = timeline.recent.resolve(key, stored)
            # ablation schedule-on-its-way: False
            if key in flying:
                probe("schedules.cancel.too_late")
                answers.append(False)
            elif isinstance(state, End):
                answers.append(state.is_cancelled)
            else:
                answers.append(state is not None)
                if state is not None:
                    cancelled[key] = len(state)
        end = End(is_cancelled=True, forget_at_ms=wall_ms + END_REMEMBERED_MS)
        return Result(records=_ended(timeline, cancelled, end, sum(cancelled.values())), response=answers)

    # -- delivery ----------------------------------------------------------------------------------------------------

    def compose(
        self, timeline: Timeline, terms: Terms, _now_ms: int, _wall_ms: int
    ) -> Result[TimelineRecord, Flight | None]:
        """Put together the next batch; the one that is on its way, if there is one; None when nothing is due.

        The answer comes when the batch is committed. Nobody may send one that is not: the next leader would not know.
        """
        if timeline.flight is not None:
            return Result(response=timeline.flight)
        flight = _next_flight(timeline, terms)
        if flight is None:
            return Result(response=None)
        return _taking_off(timeline, flight)

    def finish(
        self, timeline: Timeline, flight: Flight, terms: Terms, now_ms: int, wall_ms: int, *, size_bytes: int = 0
    ) -> Result[TimelineRecord, Flight | None]:
        """A batch is in its partition. When others have waited meanwhile, the next one follows, as by `compose`.

        Args:
            size_bytes: of its records' contents, which need not be in memory.
        """
        if timeline.flight != flight:
            return self.compose(timeline, terms, now_ms, wall_ms)
        end = End(is_cancelled=False, forget_at_ms=wall_ms + END_REMEMBERED_MS)
        ended = _ended(timeline, flight.keys, end, size_bytes)
        has_waited = timeline.due_count(terms.due_ms - WAITED_MS) > 0
        following = _next_flight(timeline, terms) if has_waited else None
        if following is None:
            return Result(records=(FlightRecord(timeline.name, None), *ended), response=None)
        return _taking_off(timeline, following, ended)

    # -- what is over ------------------------------------------------------------------------------------------------

    def forget(
        self, timeline: Timeline, look: Look, _now_ms: int, _wall_ms: int
    ) -> Result[TimelineRecord, bool | None]:
        """Do not remember any more what became of the records that were looked at."""
        stored = _stored(timeline, look)
        if stored is None:
            return Result(response=None)
        known = [key for key in stored if isinstance(timeline.recent.resolve(key, stored), End)]
        if not known:
            return Result(response=True)
        counts = timeline.counts._replace(over=timeline.counts.over - len(known))
        return Result(
            records=(*(EndRecord(timeline.name, key, None) for key in known), _counted(timeline, counts)),
            response=True,
        )

    def purge(self, timeline: Timeline, look: Look, _now_ms: int, _wall_ms: int) -> Result[TimelineRecord, bool | None]:
        """The topic was deleted: remove the records that were looked at, after what is on its way."""
        if timeline.flight is not None:
            return Result(records=(FlightRecord(timeline.name, None),), response=None)
        stored = _stored(timeline, look)
        if stored is None:
            return Result(response=None)
        known = {key: len(state) for key in stored if isinstance(state := timeline.recent.resolve(key, stored), bytes)}
        if not known:
            return Result(response=True)
        counts = timeline.counts.without(len(known), sum(known.values()))
        return Result(
            records=(*(ScheduledRecord(timeline.name, key, None) for key in known), _counted(timeline, counts)),
            response=True,
        )


def _stored(timeline: Timeline, look: Look) -> Mapping[bytes, State] | None:
    """What the store has, as far as it counts; None: the look is too old."""
    if timeline.counts == Counts():
        return {}  # there is nothing, whatever the store still says
    if look.token is not timeline.recent.token:
        probe("schedules.look.too_old")
        return None
    return look.found


def _next_flight(timeline: Timeline, terms: Terms) -> Flight | None:
    """A batch of what is due, as far as it fits."""
    producer = timeline.producer or (None if terms.new_producer_id is None else (terms.new_producer_id, 0))
    if producer is None:
        return None
    room = terms.room
    keys: list[bytes] = []
    size_bytes = 0
    for key in timeline.order[: timeline.due_count(terms.due_ms)]:
        content = timeline.contents[key]
        if not room.fits(content):
            probe("schedules.record.does_not_fit")
            continue
        size_bytes += len(content) + RECORD_OVERHEAD_BYTES
        if keys and size_bytes > room.size_bytes_max:
            break
        keys.append(key)
        if len(keys) == FLIGHT_RECORDS_MAX:
            break
    return Flight(*producer, terms.due_ms, tuple(keys)) if keys else None


def _taking_off(
    timeline: Timeline, flight: Flight, before: tuple[TimelineRecord, ...] = ()
) -> Result[TimelineRecord, Flight | None]:
    following = (flight.producer_id, (flight.base_sequence + len(flight.keys)) % (SEQUENCE_MAX + 1))
    return Result(
        records=(*before, FlightRecord(timeline.name, flight)),
        response=flight,
        on_appended=partial(setattr, timeline, "producer", following),
    )


def _ended(timeline: Timeline, keys: Iterable[bytes], end: End, size_bytes: int) -> tuple[TimelineRecord, ...]:
    """Records that wait no more, and what is remembered of them."""
    records: list[TimelineRecord] = []
    for key in keys:
        records.append(ScheduledRecord(timeline.name, key, None))
        records.append(EndRecord(timeline.name, key, end))
    if not records:
        return ()
    count = len(records) // 2
    counts = timeline.counts.without(count, size_bytes)._replace(over=timeline.counts.over + count)
    return (*records, CountsRecord(timeline.name, counts))


def _counted(timeline: Timeline, counts: Counts) -> CountsRecord:
    return CountsRecord(timeline.name, None if counts == Counts() else counts)
