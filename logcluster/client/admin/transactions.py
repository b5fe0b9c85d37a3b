"""Administration of transactions; `client.admin.transactions`."""

from __future__ import annotations

import builtins
from collections.abc import Sequence
from dataclasses import dataclass

from logcluster.client.admin.listings import ask_every_coordinator
from logcluster.client.context import Context
from logcluster.client.retry import Doubt
from logcluster.client.transactions.coordinator import TransactionCoordinators
from logcluster.client.transactions.prepared import PreparedFacts, prepared_facts
from logcluster.model.errors import InvalidRequest, InvalidTransactionState, LogClusterError
from logcluster.model.ids import TopicPartition
from logcluster.wire.gen.logcluster.v1 import transactions_pb2 as pb
from logcluster.wire.status import error_from_detail

STATES = ("empty", "ongoing", "committing", "aborting")


@dataclass(frozen=True, slots=True, kw_only=True)
class TransactionListing:
    """One transactional id of a list. Times are milliseconds since 1970, by the coordinator's clock."""

    transactional_id: str
    state: str
    """"empty" (no transaction is open), "ongoing", "committing" or "aborting" (some participants are not told yet)."""
    producer_id: int
    producer_epoch: int
    """Of the open transaction, or the next one."""
    started_ms: int | None
    """None: no transaction is open."""
    open_ms: int | None
    """How long ago that was."""
    coordinator_id: int
    """The broker that said so."""


@dataclass(frozen=True, slots=True, order=True)
class TransactionQueue:
    """A queue in one partition; a deleted topic has no name."""

    group: str
    topic: str
    partition: int


@dataclass(frozen=True, slots=True, kw_only=True)
class TransactionFacts:
    """A transactional id as its coordinator sees it."""

    transactional_id: str
    state: str
    """As in `TransactionListing`."""
    producer_id: int
    producer_epoch: int
    started_ms: int | None
    open_ms: int | None
    timeout_ms: int
    """A transaction that is open for longer is aborted."""
    partitions: tuple[TopicPartition, ...]
    """What the open transaction has written to; while it is being ended, those that do not know it yet. A deleted topic
    has no name."""
    groups: tuple[str, ...]
    """As `partitions`, for committed offsets."""
    queues: tuple[TransactionQueue, ...] = ()
    """As `partitions`, for records accepted from queues."""
    last_outcome: str | None
    """"commit" or "abort"; None: there was no transaction before."""
    last_reason: str
    """Why it was aborted, when its producer did not ask for it."""
    coordinator_id: int
    hidden_count: int = 0
    """Partitions, groups and queues that are left out because the caller may not describe them."""


class TransactionAdmin:
    """Transactions: list, describe, abort."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._coordinators = TransactionCoordinators(context)

    async def list(self, *, states: Sequence[str] = ()) -> builtins.list[TransactionListing]:
        """All transactional ids in order of name; only those in one of `states`, if any is given.

        An id whose coordinator changes at this moment may be missing.

        Raises:
            InvalidRequest: there is no such state.
            LogClusterError: some broker did not answer within the client's request timeout.
        """
        unknown = [state for state in states if state not in STATES]
        if unknown:
            raise InvalidRequest(f"state {unknown[0]!r} is unknown", hint=f"use one of {', '.join(STATES)}")
        answers = await ask_every_coordinator(
            self._context,
            lambda stubs: stubs.transactions.ListTransactions,
            pb.ListTransactionsRequest(states=states),
            what="transactional ids",
        )
        found = {
            item.transactional_id: TransactionListing(
                transactional_id=item.transactional_id,
                state=item.state,
                producer_id=item.producer_id,
                producer_epoch=item.producer_epoch,
                started_ms=item.started_ms or None,
                open_ms=item.open_ms if item.started_ms else None,
                coordinator_id=broker_id,
            )
            for broker_id, answer in answers
            for item in answer.transactions
        }
        return [found[name] for name in sorted(found)]

    async def prepared(self) -> builtins.list[PreparedFacts]:
        """Prepared transactions that nobody has decided about, the oldest first; `client.resume(token)` does.

        One whose coordinator changes at this moment may be missing.

        Raises:
            LogClusterError: some broker did not answer within the client's request timeout.
        """
        answers = await ask_every_coordinator(
            self._context,
            lambda stubs: stubs.transactions.ListPreparedTransactions,
            pb.ListPreparedTransactionsRequest(),
            what="prepared transactions",
        )
        found = {item.token: prepared_facts(item) for _, answer in answers for item in answer.transactions}
        return sorted(found.values(), key=lambda facts: (facts.prepared_ms, facts.token))

    async def describe(self, *transactional_ids: str) -> builtins.list[TransactionFacts]:
        """State, participants and the last outcome, in the order of the names.

        Raises:
            TransactionalIdNotFound: nobody uses the id.
            TopicAuthorizationFailed, GroupAuthorizationFailed: the caller may describe none of its participants.
        """
        found = []
        for transactional_id in transactional_ids:
            answer: pb.DescribeTransactionsResponse = await self._coordinators.call(
                transactional_id,
                lambda transactions: transactions.DescribeTransactions,
                pb.DescribeTransactionsRequest(transactional_ids=[transactional_id]),
                first_error=_first_error,
            )
            found.append(transaction_facts(answer.transactions[0]))
        return found

    async def abort(self, transactional_id: str, *, producer_epoch: int | None = None) -> None:
        """Abort an open transaction, as its timeout would; its producer is told when it goes on.

        Args:
            producer_epoch: only the transaction with this one, as a listing shows it; None: whichever is open.

        Raises:
            TransactionalIdNotFound: nobody uses the id.
            InvalidTransactionState: that transaction is not open.
        Cancellation: it may be aborted.
        """
        request = pb.AbortTransactionRequest(transactional_id=transactional_id, producer_epoch=producer_epoch)
        with Doubt(f"the transaction of {transactional_id!r} was aborted") as doubt:
            try:
                await self._coordinators.call(
                    transactional_id,
                    lambda transactions: transactions.AbortTransaction,
                    request,
                    on_failure=doubt.note,
                )
            except InvalidTransactionState:
                if not doubt.is_there:  # else an earlier attempt did it
                    raise


def _first_error(answer: pb.DescribeTransactionsResponse) -> LogClusterError | None:
    detail = answer.transactions[0].error
    return error_from_detail(detail) if detail.code else None


def transaction_facts(item: pb.TransactionDescription) -> TransactionFacts:
    """Read a description off the wire."""
    return TransactionFacts(
        transactional_id=item.transactional_id,
        state=item.state,
        producer_id=item.producer_id,
        producer_epoch=item.producer_epoch,
        started_ms=item.started_ms or None,
        open_ms=item.open_ms if item.started_ms else None,
        timeout_ms=item.timeout_ms,
        partitions=tuple(sorted(TopicPartition(key.topic, key.partition) for key in item.partitions)),
        groups=tuple(sorted(item.groups)),
        queues=tuple(sorted(TransactionQueue(key.group, key.topic, key.partition) for key in item.queues)),
        last_outcome=item.last_outcome or None,
        last_reason=item.last_reason,
        coordinator_id=item.coordinator_id,
        hidden_count=item.hidden_count,
    )
