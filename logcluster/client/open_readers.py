"""Closes the queues and group consumers of a client that is closed with a deadline."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial
from typing import Final, Protocol

from logcluster.client.records import RecordsLost
from logcluster.model.errors import LogClusterError, RequestTimedOut
from logcluster.runtime.fan_out import fan_out
from logcluster.runtime.time_limit import time_limit

LEAVE_MS: Final = 2_000
"""Last commits and settlements have this long even after the deadline, which slow handlers may have used up."""


class Handlers(Protocol):
    """A running call of `process`."""

    cancelled_count: int

    def is_asked_by_handler(self) -> bool: ...


class Reader(Protocol):
    """An open queue or group consumer."""

    @property
    def _group(self) -> str: ...

    @property
    def _processing(self) -> Handlers | None: ...

    def stop(self) -> None: ...

    async def close(self, *, timeout_ms: int | None = None) -> None: ...


async def close_readers(readers: Iterable[Reader], timeout_ms: int) -> list[LogClusterError]:
    """Close them at the same time, and return what is unfinished. The one whose handler calls this is only stopped."""
    awaited = []
    for reader in readers:
        reader.stop()
        if reader._processing is None or not reader._processing.is_asked_by_handler():
            awaited.append(reader)
    unfinished: list[LogClusterError] = []
    await fan_out(partial(_close, timeout_ms, unfinished), awaited, limit=len(awaited))
    return unfinished


async def _close(timeout_ms: int, unfinished: list[LogClusterError], reader: Reader) -> None:
    processing = reader._processing
    try:
        async with time_limit(timeout_ms + LEAVE_MS):
            await reader.close(timeout_ms=timeout_ms)
    except TimeoutError, RequestTimedOut:
        unfinished.append(RequestTimedOut(f"group {reader._group}: the last acknowledgements are not confirmed"))
    except LogClusterError as error:
        unfinished.append(error)
    if processing is not None and (count := processing.cancelled_count):
        handlers = "1 handler was" if count == 1 else f"{count} handlers were"
        unfinished.append(RequestTimedOut(f"group {reader._group}: {handlers} cancelled at the deadline"))


def raise_unfinished(unfinished: Sequence[LogClusterError]) -> None:
    """Raise one error for all. Lost records matter most, so their error is kept as it is."""
    lost = next((error for error in unfinished if isinstance(error, RecordsLost)), None)
    others = "; ".join(error.message for error in unfinished if error is not lost)
    if lost is not None:
        if others:
            lost.add_note(others)
        raise lost
    if others:
        raise RequestTimedOut(others, hint="the unfinished records will be delivered again") from unfinished[0]
