"""The transport of a client connection, and its flow control."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final, Protocol

from logcluster.broker.authentication.identity import Peer
from logcluster.model.limits import KIB
from logcluster.rpc.callers import host_of
from logcluster.rpc.lane.network import prepare_transport, transport_below_tls
from logcluster.rpc.writes import write_parts

NARROW_BYTES: Final = 8 * KIB


class Backlog(Protocol):
    """Output that waits behind a full transport. It calls `ClientSocket.fill`, and finally `end_backlog`."""

    @property
    def memory_bytes(self) -> int: ...
    @property
    def spooled_bytes(self) -> int: ...
    def append(self, data: memoryview) -> None: ...
    def wake(self) -> None: ...


class ClientSocket:
    """A protocol that batches its output extends this class.

    Attributes:
        is_paused: the transport's buffer is full.
        is_full: it is paused or has a backlog, so deliveries must wait.
        is_clogged: responses have piled up behind a full buffer, so input must wait too. Until then it is served,
            because a blocking client may not read before it has finished writing.
        is_narrow: memory is short, so the socket is full or clogged within `NARROW_BYTES`.
        on_large_write: called before and after it, because a burst over many sockets need not fill any of them.
        open_backlog: while it is set, output that the transport cannot send goes to a backlog.
        is_shut: the output has ended.
    """

    __slots__ = (
        "_below_tls", "_lingers", "_piled_bytes", "backlog", "is_clogged", "is_full", "is_narrow", "is_paused",
        "is_reading", "is_shut", "on_large_write", "open_backlog", "transport",
    )  # fmt: skip

    def __init__(self, transport: asyncio.Transport, write_buffer_bytes: int) -> None:
        prepare_transport(transport)
        transport.set_write_buffer_limits(high=write_buffer_bytes)
        self.transport = transport
        self.is_reading = True
        self.is_paused = self.is_full = self.is_clogged = self.is_narrow = self.is_shut = self._lingers = False
        self.backlog: Backlog | None = None
        self.open_backlog: Callable[[], Backlog] | None = None
        self.on_large_write: Callable[[], None] | None = None
        self._below_tls = transport_below_tls(transport)
        self._piled_bytes = 0

    def memory_bytes(self) -> int:
        """Return the size of the unsent output in memory."""
        size_bytes = 0 if self.backlog is None else self.backlog.memory_bytes
        try:
            if self._below_tls is not None:
                size_bytes += self._below_tls.get_write_buffer_size()
            return size_bytes + self.transport.get_write_buffer_size()
        except AttributeError:  # asyncio's TLS transport raises it once it is closed
            return size_bytes

    def unsent_bytes(self) -> int:
        return self.memory_bytes() + (0 if self.backlog is None else self.backlog.spooled_bytes)

    def transmit(self, parts: Sequence[bytes], size_bytes: int) -> None:
        """Write bytes after all earlier ones."""
        if self.transport.is_closing():
            return
        if notify := size_bytes >= NARROW_BYTES and self.on_large_write:
            notify()
        if self.backlog is not None:
            self.backlog.append(memoryview(b"".join(parts)))
        elif (open_backlog := self.open_backlog) is None:
            write_parts(self.transport, parts)
        elif (end := self.fill(data := memoryview(b"".join(parts)))) < len(data):
            self.backlog = open_backlog()
            self.backlog.append(data[end:])
        if notify:
            notify()

    def fill(self, data: memoryview) -> int:
        """Write until the transport is full, and return how many bytes it took."""
        end = 0
        while end < len(data) and not (self.is_paused or self.transport.is_closing()):
            self.transport.write(bytes(data[end : end + NARROW_BYTES]))  # a view would keep all of `data` alive
            end += NARROW_BYTES
        return min(end, len(data))

    def end_backlog(self) -> None:
        self.backlog = None
        if self.is_shut:
            self._end_output()

    def pile(self, size_bytes: int, clogged_bytes: int) -> None:
        """Count a response that is written although the buffer is full."""
        self._piled_bytes += size_bytes
        self.is_clogged = self._piled_bytes >= (NARROW_BYTES if self.is_narrow else clogged_bytes)

    def set_narrow(self, is_narrow: bool, write_buffer_bytes: int) -> None:
        if is_narrow != self.is_narrow and not self.transport.is_closing():
            self.is_narrow = is_narrow
            self.transport.set_write_buffer_limits(high=NARROW_BYTES // 4 if is_narrow else write_buffer_bytes)
            if self._below_tls is not None and not self._below_tls.is_closing():
                self._below_tls.set_write_buffer_limits(high=NARROW_BYTES // 4 if is_narrow else None)

    def set_writable(self) -> None:
        self.is_full, self.is_clogged, self._piled_bytes = False, False, 0

    def set_reading(self, is_reading: bool) -> None:
        """Pause or resume reading from the socket."""
        if is_reading != self.is_reading and not self.transport.is_closing():
            self.is_reading = is_reading
            if is_reading:
                self.transport.resume_reading()
                if self._below_tls is not None:
                    asyncio.get_running_loop().call_soon(self._follow_below_tls)  # after TLS has delivered its input
            else:
                self.transport.pause_reading()
                self._follow_below_tls()

    def _follow_below_tls(self) -> None:
        """A paused TLS layer would go on reading, and discard its input at the end of the stream."""
        if (below := self._below_tls) is not None and not below.is_closing():
            if self.is_reading:
                below.resume_reading()
            else:
                below.pause_reading()

    def shut(self, *, lingers: bool) -> None:
        """End the output.

        Args:
            lingers: leave the socket open until the client closes it. Closing a socket that has unread input resets
                the connection, and the client could miss the last response.
        """
        self.is_shut, self._lingers = True, lingers
        self.set_reading(True)
        if self.backlog is None:
            self._end_output()

    def _end_output(self) -> None:
        if self.transport.is_closing():
            return
        if self._lingers and self.transport.can_write_eof():
            with suppress(OSError):  # the client has reset the connection
                self.transport.write_eof()
                return
        self.transport.close()


def peer_of(transport: asyncio.BaseTransport, listener: str, *, is_external: bool) -> tuple[Peer, bytes | None]:
    """Return the other end of a connection, and its certificate in DER form if it has one."""
    tls, name = transport.get_extra_info("ssl_object"), transport.get_extra_info("peername")
    address = str(name[0]) if isinstance(name, tuple) and name else host_of(str(name))
    certificate = None if tls is None else tls.getpeercert(binary_form=True) or None
    return Peer(listener, address, is_encrypted=tls is not None, is_external=is_external), certificate
