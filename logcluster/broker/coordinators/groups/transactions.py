"""Transactional offset commits: the group is added to the transaction first, and a late confirmation is ignored.

The first offsets of a transaction become pending only after the transaction's coordinator has added the group, so the
coordinator knows that it must send the outcome there. While that request is in flight, the transaction may end or the
group may move to another coordinator. An `Enrolment` detects both. Without it, offsets could stay pending forever for a
transaction that has already ended.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any

from logcluster.broker.coordinators.runtime import CoordinatorRuntime
from logcluster.core.coordinators.groups.coordinator import GroupCoordinator
from logcluster.core.coordinators.groups.group import Group
from logcluster.core.coordinators.groups.records import GroupStateRecord
from logcluster.core.coordinators.groups.requests import CommitOffsets, CommitResult
from logcluster.core.coordinators.machine import Result
from logcluster.model.errors import (
    ConcurrentTransactions,
    InvalidProducerEpoch,
    NotCoordinator,
    TransactionAborted,
)
from logcluster.model.probes import probe
from logcluster.model.transaction_ports import AddToTransaction
from logcluster.model.transactions import Outcome, TransactionIdentity
from logcluster.runtime.clock import Clock


class Enrolment:
    """A commit that is adding its group to a transaction. It exists from before that request until the offsets are
    pending.

    Attributes:
        leadership: the leadership of the group's shard when the request was sent.
        ended: the producer's newest transaction that has ended since then, and its outcome.
    """

    __slots__ = ("ended", "leadership", "transaction")

    def __init__(self, transaction: TransactionIdentity) -> None:
        self.transaction = transaction
        self.leadership: object = None
        self.ended: tuple[TransactionIdentity, Outcome] | None = None

    def check(self) -> None:
        """Check that the transaction, whose number is known by now, has not ended.

        Raises:
            TransactionAborted, InvalidProducerEpoch: it has.
        """
        if self.ended is None or _order(self.transaction) > _order(self.ended[0]):
            return
        probe("coordinator.transaction.added_late")
        if self.ended == (self.transaction, "abort"):
            raise TransactionAborted("the transaction was aborted before its offset commit arrived")
        raise InvalidProducerEpoch("the transaction completed before its offset commit arrived")


def _order(transaction: TransactionIdentity) -> tuple[int, int]:
    """Of the transactions of one producer."""
    return transaction.producer_epoch, transaction.number


class GroupTransactions:
    """The transactional offsets of the groups that one broker coordinates."""

    def __init__(
        self,
        coordinator: GroupCoordinator,
        runtime: CoordinatorRuntime,
        *,
        add_to_transaction: AddToTransaction,
        clock: Clock,
    ) -> None:
        self._coordinator = coordinator
        self._runtime = runtime
        self._add_to_transaction = add_to_transaction
        self._clock = clock
        self._enrolments: dict[tuple[str, int], dict[Enrolment, None]] = {}
        """Under way, by group and producer id."""

    async def commit(
        self, request: CommitOffsets, transaction: TransactionIdentity, *, timeout_ms: int
    ) -> CommitResult:
        """Hold offsets back until the transaction ends; errors of single partitions are in the result.

        Raises:
            TransactionAborted, InvalidProducerEpoch, ProducerFenced: the transaction is over.
            LogClusterError: as `CoordinatorRuntime.submit`, the group's coordinator, and `AddToTransaction`.
        Cancellation: they may be held back.
        """
        deadline_ms = self._clock.monotonic_ms() + timeout_ms
        group, key = request.group, (request.group, transaction.producer_id)
        enrolment = Enrolment(transaction)
        self._enrolments.setdefault(key, {})[enrolment] = None
        try:
            result = await self._runtime.submit(
                group, partial(self._begin, request=request, enrolment=enrolment), timeout_ms=timeout_ms
            )
            if result is not None:
                return result
            number = await self._add_to_transaction(
                transaction,
                groups=[group],
                is_announced=request.is_announced,
                timeout_ms=self._left_ms(deadline_ms),
            )
            enrolment.transaction = transaction._replace(number=number)
            request = replace(request, transaction=enrolment.transaction)
            return await self._runtime.submit(
                group,
                partial(self._hold_back, request=request, enrolment=enrolment),
                timeout_ms=self._left_ms(deadline_ms),
            )
        finally:
            del self._enrolments[key][enrolment]
            if not self._enrolments[key]:
                del self._enrolments[key]

    def _left_ms(self, deadline_ms: int) -> int:
        return max(1, deadline_ms - self._clock.monotonic_ms())

    def _begin(
        self, entity: Group, now_ms: int, wall_ms: int, *, request: CommitOffsets, enrolment: Enrolment
    ) -> Result[GroupStateRecord, CommitResult | None]:
        """Commit if the group is part of the transaction, or if nothing is taken; else None, and nothing is done."""
        try:
            result = self._coordinator.commit(entity, request, now_ms, wall_ms)
        except ConcurrentTransactions:
            # The transaction's coordinator answers when the one before it has ended everywhere.
            probe("coordinator.transaction.waits_for_last")
        else:
            if not result.records or self._coordinator.is_part_of(entity, enrolment.transaction):
                return Result(records=result.records, response=result.response, on_appended=result.on_appended)
        enrolment.leadership = self._leadership(request.group)
        return Result(response=None)

    def _hold_back(
        self, entity: Group, now_ms: int, wall_ms: int, *, request: CommitOffsets, enrolment: Enrolment
    ) -> Result[GroupStateRecord, CommitResult]:
        enrolment.check()
        if enrolment.leadership is not self._leadership(request.group):
            # An earlier coordinator of the group may have heard of the end meanwhile.
            probe("coordinator.transaction.added_elsewhere")
            raise NotCoordinator(f"the coordinator of group {request.group!r} changed during the offset commit")
        return self._coordinator.commit(entity, request, now_ms, wall_ms)

    def _leadership(self, group: str) -> object:
        return self._runtime.shard_of(group).leader

    async def end(self, transaction: TransactionIdentity, outcome: Outcome, group: str, *, timeout_ms: int) -> int:
        """Commit or forget what a group holds back for a transaction; says of how many partitions. May be repeated.

        Raises:
            LogClusterError: as `CoordinatorRuntime.submit`; ask again.
        Cancellation: it may be done.
        """
        # Also where nothing is held back a leader that was deposed must not say so: its successor may hold something.
        return await self._runtime.submit(
            group, self._end(group, transaction, outcome), timeout_ms=timeout_ms, is_linearizable=True
        )

    def _end(
        self, group: str, transaction: TransactionIdentity, outcome: Outcome
    ) -> Callable[[Any, int, int], Result[GroupStateRecord, int]]:
        def handle(entity: Group, _now_ms: int, wall_ms: int) -> Result[GroupStateRecord, int]:
            result = self._coordinator.end_transaction(entity, transaction, outcome, wall_ms)
            return replace(result, on_appended=partial(self._refuse_late, group, transaction, outcome))

        return handle

    def _refuse_late(self, group: str, ended: TransactionIdentity, outcome: Outcome) -> None:
        """No commit that is under way for this transaction, or one before it, can be taken any more."""
        for enrolment in self._enrolments.get((group, ended.producer_id), ()):
            if enrolment.ended is None or _order(enrolment.ended[0]) <= _order(ended):
                enrolment.ended = ended, outcome
