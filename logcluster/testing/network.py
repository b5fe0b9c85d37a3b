"""The loopback ports and connections of a broker that runs in a test's process, which can all be cut at once."""

from __future__ import annotations

import asyncio
import errno
import socket
import ssl
import weakref
from collections.abc import Callable
from contextlib import suppress
from random import Random
from typing import Any, Final

from logcluster.model.errors import InvalidRequest
from logcluster.model.ids import Endpoint
from logcluster.rpc.lane.network import ConnectionType, LaneProtocol, Listener
from logcluster.runtime.clock import SystemClock
from logcluster.runtime.scope import TaskScope
from logcluster.testing.devcluster.layout import FREE_PORT_FIRST, FREE_PORT_LAST, PORT_STEP, NodePorts
from logcluster.testing.devcluster.port_claims import open_claim

HOST: Final = "127.0.0.1"
_ATTEMPTS_MAX: Final = 1_000


class ReservedPorts:
    """The ports of one broker. Those that it does not listen on stay bound, and refuse connections.

    Otherwise a cluster of a parallel test could take the port of a killed broker, and get this test's clients.

    Raises:
        InvalidRequest: no free ports were found.
    """

    def __init__(self, randomness: Random) -> None:
        self._sockets: dict[int, socket.socket] = {}
        for _ in range(_ATTEMPTS_MAX):
            first = randomness.randrange(FREE_PORT_FIRST, FREE_PORT_LAST, PORT_STEP)
            if (claim := open_claim(HOST, first)) is None:
                continue  # chosen for a broker process that has not bound it yet
            self._claim = claim
            self.ports = NodePorts(grpc=first, lane=first + 1, http=first + 2)
            try:
                self.reserve(is_first=True)
            except OSError as error:
                self.close()
                if error.errno != errno.EADDRINUSE:
                    raise
            else:
                return
        raise InvalidRequest(f"cannot find free ports for a broker between {FREE_PORT_FIRST} and {FREE_PORT_LAST}")

    def reserve(self, *, is_first: bool = False) -> None:
        """Bind every port that is not bound.

        Args:
            is_first: bind without SO_REUSEADDR, with which Linux would share another cluster's reservation.
        """
        for port in (*self.ports, self.ports.kafka, self.ports.amqp, self.ports.mqtt, self.ports.sqs):
            if port not in self._sockets:
                held = self._sockets[port] = socket.socket()
                held.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, not is_first)
                held.bind((HOST, port))
                held.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, True)

    def take(self, port: int) -> socket.socket:
        """Hand over the socket of a port, until the next `reserve`."""
        return self._sockets.pop(port)

    def close(self) -> None:
        """Give up the ports."""
        self._claim.close()
        while self._sockets:
            self._sockets.popitem()[1].close()


class _Listener:
    """Accepts connections. `asyncio.Server` would leak those that it has just accepted when it is closed."""

    def __init__(self, listening: socket.socket, on_accepted: Callable[[socket.socket], None]) -> None:
        self.port: int = listening.getsockname()[1]
        self._socket, self._on_accepted = listening, on_accepted
        listening.setblocking(False)
        listening.listen(1024)
        asyncio.get_running_loop().add_reader(listening, self._accept)

    def _accept(self) -> None:
        with suppress(BlockingIOError, ConnectionAbortedError):
            self._on_accepted(self._socket.accept()[0])

    def close(self) -> None:
        if self._socket.fileno() >= 0:
            asyncio.get_running_loop().remove_reader(self._socket)
            _shut_down(self._socket)
            self._socket.close()


class BrokerNetwork:
    """Implements `LaneNetwork` for one run of a broker. Call `close` at the end."""

    def __init__(self, ports: ReservedPorts) -> None:
        self._ports = ports
        self._listeners: list[_Listener] = []
        self._transports: weakref.WeakSet[asyncio.Transport] = weakref.WeakSet()
        self._accepting = TaskScope("accept")
        self._is_cut = False

    async def listen(
        self, factory: Callable[[], LaneProtocol], host: str, port: int, *, ssl_context: ssl.SSLContext | None
    ) -> Listener:
        """Listen on a reserved port."""

        async def serve(connection: socket.socket) -> None:
            transport, _ = await asyncio.get_running_loop().connect_accepted_socket(
                factory, connection, ssl=ssl_context
            )
            self._track(transport)

        def on_accepted(connection: socket.socket) -> None:
            self._accepting.spawn(serve(connection), name="connection")

        self._listeners.append(_Listener(self._ports.take(port), on_accepted))
        return self._listeners[-1]

    async def connect(
        self, factory: Callable[[], ConnectionType], endpoint: Endpoint, *, ssl_context: ssl.SSLContext | None
    ) -> ConnectionType:
        """Connect to another broker, unless the network is cut."""
        if self._is_cut:
            raise ConnectionRefusedError("the broker was killed")
        transport, protocol = await asyncio.get_running_loop().create_connection(
            factory, endpoint.host, endpoint.port, ssl=ssl_context
        )
        self._track(transport)
        return protocol

    def _track(self, transport: asyncio.Transport) -> None:
        self._transports.add(transport)
        if self._is_cut:
            _abort(transport)

    def cut(self) -> None:
        """End all connections without another byte, as the death of a process does."""
        self._is_cut = True
        for listener in self._listeners:
            listener.close()
        for transport in list(self._transports):
            _abort(transport)

    async def close(self) -> None:
        """Cut the network, and wait until its sockets are closed."""
        self.cut()
        clock = SystemClock()
        while self._accepting.task_count:
            await clock.sleep_ms(0)
        await clock.sleep_ms(0)  # an aborted transport closes its socket in the next turn


def _abort(transport: asyncio.Transport) -> None:
    connection = transport.get_extra_info("socket")
    if connection is not None and connection.fileno() >= 0:
        _shut_down(connection)
        transport.abort()


def _shut_down(connection: Any) -> None:
    """Closing is not enough: a process that the test has forked holds a copy of each socket."""
    with suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)
