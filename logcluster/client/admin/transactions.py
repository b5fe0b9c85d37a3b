"""`client.admin.transactions`: the admin calls for transactions."""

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
    """A summary of a transactional id. Times are by the coordinator's clock."""

    transactional_id: str
    """The transactional id."""
    state: str
    """One of `"empty"` (no open transaction), `"ongoing"`, `"committing"` and `"aborting"`."""
    producer_id: int
    """The producer id."""
    producer_epoch: int
    """The producer epoch of the open transaction, or of the next one."""
    started_ms: int | None
    """When the open transaction started, in milliseconds since 1970, or `None` if none is open."""
    open_ms: int | None
    """How long the transaction has been open, in milliseconds, or `None` if none is open."""
    coordinator_id: int
    """The broker id of the coordinator."""


@dataclass(frozen=True, slots=True, order=True)
class TransactionQueue:
    """A queue partition that takes part in a transaction."""

    group: str
    """The group name."""
    topic: str
    """The topic name. Empty if the topic was deleted."""
    partition: int
    """The partition number."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TransactionFacts:
    """The description of a transactional id.

    While a transaction is committing or aborting, `partitions`, `groups` and `queues` list only the participants that
    have not been notified yet.
    """

    transactional_id: str
    """The transactional id."""
    state: str
    """One of `"empty"` (no open transaction), `"ongoing"`, `"committing"` and `"aborting"`."""
    producer_id: int
    """The producer id."""
    producer_epoch: int
    """The producer epoch of the open transaction, or of the next one."""
    started_ms: int | None
    """When the open transaction started, in milliseconds since 1970, or `None` if none is open."""
    open_ms: int | None
    """How long the transaction has been open, in milliseconds, or `None` if none is open."""
    timeout_ms: int
    """How long a transaction may stay open before it is aborted, in milliseconds."""
    partitions: tuple[TopicPartition, ...]
    """The partitions that the transaction has written to. The name of a deleted topic is empty."""
    groups: tuple[str, ...]
    """The groups whose offsets the transaction commits."""
    queues: tuple[TransactionQueue, ...] = ()
    """The queue partitions whose records the transaction acknowledges."""
    last_outcome: str | None
    """The outcome of the previous transaction, `"commit"` or `"abort"`, or `None` if there was none."""
    last_reason: str
    """Why the previous transaction was aborted, if its producer did not request the abort."""
    coordinator_id: int
    """The broker id of the coordinator."""
    hidden_count: int = 0
    """The number of participants omitted because the caller is not authorized to describe them."""


class TransactionAdmin:
    """The admin calls for transactions. Available as `Admin.transactions`."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._coordinators = TransactionCoordinators(context)

    async def list(
        self, *, states: Sequence[str] = (), allow_partial: bool = False
    ) -> builtins.list[TransactionListing]:
        """Return the transactional ids in sorted order.

        Args:
            states: Return only ids in these states: `"empty"`, `"ongoing"`, `"committing"` or `"aborting"`. Defaults to
                all states.
            allow_partial: Omit ids whose coordinator is offline, instead of failing.

        Raises:
            InvalidRequest: A state is unknown.
            CoordinatorNotAvailable: A coordinator stayed offline for half of the client's request timeout.
            LogClusterError: A broker did not respond within the client's request timeout.
        """
        unknown = [state for state in states if state not in STATES]
        if unknown:
            raise InvalidRequest(f"state {unknown[0]!r} is unknown", hint=f"use one of {', '.join(STATES)}")
        answers = await ask_every_coordinator(
            self._context,
            lambda stubs: stubs.transactions.ListTransactions,
            pb.ListTransactionsRequest(states=states),
            what="transactional ids",
            allow_partial=allow_partial,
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

    async def prepared(self, *, allow_partial: bool = False) -> builtins.list[PreparedFacts]:
        """Return the undecided prepared transactions, oldest first. Decide them with `Client.resume`.

        Args:
            allow_partial: Omit transactions whose coordinator is offline, instead of failing.

        Raises:
            CoordinatorNotAvailable: A coordinator stayed offline for half of the client's request timeout.
            LogClusterError: A broker did not respond within the client's request timeout.
        """
        answers = await ask_every_coordinator(
            self._context,
            lambda stubs: stubs.transactions.ListPreparedTransactions,
            pb.ListPreparedTransactionsRequest(),
            what="prepared transactions",
            allow_partial=allow_partial,
        )
        found = {item.token: prepared_facts(item) for _, answer in answers for item in answer.transactions}
        return sorted(found.values(), key=lambda facts: (facts.prepared_ms, facts.token))

    async def describe(self, *transactional_ids: str) -> builtins.list[TransactionFacts]:
        """Return the state, participants and last outcome of transactional ids, in the order of the arguments.

        Args:
            *transactional_ids: The transactional ids.

        Raises:
            TransactionalIdNotFound: An id is unknown.
            TopicAuthorizationFailed: The caller is not authorized to describe any topic or group of the transaction.
            GroupAuthorizationFailed: The transaction uses only groups that the caller is not authorized to describe.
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
        """Abort an open transaction, as its timeout would. Its producer gets an error on its next request.

        Args:
            transactional_id: The transactional id.
            producer_epoch: Abort only the transaction with this epoch. By default, abort whichever one is open.

        Raises:
            TransactionalIdNotFound: The id is unknown.
            InvalidTransactionState: The transaction is not open.

        Cancellation:
            The transaction may or may not have been aborted.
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
