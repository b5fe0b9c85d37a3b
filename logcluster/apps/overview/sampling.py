"""Takes snapshots of a cluster: its metadata, brokers, groups, queues, dead letters and work in progress.

Only the metadata is required. All other requests run concurrently in the background, each with its own timeout and
interval. A snapshot waits for them for a limited time, and then contains the latest answer to each.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Self

from logcluster.apps.overview.backlog_sampling import BacklogSampler
from logcluster.apps.overview.broker_sampling import STATUS_TIMEOUT_MS_MAX, BrokerSampler
from logcluster.apps.overview.cluster_checks import names, needs_min_in_sync
from logcluster.apps.overview.coordinators import offline_coordinators
from logcluster.apps.overview.node_pages import NodePages
from logcluster.apps.overview.refresh import Fact, Rotation
from logcluster.apps.overview.scraped_metrics import END_OFFSET
from logcluster.apps.overview.snapshot import BrokerSnapshot, EndOffset, LogState, Rights, Snapshot
from logcluster.apps.overview.steps import Steps, each_topic, with_pauses
from logcluster.model.errors import LogClusterError, TopicAuthorizationFailed
from logcluster.model.ids import TopicPartition
from logcluster.model.rights import CLUSTER_NAME, AclOperation, ResourceType
from logcluster.runtime.scope import TaskScope

if TYPE_CHECKING:
    from logcluster.client.admin.descriptions import ClusterFacts, QuorumFacts
    from logcluster.client.admin.moves import MoveFacts
    from logcluster.client.admin.node_settings import ClusterSettings
    from logcluster.client.client import Client
    from logcluster.client.metadata_cache import TopicFacts
    from logcluster.model.balance import BalanceStatus
    from logcluster.runtime.clock import Clock

ANSWER_TIMEOUT_MS_MAX: Final = 2_000
GROUPS_PER_SAMPLE: Final = 100
LISTINGS_PER_CHANGE: Final = 2
"""The topics are listed twice after a change of the metadata, because the first answer may come from a broker that has
not applied the change yet."""
TOPICS_EVERY_MS: Final = 300_000
SLOW_EVERY_MS: Final = 60_000
SETTINGS_EVERY_MS: Final = 300_000
CHEAP_REPLICAS_MAX: Final = 3_000
"""Up to this number of replicas, sizes are fetched again after every `invalidate`."""
MIN_IN_SYNC: Final = "min.insync.replicas"


class Sampler:
    """Takes snapshots of the cluster that a client is connected to. Close it, or use it as a context manager.

    Args:
        timeout_ms: The limit for each request. It is capped at `ANSWER_TIMEOUT_MS_MAX`.
        pages: The HTTP client that fetches the metrics.
        costly_every_ms: How often to fetch the metrics and list the queues. By default, for every sample.

    Attributes:
        replica_count: The number of replicas in the latest snapshot.
    """

    def __init__(
        self,
        client: Client,
        clock: Clock,
        *,
        timeout_ms: int,
        pages: NodePages | None = None,
        costly_every_ms: int = 0,
    ) -> None:
        self._client = client
        self._clock = clock
        self._timeout_ms = timeout_ms = min(timeout_ms, ANSWER_TIMEOUT_MS_MAX)
        self._scope = scope = TaskScope("sampler")
        self._new_broker = partial(
            BrokerSampler,
            client,
            clock,
            scope,
            timeout_ms=timeout_ms,
            metrics_every_ms=costly_every_ms,
            pages=pages or NodePages(),
        )
        self._interrupted: asyncio.Future[None] | None = None
        self._version: tuple[str, int] | None = None
        self._listings_due = 0
        self._listed_ms = 0
        self._topics: Mapping[str, TopicFacts] = {}
        self._out_of_sync: list[str] = []
        self._has_moves = False
        self._balance_bytes_max = 0
        self._rights = Rights()
        self._end_offsets: Mapping[TopicPartition, EndOffset] = {}
        self._brokers: dict[int, BrokerSampler] = {}
        self._backlog = BacklogSampler(client, clock, scope, timeout_ms=timeout_ms, costly_every_ms=costly_every_ms)
        self._quorum: Fact[QuorumFacts] = Fact(scope, clock, timeout_ms=timeout_ms)
        self._moves: Fact[list[MoveFacts]] = Fact(scope, clock, timeout_ms=2 * timeout_ms)
        self._balance: Fact[BalanceStatus] = Fact(scope, clock, timeout_ms=timeout_ms)
        self._settings: Fact[ClusterSettings] = Fact(scope, clock, timeout_ms=4 * timeout_ms)
        self._minimums = Rotation(self._min_in_sync, clock, timeout_ms=timeout_ms)
        self._minimums_round: Fact[None] = Fact(scope, clock, timeout_ms=SLOW_EVERY_MS)
        self.replica_count = 0

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_error: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Cancel the requests in progress."""
        await self._scope.close()

    def invalidate(self) -> None:
        """Make the next snapshot reflect a change that was just made. A snapshot in progress stops waiting."""
        self._listings_due = max(self._listings_due, self.replica_count <= CHEAP_REPLICAS_MAX)
        for fact in (self._moves, self._balance):
            fact.expire()
        self._backlog.expire()
        if self.replica_count <= CHEAP_REPLICAS_MAX:
            for broker in self._brokers.values():
                broker.logs.expire()
        if self._interrupted is not None and not self._interrupted.done():
            self._interrupted.set_result(None)

    async def sample(
        self,
        *,
        wait_ms: int | None = None,
        metadata_timeout_ms: int | None = None,
        group_count: int = GROUPS_PER_SAMPLE,
    ) -> Snapshot:
        """Take a snapshot. What is only partly known is not an error.

        Args:
            wait_ms: How long to wait for the optional requests. By default, long enough to find a broker unresponsive.
            metadata_timeout_ms: The limit for a broker to describe the cluster. Defaults to the client's.
            group_count: How many groups, and how many queues, to bring up to date.

        Raises:
            LogClusterError: No broker describes the cluster.
            TimeoutError: `metadata_timeout_ms` has passed.
        """
        at_ms, time_ms = self._clock.monotonic_ms(), self._clock.now_ms()
        self._interrupted = interrupted = asyncio.get_running_loop().create_future()
        async with asyncio.timeout(None if metadata_timeout_ms is None else metadata_timeout_ms / 1000):
            cluster = await self._client.admin.describe_cluster()
        async with asyncio.timeout(None if metadata_timeout_ms is None else 3 * metadata_timeout_ms / 1000):
            await self._refresh_metadata(cluster)
        running = {fact.task for fact in self._facts() if fact.task is not None and not fact.task.done()}
        self._refresh(cluster, group_count)
        # A count of dead letters may run for minutes; only the sample that started it waits for it.
        pending = {fact.task for fact in self._facts() if fact.task is not None and not fact.task.done()}
        if self._backlog.dead_letters.task in running and not self._backlog.is_count_cheap:
            pending.discard(self._backlog.dead_letters.task)
        if wait_ms is None:
            wait_ms = self._timeout_ms + STATUS_TIMEOUT_MS_MAX + 100
        await _wait(pending, interrupted, wait_ms)
        return await with_pauses(self._assemble(cluster, at_ms, time_ms), self._clock)

    def _facts(self) -> list[Fact[Any]]:
        of_brokers: list[Fact[Any]] = [fact for one in self._brokers.values() for fact in (one.state, one.logs)]
        of_cluster: list[Fact[Any]] = [self._quorum, self._moves, self._balance, self._settings, self._minimums_round]
        return [*of_brokers, *of_cluster, *self._backlog.facts()]

    async def _refresh_metadata(self, cluster: ClusterFacts) -> None:
        """Fetch the topics and the caller's rights, which can change only with the metadata offset."""
        version = cluster.cluster_id, cluster.metadata_offset
        if version != self._version:
            self._version, self._listings_due = version, LISTINGS_PER_CHANGE
        if not self._listings_due and self._clock.monotonic_ms() - self._listed_ms < TOPICS_EVERY_MS:
            return
        due = self._listings_due
        rights = await ask_rights(self._client)
        topics = await self._client.admin.list_topics(include_internal=True)
        await with_pauses(self._take_topics(topics), self._clock)
        self._listings_due, self._listed_ms = max(0, due - 1), self._clock.monotonic_ms()
        if rights != self._rights:
            self._rights = rights
            for fact in (self._quorum, self._moves, self._balance, self._settings):
                fact.forget()
            self._backlog.forget_denials()
            for broker in self._brokers.values():
                broker.forget_denials()

    def _take_topics(self, topics: Mapping[str, TopicFacts]) -> Steps[None]:
        def look(topic: TopicFacts) -> tuple[int, bool, list[str]]:
            replicas = sum(len(one.replicas) for one in topic.partitions)
            return replicas, any(one.move for one in topic.partitions), needs_min_in_sync([topic])

        found = yield from each_topic(topics.values(), look)
        if not self._rights.sees_all and topics.keys() != self._topics.keys():
            self._backlog.forget_denials()  # the caller's rights may have changed
        self._topics = topics
        self.replica_count = sum(one[0] for one in found)
        self._has_moves = any(one[1] for one in found)
        self._out_of_sync = [name for one in found for name in one[2]]

    def _refresh(self, cluster: ClusterFacts, group_count: int) -> None:
        admin, rights, offset = self._client.admin, self._rights, cluster.metadata_offset
        self._brokers = {
            facts.broker_id: self._brokers.get(facts.broker_id) or self._new_broker() for facts in cluster.brokers
        }
        for facts in cluster.brokers:
            self._brokers[facts.broker_id].refresh(facts, rights, replica_count=self.replica_count)
        self._backlog.refresh(self._topics, self._end_offsets, sees_all=rights.sees_all, per_round=group_count)
        self._minimums_round.refresh(
            partial(self._minimums.run_round, self._out_of_sync, group_count, every_ms=SLOW_EVERY_MS)
        )
        if rights.describes_cluster:
            self._quorum.refresh(admin.describe_quorum)
            is_idle = self._balance.value is None or self._balance.value.is_idle
            self._balance.refresh(admin.describe_balance, every_ms=SLOW_EVERY_MS if is_idle else 0, version=offset)
            if self._has_moves:
                self._moves.refresh(admin.list_moves)
            elif not rights.sees_all:  # a hidden topic may be moving, which changes the metadata when it starts
                every_ms = 0 if self._moves.value else TOPICS_EVERY_MS
                self._moves.refresh(admin.list_moves, every_ms=every_ms, version=(offset, self._listings_due))
            else:
                self._moves.forget()
        if rights.describes_settings:
            self._settings.refresh(
                admin.describe_settings, every_ms=SETTINGS_EVERY_MS, version=offset, changed_ms=SLOW_EVERY_MS
            )

    async def _min_in_sync(self, topic: str) -> int | None:
        admin = self._client.admin
        if not self._rights.sees_all:
            decision = await admin.check_acl(AclOperation.DESCRIBE_CONFIGS, ResourceType.TOPIC, topic)
            if not decision.is_allowed:
                return None
        return int((await admin.describe_config(topic))[MIN_IN_SYNC].value)

    def _assemble(self, cluster: ClusterFacts, at_ms: int, time_ms: int) -> Steps[Snapshot]:
        backlog, topics = self._backlog, self._topics
        brokers = {one.broker_id: self._brokers[one.broker_id].snapshot(one, self._rights) for one in cluster.brokers}
        logs_by_broker = {broker_id: one.logs.current or {} for broker_id, one in self._brokers.items()}
        end_offsets, logs = yield from positions(topics, brokers, logs_by_broker)
        self._end_offsets = end_offsets
        groups, queues = (yield from backlog.groups()), (yield from backlog.queues())
        counts, errors = backlog.dead_letters.value, self._errors()
        is_all_hidden = counts is not None and bool(counts.hidden_topics) and not counts.listings
        offline = {
            kind: f"some may be missing, because {why}" for kind, why in offline_coordinators(topics.values()).items()
        }
        balance = self._balance.current
        if balance is not None:
            self._balance_bytes_max = 0 if balance.is_idle else max(self._balance_bytes_max, balance.bytes_remaining)
        return Snapshot(
            at_ms=at_ms,
            time_ms=time_ms,
            cluster_id=cluster.cluster_id,
            controller_id=cluster.controller_id,
            brokers=brokers,
            topics=topics,
            rights=self._rights,
            end_offsets=end_offsets,
            logs=logs,
            min_in_sync={name: one.value for name, one in self._minimums.readings.items() if one.value is not None},
            groups=groups,
            groups_error=_why_old(backlog.group_list, "the brokers have not listed their groups yet")
            or offline.get("groups"),
            queues=queues,
            queues_error=_why_old(backlog.queue_list, "the brokers have not listed their queues yet")
            or offline.get("queues")
            or backlog.directory.amqp_error,
            queue_directory=backlog.directory,
            dead_letters=None if counts is None or is_all_hidden else counts.listings,
            dead_letters_hidden=frozenset() if counts is None else counts.hidden_groups,
            dead_letter_queues={} if counts is None else counts.cloud_queues,
            dead_letters_error=errors["dead_letters"].message
            if "dead_letters" in errors
            else _why_old(backlog.dead_letters, "they are still being counted"),
            quorum=self._quorum.current,
            moves=_frozen(self._moves.current) if self._has_moves or not self._rights.sees_all else (),
            balance=balance,
            balance_bytes_max=self._balance_bytes_max,
            transactions=_frozen(backlog.transactions.current),
            prepared=_frozen(backlog.prepared.current),
            settings=self._settings.current,
            errors=errors,
        )

    def _errors(self) -> dict[str, LogClusterError]:
        backlog = self._backlog
        facts: dict[str, Fact[Any]] = {
            "quorum": self._quorum,
            "moves": self._moves,
            "balance": self._balance,
            "settings": self._settings,
            "groups": backlog.group_list,
            "queues": backlog.queue_list,
            "dead_letters": backlog.dead_letters,
            "transactions": backlog.transactions,
            "prepared": backlog.prepared,
        }
        errors = {name: fact.error for name, fact in facts.items() if fact.error is not None}
        if (counts := backlog.dead_letters.current) is not None and counts.hidden_topics:
            hidden = names(sorted(counts.hidden_topics))
            errors["dead_letters"] = TopicAuthorizationFailed(f"you lack the read permission on {hidden}")
        return errors


async def ask_rights(client: Client) -> Rights:
    """Ask what the caller may see. Unlike a denied request, this leaves nothing in the audit log."""
    caller = await client.admin.who_am_i()
    if caller.is_super or not caller.rights_apply:
        return Rights()
    check = client.admin.check_acl
    return Rights(
        sees_all=False,
        describes_cluster=(await check(AclOperation.DESCRIBE, ResourceType.CLUSTER, CLUSTER_NAME)).is_allowed,
        describes_settings=(await check(AclOperation.DESCRIBE_CONFIGS, ResourceType.CLUSTER, CLUSTER_NAME)).is_allowed,
    )


def positions(
    topics: Mapping[str, TopicFacts],
    brokers: Mapping[int, BrokerSnapshot],
    logs_by_broker: Mapping[int, Mapping[TopicPartition, LogState]],
) -> Steps[tuple[dict[TopicPartition, EndOffset], dict[TopicPartition, LogState]]]:
    """Return the end offset and the log of each partition, according to its leader. The newer reading counts."""
    end_offsets: dict[TopicPartition, EndOffset] = {}
    logs: dict[TopicPartition, LogState] = {}

    def add(topic: TopicFacts) -> None:
        for partition in topic.partitions:
            leader = None if partition.leader_id is None else brokers.get(partition.leader_id)
            if leader is None:
                continue
            name = TopicPartition(topic.name, partition.partition)
            log = logs_by_broker.get(leader.facts.broker_id, {}).get(name)
            if log is not None and log.topic_id == topic.topic_id:
                logs[name] = log
                end_offsets[name] = EndOffset(log.end_offset, log.at_ms)
            offset = None if leader.metrics is None else leader.metrics.partition(END_OFFSET, *name)
            if (
                offset is not None
                and (name not in logs or logs[name].at_ms < leader.at_ms)
                and (log is None or name in logs)
            ):
                end_offsets[name] = EndOffset(round(offset), leader.at_ms)

    yield from each_topic(topics.values(), add)
    return end_offsets, logs


async def _wait(tasks: set[asyncio.Task[None]], interrupted: asyncio.Future[None], wait_ms: int) -> None:
    try:
        async with asyncio.timeout(wait_ms / 1000):
            while tasks and not interrupted.done():
                await asyncio.wait([*tasks, interrupted], return_when=asyncio.FIRST_COMPLETED)
                tasks = {task for task in tasks if not task.done()}
    except TimeoutError:
        pass  # the answers go into a later snapshot


def _why_old(fact: Fact[Any], pending: str) -> str | None:
    if fact.error is not None:
        return fact.error.message
    return pending if fact.value is None else None


def _frozen[Item](items: list[Item] | None) -> tuple[Item, ...] | None:
    return None if items is None else tuple(items)
