"""Notices when gRPC's queue of pending calls is empty, which gRPC does not report.

The server takes a pending call every few turns of the event loop. If it takes none for many turns, none waits.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Final

import grpc

QUIET_CHECKS: Final = 4
CHECK_INTERVAL_S: Final = 0.001


class GrpcBacklog(grpc.aio.ServerInterceptor):
    """It has a timer only while somebody waits."""

    def __init__(self) -> None:
        self._is_checking = False
        self._quiet_checks = 0
        self._callbacks: dict[Callable[[], None], None] = {}

    async def intercept_service(self, continuation: Any, handler_call_details: Any) -> Any:
        """Unlike our own interceptors, this also sees the calls of unknown methods."""
        self._quiet_checks = 0
        return await continuation(handler_call_details)

    def when_empty(self, callback: Callable[[], None]) -> None:
        """Call back once, however often this is called until then."""
        if not self._is_checking:
            self._is_checking = True
            self._quiet_checks = 0
            self._check_later()
        self._callbacks[callback] = None

    def forget(self, callback: Callable[[], None]) -> None:
        self._callbacks.pop(callback, None)

    def _check_later(self) -> None:
        loop = asyncio.get_running_loop()
        loop.call_later(CHECK_INTERVAL_S, loop.call_soon, self._check)  # two turns, however long they take

    def _check(self) -> None:
        self._quiet_checks += 1
        if self._quiet_checks < QUIET_CHECKS:
            self._check_later()
            return
        callbacks, self._callbacks, self._is_checking = self._callbacks, {}, False
        for callback in callbacks:
            callback()
