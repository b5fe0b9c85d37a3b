"""Counts and purges the backlog of a queue partition; `core.queues.waiting` says which records wait."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from logcluster.broker.queues.environment import Environment
from logcluster.broker.queues.open_transactions import await_transactions
from logcluster.broker.queues.partition_driver import QueuePartitionDriver
from logcluster.core.queues.memory import Pressure
from logcluster.core.queues.queue_partition import QueuePartitionState
from logcluster.core.queues.waiting import RecordCounts
from logcluster.model.errors import LeaderNotAvailable, RequestTimedOut

PAUSE_MS: Final = 2
READ_WAIT_MS: Final = 1_000
"""How long a request waits for the reader to find the head of the queue, or the records that workers hold."""


async def count(queue: QueuePartitionDriver, environment: Environment, *, timeout_ms: int) -> RecordCounts:
    """See `LocalQueues.counts`."""
    async with _within(timeout_ms, queue, "the records were not counted before the timeout"):
        core, gap_count = await _survey(queue, environment, timeout_ms)
    counts = core.waiting.counts(queue.leadership.replica.last_stable_offset)
    return counts._replace(ready=max(core.waiting.read_count, counts.ready - gap_count))


async def count_letters(queue: QueuePartitionDriver, environment: Environment, *, timeout_ms: int) -> int:
    """See `LocalQueues.letter_count`."""
    ready_count = (await count(queue, environment, timeout_ms=timeout_ms)).ready
    core = await queue.require_core(timeout_ms=timeout_ms)
    # Until the head of the queue has been read, any of the ready records may have expired.
    return core.describe().archiving_count + (0 if core.waiting.read_count else ready_count)


async def has_expiring(queue: QueuePartitionDriver, environment: Environment, *, timeout_ms: int) -> bool:
    """See `LocalQueues.has_expiring`."""
    await count(queue, environment, timeout_ms=timeout_ms)  # reads the head of the queue
    return (await queue.require_core(timeout_ms=timeout_ms)).waiting.has_expiries


async def purge(
    queue: QueuePartitionDriver, environment: Environment, *, timeout_ms: int, includes_leased: bool = False
) -> int:
    """See `LocalQueues.purge`. The result does not count leased records."""
    environment.states.check_available(queue.name)  # otherwise the purge would time out, and take effect much later
    async with _within(timeout_ms, queue, "the purge was not stored before the timeout; it may still take effect"):
        core, gap_count = await _survey(queue, environment, timeout_ms)
        if not core.waiting.can_purge:
            raise LeaderNotAvailable("the new leader is still reading the records in flight; nothing was purged")
        purged = core.waiting.purge(queue.leadership.replica.last_stable_offset, gap_count)
        if includes_leased:
            core.leases.drop()
        queue.reader.window.clear()
        queue.look_again()
        await queue.keep()
    return purged


async def prepare_purge(queue: QueuePartitionDriver, environment: Environment, *, timeout_ms: int) -> int:
    """Wait for open transactions, which a purge cannot pass, and return the time that is left for it."""
    clock, replica = environment.clock, queue.leadership.replica
    deadline_ms = clock.monotonic_ms() + timeout_ms

    async def offsets() -> tuple[int, int]:
        await queue.require_core(timeout_ms=timeout_ms // 2)
        return replica.last_stable_offset, replica.high_watermark

    await await_transactions(offsets, clock, refusal="nothing was purged", timeout_ms=timeout_ms // 2)
    return max(1, deadline_ms - clock.monotonic_ms())


@asynccontextmanager
async def _within(timeout_ms: int, queue: QueuePartitionDriver, message: str) -> AsyncIterator[None]:
    try:
        async with asyncio.timeout(timeout_ms / 1000):
            yield
    except TimeoutError:
        raise queue.failure or RequestTimedOut(message) from None


async def _survey(
    queue: QueuePartitionDriver, environment: Environment, timeout_ms: int
) -> tuple[QueuePartitionState, int]:
    """Return the queue as `_find_head` does, and the number of its unread offsets that have no record."""
    core = await queue.require_core(timeout_ms=timeout_ms)
    if core.pressure < Pressure.SHORT:
        await queue.reader.gaps.scan(core.waiting.unknown_offset, environment.disk)
    if queue.limit is not None:
        await queue.limit.settle()
    core = await _find_head(queue, environment, timeout_ms)
    return core, queue.reader.gaps.count(core.waiting.unknown_offset)


async def _find_head(queue: QueuePartitionDriver, environment: Environment, timeout_ms: int) -> QueuePartitionState:
    """Return the queue when it knows which records are in flight, and has ended the expired ones at its head."""
    clock = environment.clock
    deadline_ms = None
    while True:
        core = await queue.require_core(timeout_ms=timeout_ms)
        now_ms, wall_ms = clock.monotonic_ms(), clock.now_ms()
        core.expire(now_ms, wall_ms)
        queue.touch()
        # While the queue is starting, the workers of the former leader may still claim their records.
        if not core.is_starting and not core.waiting.has_expired(wall_ms):
            if core.waiting.read_count and not core.waiting.has_claims:
                return core
            queue.reader.read_on()
            deadline_ms = deadline_ms or now_ms + READ_WAIT_MS
            if not queue.reader.is_reading or now_ms >= deadline_ms:
                return core
        await clock.sleep_ms(PAUSE_MS)
