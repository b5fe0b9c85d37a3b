"""Routes group requests on one broker to the shard that owns the group."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Final, TypeVar

from logcluster.broker.cluster_clock import expiry_ms
from logcluster.broker.coordinators.groups.classic import ClassicMembers
from logcluster.broker.coordinators.groups.end_offsets import EndOffsets
from logcluster.broker.coordinators.groups.rebalance_log import RebalanceLog
from logcluster.broker.coordinators.groups.transactions import GroupTransactions
from logcluster.broker.coordinators.groups.watchers import Watchers
from logcluster.broker.coordinators.internal_topic import CoordinatorAddress, InternalTopic
from logcluster.broker.coordinators.listeners import Listener, ShardState
from logcluster.broker.coordinators.runtime import CoordinatorRuntime
from logcluster.broker.coordinators.shard import Shard
from logcluster.core.coordinators.coverage import Coverage
from logcluster.core.coordinators.groups.classic_requests import (
    ClassicHeartbeat,
    JoinGroup,
    JoinResult,
    LeaveGroup,
    LeaveResult,
    SyncGroup,
    SyncResult,
)
from logcluster.core.coordinators.groups.coordinator import GroupCoordinator
from logcluster.core.coordinators.groups.group import Group
from logcluster.core.coordinators.groups.offsets import locate
from logcluster.core.coordinators.groups.records import GroupStateRecord
from logcluster.core.coordinators.groups.requests import (
    CommitItem,
    CommitOffsets,
    CommitResult,
    DeleteOffsets,
    FetchedOffset,
    FetchOffsets,
    GroupDescription,
    GroupEvents,
    GroupListing,
    Heartbeat,
    HeartbeatResult,
    Start,
    Topics,
)
from logcluster.core.coordinators.machine import Result
from logcluster.model.errors import CoordinatorLoadInProgress, LeaderNotAvailable, LogClusterError, UnknownMemberId
from logcluster.model.ids import TopicId, TopicIdPartition, TopicPartition
from logcluster.model.transaction_ports import AddToTransaction
from logcluster.model.transactions import Outcome, TransactionIdentity
from logcluster.runtime.clock import Clock
from logcluster.runtime.interval import Interval

CONNECT_TIMEOUT_MS: Final = 5_000
LIST_TIMEOUT_MS: Final = 10_000
SWEEP_INTERVAL_MS: Final = 600_000
SWEEP_STEP_GROUPS: Final = 100
Response = TypeVar("Response")
GroupHandler = Callable[[Group, int, int], Result[GroupStateRecord, Response]]


class LocalGroupHost(Listener):
    """The groups that this broker coordinates. It listens to the runtime in order to wake members.

    Args:
        topics: returns the coordinator's current view of topics.
        classic: serves members that use Kafka's classic protocol.
        sweep_interval_ms: the time between two searches for expired offsets.
        add_to_transaction: contacts a transaction's coordinator.
    """

    def __init__(
        self,
        coordinator: GroupCoordinator,
        runtime: CoordinatorRuntime,
        *,
        topic: InternalTopic,
        topics: Any,
        end_offsets: EndOffsets,
        classic: ClassicMembers,
        clock: Clock,
        sweep_interval_ms: int = SWEEP_INTERVAL_MS,
        add_to_transaction: AddToTransaction,
    ) -> None:
        self._coordinator = coordinator
        self._runtime = runtime
        self._topic = topic
        self._topics = topics
        self._end_offsets = end_offsets
        self._clock = clock
        self.sweep_interval = Interval(clock, sweep_interval_ms)
        self._classic = classic
        self._watchers = Watchers()
        self._transactions = GroupTransactions(coordinator, runtime, add_to_transaction=add_to_transaction, clock=clock)
        self.committed_count = 0
        """Offsets of partitions that were committed."""
        runtime.listen(self)
        runtime.listen(RebalanceLog())

    # -- where groups are -----------------------------------------------------------------------------------------

    async def locate(self, groups: Sequence[str]) -> list[CoordinatorAddress | LogClusterError]:
        """Who coordinates these groups, in their order; makes the internal topic when it is first asked for.

        Raises:
            CoordinatorNotAvailable: there is no internal topic, and it cannot be made now.
        Cancellation: the topic may be made.
        """
        return await self._topic.locate(groups, self._checked_id)

    def _checked_id(self, group: str) -> str:
        self._coordinator.check_group_id(group)
        return group

    async def _ask(
        self, group: str, handler: GroupHandler[Response], *, timeout_ms: int, is_linearizable: bool = False
    ) -> Response:
        """Let a group handle a request.

        Raises:
            InvalidGroupId: nothing can be called so.
            LogClusterError: as `CoordinatorRuntime.submit`, and what the handler raises.
        """
        self._coordinator.check_group_id(group)
        return await self._runtime.submit(group, handler, timeout_ms=timeout_ms, is_linearizable=is_linearizable)

    # -- members ---------------------------------------------------------------------------------------------------

    async def heartbeat(self, request: Heartbeat, *, timeout_ms: int) -> HeartbeatResult:
        """Let a member join, stay or leave."""
        decide = self._coordinator.heartbeat
        return await self._ask(request.group, lambda group, *now: decide(group, request, *now), timeout_ms=timeout_ms)

    async def watch(self, group: str, member_id: str) -> AsyncIterator[None]:
        """Yield whenever the member should send a heartbeat at once; closing it tells that the connection is lost.

        Raises:
            UnknownMemberId: it is no member (any more).
            NotCoordinator, CoordinatorNotAvailable, CoordinatorLoadInProgress: ask again, perhaps elsewhere.
        """

        def connect(entity: Group, _now_ms: int, _wall_ms: int) -> Result[GroupStateRecord, None]:
            self._coordinator.connected(entity, member_id)
            return Result(response=None)

        def disconnect(entity: Group, now_ms: int, _wall_ms: int) -> Result[GroupStateRecord, None]:
            return Result(response=None, on_appended=partial(self._coordinator.disconnected, entity, member_id, now_ms))

        self._coordinator.check_group_id(group)
        watcher = self._watchers.add(group, member_id)
        try:
            await self._runtime.submit(group, connect, timeout_ms=CONNECT_TIMEOUT_MS)
            try:
                while True:
                    await watcher.wait()
                    yield
            finally:
                self._runtime.post(group, disconnect)
        finally:
            self._watchers.remove(group, member_id, watcher)

    def lose(self, group: str, member_id: str) -> None:
        """Note that a member which watches nothing has lost its connection."""

        def lose(entity: Group, now_ms: int, _wall_ms: int) -> Result[GroupStateRecord, None]:
            return Result(response=None, on_appended=partial(self._coordinator.lost, entity, member_id, now_ms))

        self._runtime.post(group, lose)

    def on_committed(self, shard: TopicPartition, key: str, entity: Any, result: Result[Any, Any]) -> None:
        """Wake members that are to be told, and end the streams of those that are members no more."""
        for member_id in result.wake:
            self._watchers.wake(key, member_id)
        for member_id in self._watchers.members(key):
            if member_id not in entity.members:
                self._watchers.end(
                    key, member_id, UnknownMemberId(f"group {key!r} has no member {member_id}", member_id=member_id)
                )

    def on_state(self, shard: TopicPartition, state: ShardState) -> None:
        """When a leadership ends, members of the shard's groups have to look for their coordinator."""
        if state == "standby":
            self._watchers.end_shard(shard.partition, self._runtime.shard_index)

    # -- members of Kafka's classic protocol -------------------------------------------------------------------------

    async def join(self, request: JoinGroup, *, timeout_ms: int) -> JoinResult:
        """Have a member take part in the next generation; see `ClassicMembers.join`."""
        return await self._classic.join(request, timeout_ms=timeout_ms)

    async def sync(self, request: SyncGroup, *, timeout_ms: int) -> SyncResult:
        """Give a member its assignment; see `ClassicMembers.sync`."""
        return await self._classic.sync(request, timeout_ms=timeout_ms)

    async def classic_heartbeat(self, request: ClassicHeartbeat, *, timeout_ms: int) -> None:
        """Hear a member; see `ClassicMembers.heartbeat`."""
        await self._classic.heartbeat(request, timeout_ms=timeout_ms)

    async def leave(self, request: LeaveGroup, *, timeout_ms: int) -> LeaveResult:
        """Let members go; see `ClassicMembers.leave`."""
        return await self._classic.leave(request, timeout_ms=timeout_ms)

    # -- offsets ---------------------------------------------------------------------------------------------------

    async def commit(self, request: CommitOffsets, *, timeout_ms: int) -> CommitResult:
        """Keep offsets, or hold them back for a transaction; errors of single partitions are in the result."""
        self._coordinator.check_group_id(request.group)
        self._runtime.shard_of(request.group)
        asked = request if request.allow_out_of_range else await self._with_ends(request)
        if asked.transaction is not None:
            return await self._transactions.commit(asked, asked.transaction, timeout_ms=timeout_ms)
        decide = self._coordinator.commit
        result = await self._ask(request.group, lambda group, *now: decide(group, asked, *now), timeout_ms=timeout_ms)
        self.committed_count += sum(error is None for error in result.errors)
        return result

    async def end_offsets(
        self, transaction: TransactionIdentity, outcome: Outcome, group: str, *, timeout_ms: int
    ) -> None:
        """Commit or forget what the group holds back for a transaction; may be repeated.

        Raises:
            LogClusterError: ask again, perhaps elsewhere.
        Cancellation: it may be done.
        """
        self._coordinator.check_group_id(group)
        count = await self._transactions.end(transaction, outcome, group, timeout_ms=timeout_ms)
        if outcome == "commit":
            self.committed_count += count

    async def _with_ends(self, request: CommitOffsets) -> CommitOffsets:
        """The request with the ends of those logs that may not reach as far as the committed offset."""
        topics: Topics = self._topics()
        keys = [_partition(item, topics) for item in request.items]
        pairs = [(key, item.offset) for key, item in zip(keys, request.items, strict=True) if key is not None]
        ends = await self._end_offsets.beyond(pairs)
        if not ends:
            return request
        items = tuple(
            item if key is None or key not in ends else replace(item, end_offset=ends[key])
            for key, item in zip(keys, request.items, strict=True)
        )
        return replace(request, items=items)

    async def fetch(self, request: FetchOffsets, *, timeout_ms: int) -> tuple[FetchedOffset, ...]:
        """Read offsets; never older than what was acknowledged before the call. Cancellation: starts may be stored."""
        found = await self._fetch(request, timeout_ms)
        if request.start is None or request.partitions is None:
            return found
        missing = [key for item in found if (key := _without_offset(item)) is not None]
        if not missing:
            return found
        unreached = await self._store_starts(request, missing, request.start, timeout_ms)
        found = await self._fetch(request, timeout_ms)
        if request.start == "unknown":
            # A Kafka client can wait only with all its partitions, so it does not wait for one that is offline.
            if any(self._end_offsets.has_leader(key) for key in unreached):
                raise CoordinatorLoadInProgress("the start of a partition cannot be looked up yet")
            return found
        return tuple(
            replace(item, error=LeaderNotAvailable(f"the end of {item.topic}-{item.partition} cannot be looked up"))
            if _without_offset(item) in unreached
            else item
            for item in found
        )

    async def _fetch(self, request: FetchOffsets, timeout_ms: int) -> tuple[FetchedOffset, ...]:
        decide = self._coordinator.fetch
        return await self._ask(
            request.group, lambda group, *_: decide(group, request), timeout_ms=timeout_ms, is_linearizable=True
        )

    async def _store_starts(
        self, request: FetchOffsets, partitions: Sequence[TopicIdPartition], start: Start, timeout_ms: int
    ) -> set[TopicIdPartition]:
        """Return the partitions whose leaders did not answer."""
        name, store = request.group, self._coordinator.store_starts
        prepare = partial(self._coordinator.prepare_starts, connected_ms=request.connected_ms)
        wanted = await self._ask(
            name, lambda group, *now: prepare(group, partitions, start, *now), timeout_ms=timeout_ms
        )
        if bounds := await self._end_offsets.bounds(wanted):
            await self._ask(name, lambda group, *now: store(group, bounds, start, *now), timeout_ms=timeout_ms)
        return wanted.keys() - bounds.keys()

    def topic_name(self, topic_id: TopicId) -> str | None:
        """The name of a topic that is only named by its id; None: there is none."""
        topics: Topics = self._topics()
        return topics.name(topic_id)

    async def delete_offsets(self, request: DeleteOffsets, *, timeout_ms: int) -> CommitResult:
        """Forget offsets."""
        decide = self._coordinator.delete_offsets
        return await self._ask(request.group, lambda group, *now: decide(group, request, *now), timeout_ms=timeout_ms)

    # -- people ----------------------------------------------------------------------------------------------------

    async def describe(self, group: str, *, timeout_ms: int) -> GroupDescription:
        """Show a group."""
        decide = self._coordinator.describe
        return await self._ask(
            group, lambda entity, now_ms, _: decide(entity, now_ms), timeout_ms=timeout_ms, is_linearizable=True
        )

    async def delete(self, group: str, *, timeout_ms: int) -> None:
        """Forget a group."""
        await self._ask(group, lambda entity, *_: self._coordinator.delete(entity), timeout_ms=timeout_ms)

    async def events(self, group: str, after_sequence: int, count_max: int, *, timeout_ms: int) -> GroupEvents:
        """What happened in a group."""
        decide = self._coordinator.events
        return await self._ask(
            group,
            lambda entity, *_: decide(entity, after_sequence, count_max),
            timeout_ms=timeout_ms,
            is_linearizable=True,
        )

    async def list_groups(self) -> tuple[list[GroupListing], Coverage]:
        """Groups that this broker coordinates, by name, and the shards that they cover.

        Raises:
            LogClusterError: a shard could not be read.
        """
        listings, coverage = await self._runtime.list_shards(self._list_shard)
        return sorted(listings, key=lambda listing: listing.group), coverage

    async def _list_shard(self, shard: Shard) -> list[GroupListing]:
        found: list[GroupListing] = []
        for key in await self._runtime.entities(shard):
            listing = await self._runtime.submit(key, self._listing, timeout_ms=LIST_TIMEOUT_MS)
            if listing is not None:
                found.append(listing)
        return found

    def _listing(self, entity: Group, _now_ms: int, _wall_ms: int) -> Result[GroupStateRecord, GroupListing | None]:
        return Result(response=self._coordinator.listing(entity))

    # -- offsets that grow old -----------------------------------------------------------------------------------------

    async def run_sweeps(self) -> None:
        """Forget old offsets, from time to time, for ever."""
        await self._runtime.run_sweeps(self._sweep_shard, interval=self.sweep_interval)

    async def _sweep_shard(self, shard: Shard) -> None:
        """Go in steps, so that idle groups, however many, fill neither the request queue nor memory."""
        keys = await self._runtime.entities(shard)
        for start in range(0, len(keys), SWEEP_STEP_GROUPS):
            *others, last = keys[start : start + SWEEP_STEP_GROUPS]
            for key in others:
                self._runtime.post(key, self._sweep)
            await self._runtime.submit(last, self._sweep, timeout_ms=LIST_TIMEOUT_MS)

    def _sweep(self, entity: Group, _now_ms: int, _stamp_ms: int) -> Result[GroupStateRecord, int]:
        return self._coordinator.offsets_to_expire(entity, expiry_ms(self._clock))


def _without_offset(item: FetchedOffset) -> TopicIdPartition | None:
    if item.topic_id is None or item.error is not None or (item.value is not None and item.value.offset >= 0):
        return None
    return TopicIdPartition(item.topic_id, item.partition)


def _partition(item: CommitItem, topics: Topics) -> TopicIdPartition | None:
    """The partition that is meant; None when the coordinator will refuse it anyway."""
    try:
        return locate(item.topic, item.topic_id, item.partition, topics)[0]
    except LogClusterError:
        return None
