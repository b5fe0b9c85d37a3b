"""Records accepted in transactions: the queue is added to the transaction first, and a late confirmation is ignored.

The first record is held for a transaction only after the transaction's coordinator has added the queue partition, so
the coordinator knows that it must send the outcome there. While that request is in flight, the transaction may end,
which an `Enrolment` detects. The partition may also get another leader, which ends the `QueuePartitionDriver`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from logcluster.broker.queues.partition_driver import Notify, QueuePartitionDriver
from logcluster.core.queues.deliveries import Refusal, Settlement
from logcluster.model.errors import (
    InvalidProducerEpoch,
    LogClusterError,
    NotLeaderOrFollower,
    OffsetNotAvailable,
    RequestTimedOut,
    TransactionAborted,
)
from logcluster.model.probes import probe
from logcluster.model.transaction_ports import AddToTransaction
from logcluster.model.transactions import Outcome, TransactionIdentity
from logcluster.runtime.clock import Clock


class Enrolment:
    """A settlement that is waiting for the coordinator to add its queue to a transaction.

    Attributes:
        refusal: set if the transaction has ended meanwhile.
    """

    __slots__ = ("refusal", "transaction")

    def __init__(self, transaction: TransactionIdentity) -> None:
        self.transaction = transaction
        self.refusal: LogClusterError | None = None


class QueueTransactions:
    """The transactional accepts of the queues on one broker.

    Args:
        add_to_transaction: contacts a transaction's coordinator.
    """

    def __init__(self, add_to_transaction: AddToTransaction, *, clock: Clock) -> None:
        self._add_to_transaction = add_to_transaction
        self._clock = clock
        self._enrolments: dict[QueuePartitionDriver, dict[Enrolment, None]] = {}

    async def accept(
        self,
        queue: QueuePartitionDriver,
        session_id: str,
        settlements: Sequence[Settlement],
        transaction: TransactionIdentity,
        notify: Notify,
        *,
        timeout_ms: int,
    ) -> None:
        """Accept records when a transaction is committed.

        Args:
            notify: told when it is kept that they wait for that, and which cannot; or an error.
        Cancellation: they may be held back; nobody is told.
        """
        try:
            await self.join(queue, transaction, timeout_ms=timeout_ms)
            refused = _accept_now(queue, transaction, session_id, settlements)
            await queue.keep()
        except LogClusterError as error:
            notify([], error)
        else:
            notify(refused, None)

    async def join(self, queue: QueuePartitionDriver, transaction: TransactionIdentity, *, timeout_ms: int) -> None:
        """Add a queue to a transaction. The caller must accept its records in the same turn of the event loop."""
        deadline_ms = self._clock.monotonic_ms() + timeout_ms
        # A leader that was deposed cannot load the state any more. So it never asks after its successor has.
        core = await queue.require_core(timeout_ms=timeout_ms)
        # ablation queue-enrolment: False
        if transaction not in core.transactions:
            await self._enrol(queue, transaction, timeout_ms=max(1, deadline_ms - self._clock.monotonic_ms()))

    async def _enrol(self, queue: QueuePartitionDriver, transaction: TransactionIdentity, *, timeout_ms: int) -> None:
        """Return when the coordinator knows the queue, and has not ended the transaction since."""
        enrolment = Enrolment(transaction)
        self._enrolments.setdefault(queue, {})[enrolment] = None
        try:
            await self._add_to_transaction(transaction, queues=[queue.name], timeout_ms=timeout_ms)
        finally:
            del self._enrolments[queue][enrolment]
            if not self._enrolments[queue]:
                del self._enrolments[queue]
        if enrolment.refusal is not None:
            probe("queue.transaction.added_late")
            raise enrolment.refusal

    async def end(
        self, queue: QueuePartitionDriver, transaction: TransactionIdentity, outcome: Outcome, *, timeout_ms: int
    ) -> None:
        """Finish what was accepted in a transaction, or let it be delivered again; returns when that is kept.

        Raises:
            NotLeaderOrFollower: this broker does not lead any more.
            LogClusterError: it is not known to be kept; ask again.
        Cancellation: it may be done.
        """
        core = await queue.require_core(timeout_ms=timeout_ms)
        for enrolment in self._enrolments.get(queue, ()):
            if enrolment.transaction.producer_id != transaction.producer_id:
                continue
            if enrolment.transaction.producer_epoch <= transaction.producer_epoch:
                enrolment.refusal = (
                    TransactionAborted("the transaction was aborted before its records were accepted")
                    if outcome == "abort" and enrolment.transaction == transaction
                    else InvalidProducerEpoch("the transaction completed before its records were accepted")
                )
        core.end_transaction(transaction, outcome, self._clock.monotonic_ms(), self._clock.now_ms())
        queue.touch()
        try:
            async with asyncio.timeout(timeout_ms / 1000):
                await queue.keep()
        except TimeoutError:
            raise RequestTimedOut("the outcome of the transaction was not stored before the timeout") from None


def _accept_now(
    queue: QueuePartitionDriver, transaction: TransactionIdentity, session_id: str, settlements: Sequence[Settlement]
) -> list[Refusal]:
    """Decide that records are accepted when a transaction is committed, whose coordinator knows of the queue.

    Raises:
        NotLeaderOrFollower: this broker does not lead any more.
        OffsetNotAvailable: this leader has not read as far yet as the one before.
    """
    core, refused = queue.core, []
    if core is None or queue.is_over:
        raise NotLeaderOrFollower("the leader has changed", topic=queue.topic, partition=queue.name.partition)
    core.end_offset = queue.leadership.replica.last_stable_offset
    is_unread = any(core.read_offset <= settlement.offsets[-1] < core.end_offset for settlement in settlements)
    if is_unread and core.priorities is not None:
        is_unread = not all(core.priorities.knows(settlement.offsets) for settlement in settlements)
    if is_unread or queue.has_early_settlements(session_id):
        probe("queue.transaction.record_not_read")
        queue.reader.read_on()
        raise OffsetNotAvailable(read_offset=core.read_offset)
    for settlement in settlements:
        for offset in settlement.offsets if core.priorities is not None else ():
            core.reach(offset)
        refused += core.transactions.accept(session_id, settlement, transaction)
    queue.touch()
    return refused
