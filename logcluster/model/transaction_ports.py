"""The requests that the participants of a transaction send to its coordinator."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from logcluster.model.ids import TopicIdPartition
from logcluster.model.queues import QueuePartitionKey
from logcluster.model.transactions import RefusalReport, TransactionIdentity


class AddToTransaction(Protocol):
    """A request to a transaction's coordinator to add partitions, groups and queues to the transaction."""

    async def __call__(
        self,
        transaction: TransactionIdentity,
        *,
        partitions: Sequence[TopicIdPartition] = (),
        groups: Sequence[str] = (),
        queues: Sequence[QueuePartitionKey] = (),
        is_announced: bool = False,
        timeout_ms: int,
    ) -> int:
        """Return the number of the transaction when it is committed; nothing may be written for it before.

        Args:
            is_announced: its producer has named them to the coordinator before; otherwise they are refused.

        Raises:
            InvalidTransactionState: the producer has not, or not for this transaction.
            ProducerFenced: another instance uses the transactional id.
            TransactionAborted: the coordinator has aborted this transaction.
            InvalidProducerEpoch: the transaction is over.
            LogClusterError: the coordinator could not be asked; the outcome is unknown, and asking again is harmless.
        Cancellation: they may be part of it.
        """
        ...


class ReportRefusals(Protocol):
    """A request to a transaction's coordinator to record refused batches."""

    async def __call__(self, report: RefusalReport, *, timeout_ms: int) -> None:
        """Return when the transaction can no longer commit without the batches.

        Raises:
            LogClusterError: the coordinator could not be reached. Repeating the report is harmless.
        Cancellation: it may be recorded.
        """
        ...
