"""A device's network connection, which can stall and deliver its packets much later."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final, cast

from logcluster.rpc.lane.network import LaneProtocol
from logcluster_sim.workload.mqtt.packets import Codec, Packet

SPACE_SIZE_BYTES: Final = 16 * 1024


class Link(LaneProtocol):
    """One TCP connection.

    Attributes:
        on_packet: None while the device ignores the connection.
        is_over: the connection is closed.
    """

    def __init__(self, codec: Codec, on_fault: Callable[[str], None]) -> None:
        self.on_packet: Callable[[Packet], None] | None = None
        self.is_over = False
        self._codec = codec
        self._on_fault = on_fault
        self._space = memoryview(bytearray(SPACE_SIZE_BYTES))
        self._received = bytearray()
        self._stalled: list[bytes] | None = None
        self._transport: asyncio.Transport

    @property
    def is_stalled(self) -> bool:
        return self._stalled is not None

    def send(self, data: bytes) -> None:
        if self._stalled is not None:
            self._stalled.append(data)
        else:
            self._transport.write(data)

    def stall(self) -> None:
        """Keep what is sent from now on, as a network that has stopped does."""
        self._stalled = self._stalled or []

    def resume(self) -> None:
        stalled, self._stalled = self._stalled or [], None
        self._transport.write(b"".join(stalled))

    def close(self) -> None:
        """End the connection after what was sent."""
        self.on_packet, self.is_over = None, True
        self._transport.close()

    def abort(self) -> None:
        """End the connection, and lose what is on its way."""
        self.on_packet, self.is_over = None, True
        self._transport.abort()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def connection_lost(self, exc: Exception | None) -> None:
        self.on_packet, self.is_over = None, True

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._space

    def buffer_updated(self, nbytes: int) -> None:
        self._received += self._space[:nbytes]
        while self.on_packet is not None:
            try:
                packet = self._codec.take(self._received)
            except ValueError as error:
                self._on_fault(f"a packet is malformed: {error}")
                self.abort()
                return
            if packet is None:
                return
            self.on_packet(packet)
