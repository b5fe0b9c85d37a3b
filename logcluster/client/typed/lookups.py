"""Runs the lookups that codecs request. A failed lookup is the failure of the client, never of a record."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import Final

from logcluster.client.context import Context
from logcluster.client.error_text import describe_error
from logcluster.client.retry import RetryPolicy
from logcluster.codecs.protocols import LookupNeeded
from logcluster.model.errors import InvalidRequest, LogClusterError, RequestTimedOut
from logcluster.runtime.time_limit import time_limit

logger = logging.getLogger("logcluster.client")

LOOKUPS_PER_RECORD_MAX: Final = 10
RETRY_MS: Final = 1_000
"""How long a reader pauses after it has raised the error of a lookup."""
_BACKOFF: Final = RetryPolicy(backoff_ms=100, backoff_ms_max=5_000)
_ATTEMPTS_PER_WARNING: Final = 12


async def look_up_once(needed: LookupNeeded, *, count: int = 1) -> None:
    """Attempt a lookup, the `count`th for one record.

    Raises:
        LogClusterError: it failed, or the codec never stops asking.
    """
    if count > LOOKUPS_PER_RECORD_MAX:
        raise InvalidRequest(
            f"the codec requested more than {LOOKUPS_PER_RECORD_MAX} lookups for one record",
            hint="a lookup must store its result in the codec, also if nothing was found",
        )
    try:
        await needed.lookup()
    except LogClusterError:
        raise
    except (Exception, asyncio.CancelledError) as error:
        task = asyncio.current_task()
        if task is not None and task.cancelling():
            raise
        raise InvalidRequest(f"the lookup of a codec failed: {describe_error(error)}", hint="") from error


async def look_up(
    needed: LookupNeeded,
    *,
    topic: str,
    context: Context,
    count: int = 1,
    timeout_ms: int | None = None,
    on_retry: Callable[[LogClusterError], None] | None = None,
) -> None:
    """Like `look_up_once`, but retry errors that are retriable, by default indefinitely."""
    last: LogClusterError = RequestTimedOut(f"the lookup of a codec for topic {topic!r} timed out", hint="")
    attempts = 0
    try:
        async with time_limit(timeout_ms):
            while True:
                try:
                    return await look_up_once(needed, count=count)
                except LogClusterError as error:
                    if not error.retriable:
                        raise
                    last = error
                if on_retry is not None:
                    on_retry(last)
                if attempts % _ATTEMPTS_PER_WARNING == 0:
                    logger.warning("topic %r: the lookup of a codec failed, retrying: %s", topic, last.message)
                attempts += 1
                await context.clock.sleep_ms(_BACKOFF.delay_ms(attempts, context.generator))
    except TimeoutError:
        raise last from last.__cause__
