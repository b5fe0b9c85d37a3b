"""Calls that wait for records. On a slow link, their responses can take minutes to arrive."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from logcluster.client.connections import SILENCE_MS, Response, call, call_patiently
from logcluster.client.context import Context

TRANSFER_MS_MAX: Final = 300_000
REFRESH_INTERVAL_S: Final = 1


async def long_poll(
    context: Context,
    broker_id: int,
    method: Callable[..., Awaitable[Response]],
    request: object,
    *,
    wait_ms: int,
    grace_ms: int,
    is_leader: bool = True,
) -> Response:
    """Call a method that responds within `wait_ms`. The caller cancels it if the metadata names another leader.

    gRPC does not show whether a response is arriving, and a retry would queue behind it. An overdue call to a leader
    therefore continues while the metadata is refreshed. Keepalive ends it if the connection is dead.
    """
    due_ms = wait_ms + grace_ms
    if context.connections.transport == "lane" or not is_leader:
        return await call_patiently(method, request, timeout_ms=due_ms, silence_ms_max=SILENCE_MS + grace_ms)
    timer: asyncio.TimerHandle

    def look_for_leader() -> None:
        nonlocal timer
        context.connections.note_failure(broker_id)
        context.metadata.request_refresh()
        timer = loop.call_later(REFRESH_INTERVAL_S, look_for_leader)

    loop = asyncio.get_running_loop()
    timer = loop.call_later(due_ms / 1000, look_for_leader)
    try:
        return await call(method, request, timeout_ms=due_ms + TRANSFER_MS_MAX)
    finally:
        timer.cancel()
