"""Accepts the connections of one port, a few in each turn of the event loop.

asyncio's server is not used. It accepts as many in one turn as its backlog is long, and when descriptors have run out,
it logs a traceback and starts a timer for each of them.
"""

from __future__ import annotations

import asyncio
import errno
import socket
from collections.abc import Callable
from typing import Any, Final

from logcluster.rpc.accepted_sockets import ACCEPTED, SCARCE_BELOW, AcceptedSocket
from logcluster.runtime.event_log import get_logger

BACKLOG: Final = 16_384
"""Linux lowers it to `net.core.somaxconn`."""
ACCEPTS_PER_TURN: Final = 64
NO_FILES_PAUSE_S: Final = 1.0
NO_ROOM_PAUSE_S: Final = 0.01
_NOT_ON_THIS_MACHINE: Final = (errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL)

log = get_logger("rpc")


class Acceptor:
    """One listening port. Call `open` once. `close` does not affect connections that were accepted.

    Args:
        take: becomes the owner of each new socket, which does not block.
        descriptors_each: how many descriptors a connection needs. Without room for them, it waits in the backlog.
    """

    def __init__(
        self, take: Callable[[AcceptedSocket], None], *, per_turn: int = ACCEPTS_PER_TURN, descriptors_each: int = 1
    ) -> None:
        self.port = 0
        self._take = take
        self._per_turn = per_turn
        self._descriptors_each = descriptors_each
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

    def _pause(self, listening: socket.socket, pause_s: float) -> None:
        """The port stays readable, so trying again at once would be all that the loop does."""
        loop = asyncio.get_running_loop()
        loop.remove_reader(listening)
        loop.call_later(pause_s, self._resume, listening)

    def _accept(self, listening: socket.socket) -> None:
        if ACCEPTED.free_count < SCARCE_BELOW:
            ACCEPTED.displace_unknown()
        if ACCEPTED.free_count < self._descriptors_each:
            self._pause(listening, NO_ROOM_PAUSE_S)
            return
        for _ in range(self._per_turn):
            try:
                accepted, _peer = listening.accept()
            except BlockingIOError, InterruptedError, ConnectionAbortedError:
                return
            except OSError as error:
                log.warning("accept_failed", error=str(error))
                self._pause(listening, NO_FILES_PAUSE_S)
                return
            self._take(AcceptedSocket(accepted, port=self.port, descriptors=self._descriptors_each))
            if ACCEPTED.free_count < SCARCE_BELOW:  # refused and displaced ones are closed only some turns later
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
