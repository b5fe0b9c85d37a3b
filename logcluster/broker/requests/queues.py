"""Requests about queues, with their ACLs, quotas, limits and audit, for every listener.

Workers ask through a `QueueWorker`, whether they use the native protocol or are Kafka's share consumers.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Container, Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from logcluster.broker.coordinators.internal_topic import CoordinatorAddress
from logcluster.broker.coordinators.queues.host import LocalQueueStates, QueueListing
from logcluster.broker.queues.bodies import response_size_bytes
from logcluster.broker.queues.group_queues import Taken
from logcluster.broker.queues.host import LocalQueues
from logcluster.broker.queues.inspection import DescribedPartition, PeekedRecord, QueueInspector
from logcluster.broker.queues.partition_driver import Notify
from logcluster.broker.queues.responses import AcquiredPart, Limits, ResponseBuilder
from logcluster.broker.queues.sessions import Connection, HeldRange, OpenSession
from logcluster.broker.queues.worker_descriptions import DescribedSession
from logcluster.broker.replication.cut_off_errors import refuse_idle_reader
from logcluster.broker.requests.access import Access, Operation
from logcluster.broker.requests.audit import audited
from logcluster.broker.requests.groups import may_see_group
from logcluster.broker.requests.partitions import NamesPartition
from logcluster.broker.requests.quotas import Quotas
from logcluster.broker.requests.typed_records import Unpacker
from logcluster.broker.requests.visibility import (
    hidden_topics_error,
)
from logcluster.core.coordinators.coverage import Coverage
from logcluster.core.queues.deliveries import Refusal, Settlement
from logcluster.core.queues.ended_records import Decision
from logcluster.model.caller import Caller
from logcluster.model.errors import InvalidRequest, LogClusterError
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.model.limits import (
    ANSWER_SIZE_BYTES_DEFAULT,
    DEADLINE_MS_MAX,
    QUEUE_IN_FLIGHT_COUNT_MAX,
    QUEUE_RECORDS_PER_ANSWER_MAX,
    QUEUE_TOPICS_MAX,
)
from logcluster.model.queues import QueueOrder, QueuePartitionKey, QueueStall
from logcluster.model.transactions import TransactionIdentity

SESSION_ID_LENGTH_MAX: Final = 64
STALLS_PER_SESSION_MAX: Final = 100
PEEKED_DEFAULT: Final = 10
PEEKED_MAX: Final = 1_000
DECIDED_MAX: Final = 1_000

LocateStates = Callable[[Sequence[QueuePartitionKey]], Awaitable[list[CoordinatorAddress | LogClusterError]]]


class Acquisition(NamedTuple):
    """Records for a worker, and for how long its quota asks it to wait before the next request."""

    parts: list[AcquiredPart]
    throttle_ms: int = 0


class QueueList(NamedTuple):
    """The queues whose state this broker stores, the shards that they cover, and the groups with workers here."""

    queues: list[QueueListing]
    coverage: Coverage
    groups_with_workers: list[str]
    hidden_partition_count: int = 0
    """Of the group that was asked for: partitions left out because the caller may not describe their topics."""


class QueueRequests:
    """Authorizes and runs queue requests. Every method raises what `Access.check` and the host's method raise.

    Args:
        queues: those of the partitions that this broker leads.
        kept: the queue state that this broker stores, whichever broker leads.
        locate_states: finds the brokers that store the state of queues.
    """

    def __init__(
        self,
        queues: LocalQueues,
        *,
        kept: LocalQueueStates,
        locate_states: LocateStates,
        unpacker: Unpacker,
        access: Access,
        quotas: Quotas,
    ) -> None:
        self._queues = queues
        self._kept = kept
        self._locate_states = locate_states
        self._answers = ResponseBuilder(unpacker)
        self._inspector = QueueInspector(queues, unpacker)
        self._access = access
        self._quotas = quotas

    @property
    def broker_id(self) -> int:
        """This broker."""
        return self._queues.broker_id

    def worker(
        self, caller: Caller, group: str, session_id: str, transaction: TransactionIdentity | None = None
    ) -> QueueWorker:
        """Admit one request of a worker; it accepts records in `transaction`, if there is one."""
        self._access.check(caller, Operation.READ_GROUP, group)
        if transaction is not None:
            self._access.check(caller, Operation.WRITE_TRANSACTIONAL_ID, transaction.transactional_id)
        return QueueWorker(
            self._queues, self._answers, self._access, self._quotas, _Asker(caller, group, session_id, transaction)
        )

    async def describe(
        self, caller: Caller, group: str, topics: Sequence[str], *, timeout_ms: int
    ) -> tuple[list[DescribedPartition], list[DescribedSession]]:
        """Describe the queues of these topics, or of all that the caller may describe.

        Raises:
            TopicAuthorizationFailed: the group has queues here, and all are hidden.
        Cancellation: atomic.
        """
        self._access.check(caller, Operation.DESCRIBE_GROUP, group)
        for topic in topics:
            self._access.check(caller, Operation.DESCRIBE_TOPIC, topic)
        found, sessions = await self._inspector.describe(group, list(dict.fromkeys(topics)), timeout_ms=timeout_ms)
        shown = [item for item in found if self._access.may(caller, Operation.DESCRIBE_TOPIC, item.topic)]
        if found and not shown:
            raise hidden_topics_error(caller, f"group {group!r}")
        return shown, sessions

    async def peek(
        self,
        caller: Caller,
        group: str,
        item: NamesPartition,
        from_offset: int,
        count_max: int,
        *,
        first_bytes_max: int = ANSWER_SIZE_BYTES_DEFAULT,
        timeout_ms: int,
    ) -> tuple[list[PeekedRecord], int]:
        """Unfinished records and the next offset; they count against `consumer_byte_rate`. Cancellation: atomic."""
        self._access.check(caller, Operation.READ_GROUP, group)
        self._access.check(caller, Operation.READ_TOPIC, item.topic)
        if from_offset < 0 or count_max < 0:
            raise InvalidRequest("the offset and the record count must not be negative")
        count_max = min(count_max or PEEKED_DEFAULT, PEEKED_MAX)
        self._quotas.browsing(caller)
        records, next_offset = await self._inspector.peek(
            group, item, from_offset, count_max, first_bytes_max=first_bytes_max, timeout_ms=timeout_ms
        )
        self._quotas.fetched(caller, sum(len(one.key or b"") + len(one.value or b"") for one, _ in records))
        return records, next_offset

    async def decide(
        self,
        caller: Caller,
        group: str,
        item: NamesPartition,
        offsets: Iterable[int],
        decision: Decision | None,
        *,
        timeout_ms: int,
    ) -> list[Refusal]:
        """Retry, dead-letter or drop records on an operator's request. Cancellation: it may be decided."""
        ordered = self._check_decision(caller, group, item, offsets)
        if decision is None:
            raise InvalidRequest("the decision must be to retry, dead-letter or drop the records")
        partition = f"{item.topic}-{item.partition}"
        with audited(caller, "decide_records", group, partition=partition, offsets=ordered, decision=decision):
            return await self._inspector.decide(group, item, ordered, decision, timeout_ms=timeout_ms)

    async def requeue(
        self,
        caller: Caller,
        group: str,
        item: NamesPartition,
        offsets: Sequence[int],
        checksums: Sequence[int],
        *,
        timeout_ms: int,
    ) -> list[Refusal]:
        """Deliver finished records again on an operator's request. Cancellation: they may be requeued."""
        ordered = self._check_decision(caller, group, item, offsets)
        if len(checksums) != len(offsets):
            raise InvalidRequest("one checksum is required for each offset")
        partition, expected = f"{item.topic}-{item.partition}", dict(zip(offsets, checksums, strict=True))
        with audited(caller, "decide_records", group, partition=partition, offsets=ordered, decision="requeue"):
            return await self._inspector.requeue(group, item, expected, timeout_ms=timeout_ms)

    async def purge(self, caller: Caller, group: str, item: NamesPartition, *, timeout_ms: int) -> int:
        """Finish the waiting records of a partition; needs the rights of a decision. Cancellation: it may be done."""
        self._access.check(caller, Operation.ALTER_GROUP, group)
        self._access.check(caller, Operation.READ_TOPIC, item.topic)
        with audited(caller, "purge_queue", group, partition=f"{item.topic}-{item.partition}"):
            return await self._inspector.purge(group, item, timeout_ms=timeout_ms)

    def _check_decision(self, caller: Caller, group: str, item: NamesPartition, offsets: Iterable[int]) -> list[int]:
        """Check the rights and limits of an operator's decision; return its offsets in order."""
        self._access.check(caller, Operation.ALTER_GROUP, group)
        self._access.check(caller, Operation.READ_TOPIC, item.topic)
        ordered = sorted(set(offsets))
        if not 0 < len(ordered) <= DECIDED_MAX or ordered[0] < 0:
            raise InvalidRequest(f"a decision requires 1 to {DECIDED_MAX} non-negative offsets")
        return ordered

    async def list_queues(self, caller: Caller) -> QueueList:
        """The queues and groups that the caller may describe. Cancellation: atomic."""
        access = self._access
        access.check(caller, Operation.CONNECT)
        listings, coverage = await self._kept.list_queues()
        return QueueList(
            [
                listing
                for listing in listings
                if may_see_group(access, caller, listing.group)
                and access.may(caller, Operation.DESCRIBE_TOPIC, listing.topic)
            ],
            coverage,
            [
                group.group
                for group in self._queues.all_awake()
                if group.sessions.by_id and may_see_group(access, caller, group.group)
            ],
        )

    async def list_group(self, caller: Caller, group: str, topics: Sequence[str]) -> QueueList:
        """As `list_queues`, for one group and these topics (none: all), which the caller must be allowed to see."""
        self._access.check(caller, Operation.DESCRIBE_GROUP, group)
        for topic in topics:
            self._access.check(caller, Operation.DESCRIBE_TOPIC, topic)
        listings, coverage = await self._kept.list_queues()
        wanted = frozenset(topics)
        shown: list[QueueListing] = []
        hidden_count = 0
        for listing in listings:
            if listing.group == group and (not wanted or listing.topic in wanted):
                if self._access.may(caller, Operation.DESCRIBE_TOPIC, listing.topic):
                    shown.append(listing)
                else:
                    hidden_count += len(listing.partitions)
        awake = self._queues.awake(group)
        return QueueList(shown, coverage, [group] if awake is not None and awake.sessions.by_id else [], hidden_count)

    def stalls(self, caller: Caller) -> list[QueueStall]:
        """The lasting stalls of the queues that the caller may describe."""
        access = self._access
        access.check(caller, Operation.CONNECT)
        return [
            stall
            for stall in self._queues.stalls()
            if may_see_group(access, caller, stall.group) and access.may(caller, Operation.DESCRIBE_TOPIC, stall.topic)
        ]

    async def delete(
        self, caller: Caller, group: str, topics: Sequence[str], *, timeout_ms: int
    ) -> tuple[int, Coverage]:
        """Delete the stored state for these topics, or for all. Returns as `LocalQueueStates.delete`.

        Cancellation: some may be deleted.
        """
        self._access.check(caller, Operation.DELETE_GROUP, group)
        for topic in topics:  # the response tells whether a topic exists
            self._access.check(caller, Operation.DESCRIBE_TOPIC, topic)
        self._queues.check_deletable(group)
        topic_ids = [self._queues.topic_id(topic) for topic in topics] if topics else None
        with audited(caller, "delete_queue", group, topics=list(topics)):
            self._queues.prepare_deletion(group, topic_ids)
            return await self._kept.delete(group, topic_ids, timeout_ms=timeout_ms)

    async def reset(
        self, caller: Caller, group: str, item: NamesPartition, start_offset: int, *, timeout_ms: int
    ) -> None:
        """Restart a queue at an offset; needs the same rights as a commit. Cancellation: it may be reset."""
        self._access.check(caller, Operation.READ_GROUP, group)
        self._access.check(caller, Operation.READ_TOPIC, item.topic)
        with audited(caller, "reset_queue", group, partition=f"{item.topic}-{item.partition}", offset=start_offset):
            user, author = caller.principal, self._access.author_of(caller)
            await self._queues.reset(group, item, start_offset, timeout_ms=timeout_ms, user=user, author=author)

    async def locate_states(
        self, caller: Caller, queues: Iterable[QueuePartitionKey]
    ) -> list[CoordinatorAddress | LogClusterError]:
        """The brokers that store these queues' state; for nodes only. Cancellation: the topic may be created."""
        self._access.check(caller, Operation.ACT_AS_NODE)
        return await self._locate_states(list(queues))


class _Asker(NamedTuple):
    caller: Caller
    group: str
    session_id: str
    transaction: TransactionIdentity | None


class QueueWorker:
    """One request of a worker that may read its group; each method checks the topics that it touches."""

    __slots__ = ("_access", "_answers", "_queues", "_quotas", "_transaction", "caller", "group", "session_id")

    def __init__(
        self, queues: LocalQueues, answers: ResponseBuilder, access: Access, quotas: Quotas, asker: _Asker
    ) -> None:
        self._queues = queues
        self._answers = answers
        self._access = access
        self._quotas = quotas
        self.caller, self.group, self.session_id, self._transaction = asker

    @property
    def lock_duration_ms(self) -> int:
        """For how long the group's records are locked."""
        return self._queues.policy_of(self.group).lock_duration_ms

    @property
    def group_order(self) -> QueueOrder:
        """The order that the group's workers use, for a worker whose protocol cannot ask for one."""
        awake = self._queues.awake(self.group)
        return (None if awake is None else awake.sessions.order) or "none"

    def readable(self, topics: Iterable[str]) -> frozenset[str]:
        """Those of the topics that the worker may read."""
        return frozenset(topic for topic in topics if self._access.may(self.caller, Operation.READ_TOPIC, topic))

    def visible_stalls(self, topics: Iterable[str], stalls: Sequence[QueueStall]) -> list[QueueStall]:
        """Those of the group's stalls that concern the worker's topics, as far as it may still read them."""
        readable = self.readable(topics) if stalls else frozenset()
        return [stall for stall in stalls if stall.topic in readable][:STALLS_PER_SESSION_MAX]

    def check_partition(self, item: NamesPartition) -> None:
        """Raises LogClusterError: the worker may not read the partition, or this broker does not lead it."""
        self._access.check(self.caller, Operation.READ_TOPIC, item.topic)
        self._queues.leadership(item)

    def check_idle_partition(self, item: NamesPartition) -> None:
        """As `check_partition` after a wait that found no records; also see `replication.cut_off_errors`."""
        self.check_partition(item)
        if self._queues.environment.may_be_fenced():
            refuse_idle_reader(self._queues.leadership(item))

    def open_session(
        self,
        topics: Collection[str],
        order: QueueOrder | None,
        held: Iterable[tuple[str | TopicId, int, Sequence[HeldRange]]],
        *,
        has_time_limit: bool = False,
    ) -> Connection:
        """Start the worker's session, or resume it.

        Args:
            held: topic name or id, partition, and the records of it that the worker still has.

        Raises:
            LogClusterError: as `Access.check` and `LocalQueues.open_session`; or a limit is exceeded.
        """
        for topic in topics:
            self._access.check(self.caller, Operation.READ_TOPIC, topic)
        if order is None:
            raise InvalidRequest("the delivery order must be QUEUE_ORDER_NONE or QUEUE_ORDER_KEY")
        if not 0 < len(self.session_id) <= SESSION_ID_LENGTH_MAX:
            raise InvalidRequest(f"a session id must have 1 to {SESSION_ID_LENGTH_MAX} characters; use a UUID")
        if not 0 < len(topics) <= QUEUE_TOPICS_MAX:
            raise InvalidRequest(
                f"a worker must subscribe to between 1 and {QUEUE_TOPICS_MAX} topics, not {len(topics)}"
            )
        ranges_of: Mapping[TopicIdPartition, Sequence[HeldRange]] = {
            TopicIdPartition(self._topic_id(topic), index): checked_ranges(ranges) for topic, index, ranges in held
        }
        opening = OpenSession(
            group=self.group,
            topics=tuple(dict.fromkeys(topics)),
            session_id=self.session_id,
            order=order,
            has_time_limit=has_time_limit,
            held=ranges_of,
            author=self._access.author_of(self.caller),
        )
        return self._queues.open_session(opening, self.caller)

    async def await_start(self, topics: Collection[str]) -> None:
        """As `LocalQueues.await_start`, after `open_session`."""
        await self._queues.await_start(self.group, topics)

    def _topic_id(self, topic: str | TopicId) -> TopicId:
        if not isinstance(topic, str):
            return topic
        self._access.check(self.caller, Operation.READ_TOPIC, topic)
        return self._queues.topic_id(topic)

    async def acquire(
        self, limits: Limits, *, count_max: int, wait_ms: int, only: Container[TopicIdPartition] | None = None
    ) -> Acquisition:
        """Take records, or wait for some. A worker that is over `consumer_byte_rate` gets none.

        Args:
            only: partitions that passed `check_partition`; None: all of the session, whose topics must be readable.

        Raises:
            LogClusterError: as `Access.check`, `LocalQueues.acquire` and `ResponseBuilder.make`.
        Cancellation: atomic.
        """
        caller, quotas = self.caller, self._quotas
        if only is None:
            for topic in self._queues.session_topics(self.group, self.session_id):
                self._access.check(caller, Operation.READ_TOPIC, topic)
        if min(count_max, limits.size_bytes, wait_ms) < 0:
            raise InvalidRequest("record counts, byte limits and wait times must not be negative")
        if quotas.is_on:
            size_bytes, wait_ms, throttle_ms = await quotas.fetching(caller, limits.size_bytes, wait_ms)
            if throttle_ms:
                return Acquisition([], throttle_ms)
            limits = limits._replace(size_bytes=size_bytes)
        buffers = self._queues.environment.pools["connection_buffers"]
        taken = await self._queues.acquire(
            self.group,
            self.session_id,
            count_max=min(count_max, QUEUE_RECORDS_PER_ANSWER_MAX),
            size_bytes_max=response_size_bytes(buffers, caller.principal, limits.size_bytes),
            wait_ms=min(wait_ms, DEADLINE_MS_MAX),
            only=only,
        )
        parts = await self._answers.make(self.session_id, self._still_allowed(taken), limits)
        if not quotas.is_on:
            return Acquisition(parts)
        return Acquisition(parts, quotas.fetched(caller, sum(part.size_bytes for part in parts)))

    async def pause(self, wait_ms: int) -> None:
        """Wait as long as an `acquire` that finds no records."""
        await self._queues.environment.clock.sleep_ms(min(max(wait_ms, 0), DEADLINE_MS_MAX))

    def _still_allowed(self, taken: list[Taken]) -> list[Taken]:
        """Give back what the worker lost the right to while it waited."""
        may, caller = self._access.may, self.caller
        allowed: list[Taken] = []
        for item in taken:
            if may(caller, Operation.READ_TOPIC, item.queue.topic) and may(caller, Operation.READ_GROUP, self.group):
                allowed.append(item)
            else:
                item.queue.give_back(self.session_id, item.acquired)
        return allowed

    def give_back(self, parts: Iterable[AcquiredPart]) -> None:
        """Return records whose response will not be sent."""
        for part in parts:
            part.queue.give_back(self.session_id, part.acquired)

    def deliveries(self, item: NamesPartition, offsets: Sequence[int]) -> dict[int, list[int]]:
        """The offsets by their delivery count. Raises: as `Access.check` and `LocalQueues.deliveries`."""
        self._access.check(self.caller, Operation.READ_TOPIC, item.topic)
        return self._queues.deliveries(self.group, self.session_id, item, offsets)

    def settle(self, item: NamesPartition, settlements: Sequence[Settlement], notify: Notify) -> int:
        """Record how deliveries of one partition ended; returns the leader epoch.

        Raises:
            LogClusterError: as `Access.check` and `LocalQueues.settle`; or the settlements are invalid.
        """
        self._access.check(self.caller, Operation.READ_TOPIC, item.topic)
        if sum([len(settlement.offsets) for settlement in settlements]) > QUEUE_IN_FLIGHT_COUNT_MAX:
            raise _too_many_held()
        if self._transaction is not None and any(settlement.kind != "accept" for settlement in settlements):
            raise InvalidRequest("in a transaction, records can only be accepted")
        user, author = self.caller.principal, self._access.author_of(self.caller)
        return self._queues.settle(
            self.group, self.session_id, item, settlements, notify, self._transaction, user=user, author=author
        )

    def end_session(self) -> None:
        """End the session; the records that it still has are returned."""
        self._queues.end_session(self.group, self.session_id)


def checked_ranges(ranges: Sequence[HeldRange]) -> Sequence[HeldRange]:
    """Raises InvalidRequest: a range is empty, or they have more records than a session can hold."""
    count = 0
    for item in ranges:
        if not 0 <= item.first_offset <= item.last_offset:
            raise InvalidRequest(f"invalid offset range {item.first_offset} to {item.last_offset}")
        count += item.last_offset - item.first_offset + 1
        if count > QUEUE_IN_FLIGHT_COUNT_MAX:
            raise _too_many_held()
    return ranges


def _too_many_held() -> InvalidRequest:
    return InvalidRequest(f"a session may hold at most {QUEUE_IN_FLIGHT_COUNT_MAX} records per partition")
