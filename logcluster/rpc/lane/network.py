"""The interface that creates lane connections, and its TCP implementation. The simulator has another one.

A network connects a protocol object to a peer and listens for peers. The code above it uses asyncio transports and
cannot distinguish TCP from the simulator.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import os
import socket
import ssl
import weakref
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final, Protocol, TypeVar

from logcluster.model import limits
from logcluster.model.ids import Endpoint
from logcluster.rpc.accepted_sockets import AcceptedSocket
from logcluster.rpc.acceptor import Acceptor
from logcluster.rpc.lane import frames
from logcluster.rpc.lane.addresses import addresses_of, first_responsive
from logcluster.rpc.writes import is_uvloop_tcp
from logcluster.runtime.scope import TaskScope
from logcluster.runtime.turn_end import TurnEnd

WRITE_BUFFER_SIZE_BYTES: Final = 1024 * 1024
CONNECT_TIMEOUT_MS_DEFAULT: Final = 3_000
HANDSHAKE_TIMEOUT_S: Final = 5.0
SHUTDOWN_TIMEOUT_S: Final = 2.0
"""How long the end of a TLS connection waits for the peer's consent."""
HANDSHAKES_PER_TURN: Final = 8
"""Accepts with TLS, where each connection takes a millisecond or two."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LaneOptions:
    """The limits of one side's connections. Those that the peer needs are sent in the preface."""

    stream_credit_bytes: int = limits.STREAM_CREDIT_BYTES
    frame_size_bytes_max: int = limits.FRAME_SIZE_BYTES_MAX
    metadata_size_bytes_max: int = limits.METADATA_SIZE_BYTES_MAX
    calls_max: int = limits.CALLS_PER_CONNECTION_MAX
    connections_max: int = limits.CLIENT_CONNECTIONS_MAX
    """Clients that a server takes."""
    node_connections_max: int = limits.NODE_CONNECTIONS_MAX
    """Nodes of the cluster that a server takes beside them."""
    newcomers_max: int = limits.NEWCOMERS_MAX
    """Connections that may wait for their first call when a server is full."""
    is_node: bool = False
    """Whether this side is one, and has to say so when it connects."""
    client_id: str = ""
    """What this side calls itself when it connects; empty: it does not."""
    handshake_timeout_ms: int = 5_000
    keepalive_idle_ms: int = 10_000
    """A connection silent for so long is asked for a sign of life."""
    keepalive_timeout_ms: int = 5_000
    """A connection that stays silent for so long after that is dead."""
    life_interval_ms: int = 2_000
    """So often a server shows clients that wait for an answer that it is there."""
    turn_end: TurnEnd | None = None
    """When the connections of a node write what was said to their peers; None: each by itself."""

    def of_server(self, calls_max: int | None) -> LaneOptions:
        """The same options for all connections of a server, perhaps with another bound on open calls."""
        return replace(self, calls_max=calls_max or self.calls_max, turn_end=self.turn_end or TurnEnd())


class Listener(Protocol):
    """A bound port."""

    @property
    def port(self) -> int: ...

    def close(self) -> None:
        """Take no more connections; the existing ones go on."""
        ...


class LaneProtocol(asyncio.BufferedProtocol):
    """What a network attaches to a transport."""

    def greeting(self) -> asyncio.Future[None] | None:
        """A future that is done when the peer has responded or the connection has ended, if the protocol has one."""
        return None


ConnectionType = TypeVar("ConnectionType", bound=LaneProtocol)


class LaneNetwork(Protocol):
    """The interface for connections to and from peers."""

    async def listen(
        self, factory: Callable[[], LaneProtocol], host: str, port: int, *, ssl_context: ssl.SSLContext | None
    ) -> Listener:
        """Listen; port 0 takes any free one.

        Raises:
            OSError: the address cannot be bound.
        """
        ...

    async def connect(
        self, factory: Callable[[], ConnectionType], endpoint: Endpoint, *, ssl_context: ssl.SSLContext | None
    ) -> ConnectionType:
        """Connect and return the protocol object made by `factory`.

        Raises:
            OSError: refused (`ConnectionRefusedError`), unreachable, unknown host, failed TLS handshake.
            Cancellation: no connection is left behind.
        """
        ...


class SharedSpace:
    """The read buffer that all connections of an event loop use in turn.

    The loop reads from a socket and delivers the bytes in one step, so an idle connection needs no buffer of its own.
    """

    def __init__(self) -> None:
        self.frames = frames.ReadSpace()
        self._tls: bytearray | None = None

    def share_tls(self, protocol: Any) -> None:
        """Let asyncio's TLS layer read into the common buffer as well: of its own it has 256 KiB for each connection.

        There is no public way. Where it keeps its buffer elsewhere it stays as it is.
        """
        own = getattr(protocol, "_ssl_buffer", None)
        if not isinstance(own, bytearray) or not hasattr(protocol, "_ssl_buffer_view"):
            return
        if self._tls is None:
            self._tls = own
        elif len(own) == len(self._tls):
            protocol._ssl_buffer = self._tls
            protocol._ssl_buffer_view = memoryview(self._tls)


_spaces: Final[weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, SharedSpace]] = weakref.WeakKeyDictionary()


def shared_space(loop: asyncio.AbstractEventLoop) -> SharedSpace:
    """The space of a loop."""
    space = _spaces.get(loop)
    if space is None:
        space = _spaces[loop] = SharedSpace()
    return space


class Handshakes:
    """Attaches protocols to the accepted sockets of one port."""

    def __init__(self, factory: Callable[[], LaneProtocol]) -> None:
        self._factory = factory
        self._scope = TaskScope("handshakes")

    def begin(self, accepted: AcceptedSocket, ssl_context: ssl.SSLContext | None) -> None:
        """Take over a socket."""
        task = self._scope.spawn(self._attach(accepted, ssl_context), name="attach")
        if ssl_context is not None:
            accepted.mark_unknown()
            task.add_done_callback(lambda _: accepted.mark_known())

    async def _attach(self, accepted: socket.socket, ssl_context: ssl.SSLContext | None) -> None:
        with contextlib.suppress(OSError):  # no agreement on TLS, or the peer has left; the loop has closed the socket
            await asyncio.get_running_loop().connect_accepted_socket(
                self._factory,
                accepted,
                ssl=ssl_context,
                # Without a context asyncio refuses them; its own are a minute, and half of one.
                ssl_handshake_timeout=HANDSHAKE_TIMEOUT_S if ssl_context else None,
                ssl_shutdown_timeout=SHUTDOWN_TIMEOUT_S if ssl_context else None,
            )


class TcpNetwork:
    """Real sockets of the running loop."""

    async def listen(
        self, factory: Callable[[], LaneProtocol], host: str, port: int, *, ssl_context: ssl.SSLContext | None
    ) -> Listener:
        take = partial(Handshakes(factory).begin, ssl_context=ssl_context)
        acceptor = Acceptor(take) if ssl_context is None else Acceptor(take, per_turn=HANDSHAKES_PER_TURN)
        await acceptor.open(host, port)
        return acceptor

    async def connect(
        self, factory: Callable[[], ConnectionType], endpoint: Endpoint, *, ssl_context: ssl.SSLContext | None
    ) -> ConnectionType:
        async def open_at(address: str) -> tuple[asyncio.Transport, ConnectionType]:
            return await asyncio.get_running_loop().create_connection(
                factory,
                address,
                endpoint.port,
                ssl=ssl_context,
                server_hostname=endpoint.host if ssl_context else None,
                ssl_handshake_timeout=HANDSHAKE_TIMEOUT_S if ssl_context else None,
                ssl_shutdown_timeout=SHUTDOWN_TIMEOUT_S if ssl_context else None,
            )

        async def hear_from(address: str) -> tuple[asyncio.Transport, ConnectionType]:
            transport, protocol = await open_at(address)
            try:
                if (greeting := protocol.greeting()) is not None:
                    await asyncio.wait([greeting])  # the caller examines its result
            except asyncio.CancelledError:
                transport.abort()
                raise
            return transport, protocol

        addresses = await addresses_of(endpoint.host, endpoint.port)
        if len(addresses) == 1:
            return (await open_at(addresses[0]))[1]
        return (await first_responsive(addresses, hear_from, lambda opened: opened[0].abort()))[1]


def disown_transport(transport: asyncio.BaseTransport) -> None:
    """In a forked child: let go of the parent's connection, without a byte on it and without its event loop.

    The child's copy of the socket is replaced by one that has ended. Were it closed, its number would be free for
    another file, which `transport` would close one day. Were it kept, the connection would outlive the parent.
    """
    sock = transport.get_extra_info("socket")
    if sock is None or sock.fileno() < 0:
        return
    ended, other = socket.socketpair()
    other.close()
    os.dup2(ended.fileno(), sock.fileno(), inheritable=False)
    ended.close()


def abort_later(transport: asyncio.WriteTransport, delay_s: float) -> None:
    """Cut a closing connection whose peer does not take the rest in time."""

    def abort() -> None:
        with contextlib.suppress(AttributeError):  # asyncio raises it if the transport has drained and closed meanwhile
            transport.abort()

    asyncio.get_running_loop().call_later(delay_s, abort)


def transport_below_tls(transport: asyncio.Transport) -> asyncio.Transport | None:
    """Return the TCP transport of a TLS transport, whose `get_write_buffer_size` leaves out what waits there.

    Neither event loop has a public way, and uvloop keeps it in a C field.
    """
    if (protocol := transport.get_extra_info("uvloop.sslproto")) is None:
        return getattr(getattr(transport, "_ssl_protocol", None), "_transport", None)
    return next((one for one in gc.get_referents(protocol) if is_uvloop_tcp(one)), None)


def prepare_transport(transport: asyncio.Transport) -> None:
    """Set what the lane wants of a fresh transport: no Nagle delay, a write buffer that fits large frames, no other."""
    sock = transport.get_extra_info("socket")
    if sock is not None and getattr(sock, "family", None) in {socket.AF_INET, socket.AF_INET6}:
        with contextlib.suppress(OSError):
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    transport.set_write_buffer_limits(high=WRITE_BUFFER_SIZE_BYTES)
    shared_space(asyncio.get_running_loop()).share_tls(getattr(transport, "_ssl_protocol", None))
