"""Sends the existing records of partitions to the replicas that a move is adding on one follower broker.

A copy shares the follower's stream with in-sync replicas, but has its own task and window, so it delays neither their
reads nor their credit. Copies with the same throttle take turns, one chunk each. When a chunk reaches the log end, the
feed serves the subscription like any other, without a throttle. The replica can therefore join the ISR under steady
writes, and the leader never waits for a throttled replica.

Related modules: `core.replication.copies` has the limits, and `feed` owns the subscriptions.
"""

from __future__ import annotations

import asyncio
from collections import deque
from functools import partial
from typing import TYPE_CHECKING

from logcluster.core.replication.copies import WINDOW_CHUNKS, CopyThrottles, chunk_size_bytes
from logcluster.model.errors import LogClusterError
from logcluster.model.probes import probe
from logcluster.runtime.clock import Clock
from logcluster.runtime.disk import DiskExecutor
from logcluster.runtime.scope import TaskScope

if TYPE_CHECKING:
    # import circle: a copy is a phase of a subscription, kept apart so that the feed reads without it
    from logcluster.broker.replication.feed import FeedSubscription, ReplicaFeed


class _Copy:
    """The progress of one subscription's copy."""

    __slots__ = ("is_sent", "queue", "subscription", "unreported")

    def __init__(self, subscription: FeedSubscription, queue: _CopyQueue) -> None:
        self.subscription = subscription
        self.queue = queue
        self.unreported: deque[tuple[int, int]] = deque()
        """The next offset and the size of each chunk that the follower has not reported."""
        self.is_sent = False
        """Whether a chunk has reached the log end."""


class _CopyQueue:
    """The copies with one throttle, in the order of their turns, and their common window."""

    __slots__ = ("bytes_per_second", "changed", "copies", "task", "unreported_bytes")

    def __init__(self, bytes_per_second: int) -> None:
        self.bytes_per_second = bytes_per_second
        self.copies: dict[_Copy, None] = {}
        self.unreported_bytes = 0
        self.changed = asyncio.Event()
        self.task: asyncio.Task[None] | None = None


class Copier:
    """The copies of one feed.

    Args:
        throttles: shared by all feeds of this broker.
    """

    def __init__(
        self, feed: ReplicaFeed, *, throttles: CopyThrottles, clock: Clock, disk: DiskExecutor, scope: TaskScope
    ) -> None:
        self._feed = feed
        self._throttles = throttles
        self._clock = clock
        self._disk = disk
        self._scope = scope
        self._copies: dict[FeedSubscription, _Copy] = {}
        self._queues: dict[int, _CopyQueue] = {}

    def update(self, subscription: FeedSubscription) -> None:
        """Start or end the subscription's copy, or change its throttle, as the partition's move requires."""
        state = subscription.leadership.state
        bytes_per_second = state.copy_throttle(subscription.follower_id)
        copy = self._copies.get(subscription)
        if copy is not None and (copy.is_sent or copy.queue.bytes_per_second == bytes_per_second):
            return
        self.remove(subscription)
        if bytes_per_second is None or subscription.next_offset >= state.log_end_offset or self._scope.is_closed:
            if copy is not None:
                self._hand_over(subscription)
            return
        if copy is None:
            probe("replication.move.copy_started")
        else:
            probe("replication.move.throttle_changed")
        queue = self._queues.get(bytes_per_second)
        if queue is None:
            queue = self._queues[bytes_per_second] = _CopyQueue(bytes_per_second)
            queue.task = self._scope.spawn(self._send_all(queue), name=f"copies-{subscription.follower_id}")
        copy = self._copies[subscription] = _Copy(subscription, queue)
        queue.copies[copy] = None
        queue.changed.set()
        subscription.is_copying = subscription.is_reading = True
        state.set_copying(subscription.follower_id, is_copying=True)

    def remove(self, subscription: FeedSubscription) -> None:
        """Forget the subscription's copy, if it has one."""
        copy = self._copies.pop(subscription, None)
        if copy is None:
            return
        subscription.is_copying = False
        subscription.leadership.state.set_copying(subscription.follower_id, is_copying=False)
        queue = copy.queue
        del queue.copies[copy]
        queue.unreported_bytes -= sum([size_bytes for _, size_bytes in copy.unreported])
        queue.changed.set()
        if not queue.copies and queue.task is not None:
            del self._queues[queue.bytes_per_second]
            queue.task.cancel()

    def on_report(self, subscription: FeedSubscription, reported_offset: int) -> None:
        """Free the window of the chunks that the follower has reported."""
        copy = self._copies[subscription]
        while copy.unreported and copy.unreported[0][0] <= reported_offset:
            copy.queue.unreported_bytes -= copy.unreported.popleft()[1]
            copy.queue.changed.set()
        if copy.is_sent and not copy.unreported:
            probe("replication.move.copy_completed")
            self.remove(subscription)

    def on_disk_space_change(self) -> None:
        """The follower's disk space level has changed."""
        for queue in self._queues.values():
            queue.changed.set()

    async def _send_all(self, queue: _CopyQueue) -> None:
        size_bytes_max = chunk_size_bytes(queue.bytes_per_second)
        while True:
            copy = self._next_copy(queue) if queue.unreported_bytes < WINDOW_CHUNKS * size_bytes_max else None
            if copy is None:
                queue.changed.clear()
                await queue.changed.wait()
                continue
            queue.copies[copy] = queue.copies.pop(copy)  # it has the last turn now
            await self._send_chunk(copy, size_bytes_max)

    def _next_copy(self, queue: _CopyQueue) -> _Copy | None:
        for copy in queue.copies:
            if not copy.is_sent and self._feed.has_disk_space_for(copy.subscription.replica):
                return copy
        return None

    async def _send_chunk(self, copy: _Copy, size_bytes_max: int) -> None:
        subscription, queue = copy.subscription, copy.queue
        log = subscription.replica.log
        end_offset = log.log_end_offset
        try:
            read = await self._disk.run(
                partial(log.read, subscription.next_offset, size_bytes_max=size_bytes_max, end_offset=end_offset)
            )
        except LogClusterError as error:
            if copy in queue.copies:
                subscription.end(error)
            return
        size_bytes = len(read.data)
        # Paying before sending lets the feeds of this broker share the throttle in the order of their requests.
        now_ms = self._clock.monotonic_ms()
        wait_ms = self._throttles.take(size_bytes, bytes_per_second=queue.bytes_per_second, now_ms=now_ms)
        if wait_ms:
            probe("replication.move.sender_throttled")
            await self._clock.sleep_ms(wait_ms)
        if copy not in queue.copies or not size_bytes:
            return
        subscription.next_offset = read.next_offset
        copy.unreported.append((read.next_offset, size_bytes))
        queue.unreported_bytes += size_bytes
        self._feed.send_read(subscription, read.data, log_end_offset=end_offset)
        if read.next_offset >= end_offset:
            copy.is_sent = True
            self._hand_over(subscription)

    def _hand_over(self, subscription: FeedSubscription) -> None:
        subscription.is_reading = False
        subscription.on_append()
