"""Takes a snapshot of a cluster: its metadata, the metrics of every broker, and the lag of every group.

Brokers and groups are queried concurrently, each with its own timeout. One that does not respond is marked as such, and
delays the snapshot by no more than that timeout.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Mapping
from typing import TYPE_CHECKING, Final, TypeVar

from logcluster.model.errors import ClusterAuthorizationFailed, LogClusterError
from logcluster.model.ids import TopicPartition
from logcluster.overview.node_pages import NodePages
from logcluster.overview.scraped_metrics import END_OFFSET, Metrics, parse_metrics
from logcluster.overview.view import BrokerSnapshot, EndOffset, GroupSnapshot, Snapshot
from logcluster.runtime.scope import TaskScope

if TYPE_CHECKING:
    from logcluster.client.admin.group_descriptions import GroupListing
    from logcluster.client.client import Client
    from logcluster.client.metadata_cache import BrokerFacts, TopicFacts
    from logcluster.runtime.clock import Clock

ANSWER_TIMEOUT_MS_MAX: Final = 2_000
STATUS_TIMEOUT_S_MAX: Final = 1.0
"""For a broker that has just not given its metrics."""
GROUPS_ASKED_MAX: Final = 100
TOPICS_ASKED_MAX: Final = 100
ASKED_AT_A_TIME: Final = 8

Key = TypeVar("Key")
Result = TypeVar("Result")


class Sampler:
    """Takes snapshots of the cluster that a client is connected to.

    Args:
        timeout_ms: The limit for each broker's metrics, the list of groups, and each group's lag. It is capped at
            `ANSWER_TIMEOUT_MS_MAX`.
        pages: The HTTP client that fetches the metrics.
    """

    def __init__(self, client: Client, clock: Clock, *, timeout_ms: int, pages: NodePages | None = None) -> None:
        self._client = client
        self._pages = pages or NodePages()
        self._clock = clock
        self._timeout_s = min(timeout_ms, ANSWER_TIMEOUT_MS_MAX) / 1000
        self._listings: list[GroupListing] = []
        """The groups of the last list that came."""
        self._concurrency = asyncio.Semaphore(ASKED_AT_A_TIME)

    async def sample(self) -> Snapshot:
        """See everything once.

        Raises:
            LogClusterError: no broker describes the cluster. What is only partly known is no error.
        """
        at_ms, time_ms = self._clock.monotonic_ms(), self._clock.now_ms()
        cluster = await self._client.admin.describe_cluster()
        topics = await self._client.admin.list_topics(include_internal=True)
        async with TaskScope("top") as scope:
            groups_task = scope.spawn(self._sample_groups(), name="groups")
            brokers = await _all_of({facts.broker_id: self._sample_broker(facts) for facts in cluster.brokers})
            end_offsets = end_offsets_of(topics, brokers)
            end_offsets |= await self._missing_end_offsets(topics, brokers, end_offsets)
            groups, groups_error = await groups_task
        return Snapshot(
            at_ms=at_ms,
            time_ms=time_ms,
            cluster_id=cluster.cluster_id,
            controller_id=cluster.controller_id,
            brokers=brokers,
            topics=topics,
            end_offsets=end_offsets,
            groups=tuple(groups),
            groups_error=groups_error,
        )

    async def _sample_broker(self, facts: BrokerFacts) -> BrokerSnapshot:
        if facts.is_external:
            return await self._sample_status(facts, "no metrics: the HTTP port has no external address")
        try:
            async with asyncio.timeout(self._timeout_s):
                metrics = parse_metrics(await self._pages.fetch(facts.host, facts.http_port, "/metrics"))
            return BrokerSnapshot(facts=facts, at_ms=self._clock.monotonic_ms(), metrics=metrics)
        except (OSError, TimeoutError) as error:
            reason = f"no metrics from {facts.host}:{facts.http_port}: {str(error) or 'timed out'}"
        # The HTTP port may be blocked, for example by a network policy, while the broker is healthy.
        return await self._sample_status(facts, reason)

    async def _sample_status(self, facts: BrokerFacts, reason: str) -> BrokerSnapshot:
        """Sample a broker whose metrics are unavailable for the given reason."""
        memory_bytes = None
        is_reachable = True
        try:
            async with asyncio.timeout(min(self._timeout_s, STATUS_TIMEOUT_S_MAX)):
                memory_bytes = (await self._client.admin.node_status(facts.broker_id)).resident_size_bytes
        except ClusterAuthorizationFailed as error:
            reason = error.message  # the broker is up but denies the request
        except (LogClusterError, OSError, TimeoutError):
            is_reachable = False
        return BrokerSnapshot(
            facts=facts,
            at_ms=self._clock.monotonic_ms(),
            is_reachable=is_reachable,
            memory_bytes=memory_bytes,
            error=reason,
        )

    async def _missing_end_offsets(
        self,
        topics: Mapping[str, TopicFacts],
        brokers: Mapping[int, BrokerSnapshot],
        known: Mapping[TopicPartition, EndOffset],
    ) -> dict[TopicPartition, EndOffset]:
        """Fetch the end offsets that the metrics omit (`metrics.per_partition_max`), where all leaders
        are reachable.
        """
        missing = [
            topic.name
            for topic in topics.values()
            if any(TopicPartition(topic.name, found.partition) not in known for found in topic.partitions)
            and all(_is_reachable(brokers, found.leader_id) for found in topic.partitions)
        ]
        asked = await _all_of({name: self._ask_end_offsets(name) for name in missing[:TOPICS_ASKED_MAX]})
        return {
            TopicPartition(topic, partition): end
            for topic, ends in asked.items()
            for partition, end in enumerate(ends)
            if TopicPartition(topic, partition) not in known
        }

    async def _ask_end_offsets(self, topic: str) -> list[EndOffset]:
        try:
            async with asyncio.timeout(self._timeout_s), self._concurrency:
                offsets = await self._client.admin.list_offsets(topic)
        except (LogClusterError, TimeoutError):
            return []
        at_ms = self._clock.monotonic_ms()
        return [EndOffset(offset, at_ms) for offset in offsets]

    async def _sample_groups(self) -> tuple[list[GroupSnapshot], str | None]:
        error_text: str | None = None
        try:
            async with asyncio.timeout(self._timeout_s):
                self._listings = await self._client.admin.groups.list()
        except LogClusterError as error:
            error_text = error.message
        except TimeoutError:
            error_text = "not all brokers listed their groups in time"
        asked = {
            listing.group: self._sample_group(listing, is_asked=number < GROUPS_ASKED_MAX)
            for number, listing in enumerate(self._listings)
        }
        return list((await _all_of(asked)).values()), error_text

    async def _sample_group(self, listing: GroupListing, *, is_asked: bool) -> GroupSnapshot:
        lags = None
        if is_asked:
            try:
                async with asyncio.timeout(self._timeout_s), self._concurrency:
                    lags = tuple(await self._client.admin.groups.lag(listing.group))
            except (LogClusterError, TimeoutError):
                pass  # shown as not known
        return GroupSnapshot(
            group=listing.group,
            state=listing.state,
            member_count=listing.member_count,
            at_ms=self._clock.monotonic_ms(),
            lags=lags,
        )


def end_offsets_of(
    topics: Mapping[str, TopicFacts], brokers: Mapping[int, BrokerSnapshot]
) -> dict[TopicPartition, EndOffset]:
    """Return the end offsets from the metrics of the leaders."""
    found = {}
    for topic in topics.values():
        for partition in topic.partitions:
            leader = None if partition.leader_id is None else brokers.get(partition.leader_id)
            metrics = Metrics() if leader is None or leader.metrics is None else leader.metrics
            offset = metrics.partition(END_OFFSET, topic.name, partition.partition)
            if leader is not None and offset is not None:
                found[TopicPartition(topic.name, partition.partition)] = EndOffset(round(offset), leader.at_ms)
    return found


def _is_reachable(brokers: Mapping[int, BrokerSnapshot], broker_id: int | None) -> bool:
    broker = None if broker_id is None else brokers.get(broker_id)
    return broker is not None and broker.is_reachable


async def _all_of(works: Mapping[Key, Coroutine[None, None, Result]]) -> dict[Key, Result]:
    """Run the coroutines concurrently, and return their results by key in the same order."""
    async with TaskScope("top/ask", on_fault=lambda _name, _error: None) as scope:
        tasks = {key: scope.spawn(work, name=str(key)) for key, work in works.items()}
        if tasks:
            await asyncio.wait(tasks.values())
        return {key: task.result() for key, task in tasks.items()}
