"""One session of a transactional id: its producer id and epoch, and the completion of its transactions.

Invariant: an identity serves one transaction. It is reused only if nothing was sent with it; otherwise the coordinator
assigns the next one. After a missing response, the instance initializes again, which aborts any open transaction.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final, Protocol
from weakref import WeakKeyDictionary

from logcluster.client.context import Context
from logcluster.client.misuse import is_misuse, misuse
from logcluster.client.retry import Doubt
from logcluster.client.sending.batch import error_of
from logcluster.client.transactions.continuity import Continuity, Place
from logcluster.client.transactions.coordinator import TransactionCoordinators
from logcluster.model.errors import InvalidTransactionState, LogClusterError, ProducerFenced, TransactionAborted
from logcluster.model.probes import probe
from logcluster.model.rights import AclOperation
from logcluster.model.transactions import Outcome, TransactionIdentity
from logcluster.wire.gen.logcluster.v1 import transactions_pb2 as pb
from logcluster.wire.transaction_identity import OUTCOME_TO_MESSAGE, transaction_to_message

if TYPE_CHECKING:
    from logcluster.client.group.transactional_offsets import TransactionalOffsets

logger = logging.getLogger("logcluster.client")

ABORT_MS_MAX: Final = 5_000
"""So long the coordinator is asked to abort. Nothing is ever committed without being asked for, so who cannot reach it
need not wait: the next transaction aborts the one before it, or its timeout does."""


class Settling(Protocol):
    """A transaction, as the next one sees it."""

    async def settle(self) -> object:
        """Find out the outcome of a commit that got no response."""


class Instance[Transaction: Settling]:
    """The state that the successive transactions of one producer share.

    Attributes:
        current: the open transaction.
        doubtful: a transaction whose commit got no response.
        consumers: those that have taken part in its transactions, and whether each has shared one with another.
        unnamed_abort_ms: when a transaction last aborted without naming a consumer, on the monotonic clock.
        prepared: the prepared records, if the id is a token and the instance has started.

    Args:
        is_prepared: the id is the token of a prepared transaction.
    """

    def __init__(self, transactional_id: str, *, timeout_ms: int, context: Context, is_prepared: bool = False) -> None:
        self.transactional_id = transactional_id
        self.current: Transaction | None = None
        self.doubtful: Transaction | None = None
        self.consumers: WeakKeyDictionary[TransactionalOffsets, bool] = WeakKeyDictionary()
        self.unnamed_abort_ms: int | None = None
        self.prepared = pb.PreparedRecords()
        self._is_prepared = is_prepared
        self._timeout_ms = timeout_ms
        self._context = context
        self._coordinators = TransactionCoordinators(context, needs=AclOperation.WRITE)
        self._instance_id = context.generator.randbytes(16).hex()
        self._next: TransactionIdentity | None = None
        self._newest: TransactionIdentity | None = None
        """That was given to this instance; None: it has not begun yet."""
        self._fenced: ProducerFenced | None = None
        self._continuity = Continuity()

    def check(self) -> None:
        """Go on only if nobody else has begun to use the transactional id.

        Raises:
            ProducerFenced: somebody has.
        """
        if self._fenced is not None:
            error = error_of(ProducerFenced, self._fenced.message, self._fenced)
            raise misuse(error) if is_misuse(self._fenced) else error

    def note(self, error: LogClusterError) -> None:
        """Remember for good that somebody else uses the transactional id, if that is what `error` says."""
        if isinstance(error, ProducerFenced) and self._fenced is None:
            probe("client.transaction.fenced")
            # Every later record would fail the same way. Two clients that resume one token are no mistake.
            self._fenced = error if self._is_prepared else misuse(error)

    async def start(self) -> None:
        """Get an identity; whoever used the transactional id before is fenced, and what it left open is aborted.

        Raises:
            ProducerFenced: this instance has begun before, and another one since.
            LogClusterError: the coordinator refuses, or cannot be reached.
        Cancellation: calling again is harmless.
        """
        newest = self._newest
        request = pb.InitTransactionsRequest(
            transactional_id=self.transactional_id,
            timeout_ms=self._timeout_ms,
            instance_id=self._instance_id,
            resumes=newest is not None,
            producer_id=None if newest is None else newest.producer_id,
            producer_epoch=None if newest is None else newest.producer_epoch,
            prepared=self._is_prepared,
        )
        try:
            answer: pb.InitTransactionsResponse = await self._coordinators.call(
                self.transactional_id, lambda transactions: transactions.InitTransactions, request
            )
        except ProducerFenced as error:
            self.note(error)
            raise
        self.prepared = answer.records
        self._continuity.resumed()
        self._follow(answer)

    def _follow(self, answer: pb.InitTransactionsResponse | pb.EndTransactionResponse) -> None:
        self._next = self._newest = TransactionIdentity(
            self.transactional_id, answer.producer_id, answer.producer_epoch
        )

    async def begin(self, transaction: Transaction) -> TransactionIdentity:
        """Give a transaction its identity, once it is known how the one before it ended.

        Raises:
            InvalidTransactionState: another one is open.
            LogClusterError: the coordinator refuses, or cannot be reached.
        Cancellation: atomic.
        """
        self.check()
        if self.current is not None:
            raise misuse(
                InvalidTransactionState(
                    "another transaction of this producer is open",
                    hint="commit or abort it first, or use a second producer with another `transactional_id`",
                )
            )
        self.current = transaction
        try:
            if self.doubtful is not None:
                await self.doubtful.settle()
            if self._continuity.must_resume(self._context.clock.monotonic_ms()):
                probe("client.transaction.resumed_after_pause")
                self._next = None
            if self._next is None:
                probe("client.transaction.instance_resumed")
                await self.start()
            identity, self._next = self._next, None
            assert identity is not None
        except BaseException:
            self.current = None
            raise
        return identity

    def release(self, transaction: Transaction, *, unused: TransactionIdentity | None = None) -> None:
        """The transaction is not open any more.

        Args:
            unused: its identity, if nothing was sent under it.
        """
        if self.current is transaction:
            self.current = None
            self._next = unused or self._next

    async def commit(
        self, transaction: TransactionIdentity, doubt: Doubt, *, places: frozenset[Place] = frozenset()
    ) -> None:
        """Have the transaction committed; may be asked again.

        Args:
            doubt: whether it may have been committed by an earlier attempt.
            places: where it wrote; none if it is not to be continued.

        Raises:
            LogClusterError: it was not, and never will be; with `definite` false nobody knows yet.
        Cancellation: it may be committed.
        """
        try:
            await self._end(transaction, "commit", doubt, places)
        except TransactionAborted:
            raise  # the coordinator remembers, whatever came before
        except LogClusterError as error:
            # ablation idempotent-end: first raise
            raise doubt.about(error) from error

    async def abort(self, transaction: TransactionIdentity) -> None:
        """Have the transaction aborted; a coordinator that cannot be asked does so later.

        Raises:
            ProducerFenced: another producer uses the transactional id, and has aborted it.
        Cancellation: as if the coordinator could not be asked.
        """
        try:
            await self._end(transaction, "abort", Doubt(""), frozenset())
        except ProducerFenced:
            raise
        except LogClusterError as error:
            probe("client.transaction.abort_unanswered")
            logger.info(
                "could not abort the transaction of %r now; it will be aborted later: %s",
                self.transactional_id,
                error.message,
            )

    async def _end(
        self, transaction: TransactionIdentity, outcome: Outcome, doubt: Doubt, places: frozenset[Place]
    ) -> None:
        request = pb.EndTransactionRequest(
            transaction=transaction_to_message(transaction),
            outcome=OUTCOME_TO_MESSAGE[outcome],
            continues=self._continuity.ends(transaction, places, self._context.clock.monotonic_ms()),
        )
        timeout_ms = self._context.options.request_timeout_ms
        try:
            answer: pb.EndTransactionResponse = await self._coordinators.call(
                self.transactional_id,
                lambda transactions: transactions.EndTransaction,
                request,
                timeout_ms=timeout_ms if outcome == "commit" else min(timeout_ms, ABORT_MS_MAX),
                on_failure=doubt.note,
            )
        except ProducerFenced as error:
            self.note(error)
            raise
        self._follow(answer)
