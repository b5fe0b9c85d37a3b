"""A transport in memory, for the rigs of the listeners."""

from __future__ import annotations

import asyncio
from typing import Any


class MemoryWire[Connection: asyncio.BufferedProtocol](asyncio.Transport):
    """A client's end of a connection. What it sends waits while the listener has paused reading."""

    def __init__(self, connection: Connection) -> None:
        super().__init__({"peername": ("127.0.0.1", 1)})
        self.unread, self.output = bytearray(), bytearray()
        self.write_count = self.unsent_bytes = 0
        self.is_paused = self.has_eof = self.is_closed = self._owes_eof = False
        self.connection = connection
        connection.connection_made(self)

    def put_bytes(self, data: bytes, *, then_eof: bool = False) -> None:
        self.unread += data
        self._owes_eof |= then_eof

    def read_once(self, chunk_bytes: int) -> bool:
        """Do what an event loop does with a socket in one turn. Return whether anything was passed on."""
        if self.is_paused or self.is_closed or not (self.unread or self._owes_eof):
            return False
        if self.unread:
            buffer = memoryview(self.connection.get_buffer(-1))
            size = min(len(buffer), len(self.unread), chunk_bytes)
            buffer[:size] = self.unread[:size]
            del self.unread[:size]
            self.connection.buffer_updated(size)
        else:
            self._owes_eof = False
            if not self.connection.eof_received():
                self.close()
        return True

    @property
    def has_ended(self) -> bool:
        return self.has_eof or self.is_closed

    def write(self, data: bytes | bytearray | memoryview[Any]) -> None:
        assert not self.has_eof, "nothing is written after the end"
        self.output += data
        self.write_count += 1

    def can_write_eof(self) -> bool:
        return True

    def write_eof(self) -> None:
        self.has_eof = True

    def close(self) -> None:
        if not self.is_closed:
            self.is_closed = True
            asyncio.get_running_loop().call_soon(self.connection.connection_lost, None)

    def abort(self) -> None:
        self.close()

    def is_closing(self) -> bool:
        return self.is_closed

    def get_write_buffer_size(self) -> int:
        return self.unsent_bytes

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """A test calls `pause_writing` itself."""

    def pause_reading(self) -> None:
        self.is_paused = True

    def resume_reading(self) -> None:
        self.is_paused = False
