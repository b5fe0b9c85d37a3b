"""Prepared transactions, whose records wait at the coordinator until a client commits or aborts them.

A commit appends the records in an ordinary transaction whose transactional id is the token, and that transaction's
commit completes the prepared one. The records are fetched only after the client has acquired the id. An earlier commit
therefore leaves nothing to fetch, and a concurrent one is fenced.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import Any, Final, Literal

from logcluster.client.context import Context
from logcluster.client.records import ConsumerRecord
from logcluster.client.retry import Doubt
from logcluster.client.sending.accumulator import AccumulatorOptions
from logcluster.client.transactions.coordinator import TransactionCoordinators
from logcluster.client.transactions.instance import Instance
from logcluster.client.transactions.transaction import Transaction
from logcluster.model.errors import (
    InvalidRequest,
    InvalidTransactionState,
    LogClusterError,
    ProducerFenced,
    TransactionAborted,
)
from logcluster.model.limits import MIB
from logcluster.model.probes import probe
from logcluster.model.rights import AclOperation
from logcluster.model.transactions import Outcome, is_token
from logcluster.record.batch import decode_records
from logcluster.wire.gen.logcluster.v1 import transactions_pb2 as pb
from logcluster.wire.transaction_identity import OUTCOME_FROM_MESSAGE, OUTCOME_TO_MESSAGE

PreparedState = Literal["undecided", "commit", "abort"]
TIMEOUT_MS: Final = 60_000
"""For appending the records; they are few."""
_OPTIONS: Final = AccumulatorOptions(
    batch_size_bytes=MIB,
    buffer_size_bytes=64 * MIB,
    linger_ms=0,
    delivery_timeout_ms=TIMEOUT_MS,
    max_in_flight=1,
    compression=None,
    is_idempotent=True,
)
_DONE: Final = {"commit": "committed", "abort": "aborted"}


@dataclass(frozen=True, slots=True, kw_only=True)
class PreparedFacts:
    """The state of a prepared transaction."""

    token: str
    """The token that `Transaction.prepare` returned."""
    state: PreparedState
    """One of `"undecided"`, `"commit"` and `"abort"`."""
    prepared_ms: int
    """When the transaction was prepared, in milliseconds since 1970."""
    record_count: int
    """The number of records."""
    size_bytes: int
    """The total size of the records."""
    asked_count: int
    """How many times the cluster has checked back with a client."""
    next_question_ms: int | None
    """The time of the next check-back, in milliseconds since 1970, or `None` if there will be none."""


class PreparedTransaction:
    """A prepared transaction that can be committed or aborted. Get it with `Client.resume`, in any process."""

    def __init__(self, token: str, *, context: Context) -> None:
        given: object = token
        if not isinstance(given, str) or not is_token(given):
            raise InvalidRequest(
                f"{token!r} is not a valid token of a prepared transaction",
                hint="use the NAME#UUID value that `await txn.prepare()` returns",
            )
        self._token = token
        self._context = context
        self._coordinators = TransactionCoordinators(context, needs=AclOperation.WRITE)
        self._doubt = Doubt("the prepared transaction was committed", hint="call `commit()` again")

    @property
    def token(self) -> str:
        """The token that `Transaction.prepare` returned."""
        return self._token

    def __repr__(self) -> str:
        return f"PreparedTransaction({self.token!r})"

    async def describe(self) -> PreparedFacts:
        """Return the current state of the prepared transaction.

        Raises:
            TransactionalIdNotFound: The token is unknown, or has expired after its decision.
        """
        answer = await self._ask(with_records=False)
        return prepared_facts(answer.transaction)

    async def records(self) -> list[ConsumerRecord]:
        """Return the prepared records, with offset -1. The list is empty once the transaction is decided.

        Raises:
            TransactionalIdNotFound: The token is unknown, or has expired after its decision.
        """
        answer = await self._ask(with_records=True)
        return list(_records(answer.records))

    async def commit(self) -> None:
        """Append the prepared records to their topics, exactly once.

        Raises:
            InvalidTransactionState: The transaction was already decided. `error.facts["outcome"]` has the outcome.
            TransactionalIdNotFound: The token is unknown, or has expired after its decision.
            ProducerFenced: Another client is committing the transaction.
            LogClusterError: The commit failed, or its outcome is unknown. It is safe to call `commit` again.

        Cancellation:
            The outcome is unknown.
        """
        try:
            await self._append()
        except InvalidTransactionState as error:
            self._check_ours(error)
        except (TransactionAborted, ProducerFenced) as error:
            # Somebody else has begun, or has decided.
            facts = await self.describe()
            if facts.state == "undecided":
                raise
            self._check_ours(_decided(facts.state), error)
        except LogClusterError as error:
            self._doubt.note(error)
            raise

    def _check_ours(self, refusal: InvalidTransactionState, cause: LogClusterError | None = None) -> None:
        """Return if it was committed, perhaps by an earlier call whose answer was lost; else raise the refusal."""
        if refusal.facts.get("outcome") != "commit" or not self._doubt.is_there:
            raise refusal from cause
        probe("client.prepared.commit_found")

    async def abort(self) -> None:
        """Discard the prepared records. A concurrent commit that has not completed fails.

        Raises:
            InvalidTransactionState: The transaction was already decided. `error.facts["outcome"]` has the outcome.
            TransactionalIdNotFound: The token is unknown, or has expired after its decision.
            LogClusterError: The request failed, and may or may not have been applied.

        Cancellation:
            The transaction may or may not have been aborted.
        """
        facts = await self.describe()
        if facts.state != "undecided":
            raise _decided(facts.state)
        await self._end("abort")

    async def _append(self) -> None:
        """Take the token as transactional id, and write what it stands for."""
        instance = Instance[Transaction[Any, Any]](
            self._token, timeout_ms=TIMEOUT_MS, context=self._context, is_prepared=True
        )
        await instance.start()
        records = list(_records(instance.prepared))
        if not records:
            await self._end("commit")
            return
        options = replace(_OPTIONS, transactional_id=self._token)
        async with Transaction(options, context=self._context, instance=instance, consumer=None) as transaction:
            for record in records:
                transaction.send_nowait(
                    record.topic, record.value, record.key, record.headers, record.partition, record.timestamp_ms
                )

    async def _ask(self, *, with_records: bool) -> pb.DescribePreparedTransactionResponse:
        request = pb.DescribePreparedTransactionRequest(token=self.token, with_records=with_records)
        answer: pb.DescribePreparedTransactionResponse = await self._coordinators.call(
            self.token, lambda transactions: transactions.DescribePreparedTransaction, request
        )
        return answer

    async def _end(self, outcome: Outcome) -> None:
        request = pb.EndPreparedTransactionRequest(token=self.token, outcome=OUTCOME_TO_MESSAGE[outcome])
        await self._coordinators.call(self.token, lambda transactions: transactions.EndPreparedTransaction, request)


def prepared_facts(message: pb.PreparedTransaction) -> PreparedFacts:
    """A prepared transaction as a broker describes it."""
    return PreparedFacts(
        token=message.token,
        state=OUTCOME_FROM_MESSAGE.get(message.outcome, "undecided"),
        prepared_ms=message.prepared_ms,
        record_count=message.record_count,
        size_bytes=message.size_bytes,
        asked_count=message.asked_count,
        next_question_ms=message.next_question_ms or None,
    )


def _records(prepared: pb.PreparedRecords) -> Iterable[ConsumerRecord]:
    for item in prepared.batches:
        for record in decode_records(item.batch):
            yield ConsumerRecord(
                item.topic, item.partition, -1, record.timestamp, record.key, record.value, record.headers
            )


def _decided(state: str) -> InvalidTransactionState:
    return InvalidTransactionState(f"the prepared transaction was already {_DONE[state]}", outcome=state)
