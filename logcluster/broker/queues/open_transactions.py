"""Waits for the open transactions that hide acknowledged records from a purge or a check for emptiness."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

from logcluster.broker.queues.stalls import OPEN_TRANSACTION_HINT
from logcluster.model.backoff import Backoff
from logcluster.model.errors import PreconditionFailed
from logcluster.runtime.clock import Clock

POLL_MS: Final = 20
POLL_MS_MAX: Final = 320
"""The pause doubles, because reading the offsets through a relay also counts the queue."""
WAIT_MS_MAX: Final = 5_000


async def await_transactions(
    offsets: Callable[[], Awaitable[tuple[int, int]]], clock: Clock, *, refusal: str, timeout_ms: int = WAIT_MS_MAX
) -> None:
    """Return when no open transaction precedes a record that was acknowledged before the call.

    Args:
        offsets: returns the partition's last stable offset and high watermark.
        refusal: says what was not done, for the error.

    Raises:
        PreconditionFailed: a transaction stayed open.
    Cancellation: atomic.
    """
    deadline_ms = clock.monotonic_ms() + min(timeout_ms, WAIT_MS_MAX)
    stable_offset, end_offset = await offsets()
    backoff = Backoff(POLL_MS, POLL_MS_MAX)
    while stable_offset < end_offset:
        if clock.monotonic_ms() >= deadline_ms:
            raise PreconditionFailed(
                f"{refusal}, because an open transaction has written to the queue",
                hint=f"try again when it has ended; {OPEN_TRANSACTION_HINT}",
            )
        await clock.sleep_ms(min(backoff.next_ms(), max(1, deadline_ms - clock.monotonic_ms())))
        stable_offset, _ = await offsets()
