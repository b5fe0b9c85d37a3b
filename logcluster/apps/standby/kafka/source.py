"""An Apache Kafka cluster as the source of a standby."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final, TypeVar

from logcluster.apps.backup.cut import CutPartition, CutTopic
from logcluster.apps.backup.omissions import Omission
from logcluster.apps.backup.state.sections import WriteSection
from logcluster.apps.standby.head import Link
from logcluster.apps.standby.kafka.cluster import EARLIEST, LATEST, GroupOffset, KafkaCluster, KafkaTopic
from logcluster.apps.standby.kafka.reading import BatchReader
from logcluster.apps.standby.kafka.settings import TranslatedSettings, translate_settings
from logcluster.apps.standby.source import Fetched, SourceCut, SourcePartition, Wanted, write_offsets
from logcluster.apps.standby.tracks import vanished
from logcluster.client.retry import RetryPolicy, retry
from logcluster.core.coordinators.groups.records import OffsetRecord, OffsetValue
from logcluster.core.metadata.records import MetadataRecord
from logcluster.model.errors import InvalidGroupId, StandbyRefused
from logcluster.model.ids import Endpoint, TopicId, TopicIdPartition
from logcluster.model.internal_topics import is_internal
from logcluster.model.names import check_group_id
from logcluster.runtime.clock import SystemClock
from logcluster.runtime.entropy import SystemEntropy

Result = TypeVar("Result")
QUIET_MS: Final = 6_000
"""How long nothing may move before a planned promotion; longer than the 5 s between a consumer's automatic commits."""
RETRY_MS: Final = 15_000
"""Covers a broker's session timeout and the elections that follow."""
SETTINGS_INTERVAL_MS: Final = 10_000
_POLL_MS: Final = 500
_RETRY_POLICY: Final = RetryPolicy(backoff_ms=100, backoff_ms_max=1_000)


class KafkaSource:
    """Implements `Source`.

    Args:
        selects: whether a topic is followed. The others need neither a leader nor permissions.
    """

    def __init__(self, cluster: KafkaCluster, selects: Callable[[str], bool]) -> None:
        self._cluster = cluster
        self._selects = selects
        self._clock = SystemClock()
        self._generator = SystemEntropy().stream("kafka-source")
        self._reader = BatchReader(cluster, self._clock)
        self._settings: dict[bytes, TranslatedSettings] = {}
        self._settings_expire_ms = 0
        self._commit_times_ms: dict[GroupOffset, int] = {}
        """When each committed offset was first seen. Kafka does not say when it was committed."""

    async def cluster_id(self) -> str:
        """Return the ID of the cluster. Every later response is checked against it."""
        if not self._cluster.cluster_id:
            await self._cluster.refresh()
        return self._cluster.cluster_id

    async def confirm_deleted(self, topics: Mapping[str, bytes], *, are_all: bool) -> None:
        """Every broker must deny that the topics exist. Kafka records no deletions, so losing all is suspect."""
        if absent := [name for name in topics if name not in self._cluster.topics]:
            await self._cluster.confirm_deleted(absent)
        if are_all:
            raise vanished(list(topics))

    async def copied_from(self, cluster_id: str) -> Sequence[MetadataRecord]:
        """Nothing: Kafka is never a standby."""
        return ()

    async def switched_from(self, cluster_id: str) -> Mapping[str, Link]:
        """Nothing: Kafka is never promoted."""
        return {}

    async def hold(self, offsets: Mapping[SourcePartition, int]) -> None:
        """Kafka cannot postpone a deletion."""

    def leader_id(self, partition: SourcePartition) -> int | None:
        """The broker to fetch from, as far as is known."""
        leader = self._cluster.leader(partition)
        return None if leader is None else leader.broker_id

    async def fetch(self, leader_id: int, wanted: Sequence[Wanted], *, wait_ms: int) -> list[Fetched]:
        """Read from one broker, with markers in logcluster's format."""
        return await self._reader.fetch(leader_id, wanted, wait_ms=wait_ms)

    async def cut(self, write_section: WriteSection) -> SourceCut:
        """Write the committed offsets, and return the topics with end offsets that were read after them."""
        time_ms = self._clock.now_ms()
        topics, offsets, warnings = await self._retry(self._describe)
        earlier_ms = self._commit_times_ms
        self._commit_times_ms = {offset: earlier_ms.get(offset, time_ms) for offset in offsets}
        topic_ids = {topic.name: topic.topic_id for topic in topics}
        records = [_record(one, topic_ids[one.topic], at_ms) for one, at_ms in self._commit_times_ms.items()]
        await write_offsets(write_section, topics, records, time_ms=time_ms)
        return SourceCut(self._cluster.cluster_id, time_ms, topics, tuple(warnings), is_consistent=False)

    async def _retry(self, attempt: Callable[[], Awaitable[Result]]) -> Result:
        return await retry(
            lambda _: attempt(), clock=self._clock, generator=self._generator, policy=_RETRY_POLICY, timeout_ms=RETRY_MS
        )

    async def _describe(self) -> tuple[tuple[CutTopic, ...], list[GroupOffset], list[str]]:
        cluster = self._cluster
        topics = await self._topics()
        settings = await self._translated_settings(topics)
        offsets, warnings = await self._group_offsets(topics)
        partitions = [partition for topic in topics for partition in topic.partitions]
        starts = await cluster.list_offsets(partitions, EARLIEST)
        ends = await cluster.list_offsets(partitions, LATEST)
        if await cluster.may_hide_groups():
            warnings.append(
                Omission("hidden groups are not copied, because the Kafka user may not Describe the cluster")
            )
        if not topics:
            warnings.append("Kafka lists no topic to follow; it lists only those that its user may describe")
        described = []
        for topic in topics:
            overrides, left_out = settings[topic.topic_id]
            if left_out:
                warnings.append(f"settings of topic {topic.name!r} that are not copied: {', '.join(left_out)}")
            described.append(
                CutTopic(
                    name=topic.name,
                    topic_id=TopicId(topic.topic_id),
                    config=overrides,
                    replication_factor=topic.replication_factor,
                    is_compacted="compact" in overrides.get("cleanup.policy", ""),
                    partitions=tuple(CutPartition(starts[one], ends[one]) for one in topic.partitions),
                )
            )
        self._reader.keep_topics(settings.keys())
        self._reader.compacted_topics = {topic.name for topic in described if topic.is_compacted}
        return tuple(described), offsets, warnings

    async def _topics(self) -> list[KafkaTopic]:
        await self._cluster.refresh()
        topics = sorted(self._cluster.topics.items())
        return [topic for name, topic in topics if self._selects(name) and not is_internal(name)]

    async def _translated_settings(self, topics: Sequence[KafkaTopic]) -> Mapping[bytes, TranslatedSettings]:
        now_ms = self._clock.monotonic_ms()
        if now_ms >= self._settings_expire_ms:
            self._settings, self._settings_expire_ms = {}, now_ms + SETTINGS_INTERVAL_MS
        known = {topic.topic_id: self._settings[topic.topic_id] for topic in topics if topic.topic_id in self._settings}
        if unknown := {topic.name: topic.topic_id for topic in topics if topic.topic_id not in known}:
            described = await self._cluster.configurations(list(unknown))
            known |= {topic_id: translate_settings(*described[name]) for name, topic_id in unknown.items()}
        self._settings = known
        return known

    async def _group_offsets(self, topics: Sequence[KafkaTopic]) -> tuple[list[GroupOffset], list[str]]:
        """Return the committed offsets in these topics, and a warning for each group that is left out."""
        # A group that moves to another coordinator can be missing from every list.
        coordinators: dict[str, Endpoint | None] = {offset.group: None for offset in self._commit_times_ms}
        warnings: list[str] = []
        for group, (coordinator, protocol_type) in sorted((await self._cluster.groups()).items()):
            if protocol_type == "share":
                warnings.append(Omission(f"the progress of share group {group!r} is not copied"))
                continue
            try:
                check_group_id(group)
            except InvalidGroupId as error:
                warnings.append(Omission(f"the offsets of group {group!r} are not copied: {error.message}"))
            else:
                coordinators[group] = coordinator
        counts = {topic.name: len(topic.leaders) for topic in topics}
        offsets = await self._cluster.group_offsets(coordinators)
        return [offset for offset in offsets if offset.partition < counts.get(offset.topic, 0)], warnings

    async def freeze(self, topics: Sequence[CutTopic], standby_id: str, *, timeout_ms: int) -> None:
        """Return once the topics and their groups have been idle for `QUIET_MS`. Kafka itself stays writable.

        Raises:
            StandbyRefused: something still moves after `timeout_ms`.
        """
        names, clock = {topic.name for topic in topics}, self._clock
        deadline_ms = clock.monotonic_ms() + timeout_ms
        earlier, _ = await self._retry(lambda: self._positions(names))
        quiet_until_ms = clock.monotonic_ms() + QUIET_MS
        while True:
            await clock.sleep_ms(_POLL_MS)
            asked_ms = clock.monotonic_ms()
            positions, activities = await self._retry(lambda: self._positions(names))
            activities += [activity for activity, offset in positions.items() if earlier.get(activity) != offset]
            if not activities and asked_ms >= quiet_until_ms:
                self._settings_expire_ms = 0  # the final cut reads them again
                return
            if activities and asked_ms >= deadline_ms:
                raise StandbyRefused(
                    f"Kafka is still in use: {'; '.join(activities[:3])}{'; ...' if activities[3:] else ''}",
                    hint="stop the producers and consumers of these topics",
                )
            if activities:
                earlier, quiet_until_ms = positions, clock.monotonic_ms() + QUIET_MS

    async def _positions(self, names: set[str]) -> tuple[dict[str, int], list[str]]:
        """Return each offset by the description of its change, and descriptions of the open transactions."""
        topics = [topic for topic in await self._topics() if topic.name in names]
        partitions = [partition for topic in topics for partition in topic.partitions]
        offsets, _ = await self._group_offsets(topics)
        ends = await self._cluster.list_offsets(partitions, LATEST)
        stable = await self._cluster.list_offsets(partitions, LATEST, is_committed=True)
        positions = {f"{partition} receives records": offset for partition, offset in ends.items()}
        positions |= {f"group {one.group!r} commits in {one.topic}-{one.partition}": one.offset for one in offsets}
        return positions, [f"{one} has an open transaction" for one in partitions if stable[one] < ends[one]]


def _record(offset: GroupOffset, topic_id: TopicId, commit_time_ms: int) -> OffsetRecord:
    value = OffsetValue(
        offset=offset.offset,
        leader_epoch=None,
        metadata=offset.metadata,
        commit_time_ms=commit_time_ms,
        topic=offset.topic,
    )
    return OffsetRecord(group=offset.group, partition=TopicIdPartition(topic_id, offset.partition), value=value)
