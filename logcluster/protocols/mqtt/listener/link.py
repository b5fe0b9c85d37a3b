"""The sending side of a connection. It collects the output of a turn, and writes it at once."""

from __future__ import annotations

import asyncio
from typing import Final

from logcluster.model.limits import KIB
from logcluster.protocols.connections.socket import ClientSocket
from logcluster.protocols.mqtt.listener.websocket import WebSocket

CLOGGED_BYTES: Final = 128 * KIB
WRITE_COST: Final = 40


class Link(ClientSocket):
    """`out` has the packets that `flush` will write. `delivery_bytes` of them do not count as responses."""

    __slots__ = ("delivery_bytes", "out", "websocket")

    def __init__(self, transport: asyncio.Transport, write_buffer_bytes: int) -> None:
        super().__init__(transport, write_buffer_bytes)
        self.websocket: WebSocket | None = None
        self.out: list[bytes] = []
        self.delivery_bytes = 0

    def flush(self) -> int:
        """Write the packets, and return the cost."""
        data = b"".join(self.out)
        self.out.clear()
        if data:
            self.write(data if self.websocket is None else self.websocket.wrap(data))
        self.delivery_bytes = 0
        return WRITE_COST + (len(data) >> 9)

    def write(self, data: bytes) -> None:
        """Write bytes as they are."""
        if self.is_shut:
            return
        if self.is_full:
            self.pile(len(data) - self.delivery_bytes, CLOGGED_BYTES)
        self.transmit((data,), len(data))

    def shut(self, *, lingers: bool) -> None:
        if not self.is_shut:
            self.flush()
            if self.websocket is not None:
                self.write(self.websocket.close_frame())
            self.websocket = None
        super().shut(lingers=lingers)
