"""Another logcluster cluster as the source of a standby."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from logcluster.apps.backup.appending import Writer, restored_range
from logcluster.apps.backup.cut import CutTopic, take_cut
from logcluster.apps.backup.holding import RecordHold
from logcluster.apps.backup.leaders import PartitionLeader
from logcluster.apps.backup.omissions import Omission
from logcluster.apps.backup.state.cloud_queues import save_cloud_queues
from logcluster.apps.backup.state.definitions import DeadLetterExchanges, save_definitions
from logcluster.apps.backup.state.sections import WriteSection
from logcluster.apps.backup.targets import CALLS_MAX
from logcluster.apps.standby.handover import record_handover
from logcluster.apps.standby.head import Link
from logcluster.apps.standby.journal import read_head, read_removals
from logcluster.apps.standby.source import EXCLUDE_HINT, Fetched, SourceCut, SourcePartition, Wanted
from logcluster.apps.standby.topics import alter_topic
from logcluster.apps.standby.tracks import vanished
from logcluster.apps.standby.values import FollowOptions
from logcluster.client.client import Client
from logcluster.client.connections import call
from logcluster.core.metadata.handovers import Handover
from logcluster.core.metadata.records import MetadataRecord
from logcluster.core.metadata.standby_topics import STALE
from logcluster.core.metadata.topic_config import STANDBY_SOURCE_KEY
from logcluster.model.errors import (
    LogClusterError,
    NotReady,
    OffsetOutOfRange,
    StandbyRefused,
    TopicAuthorizationFailed,
    UnknownTopicOrPartition,
)
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX
from logcluster.runtime.window import Window, for_each
from logcluster.wire.fetch_answers import FetchedPart
from logcluster.wire.gen.logcluster.v1 import data_pb2
from logcluster.wire.gen.logcluster.v1.backup_state_pb2 import FindDeletedTopicsRequest
from logcluster.wire.status import error_from_detail

PARTITION_SIZE_BYTES: Final = 2 << 20
FETCH_TIMEOUT_MS: Final = 10_000
CUT_TIMEOUT_MS: Final = 3_000
TRANSACTION_GRACE_MS: Final = 5_000
"""How long the transactions that are open in frozen topics may take to end, before they are aborted."""
POLL_MS: Final = 100
_NO_CUT_HINT: Final = f"run `logcluster doctor` against the source; {EXCLUDE_HINT}"


class ClusterSource:
    """A `Source` that reads a logcluster cluster.

    Args:
        client: An open client of that cluster.
        options: What is followed. The other topics then need no leader.
        standby_id: The ID of the standby. A cut that its last follower has abandoned is then not waited for.
    """

    def __init__(self, client: Client, options: FollowOptions | None = None, *, standby_id: str = "") -> None:
        self._selects = options.selects if options is not None and (options.topics or options.exclude) else None
        self._standby_id = standby_id
        self._client = client
        self._context = client._open()
        self._hold = RecordHold(self._context)

    async def cluster_id(self) -> str:
        """Ask a broker, which also shows that the cluster can be reached."""
        return (await self._client.admin.describe_cluster()).cluster_id

    async def cut(self, write_section: WriteSection) -> SourceCut:
        """Take the cut of a backup. Compaction is postponed only while the state is read."""
        context, warnings = self._context, list[str]()
        routing = self._client.admin.routing
        exchanges = DeadLetterExchanges(routing)
        save_amqp = partial(
            save_definitions, routing, warnings=warnings, is_whole_cluster=True, letter_exchanges=exchanges
        )
        try:
            async with (
                Window(count_max=2) as reads,  # they run while the lease ends
                take_cut(
                    self._client,
                    write_section,
                    selects=self._selects,
                    owner=self._standby_id,
                    timeout_ms=CUT_TIMEOUT_MS,
                    before_marks=exchanges.read,
                ) as cut,
            ):
                topic_ids = {topic.name: topic.topic_id for topic in cut.topics}
                # A promotion needs the other queues' definitions to tell which routes it would break.
                listed = {} if self._selects is None else await self._client.admin.list_topics()
                all_ids = {name: topic.topic_id for name, topic in listed.items()} | topic_ids
                await reads.submit(partial(save_amqp, write_section, all_ids))
                await reads.submit(partial(save_cloud_queues, context, write_section, topic_ids))
        except NotReady as error:
            raise NotReady(error.message, hint=_NO_CUT_HINT) from error
        context.metadata.add_topics(*topic_ids)
        if not self._knows(cut.topics):
            await context.metadata.refresh()
        if not self._knows(cut.topics):
            # The metadata of a source that has lost its disks starts over, and the cache would ignore it as older.
            context.cache.metadata_offset = -1
            await context.metadata.refresh()
        if any(topic.standby_source and not topic.standby_source.endswith(STALE) for topic in cut.topics):
            warnings.append(f"topics of the source are read-only, because they have the setting {STANDBY_SOURCE_KEY}")
        warnings += [
            Omission(f"the source's topic {name!r} is being restored, so it is not copied") for name in cut.left_out
        ]
        return SourceCut(cut.cluster_id, cut.started_ms, cut.topics, tuple(warnings))

    def _knows(self, topics: Sequence[CutTopic]) -> bool:
        cache = self._context.cache
        return all(
            (cache.topic_id(one.name), cache.partition_count(one.name)) == (one.topic_id, len(one.partitions))
            for one in topics
        )

    async def confirm_deleted(self, topics: Mapping[str, bytes], *, are_all: bool) -> None:
        """Require a committed deletion. Any broker may be the only one that has heard of it yet."""
        unconfirmed = dict(topics)
        for broker in await self._client.admin.list_brokers():
            if unconfirmed and broker.state != "fenced":
                stubs = self._context.connections.stubs(broker.broker_id)
                request = FindDeletedTopicsRequest(topic_ids=unconfirmed.values())
                response = await call(stubs.backup_state.FindDeletedTopics, request, timeout_ms=CUT_TIMEOUT_MS)
                deleted = set(response.topic_ids)
                unconfirmed = {name: topic_id for name, topic_id in unconfirmed.items() if topic_id not in deleted}
        if unconfirmed:
            raise vanished(list(unconfirmed))

    async def copied_from(self, cluster_id: str) -> Sequence[MetadataRecord]:
        """Read the journal that this cluster has from before its promotion."""
        with suppress(TopicAuthorizationFailed):
            head = await read_head(self._client)
            if head is not None and head.source_id == cluster_id and not head.is_following:
                return await read_removals(self._client, head)
        return ()

    async def switched_from(self, cluster_id: str) -> Mapping[str, Link]:
        """See `Source.switched_from`. After a forced promotion, that cluster may have the only copy of some records."""
        with suppress(TopicAuthorizationFailed):
            head = await read_head(self._client)
            if (
                head is not None
                and head.source_id == cluster_id
                and head.stage == "promoted"
                # ablation standby-ids-of-planned-switch: skip
                and head.is_planned
            ):
                return head.links
        return {}

    async def hold(self, offsets: Mapping[SourcePartition, int]) -> None:
        """See `Source.hold`."""
        await self._hold.set((one.topic_id, one.partition, offset) for one, offset in offsets.items())

    def leader_id(self, partition: SourcePartition) -> int | None:
        """See `Source.leader_id`."""
        leader = self._context.cache.leader(partition.topic, partition.partition, topic_id=partition.topic_id)
        if leader is None or leader.broker_id is None:
            self._context.metadata.request_refresh()
            return None
        return leader.broker_id

    async def fetch(self, leader_id: int, wanted: Sequence[Wanted], *, wait_ms: int) -> list[Fetched]:
        """See `Source.fetch`."""
        context = self._context
        request = data_pb2.FetchRequest(max_wait_ms=wait_ms, max_bytes=BATCH_SIZE_BYTES_MAX + PARTITION_SIZE_BYTES)
        for one in wanted:
            request.partitions.add(
                topic=one.partition.topic,
                partition=one.partition.partition,
                topic_id=one.partition.topic_id,
                fetch_offset=one.offset,
                last_fetched_epoch=None if one.last_epoch < 0 else one.last_epoch,
                max_bytes=PARTITION_SIZE_BYTES,
            )
        try:
            response = await call(context.connections.stubs(leader_id).fetch, request, timeout_ms=FETCH_TIMEOUT_MS)
        except LogClusterError as error:
            context.connections.note_failure(leader_id, error)
            context.metadata.request_refresh()
            raise
        if response.throttle_ms:
            await context.clock.sleep_ms(response.throttle_ms)
        by_name = {(one.partition.topic, one.partition.partition): one for one in wanted}
        results = [_fetched(by_name[part[0].topic, part[0].partition], part) for part in response.partitions]
        if any(result.error is not None for result in results):
            context.metadata.request_refresh()
        return results

    async def hand_over(self, options: FollowOptions, standby_id: str) -> list[str]:
        """Have the cluster refuse new topics once it is frozen, or return a warning.

        Args:
            options: What the standby follows.
            standby_id: The ID of the standby.
        """
        handover = Handover(options.topics, options.exclude, self._context.cluster_time_ms())
        try:
            await record_handover(self._client, standby_id, handover)
        except LogClusterError as error:
            if error.retriable:
                raise
            return [f"the old primary may accept new topics and queues, whose records stay there: {error.message}"]
        return []

    async def freeze(self, topics: Sequence[CutTopic], standby_id: str, *, timeout_ms: int) -> None:
        """Make the topics a standby of the other cluster, and end their transactions."""
        context = self._context
        for topic in topics:
            if topic.standby_source not in {"", standby_id}:
                raise StandbyRefused(
                    f"the source's topic {topic.name!r} is itself a standby of cluster {topic.standby_source}",
                    hint="promote the source first, or use `logcluster standby promote --force`",
                )

        async def close(topic: CutTopic) -> None:
            with suppress(UnknownTopicOrPartition):
                await alter_topic(self._client, topic.name, {STANDBY_SOURCE_KEY: standby_id}, standby_source="")

        await for_each([topic for topic in topics if not topic.standby_source], close, count_max=CALLS_MAX)
        leaders = [
            PartitionLeader(context, topic.name, topic.topic_id, index, timeout_ms=timeout_ms)
            for topic in topics
            for index in range(len(topic.partitions))
        ]
        started_ms = context.clock.monotonic_ms()
        while leaders := await _with_open_transactions(leaders, Writer(standby_source=standby_id)):
            waited_ms = context.clock.monotonic_ms() - started_ms
            if waited_ms > timeout_ms:
                raise StandbyRefused(
                    f"a transaction in the source's partition {leaders[0]} does not end",
                    hint="`logcluster txn ls` against the source shows it",
                )
            if waited_ms >= min(TRANSACTION_GRACE_MS, timeout_ms // 2):
                await self._abort_transactions({leader.topic for leader in leaders})
            await context.clock.sleep_ms(POLL_MS)

    async def _abort_transactions(self, topics: set[str]) -> None:
        transactions = self._client.admin.transactions
        for listed in await transactions.list(states=["ongoing"], allow_partial=True):
            with suppress(LogClusterError):  # it has ended, or the next pass finds it again
                (facts,) = await transactions.describe(listed.transactional_id)
                if any(topic in topics for topic, _ in facts.partitions):
                    await transactions.abort(facts.transactional_id, producer_epoch=facts.producer_epoch)


async def _with_open_transactions(leaders: Sequence[PartitionLeader], writer: Writer) -> list[PartitionLeader]:
    """Wait until each leader refuses new records, and return the partitions that will still receive a marker."""
    found: list[PartitionLeader] = []

    async def probe(leader: PartitionLeader) -> None:
        with leader.unless_deleted():
            if (await restored_range(leader, writer)).open_transaction_count:
                found.append(leader)

    await for_each(leaders, probe, count_max=4 * CALLS_MAX)
    return found


def _fetched(wanted: Wanted, part: FetchedPart) -> Fetched:
    answer, data = part
    error = error_from_detail(answer.error) if answer.HasField("error") else None
    is_out_of_range = isinstance(error, OffsetOutOfRange)
    if answer.log_start_offset > wanted.offset and (error is None or is_out_of_range):
        return Fetched(wanted.partition, b"", answer.log_start_offset, answer.high_watermark)
    if is_out_of_range or answer.HasField("diverging_epoch"):
        return Fetched(wanted.partition, is_truncated=True)
    return Fetched(wanted.partition, bytes(data), answer.log_start_offset, answer.high_watermark, error=error)
