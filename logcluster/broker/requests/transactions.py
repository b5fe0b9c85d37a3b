"""Requests about transactions, prepared ones included, with their ACLs, limits and audit, for every listener.

Except for `locate`, each request is about transactional ids that this broker coordinates.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import aclosing
from dataclasses import replace
from typing import Final, NamedTuple, Protocol

from logcluster.broker.coordinators.internal_topic import CoordinatorAddress, as_seen_by
from logcluster.broker.coordinators.shares import charge_to
from logcluster.broker.requests.access import Access, Operation
from logcluster.broker.requests.audit import audited
from logcluster.broker.requests.groups import may_see_group
from logcluster.broker.requests.prepared_records import PreparedRecordChecks
from logcluster.broker.requests.quotas import Quotas
from logcluster.broker.requests.storage_quotas import StorageQuotas
from logcluster.core.coordinators.coverage import Coverage
from logcluster.core.coordinators.transactions.prepared import PreparedContent
from logcluster.core.coordinators.transactions.records import PreparedValue, ProducerKey
from logcluster.core.coordinators.transactions.requests import (
    InitTransactions,
    TransactionDescription,
    TransactionListing,
)
from logcluster.core.metadata.image import MetadataImage
from logcluster.model.authors import principal_of
from logcluster.model.caller import Caller
from logcluster.model.denials import DENIAL_TYPES, grant_hint, lacks
from logcluster.model.errors import (
    InvalidRequest,
    LogClusterError,
    TopicAuthorizationFailed,
    UnknownTopicOrPartition,
)
from logcluster.model.ids import TopicId, TopicIdPartition, TopicPartition
from logcluster.model.limits import PREPARED_SIZE_BYTES_MAX, TRANSACTIONS_PER_REQUEST_MAX
from logcluster.model.queues import QueuePartitionKey
from logcluster.model.rights import AclOperation, ResourceType
from logcluster.model.transactions import Outcome, TransactionIdentity
from logcluster.record.batch import validate_batch
from logcluster.wire.gen.logcluster.v1.transactions_pb2 import PreparedRecords

STATES: Final = ("empty", "ongoing", "committing", "aborting")


class TransactionHost(Protocol):
    """Transactional ids on this broker; see `broker.coordinators.transactions.host`."""

    async def locate(self, transactional_ids: Sequence[str]) -> list[CoordinatorAddress | LogClusterError]:
        """Who coordinates these ids, in their order."""
        ...

    async def init(self, request: InitTransactions, *, timeout_ms: int) -> ProducerKey:
        """Let an instance begin or go on."""
        ...

    async def add(
        self,
        transaction: TransactionIdentity,
        *,
        partitions: Sequence[TopicIdPartition] = (),
        groups: Sequence[str] = (),
        queues: Sequence[QueuePartitionKey] = (),
        is_announced: bool = False,
        timeout_ms: int,
    ) -> int:
        """Make partitions, groups and queues part of a transaction; returns its number."""
        ...

    async def end(
        self,
        transaction: TransactionIdentity,
        outcome: Outcome,
        *,
        continues: bool = False,
        keeps_epoch: bool = False,
        timeout_ms: int,
    ) -> ProducerKey:
        """Commit or abort; perhaps the next one continues it, or has the same epoch."""
        ...

    async def list_transactions(self, states: Sequence[str] = ()) -> tuple[list[TransactionListing], Coverage]:
        """Ids here in one of these states, and the shards that they cover."""
        ...

    async def describe(self, transactional_id: str, *, timeout_ms: int) -> TransactionDescription:
        """Show an id."""
        ...

    async def abort(self, transactional_id: str, producer_epoch: int | None, *, timeout_ms: int) -> None:
        """Abort an open transaction."""
        ...


class PreparedHost(Protocol):
    """Prepared transactions on this broker; see `broker.coordinators.transactions.prepared`."""

    async def prepare(
        self,
        token: str,
        content: bytes,
        record_count: int,
        *,
        topic_sizes: Sequence[tuple[str, int]],
        user: str,
        timeout_ms: int,
    ) -> None:
        """Put records aside."""
        ...

    async def describe(self, token: str, *, timeout_ms: int) -> PreparedContent:
        """Show one."""
        ...

    async def content(self, token: str, *, timeout_ms: int) -> bytes:
        """What waits under a token that somebody has just begun to use."""
        ...

    async def end(self, token: str, outcome: Outcome, *, timeout_ms: int) -> None:
        """Decide without appending anything."""
        ...

    def list_undecided(self) -> tuple[list[tuple[str, PreparedValue]], Coverage]:
        """Undecided ones here, and the shards that they cover."""
        ...

    def next_question_ms(self, value: PreparedValue) -> int | None:
        """When a client is to be asked next."""
        ...

    def watch(self, name: str) -> AsyncIterator[str]:
        """Tokens to ask a client about."""
        ...


class VisibleTransaction(NamedTuple):
    """A transactional id as one caller may see it.

    Attributes:
        topic_names: of the topics in the description; deleted ones are missing.
        hidden_count: partitions, groups and queues that were left out because the caller may not describe them.
    """

    description: TransactionDescription
    topic_names: dict[TopicId, str]
    hidden_count: int


class PreparedTransaction(NamedTuple):
    """A prepared transaction, and when a client will next be asked about it (wall clock; None: never)."""

    token: str
    value: PreparedValue
    next_question_ms: int | None


class TransactionRequests:
    """Authorizes and runs transaction requests. Every method raises what `Access.check` and the host's method raise."""

    def __init__(self, host: TransactionHost, *, image: Callable[[], MetadataImage], access: Access) -> None:
        self._host = host
        self._image = image
        self._access = access

    # -- producers -------------------------------------------------------------------------------------------------

    async def locate(self, caller: Caller, ids: Sequence[str]) -> list[CoordinatorAddress | LogClusterError]:
        """The coordinator of each id, or an error. Cancellation: the internal topic may be created."""
        check_id_count(ids)
        places = await self._access.ask_for_allowed(caller, Operation.DESCRIBE_TRANSACTIONAL_ID, ids, self._host.locate)
        return as_seen_by(caller, places)

    async def init(self, caller: Caller, request: InitTransactions, *, timeout_ms: int) -> ProducerKey:
        """Start or resume an instance of a producer. Cancellation: it may have started."""
        charge_to(caller)
        self._access.check(caller, Operation.WRITE_TRANSACTIONAL_ID, request.transactional_id)
        return await self._host.init(request._replace(principal=caller.principal), timeout_ms=timeout_ms)

    async def add_partitions(
        self, caller: Caller, transaction: TransactionIdentity, partitions: Sequence[TopicPartition], *, timeout_ms: int
    ) -> dict[TopicPartition, LogClusterError]:
        """Add all partitions to a transaction, or none.

        Returns:
            The partitions that do not exist or that the caller may not write to; if there are any, none was added.
        Cancellation: they may be added.
        """
        charge_to(caller)
        self._access.check(caller, Operation.WRITE_TRANSACTIONAL_ID, transaction.transactional_id)
        found: list[TopicIdPartition] = []
        refused: dict[TopicPartition, LogClusterError] = {}
        for named in partitions:
            try:
                found.append(self._find_writable(caller, named))
            except LogClusterError as error:
                refused[named] = error
        if not refused:
            await self._host.add(transaction, partitions=found, timeout_ms=timeout_ms)
        return refused

    def _find_writable(self, caller: Caller, named: TopicPartition) -> TopicIdPartition:
        self._access.check(caller, Operation.WRITE_TOPIC, named.topic)
        topic = self._image().topic_by_name(named.topic)
        if topic is None or named.partition not in topic.partitions:
            raise UnknownTopicOrPartition(f"partition {named.partition} of topic {named.topic!r} does not exist")
        return TopicIdPartition(topic.topic_id, named.partition)

    async def add_group(self, caller: Caller, transaction: TransactionIdentity, group: str, *, timeout_ms: int) -> None:
        """Add a group's offsets to a transaction. Cancellation: it may be added."""
        charge_to(caller)
        self._access.check(caller, Operation.WRITE_TRANSACTIONAL_ID, transaction.transactional_id)
        self._access.check(caller, Operation.READ_GROUP, group)
        await self._host.add(transaction, groups=[group], timeout_ms=timeout_ms)

    async def end(
        self,
        caller: Caller,
        transaction: TransactionIdentity,
        outcome: Outcome | None,
        *,
        continues: bool = False,
        keeps_epoch: bool = False,
        timeout_ms: int,
    ) -> ProducerKey:
        """Commit or abort; returns the producer of the next transaction. Cancellation: it may be done."""
        charge_to(caller)
        self._access.check(caller, Operation.WRITE_TRANSACTIONAL_ID, transaction.transactional_id)
        return await self._host.end(
            transaction, _required(outcome), continues=continues, keeps_epoch=keeps_epoch, timeout_ms=timeout_ms
        )

    # -- operators -------------------------------------------------------------------------------------------------

    async def list_transactions(
        self, caller: Caller, states: Sequence[str] | None
    ) -> tuple[list[TransactionListing], Coverage]:
        """The ids that the caller may describe, and the shards that they cover. Cancellation: atomic.

        Args:
            states: only ids in one of these; None: in any.
        """
        charge_to(caller)
        self._access.check(caller, Operation.CONNECT)
        for state in states or ():
            if state not in STATES:
                raise InvalidRequest(f"unknown transaction state {state!r}; valid states are {', '.join(STATES)}")
        if states is not None and not states:
            return [], Coverage()
        listings, coverage = await self._host.list_transactions(states or [])
        may, operation = self._access.may, Operation.DESCRIBE_TRANSACTIONAL_ID
        return [listing for listing in listings if may(caller, operation, listing.transactional_id)], coverage

    async def describe(
        self, caller: Caller, transactional_id: str, *, refuses_if_hidden: bool = False, timeout_ms: int
    ) -> VisibleTransaction:
        """Describe an id, without the topics and groups that the caller may not see. Cancellation: atomic.

        Args:
            refuses_if_hidden: fail if the transaction has participants and all are hidden. Kafka's protocol filters.
        """
        charge_to(caller)
        self._access.check(caller, Operation.DESCRIBE_TRANSACTIONAL_ID, transactional_id)
        whole = await self._host.describe(transactional_id, timeout_ms=timeout_ms)
        topics = self._image().topics
        topic_ids = {item.topic_id for item in whole.partitions} | {item.topic_id for item in whole.queues}
        names = {topic_id: topics[topic_id].name for topic_id in topic_ids if topic_id in topics}
        hidden = {key for key, name in names.items() if not self._access.may(caller, Operation.DESCRIBE_TOPIC, name)}

        def may_see(group: str) -> bool:
            return may_see_group(self._access, caller, group)

        shown = replace(
            whole,
            partitions=tuple(item for item in whole.partitions if item.topic_id not in hidden),
            groups=tuple(filter(may_see, whole.groups)),
            queues=tuple(item for item in whole.queues if item.topic_id not in hidden and may_see(item.group)),
        )
        if refuses_if_hidden and _participant_count(whole) and not _participant_count(shown):
            kind = ResourceType.TOPIC if hidden else ResourceType.GROUP
            resources = f"the {kind.name.lower()}s in the transaction of {transactional_id!r}"
            raise DENIAL_TYPES[kind](
                lacks(caller.principal, AclOperation.DESCRIBE, resources),
                hint=grant_hint(caller.principal, AclOperation.DESCRIBE, kind),
                principal=caller.principal,
                operation="DESCRIBE",
            )
        return VisibleTransaction(
            shown,
            {topic_id: name for topic_id, name in names.items() if topic_id not in hidden},
            _participant_count(whole) - _participant_count(shown),
        )

    async def abort(
        self, caller: Caller, transactional_id: str, producer_epoch: int | None, *, timeout_ms: int
    ) -> None:
        """Abort another producer's open transaction. Cancellation: it may be done."""
        charge_to(caller)
        self._access.check(caller, Operation.ALTER_CLUSTER)
        with audited(caller, "abort_transaction", transactional_id):
            await self._host.abort(transactional_id, producer_epoch, timeout_ms=timeout_ms)


class PreparedRequests:
    """Authorizes and runs requests about prepared transactions. Every method raises as in `TransactionRequests`.

    Their records are handled in the form in which the coordinator stores them, `PreparedRecords`.
    """

    def __init__(
        self,
        host: PreparedHost,
        *,
        access: Access,
        quotas: Quotas,
        storage: StorageQuotas,
        check_records: PreparedRecordChecks,
    ) -> None:
        self._host = host
        self._quotas = quotas
        self._storage = storage
        self._check_records = check_records
        self._access = access

    async def prepare(self, caller: Caller, token: str, records: PreparedRecords, *, timeout_ms: int) -> None:
        """Store records until the transaction is decided. Returns late if the caller is over its quota.

        Cancellation: they may be stored.
        """
        charge_to(caller)
        self._access.check(caller, Operation.WRITE_TRANSACTIONAL_ID, token)
        record_count = 0
        for item in records.batches:
            if not item.topic or item.partition < 0:
                raise InvalidRequest("a prepared batch must specify a partition")
            self._access.check(caller, Operation.WRITE_TOPIC, item.topic)
            record_count += validate_batch(item.batch, size_bytes_max=PREPARED_SIZE_BYTES_MAX).record_count
        topic_sizes = [(item.topic, len(item.batch)) for item in records.batches]
        for topic, _ in topic_sizes:
            self._storage.check(topic)
        self._quotas.producing(caller)
        await self._check_records(records.batches)
        content = records.SerializeToString()
        user = principal_of(self._access.author_of(caller))
        await self._host.prepare(
            token, content, record_count, topic_sizes=topic_sizes, user=user, timeout_ms=timeout_ms
        )
        await self._quotas.hold(self._quotas.produced(caller, len(content)), timeout_ms / 1000)

    async def describe(
        self, caller: Caller, token: str, *, with_records: bool, timeout_ms: int
    ) -> tuple[PreparedTransaction, PreparedRecords | None]:
        """Describe one, optionally with its records. Cancellation: atomic."""
        charge_to(caller)
        self._access.check(caller, Operation.WRITE_TRANSACTIONAL_ID, token)
        found = await self._host.describe(token, timeout_ms=timeout_ms)
        return self._shown(token, found.value), self._records(caller, found.content) if with_records else None

    async def records(self, caller: Caller, token: str, *, timeout_ms: int) -> PreparedRecords:
        """The records of a token that the caller has just initialized a producer for. Cancellation: atomic."""
        charge_to(caller)
        self._access.check(caller, Operation.WRITE_TRANSACTIONAL_ID, token)
        return self._records(caller, await self._host.content(token, timeout_ms=timeout_ms))

    def _records(self, caller: Caller, content: bytes) -> PreparedRecords:
        """The stored records, if the caller may commit them to their topics or read those topics."""
        records, may = PreparedRecords.FromString(content), self._access.may
        for topic in dict.fromkeys(item.topic for item in records.batches):
            if not may(caller, Operation.WRITE_TOPIC, topic) and not may(caller, Operation.READ_TOPIC, topic):
                raise TopicAuthorizationFailed(
                    lacks(caller.principal, AclOperation.WRITE, "a topic of the prepared transaction"),
                    hint=grant_hint(caller.principal, AclOperation.WRITE, ResourceType.TOPIC),
                    principal=caller.principal,
                    operation="WRITE",
                )
        return records

    async def end(self, caller: Caller, token: str, outcome: Outcome | None, *, timeout_ms: int) -> None:
        """Decide without appending anything. Cancellation: it may be done."""
        charge_to(caller)
        self._access.check(caller, Operation.WRITE_TRANSACTIONAL_ID, token)
        await self._host.end(token, _required(outcome), timeout_ms=timeout_ms)

    def list_undecided(self, caller: Caller) -> tuple[list[PreparedTransaction], Coverage]:
        """The undecided ones that the caller may describe, and the shards that they cover."""
        self._access.check(caller, Operation.CONNECT)
        found, coverage = self._host.list_undecided()
        may, operation = self._access.may, Operation.DESCRIBE_TRANSACTIONAL_ID
        return [self._shown(token, value) for token, value in found if may(caller, operation, token)], coverage

    async def watch(self, caller: Caller, name: str) -> AsyncIterator[str]:
        """Yield the tokens of a name that the caller should decide, for as long as it has the right to the name."""
        self._access.check(caller, Operation.WRITE_TRANSACTIONAL_ID, name)
        async with aclosing(self._host.watch(name)) as tokens:  # type: ignore[type-var]
            async for token in tokens:
                self._access.check(caller, Operation.WRITE_TRANSACTIONAL_ID, name)
                if self._access.may(caller, Operation.WRITE_TRANSACTIONAL_ID, token):
                    yield token

    def _shown(self, token: str, value: PreparedValue) -> PreparedTransaction:
        return PreparedTransaction(token, value, self._host.next_question_ms(value))


def check_id_count(transactional_ids: Sequence[str]) -> None:
    """Raises InvalidRequest: a request names too many."""
    count = len(transactional_ids)
    if count > TRANSACTIONS_PER_REQUEST_MAX:
        raise InvalidRequest(f"the request has {count} transactional ids; the limit is {TRANSACTIONS_PER_REQUEST_MAX}")


def _required(outcome: Outcome | None) -> Outcome:
    if outcome is None:
        raise InvalidRequest("the request must specify whether to commit or abort the transaction")
    return outcome


def _participant_count(description: TransactionDescription) -> int:
    return len(description.partitions) + len(description.groups) + len(description.queues)
