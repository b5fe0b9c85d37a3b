"""The transport of a client connection, and its flow control."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final

from logcluster.broker.authentication.identity import Peer
from logcluster.model.limits import KIB
from logcluster.rpc.callers import host_of
from logcluster.rpc.lane.network import prepare_transport

NARROW_BYTES: Final = 8 * KIB


class ClientSocket:
    """A protocol that batches its output extends this class.

    Attributes:
        is_full: the transport's buffer is full, so deliveries must wait.
        is_clogged: responses have piled up behind a full buffer, so input must wait too. Until then it is served,
            because a blocking client may not read before it has finished writing.
        is_narrow: memory is short, so the socket is full or clogged after `NARROW_BYTES`.
        is_shut: the output has ended.
    """

    __slots__ = ("_piled_bytes", "is_clogged", "is_full", "is_narrow", "is_reading", "is_shut", "transport")

    def __init__(self, transport: asyncio.Transport, write_buffer_bytes: int) -> None:
        prepare_transport(transport)
        transport.set_write_buffer_limits(high=write_buffer_bytes)
        self.transport = transport
        self.is_reading = True
        self.is_full = self.is_clogged = self.is_narrow = self.is_shut = False
        self._piled_bytes = 0

    def unsent_bytes(self) -> int:
        try:
            return self.transport.get_write_buffer_size()
        except AttributeError:  # asyncio's TLS transport raises it once it is closed
            return 0

    def pile(self, size_bytes: int, clogged_bytes: int) -> None:
        """Count a response that is written although the buffer is full."""
        self._piled_bytes += size_bytes
        self.is_clogged = self._piled_bytes >= (NARROW_BYTES if self.is_narrow else clogged_bytes)

    def set_narrow(self, is_narrow: bool, write_buffer_bytes: int) -> None:
        if is_narrow != self.is_narrow and not self.transport.is_closing():
            self.is_narrow = is_narrow
            self.transport.set_write_buffer_limits(high=NARROW_BYTES if is_narrow else write_buffer_bytes)

    def set_writable(self) -> None:
        self.is_full, self.is_clogged, self._piled_bytes = False, False, 0

    def set_reading(self, is_reading: bool) -> None:
        """Pause or resume reading from the socket."""
        if is_reading != self.is_reading and not self.transport.is_closing():
            self.is_reading = is_reading
            if is_reading:
                self.transport.resume_reading()
            else:
                self.transport.pause_reading()

    def shut(self, *, lingers: bool) -> None:
        """End the output.

        Args:
            lingers: leave the socket open until the client closes it. Closing a socket that has unread input resets
                the connection, and the client could miss the last response.
        """
        self.is_shut = True
        if self.transport.is_closing():
            return
        self.set_reading(True)
        if lingers and self.transport.can_write_eof():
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
