"""Accepts connections and peeks at their first byte, which distinguishes TLS from all other protocols used here.

The byte is not consumed, so the receiver gets the connection unchanged.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Coroutine
from typing import Any, Final

from logcluster.rpc.accepted_sockets import AcceptedSocket
from logcluster.rpc.acceptor import Acceptor
from logcluster.runtime.scope import TaskScope

TLS_HANDSHAKE: Final = b"\x16"
"""The first byte of whoever speaks TLS."""
SILENT_MAX: Final = 512
"""Connections that have sent nothing yet; for one more, the one that has waited longest goes."""
FIRST_BYTE_TIMEOUT_S: Final = 5.0

Taker = Callable[[AcceptedSocket, bool], Coroutine[Any, Any, None]]
"""Gets a connection that has begun to speak, and whether with TLS; from then on it is the taker's, with its errors."""


class FirstBytes:
    """One listening port. Call `open` once. `close` does not affect connections that were already handed over."""

    def __init__(self, take: Taker, *, descriptors_each: int = 1) -> None:
        self._take = take
        self._scope = TaskScope("first-bytes")
        self._acceptor = Acceptor(self._wait, descriptors_each=descriptors_each)
        self._silent: dict[AcceptedSocket, asyncio.TimerHandle] = {}

    async def open(self, host: str, port: int) -> int:
        """Listen; returns the port bound.

        Raises:
            OSError: the address cannot be bound.
        """
        return await self._acceptor.open(host, port)

    def close(self) -> None:
        """Take no more connections, and close those that have said nothing. Idempotent."""
        self._acceptor.close()
        for silent in list(self._silent):
            self._drop(silent)

    def _wait(self, accepted: AcceptedSocket) -> None:
        loop = asyncio.get_running_loop()
        if len(self._silent) >= SILENT_MAX:
            self._drop(next(iter(self._silent)))
        self._silent[accepted] = loop.call_later(FIRST_BYTE_TIMEOUT_S, self._drop, accepted)
        accepted.mark_unknown()
        loop.add_reader(accepted, self._look, accepted)

    def _look(self, accepted: AcceptedSocket) -> None:
        try:
            first = accepted.recv(1, socket.MSG_PEEK)
        except BlockingIOError, InterruptedError:
            return
        except OSError:
            first = b""
        if not first:
            self._drop(accepted)
            return
        self._forget(accepted)
        self._scope.spawn(self._take(accepted, first == TLS_HANDSHAKE), name="take")

    def _drop(self, accepted: AcceptedSocket) -> None:
        self._forget(accepted)
        accepted.close()

    def _forget(self, accepted: AcceptedSocket) -> None:
        asyncio.get_running_loop().remove_reader(accepted)
        self._silent.pop(accepted).cancel()
        accepted.mark_known()
