"""Stores a queue's decisions, one write at a time. Changes that occur meanwhile go into the next write.

A failed write may still have been applied. The writer therefore reads the state again, which fences any write in flight
and shows whether it was applied. No caller is notified before that, and no decision is reverted.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from dataclasses import replace
from typing import Final, Protocol

from logcluster.core.queues.queue_partition import QueuePartitionState
from logcluster.model.errors import Disconnected, FencedQueueState, LogClusterError
from logcluster.model.ids import TopicId
from logcluster.model.probes import probe
from logcluster.model.queues import QueuePartitionKey, QueueProgress, QueueStateChange, StoredQueue
from logcluster.runtime.clock import Clock
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.scope import TaskScope

log = get_logger("queues")

STATE_TIMEOUT_MS: Final = 10_000
RETRY_PAUSE_MS: Final = 100
GATHER_MS_MAX: Final = 10
"""Settlements wait so long for others, and at most half as long as the last write took."""

Notify = Callable[[LogClusterError | None], None]


class QueueStates(Protocol):
    """The store of queue state; see `broker.coordinators.queues.state_client`."""

    async def read(self, queue: QueuePartitionKey, leader_epoch: int, *, timeout_ms: int) -> StoredQueue:
        """Raises FencedQueueState: a later leader has read it."""
        ...

    async def write(
        self, queue: QueuePartitionKey, leader_epoch: int, version: int, change: QueueStateChange, *, timeout_ms: int
    ) -> None:
        """After every error the state has to be read again."""
        ...

    async def groups_of(self, topic_id: TopicId, partition: int, *, timeout_ms: int) -> list[str]:
        """Groups that have a queue in a partition."""
        ...

    async def progress_of(self, queue: QueuePartitionKey, *, timeout_ms: int) -> QueueProgress | None:
        """The progress of a queue that any broker may lead."""
        ...

    def check_available(self, queue: QueuePartitionKey) -> None:
        """Raises CoordinatorNotAvailable if the queue's state is known to be offline."""
        ...


class StateWriter:
    """Writes the state of one queue partition.

    Args:
        gone: stored record states that the core does not know. They are removed.
        on_kept: called after each write. A new queue delivers nothing before its first write.
        on_lost: called when this leader may no longer write, or the state was deleted. The writer then stops.

    Attributes:
        failure: why the last write failed; None after a successful write.
    """

    def __init__(
        self,
        core: QueuePartitionState,
        stored: StoredQueue,
        *,
        gone: tuple[int, ...] = (),
        queue: QueuePartitionKey,
        leader_epoch: int,
        states: QueueStates,
        clock: Clock,
        scope: TaskScope,
        on_kept: Callable[[], None],
        on_lost: Callable[[LogClusterError], None],
    ) -> None:
        self.failure: LogClusterError | None = None
        self._core = core
        self._queue = queue
        self._leader_epoch = leader_epoch
        self._states = states
        self._clock = clock
        self._scope = scope
        self._on_kept, self._on_lost = on_kept, on_lost
        self._version = stored.version
        self._has_progress = stored.progress is not None
        self._gone = gone
        self._is_writing = False
        self._is_over = False
        self._end_message = ""
        self._waiting: deque[tuple[int, Notify, bool]] = deque()
        self._responded_count = 0
        """Who waited for the last write."""
        self._write_ms = 0
        """How long it took."""
        self._gathered: asyncio.Future[None] | None = None

    def changed(self) -> None:
        """There may be something to write; what else is decided in this turn of the event loop goes with it."""
        if not self._is_writing and not self._is_over:
            self._is_writing = True
            self._scope.spawn(self._run(), name=f"write-{self._queue.partition}")

    def when_kept(self, change: int, notify: Notify, *, outlasts_end: bool = False) -> None:
        """Tell somebody when the change with this number is kept, and all before it; perhaps at once.

        Args:
            notify: told None, or that nobody knows.
            outlasts_end: after `end`, still wait for the result of the write that is in flight.
        """
        # ablation queue-answer-when-kept: True
        if self._core.written_change >= change:
            notify(None)
        else:
            self._waiting.append((change, notify, outlasts_end))
            if len(self._waiting) >= self._responded_count:
                self._end_gathering()
            self.changed()

    def end(self, error: LogClusterError) -> None:
        """Write no more, and tell who waits."""
        self._is_over = True
        self._end_gathering()
        self._end_message = error.message
        self._notify_all(error.message, except_outlasting=self._is_writing)
        self._release_if_over()

    def give_up(self, reason: str) -> None:
        """Tell the waiting callers that their outcome is unknown. Their changes are still written."""
        self._notify_all(reason)

    def _release_if_over(self) -> None:
        """Let go of the state: the traceback of a failed write can keep this object alive in a reference cycle."""
        if self._is_over and not self._is_writing:
            del self._core

    def _may_write(self) -> bool:
        """Looked at again after every wait."""
        return not self._is_over

    def _notify_all(self, reason: str, *, except_outlasting: bool = False) -> None:
        waiting, self._waiting = self._waiting, deque()
        for change, notify, outlasts_end in waiting:
            if except_outlasting and outlasts_end:
                self._waiting.append((change, notify, outlasts_end))
            else:
                notify(Disconnected(f"the queue state may or may not have been stored: {reason}"))

    async def _run(self) -> None:
        try:
            while self._may_write():
                await self._gather()
                if not self._may_write() or (change := self._core.take_change()) is None:
                    return
                began_ms = self._clock.monotonic_ms()
                if self._gone:
                    change = _without(change, self._gone)
                try:
                    await self._states.write(
                        self._queue, self._leader_epoch, self._version + 1, change, timeout_ms=STATE_TIMEOUT_MS
                    )
                except LogClusterError as error:
                    self.failure = error
                    is_written = await self._find_out(change, error)
                    if is_written is None:
                        return
                else:
                    self._version += 1
                    self._write_ms = self._clock.monotonic_ms() - began_ms
                    is_written = True
                if is_written:
                    self._has_progress, self._gone, self.failure = True, (), None
                    self._core.on_written()
                    self._respond()
                    self._on_kept()
                else:
                    self._core.on_not_written()
        finally:
            self._is_writing, self.failure = False, None
            if self._is_over:
                self._notify_all(self._end_message)
            self._release_if_over()

    async def _gather(self) -> None:
        """Wait a little for those who were answered together: they soon say more.

        The first of them would begin a write of its own, and all others would wait for that one, too.
        """
        if self._responded_count < 2 or len(self._waiting) >= self._responded_count:
            return
        loop = asyncio.get_running_loop()
        self._gathered = loop.create_future()
        pause_ms = min(max(self._write_ms // 2, 1), GATHER_MS_MAX)
        timer = loop.call_later(pause_ms / 1000, self._end_gathering)
        try:
            await self._gathered
        finally:
            timer.cancel()
            self._gathered = None

    def _end_gathering(self) -> None:
        if self._gathered is not None and not self._gathered.done():
            self._gathered.set_result(None)

    def _respond(self) -> None:
        written, waiting = self._core.written_change, self._waiting
        self._responded_count = 0
        while waiting and waiting[0][0] <= written:
            _, notify, _ = waiting.popleft()
            self._responded_count += 1
            notify(None)

    async def _find_out(self, change: QueueStateChange, error: LogClusterError) -> bool | None:
        """Whether a change was written after all; None: it does not matter any more."""
        probe("queue.state.write_failed")
        log.warning(
            "queue_state_not_written",
            group=self._queue.group,
            topic_id=self._queue.topic_id.hex(),
            partition=self._queue.partition,
            error=repr(error),
        )
        if not error.retriable and not isinstance(error, FencedQueueState):
            self._notify_all(error.message)  # another try comes, but it may take people
        while self._may_write():
            try:
                stored = await self._states.read(self._queue, self._leader_epoch, timeout_ms=STATE_TIMEOUT_MS)
            except FencedQueueState as fenced:
                self._on_lost(fenced)
                return None
            except LogClusterError:
                await self._clock.sleep_ms(RETRY_PAUSE_MS)
                continue
            if not self._may_write():
                return None
            self._version = stored.version
            if stored.progress is None and self._has_progress:
                probe("queue.state.deleted")
                self._on_lost(FencedQueueState("the queue was deleted"))
                return None
            is_written = contains(stored, change)
            if not is_written:
                await self._clock.sleep_ms(RETRY_PAUSE_MS)
            return is_written
        return None


def _without(change: QueueStateChange, gone: tuple[int, ...]) -> QueueStateChange:
    """The change, which also removes these histories, but for new ones in their place."""
    new = frozenset(record.offset for record in change.records)
    removed = sorted({*change.removed_offsets, *(offset for offset in gone if offset not in new)})
    return replace(change, removed_offsets=tuple(removed))


def contains(stored: StoredQueue, change: QueueStateChange) -> bool:
    """Whether a state is one in which this change was the last one."""
    records = {record.offset: record for record in stored.records}
    return (
        stored.progress == change.progress
        and all(records.get(record.offset) == record for record in change.records)
        and not any(offset in records for offset in change.removed_offsets)
    )
