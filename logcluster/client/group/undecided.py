"""Protects the records that a group consumer delivers before its first transaction.

Until a transaction names a consumer, nothing says whether transactions will commit its offsets. The consumer is
*undecided*, and the transactional producers of its client are the evidence:

- While one is open, automatic commits wait, so that they pass no record that is being collected for a transaction.
- If a transaction aborts without naming a consumer, those that its task reads from deliver their records again.
- If such a transaction commits, these consumers are independent of transactions.
"""

from __future__ import annotations

from collections.abc import Callable

from logcluster.model.transactions import Outcome


class UndecidedConsumers:
    """The undecided consumers of one client.

    Attributes:
        consumers: for each consumer, what to call when a transaction has ended without naming one.
        producers: the transaction timeout of each open transactional producer, in milliseconds.
    """

    def __init__(self) -> None:
        self.consumers: dict[object, Callable[[Outcome], None]] = {}
        self.producers: dict[object, int] = {}

    @property
    def wait_ms(self) -> int:
        """How long automatic commits wait. It is bounded, because the consumer may never join a transaction."""
        return max(self.producers.values(), default=0)

    def ended_without_consumer(self, outcome: Outcome) -> None:
        """The current task has ended a transaction that named no consumer."""
        for on_end in list(self.consumers.values()):
            on_end(outcome)
