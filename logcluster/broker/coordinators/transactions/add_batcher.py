"""Combines the additions to a transaction from one turn of the event loop into one request.

These are the partitions of one produce request, and any callers that waited for the previous transaction to complete.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from logcluster.model.errors import Disconnected, LogClusterError
from logcluster.model.ids import TopicIdPartition
from logcluster.model.queues import QueuePartitionKey
from logcluster.model.transactions import AddToTransaction, TransactionIdentity
from logcluster.runtime.scope import TaskScope


class _Gathered:
    __slots__ = ("answers", "groups", "partitions", "queues", "timeout_ms")

    def __init__(self) -> None:
        self.partitions: dict[TopicIdPartition, None] = {}
        self.groups: dict[str, None] = {}
        self.queues: dict[QueuePartitionKey, None] = {}
        self.timeout_ms = 0
        self.answers: list[asyncio.Future[int | LogClusterError]] = []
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
        self._gathering: dict[TransactionIdentity, _Gathered] = {}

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
        """See `AddToTransaction`; of the times of those that are gathered the longest counts."""
        if is_announced:
            return await self._add(
                transaction,
                partitions=partitions,
                groups=groups,
                queues=queues,
                is_announced=True,
                timeout_ms=timeout_ms,
            )
        gathered = self._gathering.get(transaction)
        if gathered is None:
            gathered = self._gathering[transaction] = _Gathered()
            self._scope.spawn(self._ask(transaction, gathered), name="add")
        gathered.partitions.update(dict.fromkeys(partitions))
        gathered.groups.update(dict.fromkeys(groups))
        gathered.queues.update(dict.fromkeys(queues))
        gathered.timeout_ms = max(gathered.timeout_ms, timeout_ms)
        waiting: asyncio.Future[int | LogClusterError] = asyncio.get_running_loop().create_future()
        gathered.answers.append(waiting)
        answer = await waiting
        if isinstance(answer, LogClusterError):
            raise answer
        return answer

    async def _ask(self, transaction: TransactionIdentity, gathered: _Gathered) -> None:
        """Ask for what was gathered until this task began."""
        del self._gathering[transaction]
        answer: int | LogClusterError = 0
        try:
            answer = await self._add(
                transaction,
                partitions=tuple(gathered.partitions),
                groups=tuple(gathered.groups),
                queues=tuple(gathered.queues),
                timeout_ms=gathered.timeout_ms,
            )
        except LogClusterError as error:
            answer = error
        except BaseException:
            answer = Disconnected("the broker is shutting down")
            raise
        finally:
            for waiting in gathered.answers:
                if not waiting.done():
                    waiting.set_result(answer)
