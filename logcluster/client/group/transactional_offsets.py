"""The consumer's side of a transaction: offsets that are committed with a producer's transactions.

After the first transaction, the consumer commits in no other way. Delivered records belong to the next transaction that
commits; after an abort, they are delivered again. Each record is therefore processed in exactly one committed
transaction. A commit that could put a record into two transactions, or into none, is rejected and must be aborted.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from logcluster.client.context import Context
from logcluster.client.fetching.deliveries import Deliveries
from logcluster.client.fetching.subscription import PartitionState
from logcluster.client.group.assignment import Assignment
from logcluster.client.records import PartitionKey
from logcluster.model.errors import InvalidRequest, InvalidTransactionState, PartitionNotAssigned
from logcluster.model.transactions import Outcome, TransactionIdentity


class TransactionalOffsets:
    """The transactional offsets of one consumer while it is open.

    Args:
        find: returns the partition that the application names, or raises `InvalidRequest`.
        check: raises `InvalidRequest` if the consumer cannot take part in a transaction.
        is_read_here: returns whether the current task loops over the consumer.
    """

    def __init__(
        self,
        assignment: Assignment,
        deliveries: Deliveries,
        *,
        find: Callable[[PartitionKey], PartitionState],
        check: Callable[[], None],
        is_read_here: Callable[[], bool],
        context: Context,
    ) -> None:
        self._assignment = assignment
        self._deliveries = deliveries
        self._find = find
        self._check = check
        self._held_back: dict[PartitionState, int] = {}
        self.are_explicit = False
        """The application has named the offsets of the open transaction."""
        self._is_read_here = is_read_here
        self._clock = context.clock
        self._undecided = context.undecided
        self._opened_ms = 0
        self._began_ms: int | None = None
        self._waits_since_ms: int | None = None
        deliveries.awaits_transaction = self._awaits_transaction

    # -- before the first transaction; see `undecided` ---------------------------------------------------------------

    def opened(self) -> None:
        self._opened_ms = self._clock.monotonic_ms()
        self._undecided.consumers[self] = self.ended_without

    def decide(self) -> None:
        """It is known whether transactions commit the offsets, or the consumer is closing."""
        self._undecided.consumers.pop(self, None)

    def _awaits_transaction(self) -> bool:
        if self not in self._undecided.consumers or not self._undecided.wait_ms or not self._deliveries.has_delivered:
            return False
        now_ms = self._clock.monotonic_ms()
        if self._waits_since_ms is None:
            self._waits_since_ms = now_ms
        return now_ms - self._waits_since_ms < self._undecided.wait_ms

    def ended_without(self, outcome: Outcome) -> None:
        """The current task has ended a transaction that named no consumer."""
        if not (self._deliveries.has_delivered and self._is_read_here()):
            return
        if outcome == "abort":
            self.not_added()
        else:
            self._deliveries.pending_take_back = None
            self.decide()

    def check_nothing_skipped(self, aborted_ms: int) -> None:
        """Refuse a first transaction if one that aborted at that time may have been meant for earlier records.

        `ended_without` has not reached the consumer then, because another client or task reads it.
        """
        deliveries = self._deliveries
        if deliveries.is_transactional or deliveries.was_taken_back or aborted_ms < self._opened_ms:
            return
        if deliveries.has_passed_records:
            self.bind()
            raise InvalidRequest(
                "an earlier transaction aborted before `commit_offsets`, and the consumer has read on; its records "
                "will be delivered again",
                hint="pass the consumer when the transaction starts: `producer.transaction(consumer)`",
            )

    # -- transactions ------------------------------------------------------------------------------------------------

    def follow_new_transaction(self) -> None:
        """A transaction names the consumer for the first time."""
        if self._held_back:  # another producer never learned its outcome, so only the group knows it
            self._assignment.read_again(self._held_back)
            self._held_back = {}

    def bind(self) -> None:
        """A transaction begins. From now on this consumer commits nothing by itself.

        Raises:
            InvalidRequest: it is not open, or in `process`.
        """
        self._check()
        self.decide()
        self._deliveries.begin_transaction()
        if self._began_ms is None:
            self._began_ms = self._clock.monotonic_ms()

    def not_begun(self) -> None:
        """A transaction that was to have the records in hand could not begin: they come again.

        What was handed in with the transaction before it does not, while nobody knows how that one ended.
        """
        self.decide()
        self._deliveries.become_transactional()
        self._deliveries.take_back(self._held_back)

    def not_added(self) -> None:
        """A transaction has failed before it named this consumer. It was probably meant for the current records."""
        # ablation early-abort-rewinds: skip
        self._deliveries.take_back_unless_retried(self._held_back)

    async def commit(
        self,
        transaction: TransactionIdentity,
        offsets: Mapping[PartitionKey, int] | None = None,
        *,
        metadata: str = "",
    ) -> bool:
        """Have the group commit offsets when the transaction is committed. After an error it has to abort.

        Args:
            offsets: the next offset to read, by partition; None: everything that was delivered, the current record
                included.
            metadata: a text to be kept with each offset.

        Returns:
            Whether there was anything to commit; if not, the group was not asked.

        Raises:
            InvalidTransactionState: the records in hand are of an aborted transaction, and come again.
            PartitionNotAssigned: some of the records are another member's now.
            StaleMemberEpoch, UnknownMemberId, ...: as the group says.
            InvalidRequest: as `bind`; a partition that is not assigned is named.
            RecordsLost: a send outside the transaction has failed; see `outputs`.
            LogClusterError: the group could not be asked.
        Cancellation: they may be committed with the transaction.
        """
        self.bind()
        deliveries = self._deliveries
        deliveries.pending_take_back = None
        await self._assignment.gate.confirm()
        if deliveries.lost:
            names = ", ".join(str(name) for name in sorted(deliveries.lost))
            raise PartitionNotAssigned(
                f"records were delivered from {names}, which may now be assigned to another member",
                hint="abort the transaction, and continue with the next records",
            )
        if deliveries.is_outdated:
            raise InvalidTransactionState(
                "the current records belong to an aborted transaction and will be delivered again",
                hint="read from the consumer again before starting the next transaction",
            )
        if offsets is None:
            wanted = deliveries.uncommitted()
        else:
            wanted = {self._find(key): offset for key, offset in offsets.items()}
        self.are_explicit = offsets is not None
        if wanted:
            await self._assignment.commit_with(transaction, wanted, metadata=metadata)
            self._held_back.update(wanted)
        return bool(wanted)

    async def ended(self, outcome: Outcome) -> None:
        """The transaction has ended; after an abort, what was delivered since the last commit comes again."""
        held_back, self._held_back, self.are_explicit = self._held_back, {}, False
        if outcome == "commit":
            for state in self._assignment.partitions.values():
                if state in held_back:
                    self._deliveries.note_committed(state, held_back[state])
            self._assignment.gate.committed(held_back)
        else:
            self._assignment.gate.reset()
        if self._began_ms is not None:
            self._assignment.application.finished(self._clock.monotonic_ms() - self._began_ms)
            self._began_ms = None
        self._deliveries.end_transaction(outcome)
        if outcome == "abort":
            await self._assignment.undo_automatic_commits()
