"""The sending side of an AMQP connection: writes once per turn, sends heartbeats and notices a dead peer."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from logcluster.core.amqp.frames import HEARTBEAT_FRAME
from logcluster.model.limits import KIB, MIB
from logcluster.protocols.connections.socket import NARROW_BYTES, ClientSocket

FLUSH_BYTES: Final = 256 * KIB
"""So much output is written without waiting for the end of the turn, so that a full socket is noticed."""
UNBATCHED_BYTES: Final = 32 * KIB
"""Such a message is written at once, or a fan-out would hold a copy for each connection."""
CLOGGED_BYTES: Final = 1 * MIB
CHECK_INTERVAL_S_MAX: Final = 10


class Link(ClientSocket):
    """Batches the output of one connection.

    Attributes:
        is_muted: the connection is closing, and nothing more is sent.
        has_received: set by the reader whenever bytes arrive.
    """

    def __init__(self, transport: asyncio.Transport, write_buffer_bytes: int) -> None:
        super().__init__(transport, write_buffer_bytes)
        self.is_muted = self.has_received = False
        self._loop = asyncio.get_running_loop()
        self._out: list[bytes] = []
        self._out_bytes = 0
        self._before_flush: dict[Callable[[], None], None] = {}
        self._is_flush_due = False
        self._unclogged = asyncio.Event()
        self._silent_s = self._unsent_s = 0.0
        self._timer: asyncio.TimerHandle | None = None

    def send(self, data: bytes) -> None:
        """Send a response."""
        if self.is_full:
            self.pile(len(data), CLOGGED_BYTES)
        self.send_delivery(data)

    def send_delivery(self, data: bytes) -> None:
        """Send a message to a consumer. The caller stops when `is_full` is set."""
        if self.is_muted:
            return
        self._out.append(data)
        self._out_bytes += len(data)
        if self._out_bytes >= (NARROW_BYTES if self.is_narrow else FLUSH_BYTES) or len(data) >= UNBATCHED_BYTES:
            self._write()
        elif not self._is_flush_due:
            self._flush_soon()

    def before_flush(self, callback: Callable[[], None]) -> None:
        """Call `callback` once, when this turn's output is about to be written."""
        self._before_flush[callback] = None
        if not self._is_flush_due:
            self._flush_soon()

    def _flush_soon(self) -> None:
        self._is_flush_due = True
        self._loop.call_soon(self.flush)

    def hold(self) -> None:
        """Promise to call `flush` in this turn, so that nothing has to be scheduled."""
        self._is_flush_due = True

    def flush(self) -> None:
        """Write the output now."""
        self._is_flush_due = True
        callbacks, self._before_flush = self._before_flush, {}
        try:
            for callback in callbacks:
                callback()
        finally:
            self._is_flush_due = False
        self._write()
        if self._before_flush:
            self._flush_soon()

    def _write(self) -> None:
        out, size_bytes, self._out, self._out_bytes = self._out, self._out_bytes, [], 0
        if out:
            self.transmit(out, size_bytes)

    def set_writable(self) -> None:
        super().set_writable()
        self._unclogged.set()

    async def unclogged(self) -> None:
        """Wait until responses may be sent."""
        while self.is_clogged:
            self._unclogged.clear()
            await self._unclogged.wait()

    def watch(self, heartbeat_s: int, on_dead: Callable[[str], None]) -> None:
        """Start sending and expecting heartbeats, unless the interval is 0."""
        if interval_s := min(heartbeat_s / 2, CHECK_INTERVAL_S_MAX):
            self._timer = self._loop.call_later(interval_s, self._check, interval_s, heartbeat_s, on_dead)

    def _check(self, interval_s: float, heartbeat_s: int, on_dead: Callable[[str], None]) -> None:
        self.watch(heartbeat_s, on_dead)
        # A peer that is not being read cannot be heard.
        self._silent_s = 0 if self.has_received or not self.is_reading else self._silent_s + interval_s
        self.has_received = False
        self._unsent_s += interval_s
        if self._silent_s >= 2 * heartbeat_s:
            on_dead(f"missed heartbeats from the client; the timeout is {heartbeat_s} s")
        elif self._unsent_s + interval_s > heartbeat_s / 2 and not self.is_full:
            self._unsent_s = 0
            self.send(HEARTBEAT_FRAME)

    def mute(self) -> None:
        """Write what has been sent so far, and nothing after it."""
        self._write()
        self.is_muted = True
        self.set_writable()
        if self._timer is not None:
            self._timer.cancel()

    def shut(self, *, lingers: bool) -> None:
        self.mute()
        super().shut(lingers=lingers)
