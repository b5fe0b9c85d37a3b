"""Creates, describes and deletes recurring schedules. One shard holds them all, so lists and limits are exact."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cache
from heapq import nsmallest
from itertools import islice
from typing import Any, Final, NamedTuple

from logcluster.broker.coordinators.internal_topic import CoordinatorAddress, InternalTopic
from logcluster.broker.coordinators.listeners import Listener, ShardState
from logcluster.broker.coordinators.runtime import CoordinatorRuntime
from logcluster.broker.coordinators.schedules.contents import encode_recurring_content
from logcluster.broker.coordinators.schedules.timetables import timetable_of
from logcluster.broker.requests.pools import Pools
from logcluster.core.coordinators.machine import Result
from logcluster.core.coordinators.schedules import recurring
from logcluster.core.coordinators.schedules.authorship import author_in, author_prefix, without_author
from logcluster.core.coordinators.schedules.records import (
    RECURRING_PREFIX,
    Definition,
    Progress,
    TimelineRecord,
    is_recurring,
    recurring_timeline_name,
    schedule_name,
)
from logcluster.core.coordinators.schedules.recurring_counts import RecurringCounts
from logcluster.core.coordinators.schedules.timeline import Timeline
from logcluster.core.metadata.image import MetadataImage
from logcluster.core.metadata.standby_topics import check_writable
from logcluster.model.errors import (
    InvalidRequest,
    LogClusterError,
    ScheduleNotFound,
    UnknownTopicId,
    UnknownTopicOrPartition,
)
from logcluster.model.ids import TopicId, TopicPartition
from logcluster.model.names import check_schedule_name
from logcluster.runtime.loop_budget import TURN_COST_MAX, LoopBudget
from logcluster.wire.gen.logcluster.v1 import schedules_pb2 as pb
from logcluster.wire.schedule_records import read_missed

NEXT_TIMES_COUNT: Final = 5
PAGE_COUNT_MAX: Final = 500


class ScheduleState(NamedTuple):
    """A recurring schedule at one moment."""

    name: str
    topic: str
    definition: Definition
    progress: Progress
    problem: str
    """Why the last attempt to fire failed; empty if it did not."""

    def next_times_ms(self, count: int) -> list[int]:
        """The next occurrences, starting with any that are due."""
        times, next_ms = list(self.progress.owed), self.progress.next_ms
        if next_ms is not None:
            times.append(next_ms)
            if len(times) < count:
                with suppress(InvalidRequest):  # this broker lacks the time zone; `problem` reports it
                    times += islice(timetable_of(self.definition).after(next_ms), count)
        return times[:count]


class Reading(NamedTuple):
    """The state of a name, and what a create request must repeat to show that it is current."""

    schedule: ScheduleState | None
    version: int
    read_at_ms: int


class RecurringHost(Listener):
    """The recurring schedules, if this broker coordinates them.

    Every method raises what `CoordinatorRuntime.submit` raises. Cancellation: a change may be made.

    Args:
        problem_of: why the last work on a timeline failed.
    """

    def __init__(
        self,
        runtime: CoordinatorRuntime,
        *,
        topic: InternalTopic,
        image: Callable[[], MetadataImage],
        problem_of: Callable[[str], str],
        turns: LoopBudget,
        pools: Pools,
    ) -> None:
        self._pools = pools
        self._runtime = runtime
        self._topic = topic
        self._image = image
        self._problem_of = problem_of
        self._turns = turns
        self._counts: RecurringCounts | None = None
        """None until a schedule changes or fires in this leadership."""
        runtime.listen(self)

    def on_state(self, shard: TopicPartition, state: ShardState) -> None:
        """Another leader may change the schedules, or has done so."""
        if self._counts is not None:
            self._counts.close()
        self._counts = None

    def on_committed(self, shard: TopicPartition, key: str, entity: Any, result: Result[Any, Any]) -> None:
        """A schedule may have been deleted, forgotten or restored."""
        if is_recurring(key):
            with suppress(LogClusterError):  # the shard has left this broker
                self._current_counts().update(entity)

    def _current_counts(self) -> RecurringCounts:
        if self._counts is None:
            self._counts = RecurringCounts(self._timelines(), self._pools["recurring_schedules"], self._pools.report)
        return self._counts

    async def locate(self, *, existing_only: bool) -> CoordinatorAddress:
        """The coordinator. Unless `existing_only`, creates the internal topic if necessary.

        Raises:
            ScheduleNotFound: `existing_only` is set, and there cannot be any schedules yet.
            CoordinatorNotAvailable: there is no coordinator at the moment.
        """
        self._image().check_loaded()
        if existing_only and not self._topic.exists:
            raise ScheduleNotFound("the cluster has no recurring schedules")
        await self._topic.ensure()
        return self._topic.coordinator_of(RECURRING_PREFIX)

    async def create(
        self,
        request: pb.CreateRecurringScheduleRequest,
        *,
        admit: Callable[[str | None], None],
        author: str = "",
        may_write: Callable[[str], bool] = lambda _: True,
        timeout_ms: int,
    ) -> tuple[Reading, bool]:
        """Create or replace a schedule. Returns it, and whether this request changed it.

        Args:
            admit: called before a change with the topic of the schedule that is replaced, if any. It may raise.
            may_write: whether an author may write to the topic. If the current one may not, `author` takes over.

        Raises:
            LogClusterError: the definition is invalid, a limit is reached, or as `recurring.create`.
        """
        name = _timeline_name(request.name)
        wanted = self._definition(request)
        signed = wanted._replace(content=author_prefix(author) + wanted.content)
        is_counted = False

        def decide(timeline: Timeline, _now_ms: int, wall_ms: int) -> Result[TimelineRecord, tuple[Reading, bool]]:
            nonlocal is_counted
            old = self._state(timeline)
            creation = recurring.Creation(signed, request.replace, request.version, request.read_at_ms)
            if old is not None and timeline.definition is not None and old.definition == wanted:
                is_valid = may_write(author_in(timeline.definition.content))
                creation = creation._replace(definition=timeline.definition if is_valid else signed, replace=True)
            records = recurring.create(timeline, creation, timetable_of, wall_ms, is_orphan=old is None).records
            if not records:
                return Result(response=(self._read(timeline, wall_ms), False))
            admit(None if old is None else old.topic)
            for definition in filter(None, (creation.definition, timeline.definition)):
                check_writable(self._image().topics.get(definition.topic_id))
            changed = Timeline(name)
            for record in records:
                changed.replay(record)
            counts = self._current_counts()
            counts.check_room(name, creation.definition)
            # Other requests are decided before these records are appended.
            counts.update(changed)
            is_counted = True
            return Result(records=records, response=(self._read(changed, wall_ms), True))

        try:
            return await self._runtime.submit(name, decide, timeout_ms=timeout_ms, is_linearizable=True)
        finally:
            if is_counted:
                self._recount(name)  # the append may have been rejected

    def _recount(self, name: str) -> None:
        with suppress(LogClusterError):  # the shard has left this broker
            held = self._runtime.shard_of(RECURRING_PREFIX).held.get(name)
            if self._counts is not None:
                self._counts.update(Timeline(name) if held is None else held.entity)

    async def describe(self, name: str, *, timeout_ms: int) -> Reading:
        """The state of a name, whether or not a schedule has it."""

        def decide(timeline: Timeline, _now_ms: int, wall_ms: int) -> Result[TimelineRecord, Reading]:
            return Result(response=self._read(timeline, wall_ms))

        return await self._runtime.submit(_timeline_name(name), decide, timeout_ms=timeout_ms, is_linearizable=True)

    async def list_schedules(
        self, after: str, *, is_wanted: Callable[[str], bool], timeout_ms: int
    ) -> tuple[list[ScheduleState], bool]:
        """A page of the schedules after a name whose topic is wanted, by name, and whether more follow."""

        @cache
        def is_listed(topic_id: TopicId) -> bool:
            topic = self._topic_name(topic_id)
            return topic is not None and is_wanted(topic)

        def decide(_timeline: Timeline, *_now: int) -> Result[TimelineRecord, list[ScheduleState]]:
            start = recurring_timeline_name(after)
            listed = (
                one
                for one in self._timelines()
                if one.name > start and one.definition is not None and is_listed(one.definition.topic_id)
            )
            page = nsmallest(PAGE_COUNT_MAX + 1, listed, key=lambda one: one.name)
            return Result(response=[state for state in map(self._state, page) if state is not None])

        await self._turns.begin(TURN_COST_MAX)  # each page visits all schedules
        found = await self._runtime.submit(RECURRING_PREFIX, decide, timeout_ms=timeout_ms, is_linearizable=True)
        return found[:PAGE_COUNT_MAX], len(found) > PAGE_COUNT_MAX

    async def delete(self, name: str, created_version: int, *, admit: Callable[[str], None], timeout_ms: int) -> bool:
        """Delete a schedule, and say whether it still existed. `admit` is called with its topic, and may raise."""

        def decide(timeline: Timeline, _now_ms: int, wall_ms: int) -> Result[TimelineRecord, bool]:
            state = self._state(timeline)
            if state is None:
                return Result(response=False)
            admit(state.topic)
            check_writable(self._image().topics.get(state.definition.topic_id))
            return recurring.delete(timeline, created_version, wall_ms)

        return await self._runtime.submit(_timeline_name(name), decide, timeout_ms=timeout_ms, is_linearizable=True)

    def _definition(self, request: pb.CreateRecurringScheduleRequest) -> Definition:
        topic = self._image().topic_by_name(request.topic)
        if topic is None:
            raise UnknownTopicOrPartition(f"topic {request.topic!r} does not exist", topic=request.topic)
        if request.topic_id and request.topic_id != topic.topic_id:
            raise UnknownTopicId(f"the topic ID in the request does not match the current ID of topic {topic.name!r}")
        missed = read_missed(request.missed)
        if missed is None:
            raise InvalidRequest(f"unknown rule for missed occurrences: {request.missed}")
        content = encode_recurring_content(request.record, request.name, topic.settings)
        cron, timezone = " ".join(request.cron.split()), request.timezone or "UTC"
        definition = Definition(cron, timezone, topic.topic_id, content, missed)
        timetable_of(definition)
        return definition

    def _read(self, timeline: Timeline, wall_ms: int) -> Reading:
        return Reading(self._state(timeline), timeline.progress.version, wall_ms)

    def _state(self, timeline: Timeline) -> ScheduleState | None:
        name, definition = timeline.name, timeline.definition
        if definition is None or (topic := self._topic_name(definition.topic_id)) is None:
            return None
        definition = definition._replace(content=without_author(definition.content))
        return ScheduleState(schedule_name(name), topic, definition, timeline.progress, self._problem_of(name))

    def _topic_name(self, topic_id: TopicId) -> str | None:
        """None if the topic was deleted."""
        image = self._image()
        if topic_id in image.deleted_topic_ids:
            return None
        topic = image.topics.get(topic_id)
        if topic is None:
            raise UnknownTopicId("the topic of a schedule is not yet in this broker's metadata")
        return topic.name

    def _timelines(self) -> Iterator[Timeline]:
        held = self._runtime.shard_of(RECURRING_PREFIX).held
        return (item.entity for name, item in held.items() if is_recurring(name))


def _timeline_name(name: str) -> str:
    check_schedule_name(name)
    return recurring_timeline_name(name)
