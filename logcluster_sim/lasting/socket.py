"""A client's connection as a byte stream, for the AMQP and MQTT streams."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final, TypeVar, cast

from logcluster.rpc.lane.network import LaneProtocol
from logcluster_sim.lasting.stream import TIMEOUT_MS

Frame = TypeVar("Frame")

SPACE_SIZE_BYTES: Final = 16 * 1024


class Socket(LaneProtocol):
    """One TCP connection with one reader."""

    transport: asyncio.Transport

    def __init__(self) -> None:
        self._space = memoryview(bytearray(SPACE_SIZE_BYTES))
        self._received = bytearray()
        self._changed = asyncio.Event()

    async def receive(self, take: Callable[[bytearray], Frame | None]) -> Frame:
        """Wait until `take` can remove a frame from the input. Raises `TimeoutError` or `ConnectionError`."""
        async with asyncio.timeout(TIMEOUT_MS / 1000):
            while (frame := take(self._received)) is None:
                if self.transport.is_closing():
                    raise ConnectionResetError(f"closed by {self.transport.get_extra_info('peername')[0]}")
                self._changed.clear()
                await self._changed.wait()
        return frame

    def close(self) -> None:
        self.transport.abort()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)

    def connection_lost(self, exc: Exception | None) -> None:
        self._changed.set()

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._space

    def buffer_updated(self, nbytes: int) -> None:
        self._received += self._space[:nbytes]
        self._changed.set()
