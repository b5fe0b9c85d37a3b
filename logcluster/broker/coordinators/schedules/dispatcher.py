"""Drives the timelines of one broker: loads the next records, and sends those that are due to their partition.

One loop checks all timelines several times a second, at about a microsecond each. A timeline with work gets its own
task, so a partition that rejects writes does not delay the others. Failures are retried with a growing backoff.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple, Protocol

from logcluster.broker.cluster_clock import stamp_ms
from logcluster.broker.coordinators.listeners import Listener, ShardState
from logcluster.broker.coordinators.runtime import CoordinatorRuntime
from logcluster.broker.coordinators.schedules.contents import pack, room_of
from logcluster.broker.coordinators.schedules.firing import SUBMIT_TIMEOUT_MS, Firing
from logcluster.broker.coordinators.schedules.smoothed_clock import LOOK_INTERVAL_MS, SmoothedClock
from logcluster.broker.coordinators.schedules.stored import StoredTimelines
from logcluster.broker.coordinators.shard import Shard
from logcluster.broker.requests.access import Access, Operation
from logcluster.core.coordinators.machine import Result
from logcluster.core.coordinators.schedules.authorship import author_in
from logcluster.core.coordinators.schedules.coordinator import Look, ScheduleCoordinator, Terms
from logcluster.core.coordinators.schedules.records import (
    FIRST_KEY,
    LAST_KEY,
    Counts,
    Flight,
    TimelineRecord,
    is_recurring,
    partition_of_timeline,
    schedule_name,
    time_of,
)
from logcluster.core.coordinators.schedules.timeline import Timeline
from logcluster.core.metadata.image import MetadataImage, TopicImage
from logcluster.core.metadata.standby_topics import is_read_only
from logcluster.model.backoff import doubled_ms
from logcluster.model.errors import InvalidRecord, LogClusterError, NotReady, UnknownTopicId
from logcluster.model.ids import TopicId, TopicPartition
from logcluster.model.limits import KIB, MIB
from logcluster.model.probes import probe
from logcluster.model.routing.holding import (
    governing_resource,
)
from logcluster.runtime.clock import Clock
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.failpoints import failpoint
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.runtime.scope import TaskScope

log = get_logger("schedules")

TICK_MS: Final = 100
TIMELINES_PER_PIECE: Final = 500
MEMORY_SIZE_BYTES_MAX: Final = 16 * MIB
"""Of the records that come next, over all timelines."""
TIMELINE_SIZE_BYTES_MIN: Final = 64 * KIB
TIMELINE_SIZE_BYTES_MAX: Final = 4 * MIB
SEND_TIMEOUT_MS: Final = 5_000
RETRY_PAUSE_MS: Final = 200
RETRY_PAUSE_MS_MAX: Final = 5_000
FAILURES_UNTIL_WARNING: Final = 5
FAILURES_UNTIL_IGNORED: Final = 3
SWEEP_INTERVAL_MS: Final = 60_000
DELIVERIES_AT_ONCE_MAX: Final = 64
RETRIES_AT_ONCE_MAX: Final = 16
"""Of timelines whose last delivery failed: they do not take the places of the others."""
REMOVED_AT_ONCE_MAX: Final = 1_000
LATE_MS: Final = 1_000
STORED_OVERHEAD_BYTES: Final = 64
"""About what the key of a scheduled record takes in the internal topic."""
_FOR_EVER_MS: Final = 1 << 62


class Sender(Protocol):
    """Appends batches that carry producer id and sequence; see `broker.forwarding`."""

    async def send(self, topic: str, topic_id: TopicId, partition: int, batch: bytes, *, timeout_ms: int) -> int:
        """Raises LogClusterError; may be repeated."""
        ...


class NewProducerIds(Protocol):
    """A source of producer IDs."""

    async def take(self) -> int:
        """One that nobody else gets; raises LogClusterError."""
        ...


class _Served(NamedTuple):
    shard: Shard
    name: str
    timeline: Timeline


class ScheduleStatistics(NamedTuple):
    """Statistics of the scheduled records on this broker."""

    pending_count: int
    late_count: int
    """Of those in memory: records that should have come more than a second ago."""
    late_ms: int
    """Of the record that waits longest."""
    recurring_count: int = 0


class ScheduleDispatcher(Listener):
    """Delivers scheduled records when they are due. Call `run` in a task.

    Attributes:
        delivered_count: the number of records that this process has sent.
        firing: the steps for recurring schedules.
    """

    def __init__(
        self,
        coordinator: ScheduleCoordinator,
        runtime: CoordinatorRuntime,
        *,
        stored: StoredTimelines,
        sender: Sender,
        ids: NewProducerIds,
        image: Callable[[], MetadataImage],
        clock: Clock,
        scope: TaskScope,
        turns: LoopBudget,
        access: Access,
    ) -> None:
        self._access = access
        self._coordinator = coordinator
        self._runtime = runtime
        self._stored = stored
        self._sender = sender
        self._ids = ids
        self._image = image
        self._clock = clock
        self._scope = scope
        self._wall = SmoothedClock(clock)
        self._woken = asyncio.Event()
        self._busy: set[str] = set()
        self._working: set[str] = set()
        """The busy timelines that no longer wait for their turn."""
        self._failures: Counter[str] = Counter()
        self._problems: dict[str, str] = {}
        self._not_before_ms: dict[str, int] = {}
        self._places = asyncio.Semaphore(DELIVERIES_AT_ONCE_MAX)
        self._places_of_retries = asyncio.Semaphore(RETRIES_AT_ONCE_MAX)
        self._timeline_size_bytes_max = TIMELINE_SIZE_BYTES_MAX
        self.delivered_count = 0
        self.firing = Firing(
            runtime, send=self._send, take_producer_id=ids.take, image=image, turns=turns, access=access
        )
        runtime.listen(self)

    def on_state(self, shard: TopicPartition, state: ShardState) -> None:
        """A shard may have timelines from now on."""
        self._woken.set()

    def on_committed(self, shard: TopicPartition, key: str, entity: Any, result: Result[Any, Any]) -> None:
        """Something may be due earlier than before."""
        self._woken.set()

    def _served(self) -> Iterator[_Served]:
        for shard in list(self._runtime.shards):
            if shard.state == "active":
                for name, held in list(shard.held.items()):
                    yield _Served(shard, name, held.entity)

    def statistics(self) -> ScheduleStatistics:
        """What waits here, and what of it is late."""
        wall_ms = self._wall.now_ms()
        pending_count = late_count = late_ms = recurring_count = 0
        for _, _, timeline in self._served():
            pending_count += timeline.counts.pending
            recurring_count += timeline.definition is not None
            if self._is_paused(timeline):
                continue
            late_count += timeline.due_count(wall_ms - LATE_MS)
            flight = timeline.flight
            if flight is not None:
                late_count += sum(time_of(key) <= wall_ms - LATE_MS for key in flight.keys)
            first = flight.keys[0] if flight is not None else next(iter(timeline.order), None)
            if first is not None:
                late_ms = max(late_ms, wall_ms - time_of(first))
            if timeline.definition is not None:
                due_ms = next(iter(timeline.progress.owed), timeline.progress.next_ms)
                if flight is None and due_ms is not None:
                    late_count += due_ms <= wall_ms - LATE_MS
                    late_ms = max(late_ms, wall_ms - due_ms)
        return ScheduleStatistics(pending_count, late_count, late_ms, recurring_count)

    def problem_of(self, name: str) -> str:
        """Why the last work on a timeline failed; empty if it did not."""
        return self._problems.get(name, "")

    def waiting_sizes(self) -> Iterator[tuple[str, int]]:
        """Topic and size of what waits on each timeline here; for storage quotas."""
        for _, name, timeline in self._served():
            counts, definition = timeline.counts, timeline.definition
            if definition is not None:
                topic_id, size_bytes = definition.topic_id, len(definition.content) + STORED_OVERHEAD_BYTES
            elif counts.pending:
                topic_id = partition_of_timeline(name).topic_id
                size_bytes = counts.size_bytes + counts.pending * STORED_OVERHEAD_BYTES
            else:
                continue
            if (topic := self._image().topics.get(topic_id)) is not None:
                yield topic.name, size_bytes

    # -- the loop ----------------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Look after everything, for ever."""
        while True:
            self._woken.clear()
            served = list(self._served())
            share = MEMORY_SIZE_BYTES_MAX // max(1, sum(not is_recurring(item.name) for item in served))
            self._timeline_size_bytes_max = max(TIMELINE_SIZE_BYTES_MIN, min(TIMELINE_SIZE_BYTES_MAX, share))
            self._limit_memory(served, share)
            pause_ms = LOOK_INTERVAL_MS
            for count, item in enumerate(served, 1):
                pause_ms = min(pause_ms, self._look_at(item))
                if count % TIMELINES_PER_PIECE == 0:
                    await self._clock.sleep_ms(0)
            tick_ms = max(TICK_MS, len(served) // 10)
            await self._clock.sleep_ms(tick_ms)
            if not served:
                await self._woken.wait()
            elif pause_ms > tick_ms:
                with suppress(TimeoutError):
                    async with asyncio.timeout((pause_ms - tick_ms) / 1000):
                        await self._woken.wait()

    def _limit_memory(self, served: list[_Served], share_bytes: int) -> None:
        """`trim` leaves each timeline a minimum, which is too much if there are many. Only large holders give way."""
        if sum(item.timeline.size_bytes for item in served) > MEMORY_SIZE_BYTES_MAX:
            for _, name, timeline in served:
                if timeline.size_bytes > share_bytes and name not in self._working:
                    timeline.unload()

    def _may_write(self, topic: str, author: str) -> bool:
        resource = governing_resource(topic)
        return self._access.author_denial(author, Operation.WRITE_TOPIC, resource, "scheduled record") is None

    def _review_denials(self, timeline: Timeline) -> None:
        topic = self._image().topics.get(partition_of_timeline(timeline.name).topic_id)
        if topic is None or not timeline.counts.pending:
            timeline.denied_authors = frozenset()
        elif any(
            self._access.author_may(one, Operation.WRITE_TOPIC, governing_resource(topic.name))
            for one in timeline.denied_authors
        ):
            timeline.retry_denied()

    def _look_at(self, item: _Served) -> int:
        """Begin what is to do for a timeline; returns after how many milliseconds to look again."""
        shard, name, timeline = item
        held = shard.held.get(name)
        if held is None or held.entity is not timeline:
            return LOOK_INTERVAL_MS
        timeline.recent.on_stored(shard.standby.position.next_offset, last_offset=held.last_offset)
        timeline.trim(self._timeline_size_bytes_max)
        if self._is_paused(timeline):
            self._clear_failures(name)
            return LOOK_INTERVAL_MS
        if name in self._busy or self._clock.monotonic_ms() < self._not_before_ms.get(name, 0):
            return TICK_MS
        if timeline.denied_authors:
            self._review_denials(timeline)
        if self._has_work(name, timeline):
            self._busy.add(name)
            self._scope.spawn(self._work(item), name=f"timeline-{name}")
            return TICK_MS
        if name in self._problems:
            self._clear_failures(name)  # the work was cancelled or replaced
        due_ms = self.firing.next_work_ms(timeline) if is_recurring(name) else timeline.next_due_ms()
        if due_ms is None:
            return LOOK_INTERVAL_MS
        return max(TICK_MS, min(LOOK_INTERVAL_MS, due_ms - self._wall.now_ms()))

    def catch_up(self) -> bool:
        """Begin what is due without waiting for the next tick, and return whether all of it is done; for tests.

        A timeline whose topic keeps refusing its records counts as done.
        """
        self._wall.read()
        served = list(self._served())
        for item in served:
            self._look_at(item)
        return not any(
            self._failures[name] < FAILURES_UNTIL_IGNORED and (name in self._busy or self._has_work(name, timeline))
            for _, name, timeline in served
        )

    def _is_deleted(self, name: str) -> bool:
        return partition_of_timeline(name).topic_id in self._image().deleted_topic_ids

    def _is_paused(self, timeline: Timeline) -> bool:
        topic_id = _topic_id_of(timeline)
        return topic_id is not None and is_read_only(self._image(), topic_id)

    def _has_work(self, name: str, timeline: Timeline) -> bool:
        if self._is_paused(timeline):
            return False
        wall_ms = self._wall.now_ms()
        if is_recurring(name):
            work_ms = self.firing.next_work_ms(timeline)
            return work_ms is not None and work_ms <= wall_ms
        return (
            timeline.flight is not None
            or timeline.due_count(wall_ms) > 0
            or timeline.wants_page(wall_ms, size_bytes_max=self._timeline_size_bytes_max)
            or (timeline.counts != Counts() and self._is_deleted(name))
        )

    async def _work(self, item: _Served) -> None:
        """Do what there is to do for one timeline."""
        _, name, timeline = item
        try:
            async with self._places_of_retries if self._failures[name] else self._places:
                self._working.add(name)
                while self._is_served(item) and self._has_work(name, timeline):
                    await self._do_next(item)
                    self._clear_failures(name)
        except LogClusterError as error:
            self._put_off(name, error)
        finally:
            self._busy.discard(name)
            self._working.discard(name)
            if not self._is_served(item):
                self._clear_failures(name)

    def _clear_failures(self, name: str) -> None:
        self._failures.pop(name, None)
        self._problems.pop(name, None)
        self._not_before_ms.pop(name, None)

    def _is_served(self, item: _Served) -> bool:
        held = item.shard.held.get(item.name)
        return held is not None and held.entity is item.timeline

    def _put_off(self, name: str, error: LogClusterError) -> None:
        probe("schedules.delivery.put_off")
        self._failures[name] += 1
        failures = self._failures[name]
        pause_ms = doubled_ms(RETRY_PAUSE_MS, RETRY_PAUSE_MS_MAX, times=failures - 1)
        self._not_before_ms[name] = self._clock.monotonic_ms() + pause_ms
        self._problems[name] = error.message
        if failures == FAILURES_UNTIL_WARNING and is_recurring(name):
            log.warning("schedule_not_fired", schedule=schedule_name(name), error=error.message)
        elif failures == FAILURES_UNTIL_WARNING:
            topic = self._image().topics.get(partition_of_timeline(name).topic_id)
            log.warning(
                "schedules_not_delivered",
                topic="" if topic is None else topic.name,
                partition=partition_of_timeline(name).partition,
                error=error.message,
            )

    async def _do_next(self, item: _Served) -> None:
        shard, name, timeline = item
        wall_ms = self._wall.now_ms()
        if is_recurring(name):
            await self.firing.step(timeline, wall_ms)
        elif self._is_deleted(name):
            await self._purge(item)
        elif timeline.flight is not None or timeline.due_count(wall_ms):
            await self._deliver(item, wall_ms)
        else:
            token, after = timeline.recent.token, timeline.read_to
            page, end = await self._stored.page(
                shard.partition.topic_id_partition, name, after, size_bytes_max=self._timeline_size_bytes_max // 4
            )
            timeline.take_page(token, after, page, end)

    # -- delivery ----------------------------------------------------------------------------------------------------

    async def _deliver(self, item: _Served, wall_ms: int) -> None:
        """Send what is due, beginning with the batch that is on its way, until no record has waited."""
        _, name, timeline = item
        partition = partition_of_timeline(name)
        topic = self._image().topics.get(partition.topic_id)
        if topic is None:
            raise UnknownTopicId("the topic is not yet in this broker's metadata", topic_id=partition.topic_id.hex())
        room = room_of(topic.settings)
        if is_guarded := not self._image().rights.is_open:
            may_write, fits = partial(self._may_write, topic.name), room.fits
            room = room._replace(fits=lambda content: may_write(author_in(content)) and fits(content))
        new_id = await self._ids.take() if timeline.producer is None else None
        compose = self._coordinator.compose
        terms = Terms(wall_ms, room, new_id)
        flight = await self._runtime.submit(
            name, lambda entity, *now: compose(entity, terms, *now), timeout_ms=SUBMIT_TIMEOUT_MS
        )
        if is_guarded:
            timeline.skip_denied(wall_ms, may_write)
        if flight is None and timeline.due_count(wall_ms):
            raise InvalidRecord("the topic's configuration rejects all of the scheduled records that are due")
        while flight is not None:
            contents = await self._contents(item, flight)
            await self._send(topic, partition.partition, flight, contents)
            ended, terms = flight, terms._replace(due_ms=self._wall.now_ms())
            finish = partial(self._coordinator.finish, size_bytes=sum(map(len, contents)))
            flight = await self._runtime.submit(
                name,
                lambda entity, *now, ended=ended, terms=terms, finish=finish: finish(entity, ended, terms, *now),
                timeout_ms=SUBMIT_TIMEOUT_MS,
            )

    async def _send(self, topic: TopicImage, partition: int, flight: Flight, contents: list[bytes]) -> None:
        failpoint("schedules.flight.committed")
        batch = pack(flight, contents, max(flight.timestamp_ms, stamp_ms(self._clock)), topic.settings)
        await self._sender.send(topic.name, topic.topic_id, partition, batch, timeout_ms=SEND_TIMEOUT_MS)
        failpoint("schedules.flight.sent")
        self.delivered_count += len(flight.keys)

    async def _contents(self, item: _Served, flight: Flight) -> list[bytes]:
        """The records of a batch; of one that an earlier leader made they are in the store."""
        shard, name, timeline = item
        if all(key in timeline.contents for key in flight.keys):
            return [timeline.contents[key] for key in flight.keys]
        probe("schedules.flight.taken_over")
        found = await self._stored.look_up(shard.partition.topic_id_partition, name, flight.keys)
        contents = [content for key in flight.keys if isinstance(content := found.get(key), bytes)]
        if len(contents) < len(flight.keys):
            # It was finished meanwhile, or this broker is not the coordinator any more.
            raise UnknownTopicId("the scheduled records of the batch are no longer stored on this broker")
        return contents

    # -- what is over ------------------------------------------------------------------------------------------------

    async def clear(self, shard: Shard, is_selected: Callable[[TopicId], bool]) -> None:
        """Remove a shard's scheduled records and recurring schedules of some read-only topics.

        Raises:
            NotReady: something is left; call again.
            LogClusterError: as `CoordinatorRuntime.submit`.
        Cancellation: some may be removed.
        """
        for name, held in list(shard.held.items()):
            timeline: Timeline = held.entity
            topic_id = _topic_id_of(timeline)
            if topic_id is None or not is_selected(topic_id):
                continue
            timeline.producer = None  # an abandoned flight leaves a gap in its sequence numbers
            if is_recurring(name):
                await self.firing.purge(timeline, topic_id, self._wall.now_ms())
            else:
                await self._purge(_Served(shard, name, timeline))
            # An import skips a record whose delivery is still remembered, and the store may lag behind the log.
            if timeline.counts != Counts():
                raise NotReady("the scheduled records of a topic are still being removed")

    async def _purge(self, item: _Served) -> None:
        """Remove all that was scheduled for a partition."""
        shard, name, timeline = item
        after = FIRST_KEY
        while after != LAST_KEY and self._is_served(item):
            token = timeline.recent.token
            page, end = await self._stored.page(
                shard.partition.topic_id_partition,
                name,
                after,
                size_bytes_max=TIMELINE_SIZE_BYTES_MAX,
                count_max=REMOVED_AT_ONCE_MAX,
            )
            look = Look(token, dict(timeline.merge(after, page, end)))
            if await self._remove(name, self._coordinator.purge, look):
                after = end
        await self._forget(item, forget_at_ms=_FOR_EVER_MS)

    async def _remove(
        self, name: str, decide: Callable[[Timeline, Look, int, int], Result[TimelineRecord, bool | None]], look: Look
    ) -> bool | None:
        return await self._runtime.submit(
            name, lambda timeline, *now: decide(timeline, look, *now), timeout_ms=SUBMIT_TIMEOUT_MS
        )

    async def run_sweeps(self) -> None:
        """Forget what became of records that are long over, from time to time, for ever."""
        while True:
            await self._clock.sleep_ms(SWEEP_INTERVAL_MS)
            self.firing.sweep((item.timeline for item in self._served()), self._clock.now_ms())
            for item in list(self._served()):
                if item.timeline.counts.over:
                    with suppress(LogClusterError):  # another broker leads it now, or it is overloaded: later
                        await self._forget(item, forget_at_ms=self._clock.now_ms())

    async def _forget(self, item: _Served, *, forget_at_ms: int) -> None:
        shard, name, timeline = item
        after = FIRST_KEY
        while self._is_served(item):
            token = timeline.recent.token
            ended = await self._stored.ended(
                shard.partition.topic_id_partition,
                name,
                after,
                forget_at_ms=forget_at_ms,
                count_max=REMOVED_AT_ONCE_MAX,
            )
            if not ended:
                return
            if await self._remove(name, self._coordinator.forget, Look(token, ended)):
                after = max(ended)


def _topic_id_of(timeline: Timeline) -> TopicId | None:
    """None for a recurring schedule that was deleted."""
    if is_recurring(timeline.name):
        return None if timeline.definition is None else timeline.definition.topic_id
    return partition_of_timeline(timeline.name).topic_id
