"""Fires recurring schedules: the dispatcher's steps for a timeline that has a definition instead of records."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from typing import Final, TypeVar

from logcluster.broker.coordinators.runtime import CoordinatorRuntime
from logcluster.broker.coordinators.schedules.contents import occurrence_content, partition_for, room_of
from logcluster.broker.coordinators.schedules.timetables import timetable_of
from logcluster.broker.requests.access import Access, Operation
from logcluster.core.coordinators.machine import Result
from logcluster.core.coordinators.schedules import recurring
from logcluster.core.coordinators.schedules.authorship import author_in
from logcluster.core.coordinators.schedules.coordinator import RECORD_OVERHEAD_BYTES
from logcluster.core.coordinators.schedules.records import Definition, Flight, TimelineRecord, schedule_name, time_of
from logcluster.core.coordinators.schedules.timeline import Timeline
from logcluster.core.metadata.image import MetadataImage, TopicImage
from logcluster.model.errors import InvalidRecord, UnknownTopicId
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.model.probes import probe
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.loop_budget import LoopBudget

log = get_logger("schedules")

Response = TypeVar("Response")
SUBMIT_TIMEOUT_MS: Final = 10_000
OCCURRENCE_COST: Final = 200
"""Of computing one occurrence, in the units of `LoopBudget`."""
FEW_OCCURRENCES: Final = 3
"""A schedule with no more than these due does not wait for its turn, so that many share a write."""

SendFlight = Callable[[TopicImage, int, Flight, list[bytes]], Awaitable[None]]
"""Appends a committed flight with these contents to a partition of a topic."""


class Firing:
    """The work on the recurring schedules of one broker.

    Attributes:
        skipped_count: how often this process has skipped one or more missed occurrences.
    """

    def __init__(
        self,
        runtime: CoordinatorRuntime,
        *,
        send: SendFlight,
        take_producer_id: Callable[[], Awaitable[int]],
        image: Callable[[], MetadataImage],
        turns: LoopBudget,
        access: Access,
    ) -> None:
        self._access = access
        self._runtime = runtime
        self._send = send
        self._take_producer_id = take_producer_id
        self._image = image
        self._turns = turns
        self._forgettable: set[str] = set()
        self.skipped_count = 0

    def next_work_ms(self, timeline: Timeline) -> int | None:
        """When `step` has something to do, by the wall clock; None if never."""
        return 0 if self._deleted_topic(timeline) is not None else recurring.next_work_ms(timeline)

    async def step(self, timeline: Timeline, wall_ms: int) -> None:
        """Do the next piece of work.

        Raises:
            LogClusterError: it must be tried again.
        """
        if (topic_id := self._deleted_topic(timeline)) is not None:
            if await self.purge(timeline, topic_id, wall_ms):
                log.info("schedule_deleted_with_topic", schedule=schedule_name(timeline.name))
        elif (flight := timeline.flight) is not None:
            # After a timeout, the flight in memory may not be committed. This response waits until it is.
            if await self._submit(timeline, lambda entity: Result(response=entity.flight == flight)):
                probe("schedules.recurring.flight_resumed")
                await self._deliver(timeline, flight)
        elif timeline.definition is not None:
            await self._fire(timeline, timeline.definition, wall_ms)

    async def purge(self, timeline: Timeline, topic_id: TopicId, wall_ms: int) -> bool:
        """See `recurring.purge`."""
        return await self._submit(timeline, lambda entity: recurring.purge(entity, topic_id, wall_ms))

    def sweep(self, timelines: Iterable[Timeline], wall_ms: int) -> None:
        """Forget old deletions. It takes two sweeps in a row, so that a brief jump of the clock does not suffice."""
        before = self._forgettable
        self._forgettable = {one.name for one in timelines if recurring.is_forgettable(one, wall_ms)}
        for name in sorted(before & self._forgettable):
            self._runtime.post(name, lambda entity, _now_ms, wall_ms: recurring.forget(entity, wall_ms))

    def _deleted_topic(self, timeline: Timeline) -> TopicId | None:
        deleted, definition, flight = self._image().deleted_topic_ids, timeline.definition, timeline.flight
        if definition is not None and definition.topic_id in deleted:
            return definition.topic_id
        if flight is not None and flight.cargo is not None and flight.cargo.destination.topic_id in deleted:
            return flight.cargo.destination.topic_id
        return None

    async def _fire(self, timeline: Timeline, definition: Definition, wall_ms: int) -> None:
        name, topic = schedule_name(timeline.name), self._topic(definition.topic_id)
        self._access.check_author(author_in(definition.content), Operation.WRITE_TOPIC, topic.name, "schedule")
        room = room_of(topic.settings)
        sample = occurrence_content(definition.content, name, wall_ms)
        if not room.fits(sample):
            raise InvalidRecord(
                f"topic {topic.name!r} no longer accepts the schedule's record; check its max.message.bytes, and that "
                "the record has a key if the topic is compacted"
            )
        destination = TopicIdPartition(
            topic.topic_id, partition_for(definition.content, name, len(topic.partitions), topic.settings)
        )
        # Taken out until `finish`, so that a flight that is abandoned leaves no gap in a sequence that is still used.
        producer, timeline.producer = timeline.producer, None
        if producer is None or timeline.producer_destination != destination:
            producer = await self._take_producer_id(), 0
        records_max = max(1, room.size_bytes_max // (len(sample) + RECORD_OVERHEAD_BYTES))
        departure = recurring.Departure(definition, wall_ms, destination, records_max, producer)
        if (due_count := recurring.due_count_max(timeline.progress, definition, wall_ms)) > FEW_OCCURRENCES:
            await self._turns.begin(due_count * OCCURRENCE_COST)  # after an outage, all schedules catch up at once
        since_ms = timeline.progress.next_ms
        flight, has_skipped = await self._submit(
            timeline, lambda entity: recurring.compose(entity, departure, timetable_of)
        )
        if has_skipped:
            self.skipped_count += 1
            log.warning("schedule_occurrences_skipped", schedule=name, since_ms=since_ms, missed=definition.missed)
        if flight is not None:
            await self._deliver(timeline, flight)

    async def _deliver(self, timeline: Timeline, flight: Flight) -> None:
        assert flight.cargo is not None
        name, (destination, content) = schedule_name(timeline.name), flight.cargo
        contents = [occurrence_content(content, name, time_of(key)) for key in flight.keys]
        await self._send(self._topic(destination.topic_id), destination.partition, flight, contents)
        await self._submit(timeline, lambda entity: recurring.finish(entity, flight))

    def _topic(self, topic_id: TopicId) -> TopicImage:
        topic = self._image().topics.get(topic_id)
        if topic is None:
            raise UnknownTopicId("the topic is not yet in this broker's metadata", topic_id=topic_id.hex())
        return topic

    async def _submit(
        self, timeline: Timeline, decide: Callable[[Timeline], Result[TimelineRecord, Response]]
    ) -> Response:
        return await self._runtime.submit(
            timeline.name, lambda entity, *_now: decide(entity), timeout_ms=SUBMIT_TIMEOUT_MS
        )
