"""Accepts the connections of one port, a few in each turn of the event loop.

asyncio's server is not used. It accepts as many in one turn as its backlog is long, and when descriptors have run out,
it logs a traceback and starts a timer for each of them.
"""

from __future__ import annotations

import asyncio
import errno
import os
import socket
from collections.abc import Callable
from typing import Any, Final

from logcluster.runtime.event_log import get_logger

BACKLOG: Final = 16_384
"""Linux lowers it to `net.core.somaxconn`."""
ACCEPTS_PER_TURN: Final = 64
NO_FILES_PAUSE_S: Final = 1.0
UNKNOWN_WHEN_SCARCE_MAX: Final = 16
"""While descriptors are scarce, a port keeps this many connections that no limit counts yet, and closes the oldest."""
_SCARCE_DIVISOR: Final = 16
_NOT_ON_THIS_MACHINE: Final = (errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL)

log = get_logger("rpc")


def is_scarce(accepted: socket.socket) -> bool:
    """Whether the process is about to run out of descriptors. A new one has the lowest free number."""
    limit = os.sysconf("SC_OPEN_MAX")
    return 0 < limit - limit // _SCARCE_DIVISOR <= accepted.fileno()


class Acceptor:
    """One listening port. Call `open` once. `close` does not affect connections that were accepted.

    Args:
        take: becomes the owner of each new socket, which does not block.
    """

    def __init__(self, take: Callable[[socket.socket], None], *, per_turn: int = ACCEPTS_PER_TURN) -> None:
        self.port = 0
        self._take = take
        self._per_turn = per_turn
        self._sockets: list[socket.socket] = []

    async def open(self, host: str, port: int) -> int:
        """Listen on those addresses of `host` that this machine has; returns the port bound.

        Raises:
            OSError: the address cannot be bound.
        """
        loop = asyncio.get_running_loop()
        found = await loop.getaddrinfo(host or None, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
        addresses = list(dict.fromkeys((family, address) for family, _, _, _, address in found))
        for number, (family, address) in enumerate(addresses, 1):
            try:
                self._sockets.append(_listening(family, (address[0], port, *address[2:])))
            except OSError as error:
                if error.errno in _NOT_ON_THIS_MACHINE and (self._sockets or number < len(addresses)):
                    continue
                self.close()
                raise
            port = self._sockets[0].getsockname()[1]  # a free port of the first address is that of the others, too
        for listening in self._sockets:
            self._resume(listening)
        self.port = port
        return port

    def close(self) -> None:
        """Take no more connections. Idempotent."""
        for listening in self._sockets:
            asyncio.get_running_loop().remove_reader(listening)
            listening.close()
        self._sockets.clear()

    def _resume(self, listening: socket.socket) -> None:
        if listening in self._sockets:
            asyncio.get_running_loop().add_reader(listening, self._accept, listening)

    def _accept(self, listening: socket.socket) -> None:
        for _ in range(self._per_turn):
            try:
                accepted, _peer = listening.accept()
            except BlockingIOError, InterruptedError, ConnectionAbortedError:
                return
            except OSError as error:
                # The port stays readable, so trying again at once would be all that the loop does.
                log.warning("accept_failed", error=str(error))
                loop = asyncio.get_running_loop()
                loop.remove_reader(listening)
                loop.call_later(NO_FILES_PAUSE_S, self._resume, listening)
                return
            accepted.setblocking(False)
            is_last = is_scarce(accepted)  # those that a full port refuses are closed only some turns later
            self._take(accepted)
            if is_last:
                return


def _listening(family: int, address: tuple[Any, ...]) -> socket.socket:
    listening = socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP)  # asyncio then turns off Nagle's delay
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
