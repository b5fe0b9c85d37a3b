"""Samples the work that waits in a cluster: groups, queues, dead letters and transactions."""

from __future__ import annotations

from collections.abc import Mapping
from copy import copy
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from logcluster.apps.overview.cluster_checks import OVERDUE_MS_MAX
from logcluster.apps.overview.dead_letter_counting import RECHECK_MS, DeadLetterCounter, DeadLetterCounts, Version
from logcluster.apps.overview.queue_rates import QueueRates, measure
from logcluster.apps.overview.refresh import Fact, Rotation, is_denial
from logcluster.apps.overview.snapshot import EndOffset, GroupSnapshot, QueueSnapshot
from logcluster.apps.overview.steps import Steps, each
from logcluster.client.admin.queue_directory import QueueDirectory
from logcluster.model.errors import TransactionalIdNotFound
from logcluster.model.rights import AclOperation, ResourceType

if TYPE_CHECKING:
    from logcluster.client.admin.group_descriptions import GroupListing
    from logcluster.client.admin.lag import PartitionLag
    from logcluster.client.admin.queue_descriptions import QueueFacts
    from logcluster.client.admin.transactions import TransactionFacts
    from logcluster.client.client import Client
    from logcluster.client.metadata_cache import TopicFacts
    from logcluster.client.transactions.prepared import PreparedFacts
    from logcluster.model.ids import TopicPartition
    from logcluster.runtime.clock import Clock
    from logcluster.runtime.scope import TaskScope

ROUND_TIMEOUT_MS: Final = 60_000
QUEUE_TIMEOUT_MS: Final = 4_000
"""`QueueAdmin.describe` waits three seconds for a partition without a leader before it returns the others."""
TRANSACTIONS_EVERY_MS: Final = 30_000
TRANSACTIONS_DESCRIBED_MAX: Final = 20
COUNT_TIMEOUT_MS: Final = 300_000
COUNT_PAUSE_MS_MIN: Final = 4_000
COUNT_PAUSE_MS_MAX: Final = 15_000
"""The client reads only what is new, so a long count says little about the next one."""
COUNT_PAUSE_FACTOR: Final = 100
"""Counting reads the dead-letter topics, so it may take only one part in this many of the time."""
CHEAP_COUNT_MS_MAX: Final = 1_000


class _QueueState(NamedTuple):
    facts: QueueFacts
    is_paused: bool
    rates: QueueRates


class BacklogSampler:
    """The latest facts about groups, queues, dead letters and transactions.

    Args:
        timeout_ms: The limit for a list, and for the lag of one group.
        costly_every_ms: How often the queues are listed.
    """

    def __init__(
        self, client: Client, clock: Clock, scope: TaskScope, *, timeout_ms: int, costly_every_ms: int
    ) -> None:
        self._client = client
        self._clock = clock
        self._costly_every_ms = costly_every_ms
        self._per_round = 0
        self._sees_all = False
        self._counter = DeadLetterCounter(client, clock)
        self.group_list: Fact[list[GroupListing]] = Fact(scope, clock, timeout_ms=timeout_ms)
        self.queue_list: Fact[QueueDirectory] = Fact(scope, clock, timeout_ms=timeout_ms)
        self.dead_letters: Fact[DeadLetterCounts] = Fact(scope, clock, timeout_ms=COUNT_TIMEOUT_MS)
        self.transactions: Fact[list[TransactionFacts]] = Fact(scope, clock, timeout_ms=timeout_ms)
        self.prepared: Fact[list[PreparedFacts]] = Fact(scope, clock, timeout_ms=timeout_ms)
        self._lag_round: Fact[None] = Fact(scope, clock, timeout_ms=ROUND_TIMEOUT_MS)
        self._queue_round: Fact[None] = Fact(scope, clock, timeout_ms=ROUND_TIMEOUT_MS)
        self._lags: Rotation[list[PartitionLag]] = Rotation(
            client.admin.groups.lag,
            clock,
            timeout_ms=timeout_ms,
            is_busy=lambda lags: any(lag.records or lag.member_id for lag in lags),
        )
        self._queues: Rotation[_QueueState] = Rotation(
            self._describe_queue,
            clock,
            timeout_ms=QUEUE_TIMEOUT_MS,
            is_busy=lambda state: bool(state.facts.depth or state.facts.consumer_count or state.facts.has_receivers),
        )

    @property
    def directory(self) -> QueueDirectory:
        """The latest list of the queues."""
        return self.queue_list.value or QueueDirectory()

    @property
    def is_count_cheap(self) -> bool:
        """Whether the latest count of dead letters succeeded quickly."""
        return self.dead_letters.current is not None and self.dead_letters.cost_ms <= CHEAP_COUNT_MS_MAX

    def facts(self) -> list[Fact[Any]]:
        """Return all recurring requests."""
        lists: list[Fact[Any]] = [self.group_list, self.queue_list, self._lag_round, self._queue_round]
        return [*lists, self.dead_letters, self.transactions, self.prepared]

    def expire(self) -> None:
        """Make all requests due."""
        self._counter.expire()
        for fact in self.facts():
            fact.expire()

    def forget_denials(self) -> None:
        """Repeat the requests that were denied, because the caller's rights have changed."""
        self._counter.expire()
        self.dead_letters.expire()
        self._lags.forget_denials()
        self._queues.forget_denials()
        for fact in self.facts():
            if is_denial(fact.error):
                fact.forget()

    def refresh(
        self,
        topics: Mapping[str, TopicFacts],
        end_offsets: Mapping[TopicPartition, EndOffset],
        *,
        sees_all: bool,
        per_round: int,
    ) -> None:
        """Start the requests that are due. The topics and offsets show whether a dead-letter topic has changed.

        Args:
            per_round: How many groups, and how many queues, to bring up to date.
        """
        self._sees_all, self._per_round = sees_all, per_round
        self.group_list.refresh(partial(self._client.admin.groups.list, allow_partial=True))
        list_queues = partial(self._client.admin.queues.directory, allow_partial=True)
        self.queue_list.refresh(list_queues, every_ms=self._costly_every_ms, version=len(topics))
        self._lag_round.refresh(self._ask_lags)
        self._queue_round.refresh(self._ask_queues)
        self.transactions.refresh(self._open_transactions, every_ms=TRANSACTIONS_EVERY_MS)
        self.prepared.refresh(
            partial(self._client.admin.transactions.prepared, allow_partial=True), every_ms=TRANSACTIONS_EVERY_MS
        )
        versions = self._counter.versions(topics, end_offsets, self._content_of)
        self.dead_letters.refresh(
            partial(self._count, versions, sees_all=sees_all),
            every_ms=RECHECK_MS,
            version=(versions, set(self._groups())),  # a new queue may name any dead-letter topic
            changed_ms=min(COUNT_PAUSE_MS_MAX, max(COUNT_PAUSE_MS_MIN, COUNT_PAUSE_FACTOR * self.dead_letters.cost_ms)),
        )

    def groups(self) -> Steps[tuple[GroupSnapshot, ...]]:
        """Return the groups of the latest list."""

        def snapshot(listing: GroupListing) -> GroupSnapshot:
            reading = self._lags.readings.get(listing.group)
            return GroupSnapshot(
                group=listing.group,
                state=listing.state,
                member_count=listing.member_count,
                at_ms=0 if reading is None else reading.at_ms,
                lags=None if reading is None or reading.value is None else tuple(reading.value),
                error=None if reading is None else reading.error,
            )

        return tuple((yield from each(self.group_list.value or (), snapshot)))

    def queues(self) -> Steps[tuple[QueueSnapshot, ...]]:
        """Return the queues of the latest list."""

        directory = self.directory

        def snapshot(group: str) -> QueueSnapshot:
            topics = tuple(listing.topic for listing in directory.listings[group])
            reading = self._queues.readings.get(group)
            if reading is None or reading.value is None:
                return QueueSnapshot(group=group, topics=topics, error=None if reading is None else reading.error)
            facts, is_paused, rates = reading.value
            return QueueSnapshot(group=group, topics=topics, facts=facts, is_paused=is_paused, rates=rates)

        return tuple((yield from each(self._groups(), snapshot)))

    def _groups(self) -> list[str]:
        """Exclusive queues are not sampled: there can be one for each connection, and they end with it."""
        return [group for group, name in self.directory.names.items() if not name.is_exclusive]

    def _state_of(self, group: str) -> _QueueState | None:
        reading = self._queues.readings.get(group)
        return None if reading is None else reading.value

    def _content_of(self, group: str) -> object:
        state = self._state_of(group)
        return state and (state.facts.depth, bool(state.facts.consumer_count))

    async def _describe_queue(self, group: str) -> _QueueState:
        # The list of all queues does not say how many partitions are hidden.
        listings = self.directory.listings.get(group, ()) if self._sees_all else ()
        facts = await self._client.admin.queues.describe(self.directory.name_of(group), listings=listings)
        earlier = self._state_of(group)
        rates = measure(facts, self._clock.monotonic_ms(), None if earlier is None else earlier.rates)
        is_paused = bool(facts.depth) and not facts.in_flight_count and await self._is_paused(group)
        return _QueueState(facts, is_paused, rates)

    async def _is_paused(self, group: str) -> bool:
        admin = self._client.admin
        if not self._sees_all:
            decision = await admin.check_acl(AclOperation.DESCRIBE_CONFIGS, ResourceType.GROUP, group)
            if not decision.is_allowed:
                return False
        setting = (await admin.describe_group_config(group)).get("queue.paused")
        return setting is not None and setting.value.strip().lower() == "true"

    async def _count(self, versions: Mapping[str, Version], *, sees_all: bool) -> DeadLetterCounts:
        await self.queue_list.settled()
        if self.queue_list.value is None and self.queue_list.error is not None:
            raise copy(self.queue_list.error)  # any queue may have a dead-letter topic with a name of its own
        return await self._counter.count(versions, self._groups(), sees_all=sees_all, directory=self.directory)

    async def _ask_lags(self) -> None:
        await self.group_list.settled()
        await self._lags.run_round([listing.group for listing in self.group_list.value or ()], self._per_round)

    async def _ask_queues(self) -> None:
        await self.queue_list.settled()
        await self._queues.run_round(self._groups(), self._per_round)

    async def _open_transactions(self) -> list[TransactionFacts]:
        admin = self._client.admin.transactions
        listed = await admin.list(states=("ongoing", "committing", "aborting"), allow_partial=True)
        found: list[TransactionFacts] = []
        old = [listing for listing in listed if (listing.open_ms or 0) > OVERDUE_MS_MAX]
        for listing in sorted(old, key=lambda one: one.open_ms or 0, reverse=True)[:TRANSACTIONS_DESCRIBED_MAX]:
            try:
                found += await admin.describe(listing.transactional_id)
            except TransactionalIdNotFound:
                continue
        return found
