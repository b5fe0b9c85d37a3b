"""Deletes the records that all queues of a partition have finished (`queue.delete.finished`).

Invariant: the log start never passes a record that is unfinished in the stored or the loaded state of any queue.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final

from logcluster.broker.queues.host import LocalQueues
from logcluster.broker.queues.partition_driver import QueuePartitionDriver
from logcluster.broker.queues.supervision.pins import describe_pin
from logcluster.broker.replication.leadership import Leadership
from logcluster.broker.replication.replica import Replica
from logcluster.broker.replication.sizes import total_size_bytes
from logcluster.core.queues.queue_partition import QueuePartitionState
from logcluster.model.errors import LogClusterError
from logcluster.model.ids import TopicIdPartition
from logcluster.model.limits import MIB
from logcluster.runtime.event_log import get_logger

log = get_logger("queues")

INTERVAL_MS: Final = 5_000
TIMEOUT_MS: Final = 10_000
PINNED_SIZE_BYTES_MIN: Final = 256 * MIB
"""An unfinished record is reported when it keeps this much of finished records on disk."""


class FinishedDeletion:
    """The deletion in one partition, during one leadership.

    Args:
        on_deleted: called when the log start has moved.
        unheld_offset: see `ReplicaMaintenance.unheld_offset`.

    Attributes:
        next_ms: when `run` is due, by the monotonic clock.
    """

    def __init__(
        self,
        queues: LocalQueues,
        leadership: Leadership,
        on_deleted: Callable[[TopicIdPartition], None],
        unheld_offset: Callable[[Replica, int], int],
    ) -> None:
        self._queues = queues
        self._leadership = leadership
        self._on_deleted = on_deleted
        self._unheld_offset = unheld_offset
        self._group = leadership.replica.config.queue_group
        self._stored_offset: int | None = None
        """The group has finished all records below it, and stored that. None if this must be found out again."""
        self._marks: deque[tuple[int, int]] = deque()
        """The times at which the grace ends for the records below an offset."""
        self._due_offset = 0
        self._is_over = False
        self.next_ms = leadership.replica.clock.monotonic_ms() + INTERVAL_MS
        self._slowest: QueuePartitionDriver | None = None

    @property
    def pinning(self) -> QueuePartitionDriver | None:
        """The queue whose oldest unfinished record keeps many finished records on disk."""
        return self._slowest if self._slowest is not None and self._slowest.pin else None

    def end(self) -> None:
        """Delete nothing more."""
        self._is_over = True
        self._set_pin(None)

    def on_open(self) -> None:
        """The group's queue is being loaded, and may be reset to an earlier offset."""
        self._stored_offset = None

    @property
    def has_work(self) -> bool:
        """Whether there may be something to delete, even if no queue changes."""
        log_start_offset = self._leadership.replica.start_offset
        if self._stored_offset is None:
            return log_start_offset < self._leadership.replica.log.log_end_offset
        return log_start_offset < self._stored_offset

    async def run(self) -> None:
        """Note what is finished now, and delete what was finished a grace time ago. Cancellation: atomic."""
        clock = self._leadership.replica.clock
        try:
            async with asyncio.timeout(TIMEOUT_MS / 1000):
                await self._run()
        except LogClusterError, TimeoutError:
            pass  # the queue reports unavailable state as a stall, and the next run tries again
        finally:
            self.next_ms = clock.monotonic_ms() + INTERVAL_MS

    async def _run(self) -> None:
        leadership, replica = self._leadership, self._leadership.replica
        if self._is_over or leadership.is_over:
            return
        own = self._queues.loaded(self._group, leadership)
        if own is None and self._stored_offset is None:
            own = self._queues.group(self._group).open(leadership)
        if own is not None:
            self._stored_offset = await _stored_oldest_offset(own)
        assert self._stored_offset is not None
        offset = self._pass_grace(self._stored_offset)
        if offset > replica.start_offset:
            for other in await self._queues.dependents(leadership, excluded=self._group, timeout_ms=TIMEOUT_MS):
                offset = min(offset, await _stored_oldest_offset(other))
        if not self._is_over and not leadership.is_over:
            self._delete(offset)

    def _pass_grace(self, finished_offset: int) -> int:
        """Return the offset below which the records have been finished for the grace time."""
        marks, now_ms = self._marks, self._leadership.replica.clock.monotonic_ms()
        while marks and marks[-1][1] > finished_offset:
            marks.pop()
        if finished_offset > (marks[-1][1] if marks else self._due_offset):
            marks.append((now_ms + self._leadership.replica.config.queue_delete_delay_ms, finished_offset))
        while marks and marks[0][0] <= now_ms:
            self._due_offset = marks.popleft()[1]
        self._due_offset = min(self._due_offset, finished_offset)
        return self._due_offset

    def _delete(self, offset: int) -> None:
        # A queue may have been created or reset, or have requeued a record, while the others were being asked.
        oldest: dict[QueuePartitionDriver, int] = {}
        for queue in self._leadership.machines:
            if isinstance(queue, QueuePartitionDriver):
                if queue.core is None:
                    return
                oldest[queue] = oldest_offset(queue.core)
        replica = self._leadership.replica
        offset = min([offset, replica.last_stable_offset, *oldest.values()])
        offset = self._unheld_offset(replica, offset)
        if offset > replica.start_offset:
            self._leadership.delete_records(offset)
            self._on_deleted(replica.topic_id_partition)
        slowest = min(oldest, key=oldest.__getitem__, default=None)
        if slowest is None:
            self._set_pin(None)
        else:
            self._check_pin(slowest, oldest[slowest])

    def _check_pin(self, queue: QueuePartitionDriver, offset: int) -> None:
        """Report the slowest queue if the records after its oldest one that the group has finished are many."""
        replica = self._leadership.replica
        own = self._queues.loaded(self._group, self._leadership)
        if own is not None and own.core is not None:
            finished_count = own.core.end_offset - offset - own.core.describe().depth
        else:
            finished_count = (self._stored_offset or 0) - offset
        record_count = replica.log.log_end_offset - replica.start_offset
        size_bytes = total_size_bytes(replica) * finished_count // max(1, record_count)
        if size_bytes <= 0 or offset > max(self._due_offset, replica.start_offset):
            self._set_pin(None)
            return
        group, is_reported = queue.name.group, queue is self.pinning
        self._set_pin(queue)
        queue.pinned_bytes = size_bytes
        if size_bytes >= PINNED_SIZE_BYTES_MIN:
            queue.pin = describe_pin(self._queues.group(group), queue, offset, size_bytes)
            if not is_reported:
                partition = str(replica.topic_partition)
                log.warning("queue_pins_log", group=group, partition=partition, offset=offset, size_bytes=size_bytes)

    def _set_pin(self, queue: QueuePartitionDriver | None) -> None:
        if self._slowest is not None:
            self._slowest.pin, self._slowest.pinned_bytes = None, 0
        self._slowest = queue


def oldest_offset(core: QueuePartitionState) -> int:
    """The offset below which a queue has finished every record."""
    described = core.describe()
    if described.oldest_offset is None:
        return described.start_offset
    return min(described.start_offset, described.oldest_offset)  # a tracked record may lie beyond unread ones


async def _stored_oldest_offset(queue: QueuePartitionDriver) -> int:
    offset = oldest_offset(await queue.require_core(timeout_ms=TIMEOUT_MS))
    await queue.keep()
    return offset
