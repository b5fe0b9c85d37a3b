"""Tracks transactions that started in a partition without a call to their coordinator; see `TransactionEnd`.

The coordinator completes them in any case. However, long-running transactions must be visible, and their timeout
counts from their start. The leader therefore reports each one that is still open after a delay. Most have
completed by then and cost nothing.
"""

from __future__ import annotations

import asyncio
from typing import Final

from logcluster.broker.replication.leadership import Leadership
from logcluster.model.errors import LogClusterError
from logcluster.model.probes import probe
from logcluster.model.transaction_ports import AddToTransaction
from logcluster.model.transactions import TransactionIdentity
from logcluster.runtime.scope import TaskScope

PAUSE_MS: Final = 500
"""A transaction is told of when it is open for one to two of these."""
TIMEOUT_MS: Final = 5_000

_Epochs = dict[tuple[Leadership, str, int], int]
"""By transactional id and producer ID. Only the newest transaction of a producer can be open."""


class UnverifiedTransactions:
    """Reports unverified transactions to their coordinator if they stay open. Call `close` when done."""

    def __init__(self, add: AddToTransaction) -> None:
        self._add = add
        self._scope = TaskScope("unasked")
        self._new: _Epochs = {}
        self._older: _Epochs = {}
        self._timer: asyncio.TimerHandle | None = None

    def begins(self, leadership: Leadership, transactional_id: str, producer_id: int, producer_epoch: int) -> None:
        """The first batch of a transaction is about to be appended."""
        self._new[leadership, transactional_id, producer_id] = producer_epoch
        if self._timer is None:
            self._arm()

    async def close(self) -> None:
        """Tell nothing more."""
        if self._timer is not None:
            self._timer.cancel()
        await self._scope.close()

    def _arm(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(PAUSE_MS / 1000, self._look)

    def _look(self) -> None:
        self._timer = None
        due, self._older, self._new = self._older, self._new, {}
        for (leadership, transactional_id, producer_id), producer_epoch in due.items():
            transaction = TransactionIdentity(transactional_id, producer_id, producer_epoch)
            if _is_open(leadership, transaction):
                self._scope.spawn(self._report(leadership, transaction), name="tell")
        if self._older:
            self._arm()

    async def _report(self, leadership: Leadership, transaction: TransactionIdentity) -> None:
        probe("transactions.unasked.told")
        partition = leadership.replica.topic_id_partition
        try:
            await self._add(transaction, partitions=(partition,), timeout_ms=TIMEOUT_MS)
        except LogClusterError:
            if _is_open(leadership, transaction):  # its end is on the way, or the coordinator is not there
                self.begins(leadership, *transaction[:3])


def _is_open(leadership: Leadership, transaction: TransactionIdentity) -> bool:
    return not leadership.is_over and leadership.transactions.is_open(
        transaction.producer_id, transaction.producer_epoch
    )
