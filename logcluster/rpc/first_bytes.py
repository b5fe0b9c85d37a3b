"""Accepts connections and peeks at their first byte, which distinguishes TLS from all other protocols used here.

The byte is not consumed, so the receiver gets the connection unchanged.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Coroutine
from typing import Any, Final

from logcluster.runtime.event_log import get_logger
from logcluster.runtime.scope import TaskScope

TLS_HANDSHAKE: Final = b"\x16"
"""The first byte of whoever speaks TLS."""
BACKLOG: Final = 1_024
ACCEPTED_PER_TURN: Final = 64
SILENT_MAX: Final = 512
"""Connections that have sent nothing yet; for one more, the one that has waited longest goes."""
FIRST_BYTE_TIMEOUT_S: Final = 5.0
NO_FILES_PAUSE_S: Final = 1.0

log = get_logger("rpc")

Taker = Callable[[socket.socket, bool], Coroutine[Any, Any, None]]
"""Gets a connection that has begun to speak, and whether with TLS; from then on it is the taker's, with its errors."""


class FirstBytes:
    """One listening port. Call `open` once. `close` does not affect connections that were already handed over."""

    def __init__(self, take: Taker) -> None:
        self._take = take
        self._scope = TaskScope("first-bytes")
        self._sockets: list[socket.socket] = []
        self._silent: dict[socket.socket, asyncio.TimerHandle] = {}

    async def open(self, host: str, port: int) -> int:
        """Listen; returns the port bound.

        Raises:
            OSError: the address cannot be bound.
        """
        loop = asyncio.get_running_loop()
        found = await loop.getaddrinfo(host or None, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
        try:
            for family, _, _, _, address in dict.fromkeys(found):
                # A free port that was found for the first address is that of the others, too.
                self._sockets.append(_listening(family, (address[0], port, *address[2:])))
                port = port or self._sockets[0].getsockname()[1]
        except OSError:
            self.close()
            raise
        for listening in self._sockets:
            loop.add_reader(listening, self._accept, listening)
        return port

    def close(self) -> None:
        """Take no more connections, and close those that have said nothing. Idempotent."""
        loop = asyncio.get_running_loop()
        for listening in self._sockets:
            loop.remove_reader(listening)
            listening.close()
        self._sockets.clear()
        for silent in list(self._silent):
            self._drop(silent)

    def _accept(self, listening: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        for _ in range(ACCEPTED_PER_TURN):
            try:
                accepted, _peer = listening.accept()
            except BlockingIOError, InterruptedError, ConnectionAbortedError:
                return
            except OSError as error:
                # No file is free for it. The port stays readable, so looking again at once would be all that is done.
                log.warning("accept_failed", error=str(error))
                loop.remove_reader(listening)
                loop.call_later(NO_FILES_PAUSE_S, self._accept_again, listening)
                return
            accepted.setblocking(False)
            if len(self._silent) >= SILENT_MAX:
                self._drop(next(iter(self._silent)))
            self._silent[accepted] = loop.call_later(FIRST_BYTE_TIMEOUT_S, self._drop, accepted)
            loop.add_reader(accepted, self._look, accepted)

    def _accept_again(self, listening: socket.socket) -> None:
        if listening in self._sockets:
            asyncio.get_running_loop().add_reader(listening, self._accept, listening)

    def _look(self, accepted: socket.socket) -> None:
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

    def _drop(self, accepted: socket.socket) -> None:
        self._forget(accepted)
        accepted.close()

    def _forget(self, accepted: socket.socket) -> None:
        asyncio.get_running_loop().remove_reader(accepted)
        self._silent.pop(accepted).cancel()


def _listening(family: int, address: tuple[Any, ...]) -> socket.socket:
    listening = socket.socket(family, socket.SOCK_STREAM)
    try:
        listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6:
            listening.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        listening.bind(address)
        listening.listen(BACKLOG)
        listening.setblocking(False)
    except OSError:
        listening.close()
        raise
    return listening
