"""Relays the connections of the gRPC port to a server on loopback, to add what gRPC itself cannot do.

gRPC cannot serve TLS and plaintext on one port, and it has one message size limit for all callers. The forwarder
listens instead, selects the inner port by the first byte, and counts the bytes of unauthenticated connections. gRPC
still terminates TLS. The cost is one pass through the event loop for every byte.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any, Final, Protocol, SupportsIndex, cast

from logcluster.model.limits import RELAYED_DESCRIPTORS, UNAUTHENTICATED_REQUEST_BYTES_MAX
from logcluster.rpc.first_bytes import FirstBytes
from logcluster.rpc.grpc_backlog import GrpcBacklog
from logcluster.rpc.lane.network import abort_later
from logcluster.rpc.mixed_network import PlainCallers, address_of
from logcluster.rpc.request_budget import RequestBudget
from logcluster.runtime.clock import Clock
from logcluster.runtime.scope import TaskScope

LOOPBACK: Final = "127.0.0.1"
PART_SIZE_BYTES: Final = 256 * 1024
CLOSE_TIMEOUT_S: Final = 5.0
"""For what is still to be sent; a peer that takes nothing must not keep the socket open for ever."""
CALL_OVERHEAD_BYTES: Final = 1_024
"""For the frames and the metadata of a request."""
IDENTIFY_PAUSE_MS: Final = 20
"""Time for the server to see and identify the calls of a connection that has used up its allowance."""


class Link:
    """One relayed connection. Until one of its calls authenticates, it may send only a limited amount while calls are
    open.

    Attributes:
        unauthenticated_calls: the timers that abort these calls when the allowance is exhausted.
    """

    def __init__(
        self,
        address: str,
        transport: asyncio.WriteTransport,
        budget: RequestBudget,
        backlog: GrpcBacklog,
        *,
        is_external: bool = False,
    ) -> None:
        self.address = address
        self.is_external = is_external
        self.is_authenticated = False
        self.sent_bytes = 0
        self.unauthenticated_calls: dict[asyncio.Timeout, None] = {}
        self._transport = transport
        self._budget, self._backlog = budget, backlog
        self._call_count = 0
        self._size_bytes = 0

    def call_began(self) -> None:
        """The server holds what arrives from now on."""
        self._call_count += 1

    def call_ended(self) -> None:
        """The server drops the data of a call with the call."""
        self._call_count -= 1
        if not self._call_count:
            self._backlog.when_empty(self._renew)

    def answered(self, request_bytes: int) -> None:
        """Stop counting a request at once. `_renew` may never find a pause between the calls of a busy server."""
        self.hold(max(0, self._size_bytes - request_bytes - CALL_OVERHEAD_BYTES))

    def _renew(self) -> None:
        """The server holds nothing of a connection that has no call, neither an open nor a pending one."""
        if not self._call_count:
            self.hold(0)

    def closed(self) -> None:
        self._backlog.forget(self._renew)
        self.hold(0)

    def authenticated(self) -> None:
        """Stop counting."""
        self.is_authenticated = True
        self.hold(0)

    def hold(self, size_bytes: int) -> None:
        """Set what the server may hold of this connection."""
        self._size_bytes = size_bytes
        self._budget.unauthenticated.hold(self.evict, size_bytes)

    async def admit(self, size_bytes: int, clock: Clock) -> None:
        """Wait until so many more bytes may be passed on."""
        while not self.is_authenticated and self._size_bytes + size_bytes > UNAUTHENTICATED_REQUEST_BYTES_MAX:
            await clock.sleep_ms(IDENTIFY_PAUSE_MS)
            if not self._call_count:
                self._backlog.when_empty(self._renew)
            elif not self.is_authenticated and self._size_bytes + size_bytes > UNAUTHENTICATED_REQUEST_BYTES_MAX:
                for timer in self.unauthenticated_calls:
                    if not timer.expired():
                        timer.reschedule(0)
        if not self.is_authenticated:
            self.hold(self._size_bytes + size_bytes)

    def evict(self) -> None:
        self._budget.evictions_total += 1
        self._transport.abort()


class _Reader(asyncio.StreamReader):
    """A reader that its task can bypass while it waits, which saves three copies and a turn of the event loop.

    Attributes:
        bypass: is offered each part first, until it returns False.
    """

    bypass: Callable[[bytes], bool] | None = None

    def feed_data(self, data: Iterable[SupportsIndex]) -> None:
        if self.bypass is None or not self.bypass(cast(bytes, data)):
            self.bypass = None
            super().feed_data(data)


async def _connect(**target: Any) -> tuple[_Reader, asyncio.StreamWriter]:
    """Like `asyncio.open_connection`."""
    loop, reader = asyncio.get_running_loop(), _Reader(limit=PART_SIZE_BYTES)
    transport, protocol = await loop.create_connection(lambda: asyncio.StreamReaderProtocol(reader), **target)
    return reader, asyncio.StreamWriter(transport, protocol, reader, loop)


class LinkSlots(Protocol):
    """Limits the connections. `remove` follows every `admit`."""

    def admit(self, link: Link) -> bool: ...
    def remove(self, link: Link) -> None: ...


class GrpcForwarder:
    """The relay in front of one gRPC server. Call `open` once.

    Args:
        plain_port, tls_port: the server's loopback ports; equal if it serves only one kind.
        links: receives the open connections, keyed by the source port that the server sees.
        plain_callers: notified of connections without TLS.
        is_external: whether this is the external port.
    """

    def __init__(
        self,
        *,
        plain_port: int,
        tls_port: int,
        links: dict[int, Link],
        slots: LinkSlots,
        budget: RequestBudget,
        backlog: GrpcBacklog,
        clock: Clock,
        plain_callers: PlainCallers | None = None,
        is_external: bool = False,
    ) -> None:
        self._is_external = is_external
        self._ports = {False: plain_port, True: tls_port}
        self._plain_callers = plain_callers
        self._links, self._slots = links, slots
        self._budget, self._backlog = budget, backlog
        self._clock = clock
        self._first_bytes = FirstBytes(self._forward, descriptors_each=RELAYED_DESCRIPTORS)
        self._scope = TaskScope("grpc-forwarder")
        self._port = 0

    async def open(self, host: str, port: int) -> int:
        """Listen; returns the port bound.

        Raises:
            OSError: the address cannot be bound.
        """
        self._port = await self._first_bytes.open(host, port)
        return self._port

    def close(self) -> None:
        """Take no more connections; the existing ones go on."""
        self._first_bytes.close()

    async def end(self) -> None:
        """End the existing connections, too. Cancellation: call it again."""
        self.close()
        await self._scope.close()

    def origin_of(self, port: int) -> str | None:
        """The address from which somebody came whom the server sees at this port of this machine."""
        link = self._links.get(port)
        return None if link is None else link.address

    def is_internal(self, port: int) -> bool:
        """Whether the connection that the server sees at this port is known to have come through the internal port."""
        link = self._links.get(port)
        return link is not None and not link.is_external

    async def _forward(self, accepted: socket.socket, is_tls: bool) -> None:
        address = address_of(accepted)
        if not is_tls and self._plain_callers is not None:
            self._plain_callers.came(address, self._port)
        with suppress(OSError):
            accepted.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        with suppress(OSError):
            outer_reader, outer = await _connect(sock=accepted)
            inner: asyncio.StreamWriter | None = None
            link = Link(address, outer.transport, self._budget, self._backlog, is_external=self._is_external)
            try:
                if not self._slots.admit(link):
                    return
                inner_reader, inner = await _connect(host=LOOPBACK, port=self._ports[is_tls])
                await self._join(link, (outer_reader, outer), (inner_reader, inner))
            finally:
                self._slots.remove(link)
                for writer in filter(None, (outer, inner)):
                    writer.close()
                    abort_later(writer.transport, CLOSE_TIMEOUT_S)

    async def _join(
        self,
        link: Link,
        outer: tuple[_Reader, asyncio.StreamWriter],
        inner: tuple[_Reader, asyncio.StreamWriter],
    ) -> None:
        """Pass bytes on in both directions until one side ends."""
        port = inner[1].get_extra_info("sockname")[1]
        self._links[port] = link
        try:
            ways = [
                self._scope.spawn(self._pass_on(outer[0], inner[1], link, is_output=False), name="in"),
                self._scope.spawn(self._pass_on(inner[0], outer[1], link, is_output=True), name="out"),
            ]
            try:
                await asyncio.wait(ways, return_when=asyncio.FIRST_COMPLETED)
            finally:
                for way in ways:
                    way.cancel()
        finally:
            del self._links[port]
            link.closed()

    async def _pass_on(self, reader: _Reader, writer: asyncio.StreamWriter, link: Link, *, is_output: bool) -> None:
        def write(part: bytes) -> None:
            if is_output:
                link.sent_bytes += len(part)
            writer.write(part)

        def write_at_once(part: bytes) -> bool:
            is_ready = not (writer.is_closing() or writer.transport.get_write_buffer_size())
            if is_written := is_ready and (is_output or link.is_authenticated):
                write(part)
            return is_written

        with suppress(OSError):
            while True:
                reader.bypass = write_at_once
                part = await reader.read(PART_SIZE_BYTES)
                reader.bypass = None
                if part and not (is_output or link.is_authenticated):
                    await link.admit(len(part), self._clock)
                if not part or writer.is_closing():  # uvloop raises RuntimeError for a write to a closed transport
                    return
                write(part)
                await writer.drain()
