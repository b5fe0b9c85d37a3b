"""Routes requests about scheduled records on one broker to the timeline of their partition."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple, TypeVar

from logcluster.broker.coordinators.internal_topic import CoordinatorAddress, InternalTopic
from logcluster.broker.coordinators.runtime import CoordinatorRuntime
from logcluster.broker.coordinators.schedules.contents import encode_contents
from logcluster.broker.coordinators.schedules.stored import StoredTimelines
from logcluster.core.coordinators.machine import Result
from logcluster.core.coordinators.schedules.authorship import author_prefix, without_author
from logcluster.core.coordinators.schedules.coordinator import Look, ScheduleCoordinator
from logcluster.core.coordinators.schedules.records import LAST_KEY, Counts, TimelineRecord, time_of, timeline_name
from logcluster.core.coordinators.schedules.timeline import Timeline
from logcluster.core.metadata.image import MetadataImage, TopicImage
from logcluster.core.metadata.standby_topics import check_writable
from logcluster.model.errors import (
    InvalidRequest,
    LogClusterError,
    MessageTooLarge,
    RequestTimedOut,
    ScheduleNotFound,
    UnknownTopicId,
    UnknownTopicOrPartition,
)
from logcluster.model.ids import TopicIdPartition
from logcluster.model.limits import KIB, SCHEDULE_AHEAD_MS_MAX, SCHEDULED_SIZE_BYTES_MAX
from logcluster.runtime.clock import Clock
from logcluster.wire.gen.logcluster.v1 import record_pb2

Response = TypeVar("Response")
LIST_SIZE_BYTES_MAX: Final = 960 * KIB


class NamedPartition(NamedTuple):
    """A partition as a client names it."""

    topic: str
    partition: int
    topic_id: bytes = b""
    """Empty: of whichever topic has the name."""


NewSchedule = tuple[bytes, record_pb2.Record]
"""The key, which contains the delivery time, and the record."""


class ScheduleListing(NamedTuple):
    """A page of a partition's scheduled records, as key and content, with the totals."""

    records: Sequence[tuple[bytes, bytes]]
    pending_count: int


class LocalScheduleHost:
    """The scheduled records that this broker coordinates."""

    def __init__(
        self,
        coordinator: ScheduleCoordinator,
        runtime: CoordinatorRuntime,
        *,
        topic: InternalTopic,
        stored: StoredTimelines,
        image: Callable[[], MetadataImage],
        clock: Clock,
    ) -> None:
        self._coordinator = coordinator
        self._runtime = runtime
        self._topic = topic
        self._stored = stored
        self._image = image
        self._clock = clock

    async def locate(
        self, partitions: Sequence[NamedPartition], *, existing_only: bool = False
    ) -> list[CoordinatorAddress | LogClusterError]:
        """Who keeps what is scheduled for these, in their order; makes the internal topic when it is first asked for.

        Raises:
            ScheduleNotFound: `existing_only` is set, and there is no internal topic.
            CoordinatorNotAvailable: there is no internal topic, and it cannot be made now.
        Cancellation: the topic may be made.
        """
        self._image().check_loaded()
        if existing_only and not self._topic.exists:
            raise ScheduleNotFound("nothing has been scheduled in this cluster")
        return await self._topic.locate(partitions, lambda partition: timeline_name(self._find(partition)[0]))

    def is_deleted(self, named: NamedPartition) -> bool:
        """Whether the topic with this ID is known to have been deleted."""
        return named.topic_id in self._image().deleted_topic_ids

    def _find(self, named: NamedPartition) -> tuple[TopicIdPartition, TopicImage]:
        topic = self._image().topic_by_name(named.topic)
        if topic is None or named.partition not in topic.partitions:
            raise UnknownTopicOrPartition(topic=named.topic, partition=named.partition)
        if named.topic_id and named.topic_id != topic.topic_id:
            raise UnknownTopicId(f"the topic ID in the request does not match the current ID of topic {named.topic!r}")
        return TopicIdPartition(topic.topic_id, named.partition), topic

    async def schedule(
        self, named: NamedPartition, schedules: Sequence[NewSchedule], *, author: str = "", timeout_ms: int
    ) -> None:
        """Keep records; answered when they are committed. Asked again, it changes nothing.

        Raises:
            InvalidRequest: one is to come in more than a year.
            MessageTooLarge, InvalidRecord, InvalidTimestamp: as `encode_contents`; or they are too many.
            UnknownTopicOrPartition, UnknownTopicId: there is no such partition.
            TopicReadOnly: the topic belongs to a standby.
            LogClusterError: as `CoordinatorRuntime.submit`.
        Cancellation: they may be kept.
        """
        partition, topic = self._find(named)
        config = topic.settings
        keys = [key for key, _ in schedules]
        latest_ms = time_of(max(keys, default=b""))
        if latest_ms > self._clock.now_ms() + SCHEDULE_AHEAD_MS_MAX:
            raise InvalidRequest("a record can be scheduled at most one year ahead", deliver_at_ms=latest_ms)
        contents = encode_contents([record for _, record in schedules], config)
        size_bytes = sum(map(len, contents))
        if size_bytes > SCHEDULED_SIZE_BYTES_MAX:
            raise MessageTooLarge(
                f"the scheduled records have {size_bytes} bytes in total, but the limit per request is "
                f"{SCHEDULED_SIZE_BYTES_MAX} bytes",
                size_bytes=size_bytes,
            )
        records = list(zip(keys, contents, strict=True))
        for index, part in enumerate(_with_author(records, author) if author else [records]):
            try:
                await self._store(partition, part, timeout_ms)
            except LogClusterError as error:
                if index and error.definite:
                    raise RequestTimedOut(f"only some of the records were scheduled: {error.message}") from error
                raise

    async def _store(
        self, partition: TopicIdPartition, records: Sequence[tuple[bytes, bytes]], timeout_ms: int
    ) -> None:
        decide = self._coordinator.schedule
        await self._ask(
            timeline_name(partition),
            [key for key, _ in records],
            lambda timeline, look, *now: self._if_writable(partition, decide(timeline, records, look, *now)),
            timeout_ms=timeout_ms,
        )

    def _if_writable(
        self, partition: TopicIdPartition, result: Result[TimelineRecord, Response]
    ) -> Result[TimelineRecord, Response]:
        """Check when the change is decided, because a cut may have deferred it. A repeated request changes nothing."""
        if result.records:
            check_writable(self._image().topics.get(partition.topic_id))
        return result

    async def restore(
        self, partition: TopicIdPartition, records: Sequence[tuple[bytes, bytes]], *, timeout_ms: int
    ) -> None:
        """Store records, given as key and content, that were validated when they were scheduled. May be repeated."""
        decide = self._coordinator.schedule
        await self._ask(
            timeline_name(partition),
            [key for key, _ in records],
            lambda timeline, look, *now: decide(timeline, records, look, *now),
            timeout_ms=timeout_ms,
        )

    async def cancel(
        self, named: NamedPartition, keys: Sequence[bytes], *, timeout_ms: int
    ) -> list[ScheduleNotFound | None]:
        """Let records not come; says of each, in their order, why it cannot be cancelled.

        Raises:
            UnknownTopicOrPartition, UnknownTopicId: there is no such partition.
            TopicReadOnly: the topic belongs to a standby.
            LogClusterError: as `CoordinatorRuntime.submit`.
        Cancellation: they may be cancelled.
        """
        partition, _ = self._find(named)
        decide = self._coordinator.cancel
        answers = await self._ask(
            timeline_name(partition),
            keys,
            lambda timeline, look, *now: self._if_writable(partition, decide(timeline, keys, look, *now)),
            timeout_ms=timeout_ms,
        )
        return [None if is_cancelled else ScheduleNotFound() for is_cancelled in answers]

    async def list_schedules(
        self, named: NamedPartition, after: bytes, *, count_max: int, timeout_ms: int
    ) -> ScheduleListing:
        """What waits for a partition behind the key `after`, in order; perhaps not all, but none only at the end.

        Raises:
            UnknownTopicOrPartition, UnknownTopicId: there is no such partition.
            LogClusterError: as `CoordinatorRuntime.submit`.
        Cancellation: atomic.
        """
        partition, _ = self._find(named)
        name = timeline_name(partition)
        deadline_ms = self._clock.monotonic_ms() + timeout_ms
        while True:
            counts = await self._runtime.submit(name, _count, timeout_ms=timeout_ms, is_linearizable=True)
            shard = self._runtime.shard_of(name)
            held = shard.held.get(name)
            if counts == Counts() or held is None:
                return ScheduleListing((), 0)
            timeline: Timeline = held.entity
            token = timeline.recent.token
            page, end = await self._stored.page(
                shard.partition.topic_id_partition,
                name,
                after,
                size_bytes_max=LIST_SIZE_BYTES_MAX,
                count_max=count_max,
            )
            if token is timeline.recent.token:
                found = sorted(timeline.merge(after, page, end).items())
                if found or end == LAST_KEY:
                    return ScheduleListing(
                        [(key, without_author(one)) for key, one in found[:count_max]], counts.pending
                    )
                after = end  # all of these were cancelled a moment ago
            self._check_deadline(deadline_ms)

    async def _ask(
        self,
        name: str,
        keys: Sequence[bytes],
        handler: Callable[[Timeline, Look, int, int], Result[TimelineRecord, Response | None]],
        *,
        timeout_ms: int,
    ) -> Response:
        """Look in the store what is known of these records, and let the timeline decide; again if that was too late."""
        deadline_ms = self._clock.monotonic_ms() + timeout_ms
        while True:
            shard = self._runtime.shard_of(name)
            held = shard.held.get(name)
            look = Look(None, {})
            if held is not None and held.entity.counts != Counts():
                token = held.entity.recent.token
                with_ends = held.entity.counts.over > 0  # records that end from now on are in `recent`
                place = shard.partition.topic_id_partition
                look = Look(token, await self._stored.look_up(place, name, keys, with_ends=with_ends))
            remaining_ms = max(1, deadline_ms - self._clock.monotonic_ms())

            def decide(timeline: Timeline, *now: int, look: Look = look) -> Result[Any, Response | None]:
                return handler(timeline, look, *now)

            answer = await self._runtime.submit(name, decide, timeout_ms=remaining_ms, is_linearizable=True)
            if answer is not None:
                return answer
            self._check_deadline(deadline_ms)

    def _check_deadline(self, deadline_ms: int) -> None:
        if self._clock.monotonic_ms() >= deadline_ms:
            raise RequestTimedOut(
                "the request timed out because the coordinator's state kept changing while it was read"
            )


def _with_author(records: Iterable[tuple[bytes, bytes]], author: str) -> Iterator[list[tuple[bytes, bytes]]]:
    """Add the author to each record, and split them if they then exceed one batch of the coordinator."""
    prefix, size_bytes = author_prefix(author), 0
    part: list[tuple[bytes, bytes]] = []
    for key, content in records:
        stored = prefix + content
        if part and size_bytes + len(stored) > SCHEDULED_SIZE_BYTES_MAX:
            yield part
            part, size_bytes = [], 0
        part.append((key, stored))
        size_bytes += len(stored)
    yield part


def _count(timeline: Timeline, _now_ms: int, _wall_ms: int) -> Result[TimelineRecord, Counts]:
    return Result(response=timeline.counts)
