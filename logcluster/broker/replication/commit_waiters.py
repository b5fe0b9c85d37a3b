"""Produce requests that wait for the high watermark, ordered by the offset that they need.

Append offsets grow, so the queue is a FIFO, and one pass from its head completes every request that the new high
watermark covers. Only the retry of an older batch is inserted in the middle. Failures here are never definite, because
the records are already in the log.
"""

from __future__ import annotations

from bisect import insort
from collections import deque
from collections.abc import Callable
from operator import itemgetter

from logcluster.model.errors import LogClusterError, RequestTimedOut
from logcluster.model.probes import probe

Notify = Callable[[LogClusterError | None], None]
"""Called once: with None after the commit, or with an error if the outcome is unknown. Must not block."""


Waiter = tuple[int, int, Notify]
"""The offset below which everything must be committed, the monotonic deadline, and the callback."""


class CommitWaiters:
    """The waiters of one partition, ascending in `next_offset`."""

    __slots__ = ("queue",)

    def __init__(self) -> None:
        self.queue: deque[Waiter] = deque()

    def __len__(self) -> int:
        return len(self.queue)

    def add(self, next_offset: int, deadline_ms: int, notify: Notify) -> None:
        """Call `notify` when the high watermark reaches `next_offset`, or fail it at `deadline_ms` (monotonic)."""
        queue, waiter = self.queue, (next_offset, deadline_ms, notify)
        if not queue or queue[-1][0] <= next_offset:
            queue.append(waiter)
        else:
            insort(queue, waiter, key=itemgetter(0))

    def complete_to(self, high_watermark: int) -> None:
        """Complete the waiters that the high watermark has reached."""
        queue = self.queue
        while queue and queue[0][0] <= high_watermark:
            _, _, notify = queue.popleft()
            notify(None)

    def fail_all(self, error: LogClusterError) -> None:
        """Fail every waiter with its own copy of an indefinite error."""
        queue, self.queue = self.queue, deque()
        for _, _, notify in queue:
            notify(type(error)(error.message, hint=error.hint, **error.facts))

    def expire(self, now_ms: int, *, topic: str, partition: int) -> bool:
        """Fail the waiters whose deadline has passed. Returns whether any remain."""
        late = [notify for _, deadline_ms, notify in self.queue if deadline_ms <= now_ms]
        if late:
            probe("produce.timed_out_before_commit")
            self.queue = deque([waiter for waiter in self.queue if waiter[1] > now_ms])
            message = "the in-sync replicas did not acknowledge the records before the timeout"
            for notify in late:
                notify(RequestTimedOut(message, topic=topic, partition=partition))
        return bool(self.queue)
