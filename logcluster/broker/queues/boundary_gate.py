"""Holds an ordered queue at the place where partitions were added, until all partitions have finished what precedes it.

A key may be in another partition on each side of such a boundary; see `core.metadata.expansions`. Nothing is stored:
each leader asks the other partitions again, so the order also holds for a queue that is new, reset or newly ordered.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

import grpc

from logcluster.broker.queues.environment import Environment
from logcluster.broker.replication.leadership import Leadership
from logcluster.core.metadata.expansions import Boundary
from logcluster.model.backoff import Backoff
from logcluster.model.errors import LogClusterError
from logcluster.model.ids import Endpoint
from logcluster.record.batch import BatchHeader
from logcluster.wire.gen.logcluster.internal.v1 import queues_pb2 as pb, queues_pb2_grpc

ASK_TIMEOUT_MS: Final = 3_000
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
        boundaries: Sequence[Boundary],
        *,
        may_ask: Callable[[], bool],
        on_open: Callable[[], None],
    ) -> None:
        self._group, self._leadership, self._environment = group, leadership, environment
        self._may_ask, self._on_open = may_ask, on_open
        self._boundaries = boundaries
        self._passed_count = 0
        self._is_over = False
        self.held_offset: int | None = None
        self.awaited_partition: int | None = None

    def holds(self, header: BatchHeader) -> bool:
        """Whether the queue's next batch must wait. If so, start to ask the other partitions."""
        if self._passed_count == len(self._boundaries):
            return False
        (positions, is_copied), index = self._boundaries[self._passed_count], self._leadership.replica.index
        if index < len(positions) and (header.base_offset if is_copied else header.leader_epoch) < positions[index]:
            return False
        if self.held_offset is None:
            self.held_offset = header.base_offset
            self._environment.scope.spawn(self._pass(), name=f"boundary-{index}")
        return True

    @property
    def _former_count(self) -> int:
        return len(self._boundaries[self._passed_count].positions)

    async def _pass(self) -> None:
        index = self._leadership.replica.index
        others = [other for other in range(self._former_count) if other != index]
        backoff = Backoff(POLL_MS, POLL_MS_MAX)
        while others and not self._is_over:
            if self._may_ask():
                self.awaited_partition = await self._first_unfinished(others)
            if others:
                await self._environment.clock.sleep_ms(backoff.next_ms())
        if not self._is_over:
            self._passed_count += 1
            self.held_offset = self.awaited_partition = None
            self._on_open()

    async def _first_unfinished(self, partitions: list[int]) -> int | None:
        """Remove finished partitions from the list. Return one that is unfinished or unavailable, if any is left."""
        environment, topic_id = self._environment, self._leadership.replica.topic_id
        while partitions:
            leader_of = environment.image().leader_broker
            if (leader := leader_of(topic_id, partitions[0])) is None:
                return partitions[0]
            led = [partition for partition in partitions if leader_of(topic_id, partition) is leader]
            request = pb.CheckBoundaryRequest(
                group=self._group, topic_id=topic_id, former_count=self._former_count, partitions=led
            )
            try:
                channel = environment.channels.channel(Endpoint(leader.host, leader.lane_port))
                stub: Any = queues_pb2_grpc.QueueBoundaryServiceStub(channel)
                count: int = (await stub.CheckBoundary(request, timeout=ASK_TIMEOUT_MS / 1000)).finished_count
            except grpc.aio.AioRpcError, LogClusterError:
                count = 0
            finished = set(led[:count])
            partitions[:] = [partition for partition in partitions if partition not in finished]
            if count < len(led):
                return led[count]
        return None

    def end(self) -> None:
        """Stop asking, and release the callbacks."""
        self._is_over = True
        self._may_ask, self._on_open = bool, lambda: None
