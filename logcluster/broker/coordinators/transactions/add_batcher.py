"""Combines the additions to a transaction from one turn of the event loop into one request.

These are the partitions of one produce request, and any callers that waited for the previous transaction to complete.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from logcluster.model.errors import Disconnected, LogClusterError
from logcluster.model.ids import TopicIdPartition
from logcluster.model.queues import QueuePartitionKey
from logcluster.model.transaction_ports import AddToTransaction
from logcluster.model.transactions import TransactionIdentity
from logcluster.runtime.scope import TaskScope


class _Batch:
    __slots__ = ("groups", "partitions", "queues", "timeout_ms", "waiters")

    def __init__(self) -> None:
        self.partitions: dict[TopicIdPartition, None] = {}
        self.groups: dict[str, None] = {}
        self.queues: dict[QueuePartitionKey, None] = {}
        self.timeout_ms = 0
        self.waiters: list[asyncio.Future[int | LogClusterError]] = []
        """One for each caller."""


class AddBatcher:
    """An `AddToTransaction` that batches calls to another one.

    Announced participants are verified separately, so that the rejection of one does not affect the others.

    Args:
        scope: owns the tasks that send the requests.
    """

    def __init__(self, add: AddToTransaction, *, scope: TaskScope) -> None:
        self._add = add
        self._scope = scope
        self._batches: dict[TransactionIdentity, _Batch] = {}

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
        """See `AddToTransaction`. A batch uses the longest timeout of its callers."""
        if is_announced:
            return await self._add(
                transaction,
                partitions=partitions,
                groups=groups,
                queues=queues,
                is_announced=True,
                timeout_ms=timeout_ms,
            )
        batch = self._batches.get(transaction)
        if batch is None:
            batch = self._batches[transaction] = _Batch()
            self._scope.spawn(self._send(transaction, batch), name="add")
        batch.partitions.update(dict.fromkeys(partitions))
        batch.groups.update(dict.fromkeys(groups))
        batch.queues.update(dict.fromkeys(queues))
        batch.timeout_ms = max(batch.timeout_ms, timeout_ms)
        waiting: asyncio.Future[int | LogClusterError] = asyncio.get_running_loop().create_future()
        batch.waiters.append(waiting)
        result = await waiting
        if isinstance(result, LogClusterError):
            raise result
        return result

    async def _send(self, transaction: TransactionIdentity, batch: _Batch) -> None:
        """Send everything that was added to the batch before this task started."""
        del self._batches[transaction]
        result: int | LogClusterError = 0
        try:
            result = await self._add(
                transaction,
                partitions=tuple(batch.partitions),
                groups=tuple(batch.groups),
                queues=tuple(batch.queues),
                timeout_ms=batch.timeout_ms,
            )
        except LogClusterError as error:
            result = error
        except BaseException:
            result = Disconnected("the broker is shutting down")
            raise
        finally:
            for waiting in batch.waiters:
                if not waiting.done():
                    waiting.set_result(result)
