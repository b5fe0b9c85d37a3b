"""Holds an ordered queue at the place where partitions were added, until all partitions have finished what precedes it.

A key may be in another partition on each side of such a boundary; see `core.metadata.growths`. Nothing is stored: each
leader asks the other partitions again, so the order also holds for a queue that is new, reset or newly ordered.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from logcluster.broker.queues.environment import Environment
from logcluster.broker.replication.leadership import Leadership
from logcluster.core.metadata.growths import Growth
from logcluster.model.backoff import Backoff
from logcluster.record.batch import BatchHeader

POLL_MS: Final = 20
POLL_MS_MAX: Final = 500


class BoundaryGate:
    """The boundaries of one queue partition under one leadership.

    Args:
        may_ask: whether to ask the other partitions now.
        on_open: called when the queue may read on.

    Attributes:
        held_offset: the start of the batch that waits. The queue reads nothing meanwhile.
        awaited_partition: a partition for which records are waiting.
    """

    def __init__(
        self,
        group: str,
        leadership: Leadership,
        environment: Environment,
        growths: Sequence[Growth],
        *,
        may_ask: Callable[[], bool],
        on_open: Callable[[], None],
    ) -> None:
        self._group, self._leadership, self._environment = group, leadership, environment
        self._may_ask, self._on_open = may_ask, on_open
        self._growths = growths
        self._passed_count = 0
        self._is_over = False
        self.held_offset: int | None = None
        self.awaited_partition: int | None = None

    def holds(self, header: BatchHeader) -> bool:
        """Whether the queue's next batch must wait. If so, start to ask the other partitions."""
        if self._passed_count == len(self._growths):
            return False
        growth, index = self._growths[self._passed_count], self._leadership.replica.index
        if index < len(growth) and header.leader_epoch < growth[index]:
            return False
        if self.held_offset is None:
            self.held_offset = header.base_offset
            self._environment.scope.spawn(self._pass(), name=f"boundary-{index}")
        return True

    async def _pass(self) -> None:
        environment, (topic_id, index) = self._environment, self._leadership.replica.topic_id_partition
        assert environment.first_unfinished is not None
        others = [other for other in range(len(self._growths[self._passed_count])) if other != index]
        backoff = Backoff(POLL_MS, POLL_MS_MAX)
        while others and not self._is_over:
            if self._may_ask():
                self.awaited_partition = await environment.first_unfinished(
                    self._group, topic_id, self._passed_count, others
                )
            if others:
                await environment.clock.sleep_ms(backoff.next_ms())
        if not self._is_over:
            self._passed_count += 1
            self.held_offset = self.awaited_partition = None
            self._on_open()

    def end(self) -> None:
        """Stop asking, and release the callbacks."""
        self._is_over = True
        self._may_ask, self._on_open = bool, lambda: None
