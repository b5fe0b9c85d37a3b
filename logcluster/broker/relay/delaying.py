"""Schedules the messages of delayed-message exchanges, in batches that a user's connections share."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from itertools import count
from typing import Final

from logcluster.broker.cluster_clock import stamp_ms
from logcluster.broker.relay.ports import Confirmation
from logcluster.broker.relay.publishing import resolved
from logcluster.core.amqp.delays import to_waiting
from logcluster.core.amqp.messages import EXCHANGE_HEADER
from logcluster.core.relay.message_memory import memory_of
from logcluster.core.rights.pools import Pool
from logcluster.model.errors import (
    Disconnected,
    LimitExceeded,
    LogClusterError,
    MessageTooLarge,
    Overloaded,
    RequestTimedOut,
    ShuttingDown,
)
from logcluster.model.limits import (
    KIB,
    REQUEST_DEADLINE_MS_DEFAULT,
    SCHEDULED_SIZE_BYTES_MAX,
    SCHEDULES_PER_REQUEST_MAX,
)
from logcluster.model.routing.entries import NamedQueue
from logcluster.model.routing.holding import is_holding
from logcluster.model.routing.messages import Message
from logcluster.runtime.clock import Clock
from logcluster.runtime.entropy import Entropy
from logcluster.runtime.scope import TaskScope
from logcluster.wire.gen.logcluster.v1 import schedules_pb2 as pb

BATCH_BYTES_MAX: Final = 512 * KIB
"""A larger message has its own batch, so that it fails alone if it is too large."""
MESSAGE_OVERHEAD_BYTES: Final = 400
CONGESTED_BATCHES: Final = 4
AUTHOR_HEADER: Final = "amqp.author"
"""On a message from a transaction, until it is scheduled."""


def to_holding(message: Message, author: str) -> Message:
    """Return what a transaction appends to a holding queue, because schedule coordinators are no participants.

    The message keeps its `x-delay`, so the queue routes it back to `DelayedPublisher`.

    Raises:
        InvalidRecord, MessageTooLarge: it could never be scheduled.
    """
    if (size_bytes := memory_of(to_waiting(message)[1])) > SCHEDULED_SIZE_BYTES_MAX:
        raise MessageTooLarge(f"a delayed message has {size_bytes} bytes, but the limit is {SCHEDULED_SIZE_BYTES_MAX}")
    return message._replace(headers=[*message.headers, (AUTHOR_HEADER, author.encode())]) if author else message


@dataclass(slots=True)
class _Batch:
    request: pb.ScheduleRecordsRequest
    confirmation: Confirmation
    deadline_ms: int
    size_bytes: int = 0
    is_sent: bool = False

    def takes(self, size_bytes: int) -> bool:
        has_room = self.size_bytes + size_bytes <= BATCH_BYTES_MAX
        return has_room and not self.is_sent and len(self.request.records) < SCHEDULES_PER_REQUEST_MAX


class DelayedPublisher:
    """Schedules a message for a holding queue by its `x-delay`, and for any other queue without a delay.

    Each queue and author has one batch in flight, which keeps their order.

    Args:
        schedule: stores a request at its coordinator, and retries for the given milliseconds.
        pool: bounds the unconfirmed messages.
        is_gone: whether a queue has been deleted.

    Attributes:
        pending_bytes: the memory of the unconfirmed messages.
    """

    def __init__(
        self,
        schedule: Callable[[pb.ScheduleRecordsRequest, int], Awaitable[None]],
        *,
        pool: Pool,
        is_gone: Callable[[NamedQueue], bool],
        clock: Clock,
        entropy: Entropy,
        scope: TaskScope,
    ) -> None:
        self._schedule = schedule
        self._pool = pool
        self._is_gone = is_gone
        self._clock = clock
        self._entropy = entropy
        self._scope = scope
        self._id_prefix = b""
        self._numbers = count()
        self._lines: dict[int, dict[tuple[str, str], deque[_Batch]]] = {}
        """By queue ID, and then by user and author."""
        self.pending_bytes = 0

    def publish(self, queue: NamedQueue, message: Message, user: str, author: str = "") -> Confirmation:
        """See `Publishing.delay`."""
        if self._scope.is_closed:
            return resolved(ShuttingDown())
        if (named := dict(message.headers).get(AUTHOR_HEADER)) is not None:
            author = author or named.decode(errors="replace")
            message = message._replace(headers=[header for header in message.headers if header[0] != AUTHOR_HEADER])
        try:
            scheduled = self._scheduled(queue, message)
            self._pool.check(user, size_bytes := scheduled.ByteSize() + MESSAGE_OVERHEAD_BYTES)
        except LimitExceeded as error:
            return resolved(Overloaded(f"too many messages wait to be stored: {error.message}"))
        except LogClusterError as error:
            return resolved(error)
        if (EXCHANGE_HEADER, (queue.options.dead_letter_exchange or "").encode()) not in message.headers:
            author = ""  # it came through a binding, so its publisher needs no permission on this exchange
        line = self._lines.setdefault(queue.id, {}).setdefault((user, author), deque())
        if not line:
            self._scope.spawn(self._drain(queue, user, author), name="delay")
        if not line or not line[-1].takes(size_bytes):
            partition = pb.SchedulePartition(topic=queue.topic, topic_id=queue.topic_id or b"")
            request = pb.ScheduleRecordsRequest(partition=partition, author=author)
            deadline_ms = self._clock.monotonic_ms() + REQUEST_DEADLINE_MS_DEFAULT
            line.append(_Batch(request, asyncio.get_running_loop().create_future(), deadline_ms))
        batch = line[-1]
        batch.request.records.append(scheduled)
        batch.size_bytes += size_bytes
        self.pending_bytes += size_bytes
        self._pool.add(user, size_bytes)
        # ablation delay-before-confirm: resolved(None)
        return batch.confirmation

    def _scheduled(self, queue: NamedQueue, message: Message) -> pb.ScheduledRecord:
        delay_ms, (key, value, headers) = to_waiting(message) if is_holding(queue.name) else (0, message)
        self._id_prefix = self._id_prefix or self._entropy.random_id()[:10]
        # Records of the same time are delivered in the order of their IDs. The clock rounds down, so 1 is added.
        scheduled = pb.ScheduledRecord(
            id=self._id_prefix + next(self._numbers).to_bytes(6), deliver_at_ms=stamp_ms(self._clock) + delay_ms + 1
        )
        scheduled.record.key, scheduled.record.value = key or b"", value
        for name, content in headers:
            scheduled.record.headers.add(key=name, value=content)
        return scheduled

    def congestion(self, queue: NamedQueue) -> list[Confirmation]:
        """Return the confirmations that a queue's publishers should wait for before they continue."""
        lines = self._lines.get(queue.id, {})
        return [line[0].confirmation for line in lines.values() if len(line) >= CONGESTED_BATCHES]

    def close(self) -> None:
        """Fail the unconfirmed messages. The scope must be closed next."""
        for lines in self._lines.values():
            for (user, _), line in lines.items():
                while line:
                    self._finish(
                        line.popleft(), user, Disconnected("the broker shut down before the message was confirmed")
                    )

    async def _drain(self, queue: NamedQueue, user: str, author: str) -> None:
        lines = self._lines[queue.id]
        line = lines[user, author]
        while line:
            error = await self._send(line[0])
            self._finish(line.popleft(), user, None if error is None or self._is_gone(queue) else error)
        del lines[user, author]
        if not lines:
            del self._lines[queue.id]

    async def _send(self, batch: _Batch) -> LogClusterError | None:
        batch.is_sent = True
        if (timeout_ms := batch.deadline_ms - self._clock.monotonic_ms()) <= 0:
            return RequestTimedOut("the schedule coordinator did not respond")
        try:
            await self._schedule(batch.request, timeout_ms)
        except LogClusterError as error:
            error.__traceback__ = error.__context__ = error.__cause__ = None  # their frames would keep the batch
            return error
        return None

    def _finish(self, batch: _Batch, user: str, error: LogClusterError | None) -> None:
        self.pending_bytes -= batch.size_bytes
        self._pool.add(user, -batch.size_bytes)
        batch.confirmation.set_result(error)
