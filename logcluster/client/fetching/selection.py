"""Resolves the topics, partitions, `start` and `until` of a consumer without a group into offsets."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass

from logcluster.client.context import Context
from logcluster.client.fetching.fetcher import Fetcher
from logcluster.client.fetching.partition_source import PartitionSource
from logcluster.client.fetching.subscription import PartitionState, Subscription
from logcluster.client.offsets import look_up_committed_ends, look_up_offsets, retry_lookup
from logcluster.client.records import PartitionKey, Point, Points, Timestamp, normalize_point
from logcluster.model.errors import InvalidRequest, LogClusterError, UnknownTopicOrPartition
from logcluster.model.ids import TopicPartition
from logcluster.model.rights import AclOperation


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadRange:
    """The topics, partitions and positions that a consumer reads; see `Client.consumer`."""

    topics: Sequence[str]
    start: Points
    until: Points | None
    partitions: Sequence[PartitionKey] | None


class Selection(PartitionSource):
    """Adds the partitions of a `ReadRange` to a subscription."""

    def __init__(self, read_range: ReadRange, subscription: Subscription, *, context: Context, isolation: str) -> None:
        self._range = read_range
        self._subscription = subscription
        self._context = context
        self._metadata = context.metadata
        self._isolation = isolation

    @property
    def is_finished(self) -> bool:
        return self._subscription.is_finished

    async def begin(self, fetcher: Fetcher) -> None:
        """Find every partition's first position, and its end if it is to have one; then go on looking for new ones.

        Raises:
            LogClusterError: a topic or partition does not exist, or a leader could not be asked.
        """
        for topic in self._range.topics:
            await self._metadata.topic(topic, needs=AclOperation.READ)
        self._metadata.add_topics(*self._range.topics)
        states = self.add_partitions(self._range.start)
        for state in states:
            normalize_point(state.start)
        await find_positions(fetcher, states, context=self._context)
        await self._resolve_ends(states)
        if self._range.partitions is None and self._range.until is None:
            fetcher.spawn(self._follow_topics(fetcher), name="new-partitions")
        fetcher.pump()

    def add_partitions(self, start: Points) -> list[PartitionState]:
        """Subscribe to what the user named, or to every partition that exists; returns the new ones."""
        partitions = self._range.partitions
        names: list[TopicPartition] = []
        for key in partitions if partitions is not None else ():
            topic, partition = (self._only_topic(), key) if isinstance(key, int) else key
            count = self._metadata.cache.partition_count(topic)
            if not 0 <= partition < count:
                raise UnknownTopicOrPartition(
                    f"topic {topic!r} has partitions 0 to {count - 1}, not {partition}",
                    topic=topic,
                    partition=partition,
                )
            names.append(TopicPartition(topic, partition))
        if partitions is None:
            for topic in self._range.topics:
                names += [TopicPartition(topic, index) for index in range(self._metadata.cache.partition_count(topic))]
        added: list[PartitionState] = []
        points = {} if not isinstance(start, Mapping) else {self._full_name(key): point for key, point in start.items()}
        for name in names:
            if name in self._subscription:
                continue
            if isinstance(start, Mapping):
                if partitions is None and name not in points:
                    continue
                point: Point = points.get(name, "earliest")
            else:
                point = start
            added.append(self._subscription.add(name.topic, name.partition, start=point))
        missing = [name for name in points if name not in self._subscription]
        if missing:
            raise UnknownTopicOrPartition(f"partition {missing[0]} does not exist")
        return added

    def _only_topic(self) -> str:
        if len(self._range.topics) != 1:
            raise InvalidRequest(
                "a partition number is ambiguous, because the consumer reads several topics",
                hint="specify the topic too, for example ('orders', 0)",
            )
        return self._range.topics[0]

    def _full_name(self, key: PartitionKey) -> TopicPartition:
        return TopicPartition(self._only_topic(), key) if isinstance(key, int) else TopicPartition(*key)

    async def _resolve_ends(self, states: list[PartitionState]) -> None:
        until = self._range.until
        if until is None:
            return
        points = {self._full_name(key): point for key, point in until.items()} if isinstance(until, Mapping) else None
        queries: dict[TopicPartition, str | Timestamp] = {}
        for state in states:
            if points is not None and state.name not in points:
                raise InvalidRequest(f"`until` has no entry for {state.name}")
            point = normalize_point(points[state.name] if points is not None else until)  # type: ignore[arg-type]
            if isinstance(point, int) and not isinstance(point, Timestamp):
                state.end_offset = point
            else:
                queries[state.name] = point
        topic_ids = {state.topic: state.topic_id for state in states}
        found: dict[TopicPartition, int] = {}
        if self._isolation == "read_committed" and (names := [name for name in queries if queries[name] == "latest"]):
            found = await look_up_committed_ends(names, context=self._context, topic_ids=topic_ids)
        if others := {name: query for name, query in queries.items() if name not in found}:
            found |= await retry_lookup(
                lambda left_ms: look_up_offsets(
                    others,  # type: ignore[arg-type]  # only names and times are left
                    context=self._context,
                    isolation=self._isolation,
                    timeout_ms=left_ms,
                    topic_ids=topic_ids,
                ),
                self._context,
            )
        for state in states:
            if state.name in found:
                state.end_offset = found[state.name]
                state.is_bound = True

    async def _follow_topics(self, fetcher: Fetcher) -> None:
        """Read partitions that are added later, from their beginning, because nothing of them was there before."""
        while True:
            await self._context.clock.sleep_ms(self._context.options.metadata_age_ms_max)
            with suppress(LogClusterError):  # the next round tries again
                await self._metadata.refresh()
            if not isinstance(self._range.start, Mapping):
                self.add_partitions(0)
            fetcher.pump()


async def find_positions(fetcher: Fetcher, states: list[PartitionState], *, context: Context) -> None:
    """Find the position of each of these that has none, from its `start`.

    Raises:
        LogClusterError: a leader could not be asked.
    """

    async def attempt(left_ms: int) -> None:
        failures = await fetcher.resolve([state for state in states if state.position is None], timeout_ms=left_ms)
        for error in failures.values():
            raise error

    await retry_lookup(attempt, context)
