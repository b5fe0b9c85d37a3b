"""Protects the records that a group consumer delivers before its first transaction.

Until a transaction names a consumer, nothing says whether transactions will commit its offsets. The consumer is
*undecided*, and the transactional producers of its client are the evidence:

- While one is open, automatic commits wait, so that they pass no record that is being collected for a transaction.
- If a transaction aborts without naming a consumer, those that its task reads from deliver their records again.
- If such a transaction commits, these consumers are independent of transactions.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from logcluster.model.transactions import Outcome

if TYPE_CHECKING:
    from logcluster.client.group.transactional_offsets import TransactionalOffsets


class UndecidedConsumers:
    """The undecided consumers of one client.

    Attributes:
        producers: the transaction timeout of each open transactional producer, in milliseconds.
    """

    def __init__(self) -> None:
        self.consumers: dict[TransactionalOffsets, None] = {}
        self.producers: dict[object, int] = {}

    @property
    def wait_ms(self) -> int:
        """How long automatic commits wait. It is bounded, because the consumer may never join a transaction."""
        return max(self.producers.values(), default=0)

    def ended_without_consumer(self, outcome: Outcome) -> None:
        """The current task has ended a transaction that named no consumer."""
        for consumer in list(self.consumers):
            consumer.ended_without(outcome)
