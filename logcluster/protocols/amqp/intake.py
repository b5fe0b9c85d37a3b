"""The receiving side of an AMQP connection: passes frames on, a bounded amount in each turn of the event loop."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final, Protocol

from logcluster.core.amqp.frames import BODY, FrameReader
from logcluster.core.amqp.tables import MalformedData
from logcluster.protocols.amqp.handshake import HANDSHAKE_FRAME_BYTES_MAX
from logcluster.protocols.amqp.link import Link
from logcluster.protocols.amqp.listener import AmqpListener
from logcluster.runtime.loop_budget import TURN_COST_MAX

FRAME_COST: Final = 6
"""In the unit of `LoopBudget`. Frames that are decoded also cost a unit for every eight bytes."""
BUSY_TURN_COST_MAX: Final = 100
BUSY_TURN_BYTES_MAX: Final = 2_048
"""In a turn whose budget is used up, a connection with more input than this waits for a turn of its own."""


class FrameSink(Protocol):
    """The connection, as its intake sees it."""

    def takes_frames(self) -> bool:
        """When this changes to True, the sink must call `Intake.resume`."""

    def on_frame(self, kind: int, number: int, payload: bytes) -> None: ...

    def on_malformed(self, error: MalformedData) -> None: ...

    def on_drained(self) -> None:
        """Every complete frame has been passed on."""


class Intake:
    """Buffers what a client sends, and stops reading while frames wait.

    Args:
        worked: is given the seconds that a batch of frames took, and returns for how many milliseconds to pause.
    """

    def __init__(self, sink: FrameSink, link: Link, listener: AmqpListener, worked: Callable[[float], int]) -> None:
        self.reader = FrameReader(HANDSHAKE_FRAME_BYTES_MAX)
        self._sink = sink
        self._link = link
        self._listener = listener
        self._worked = worked
        self._pause: asyncio.Task[None] | None = None
        self._is_running = self._is_behind = self._is_closed = False

    def feed(self, data: bytes) -> None:
        """Take received bytes. Empty bytes only cause `on_drained`, after the frames that wait."""
        if not self._is_closed:
            self.reader.feed(data)
            self._is_behind = True
            self.resume()

    def resume(self) -> None:
        """Pass on the frames that wait, if the sink takes them."""
        if not self._is_behind or self._is_running:
            return
        if self._pause is None and self._sink.takes_frames():
            if self._listener.turns.is_full and self.reader.buffered_bytes > BUSY_TURN_BYTES_MAX:
                self.pause(0)
            else:
                self._run()
        self._link.set_reading(not self._is_behind)

    def pause(self, delay_ms: int) -> None:
        """Go on after this time, in a turn of the connection's own."""
        if self._pause is None and not self._is_closed:
            self._pause = self._listener.scope.spawn(self._resume_later(delay_ms), name="intake")

    async def _resume_later(self, delay_ms: int) -> None:
        if delay_ms:
            await self._listener.clock.sleep_ms(delay_ms)
        await self._listener.turns.next()
        self._pause = None
        if self._is_behind and self._sink.takes_frames():
            self._run()
        self._link.set_reading(not self._is_behind)

    def _run(self) -> None:
        sink, turns, quotas = self._sink, self._listener.turns, self._listener.quotas
        began_ns = quotas.processor.used_ns() if quotas.is_timing else 0
        cost = 0
        self._is_running = True
        self._link.hold()
        try:
            while cost < (BUSY_TURN_COST_MAX if turns.is_full else TURN_COST_MAX) and sink.takes_frames():
                if (frame := self.reader.next_frame()) is None:
                    self._is_behind = False
                    break
                kind, number, payload = frame
                cost += FRAME_COST if kind == BODY else FRAME_COST + (len(payload) >> 3)
                sink.on_frame(kind, number, payload)
        except MalformedData as error:
            self.close()
            sink.on_malformed(error)
        finally:
            self._is_running = False
            self._link.flush()
        turns.spend(cost)
        wait_ms = self._worked((quotas.processor.used_ns() - began_ns) / 1e9) if quotas.is_timing else 0
        if wait_ms or (self._is_behind and sink.takes_frames()):
            self.pause(wait_ms)
        if not self._is_behind:
            sink.on_drained()

    def close(self) -> None:
        """Discard all input from now on."""
        self._is_closed, self._is_behind = True, False
        self.reader = FrameReader(0)
        if self._pause is not None:
            self._pause.cancel()
            self._pause = None
        self._link.set_reading(True)
