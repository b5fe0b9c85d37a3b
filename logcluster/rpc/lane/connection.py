"""One lane connection on either side: preface, frames, deadlines, keepalive and backpressure.

Writes are collected and passed to the transport once per turn of the event loop (`TurnEnd`). All open calls of a
connection share one deadline timer. It is set to the earliest deadline seen, and scans the open calls when it fires, so
a call that completes in time costs nothing. While the transport's buffer is full, a server stops reading; otherwise a
client that does not read its responses would exhaust the server's memory. A client always reads, so the two cannot
deadlock.

`ClientConnection` and `ServerConnection` interpret the frames of calls.
"""

from __future__ import annotations

import asyncio
import types
from abc import ABC, abstractmethod
from collections.abc import Generator, Sequence
from math import inf
from typing import Final, Protocol, cast

from logcluster.model.probes import probe
from logcluster.rpc.lane import frames
from logcluster.rpc.lane.network import (
    LaneOptions,
    LaneProtocol,
    abort_later,
    disown_transport,
    prepare_transport,
    shared_space,
)
from logcluster.rpc.writes import write_parts
from logcluster.runtime.turn_end import TurnEnd

_SIGN_OF_LIFE: Final = frames.encode_frame(frames.PONG, 0, frames.SIGN_OF_LIFE)
TURN_SIZE_BYTES_MAX: Final = 128 * 1024
"""A stream that has queued so much in one loop turn lets the others go first."""


class OpenCall(Protocol):
    """The part of a call that the connection itself uses."""

    deadline: float | None
    """Loop time after which the call is over."""

    def add_credit(self, size_bytes: int) -> None:
        """The peer takes so many more message bytes."""

    def expire(self) -> None:
        """The deadline has passed; must take the call out of the connection, or clear its deadline."""

    def connection_ended(self, error: Exception | None) -> None:
        """The connection is gone; None means it was closed on purpose."""


class LateWriter(Protocol):
    """An object that writes its frames just before the connection flushes."""

    def fill_now(self) -> None:
        """Say what there is to say."""


@types.coroutine
def next_turn() -> Generator[None]:
    """Let the loop run everything else once. Cancellation: atomic."""
    yield


class DeadlineWatch[CallType: OpenCall]:
    """Expires the calls of a table at their deadlines, with one timer for all of them."""

    __slots__ = ("_calls", "_loop", "_timer", "armed_for")

    def __init__(self, loop: asyncio.AbstractEventLoop, calls: dict[int, CallType]) -> None:
        self._loop = loop
        self._calls = calls
        self.armed_for = inf
        """Deadlines from here on need no `watch`: the timer looks for them."""
        self._timer: asyncio.TimerHandle | None = None

    def watch(self, deadline: float) -> None:
        """See to it that a call of the table is looked at when `deadline` (loop time) has passed."""
        if deadline < self.armed_for:
            if self._timer is not None:
                self._timer.cancel()
            self.armed_for = deadline
            self._timer = self._loop.call_at(deadline, self._look)

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None
        self.armed_for = inf

    def _look(self) -> None:
        self._timer = None
        self.armed_for = inf
        # A millisecond of grace, so that calls opened together expire in one go.
        now = self._loop.time() + 0.001
        due: list[CallType] = []
        earliest: float | None = None
        for call in self._calls.values():
            deadline = call.deadline
            if deadline is None:
                continue
            if deadline <= now:
                due.append(call)
            elif earliest is None or deadline < earliest:
                earliest = deadline
        if earliest is not None:
            self.watch(earliest)
        for call in due:
            call.expire()


class LaneConnection[CallType: OpenCall](LaneProtocol, ABC):
    """The base class of both sides. A network creates it; it cannot be reused."""

    def __init__(self, *, options: LaneOptions, is_server: bool) -> None:
        self.loop = asyncio.get_running_loop()
        self.options = options
        self.calls: dict[int, CallType] = {}
        self.deadlines = DeadlineWatch(self.loop, self.calls)
        self.peer_credit_bytes = 0
        self.peer_frame_size_bytes_max = 0
        self.message_size_bytes_max = 0
        """The largest message that fits a frame of both sides."""
        self.is_ready = False
        self.is_closed = False
        self.is_congested = False
        self.peer = ""
        self.peer_identity: bytes | None = None
        self.close_reason: Exception | None = None
        self._is_server = is_server
        self._decoder = frames.FrameDecoder(
            frame_size_bytes_max=options.frame_size_bytes_max, space=shared_space(self.loop).frames
        )
        self._transport: asyncio.Transport | None = None
        self._out: list[frames.Buffer] = []
        self._out_size_bytes = 0
        self._flush_is_due = False
        self._turn_end = options.turn_end or TurnEnd()
        self._to_fill: list[LateWriter] = []
        self.is_write_paused = False
        self.is_read_blocked = False
        """The server reads no further for now: a frame waits for memory, or for the end of an authentication."""
        self._has_large_frame = False
        """The server has seen a large frame begin, and not yet end."""
        self.write_waiters: list[asyncio.Future[None]] = []
        self.heard_at = self.loop.time()
        """When the peer was heard last (loop time)."""
        self.received_bytes = 0
        self._watched_from = 0.0
        self._is_pinged = False
        self._life_timer: asyncio.TimerHandle | None = None

    # What the two sides add.

    def on_ready(self) -> None:
        """The peer's preface is accepted."""

    @abstractmethod
    def on_frame(self, kind: int, call_id: int, payload: frames.Buffer) -> None:
        """A frame of a call, or GOAWAY, arrived. May raise FrameError."""

    def on_large_frame(self) -> None:
        """On a server, after each read that began, continued or completed a large frame."""

    def on_closed(self, error: Exception | None) -> None:
        """The connection is gone and its calls have been told."""

    # asyncio's side.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        if self.is_closed:  # Refused before it was made.
            self._transport.abort()
            return
        prepare_transport(self._transport)
        peername = transport.get_extra_info("peername")
        self.peer = _peer_name(peername)
        self.peer_identity = _common_name(transport.get_extra_info("peercert"))
        self._transport.write(
            frames.encode_preface(
                stream_credit_bytes=self.options.stream_credit_bytes,
                frame_size_bytes_max=self.options.frame_size_bytes_max,
            )
        )
        self._life_timer = self.loop.call_later(self.options.handshake_timeout_ms / 1000, self._handshake_late)

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._decoder.buffer()

    def buffer_updated(self, nbytes: int) -> None:
        if self.is_closed:
            return
        self.heard_at = self.loop.time()
        self.received_bytes += nbytes
        # What is said here at once leaves at once, in one write: that spares a turn of the event loop.
        is_last = not self._flush_is_due
        self._flush_is_due = True
        try:
            received = self._decoder.received(nbytes) if self.is_ready else self._read_preface(nbytes)
            on_frame = self.on_frame
            for kind, call_id, payload in received:
                on_frame(kind, call_id, payload)
            if self._is_server and (self._has_large_frame or self._decoder.large_size_bytes) and not self.is_closed:
                self.on_large_frame()
        except frames.FrameError as error:
            probe("lane.connection.broken_frame")
            self.fail(error)
        if is_last:
            self._flush()

    def is_receiving_large_frame(self, silence_s_max: float) -> bool:
        return bool(self._decoder.large_size_bytes) and self.loop.time() - self.heard_at < silence_s_max

    def eof_received(self) -> bool | None:
        return None

    def pause_writing(self) -> None:
        self.is_write_paused = True
        self.is_congested = True
        if self._is_server and self._transport is not None:
            self._transport.pause_reading()

    def resume_writing(self) -> None:
        self.is_write_paused = False
        self.is_congested = self._out_size_bytes >= TURN_SIZE_BYTES_MAX
        if self._is_server and self._transport is not None and not self.is_closed and not self.is_read_blocked:
            self._transport.resume_reading()
        self._wake_writers()
        if self._to_fill:
            self._flush_soon()

    def block_reading(self, is_blocked: bool) -> None:
        """On a server: stop reading, or go on unless the peer takes no responses."""
        if is_blocked == self.is_read_blocked or self._transport is None or self.is_closed:
            return
        self.is_read_blocked = is_blocked
        if is_blocked:
            self._transport.pause_reading()
            return
        self.heard_at = self.loop.time()  # the silence was this side's
        if not self.is_write_paused:
            self._transport.resume_reading()

    def connection_lost(self, exc: Exception | None) -> None:
        self._end(self.close_reason or exc)

    # Writing.

    def send(self, kind: int, call_id: int, payload: frames.Buffer = b"") -> None:
        """Queue one frame; a very large payload is passed on without a copy."""
        size = len(payload)
        out = self._out
        out.append(frames.FRAME_HEADER.pack(size, call_id, kind))
        if size:
            out.append(payload)
        self._out_size_bytes += size + frames.FRAME_HEADER_SIZE_BYTES
        if not self._flush_is_due:
            self._flush_is_due = True
            self._turn_end.add(self._flush)
        if self._out_size_bytes >= TURN_SIZE_BYTES_MAX:
            self.is_congested = True

    def send_last(self, kind: int, call_id: int, payload: frames.Buffer) -> None:
        """As `send`, when the call is over; written at once if there is no other, which could have more to say."""
        if self._flush_is_due or self.calls:
            self.send(kind, call_id, payload)
            return
        self._flush_is_due = True
        self.send(kind, call_id, payload)
        self._flush()

    def send_parts(self, kind: int, call_id: int, parts: Sequence[bytes], size_bytes: int) -> None:
        """Queue one frame whose payload comes in parts, of `size_bytes` together. Only within `fill_now`."""
        out = self._out
        out.append(frames.FRAME_HEADER.pack(size_bytes, call_id, kind))
        out += parts
        self._out_size_bytes += size_bytes + frames.FRAME_HEADER_SIZE_BYTES
        if self._out_size_bytes >= TURN_SIZE_BYTES_MAX:
            self.is_congested = True

    def fill_soon(self, writer: LateWriter) -> None:
        """Have `writer` called before the next write."""
        self._to_fill.append(writer)
        self._flush_soon()

    def _flush_soon(self) -> None:
        if not self._flush_is_due:
            self._flush_is_due = True
            self._turn_end.add(self._flush)

    def send_raw(self, start: bytes, message: frames.Buffer) -> None:
        """Queue a frame given as its start and the rest of its payload."""
        out = self._out
        out.append(start)
        size = len(message)
        if size:
            out.append(message)
        self._out_size_bytes += size + len(start)
        if not self._flush_is_due:
            self._flush_is_due = True
            self._turn_end.add(self._flush)
        if self._out_size_bytes >= TURN_SIZE_BYTES_MAX:
            self.is_congested = True

    def _flush(self) -> None:
        to_fill = self._to_fill
        if to_fill and not self.is_write_paused:
            self._to_fill = []
            for writer in to_fill:
                writer.fill_now()
        self._flush_is_due = False
        if self._to_fill and not self.is_write_paused:
            self._flush_soon()  # somebody has more, for which the others do not wait
        out = self._out
        if not out or self._transport is None:
            return
        self._out = []
        self._out_size_bytes = 0
        if not self.is_write_paused:
            self.is_congested = False
        write_parts(self._transport, out)

    def _wake_writers(self) -> None:
        waiters, self.write_waiters = self.write_waiters, []
        for waiter in waiters:
            if not waiter.done():
                waiter.set_result(None)

    # Beginning, life and end.

    def _read_preface(self, size_bytes: int) -> list[frames.Frame]:
        decoder = self._decoder
        decoder.written(size_bytes)
        preface = decoder.peek(frames.PREFACE.size)
        if len(preface) < frames.PREFACE.size:
            frames.check_preface_start(preface)
            return []
        self.peer_credit_bytes, self.peer_frame_size_bytes_max = frames.decode_preface(preface)
        self.message_size_bytes_max = min(self.peer_frame_size_bytes_max, self.options.frame_size_bytes_max)
        decoder.skip(frames.PREFACE.size)
        self.is_ready = True
        self._watch_life()
        self.on_ready()
        return decoder.received(0)

    def _handshake_late(self) -> None:
        self.fail(frames.FrameError(f"no lane preface was received within {self.options.handshake_timeout_ms} ms"))

    def _watch_life(self) -> None:
        if self._life_timer is not None:
            self._life_timer.cancel()
        self._watched_from = self.loop.time()
        self._is_pinged = False
        self._life_timer = self.loop.call_later(self.options.keepalive_idle_ms / 1000, self._check_life)

    def _check_life(self) -> None:
        if self.heard_at > self._watched_from or self._is_deaf():
            self._watch_life()
        elif self._is_pinged:
            self.fail(TimeoutError(f"the peer has sent nothing for at least {self.options.keepalive_idle_ms} ms"))
        else:
            self._is_pinged = True
            self.send(frames.PING, 0, b"lanelane")
            self._life_timer = self.loop.call_later(self.options.keepalive_timeout_ms / 1000, self._check_life)

    def show_life(self) -> None:
        """Let a peer that waits for an answer hear that this side is there."""
        is_awaited = bool(self.calls) or self.is_read_blocked
        if is_awaited and self.is_ready and not self.is_write_paused and self._transport is not None:
            write_parts(self._transport, (_SIGN_OF_LIFE,))

    def _is_deaf(self) -> bool:
        # A server that has stopped reading hears nothing; that says nothing about the peer.
        return self._is_server and (self.is_write_paused or self.is_read_blocked)

    def on_control_frame(self, kind: int, payload: frames.Buffer) -> None:
        """Answer PING, take note of PONG; anything else is a broken peer.

        Raises:
            FrameError: the kind is unknown or wrong in this direction.
        """
        if kind == frames.PING:
            if not self.is_write_paused:
                self.send(frames.PONG, 0, payload)
        elif kind != frames.PONG:
            raise frames.FrameError(f"unexpected frame of kind {kind}")

    def fail(self, error: Exception) -> None:
        """End the connection because of `error`: say why to the peer if it listens, then cut."""
        if self.is_closed:
            return
        self.close_reason = error
        if isinstance(error, frames.FrameError) and self._transport is not None:
            if self.is_ready:
                self._out.append(frames.encode_frame(frames.GOAWAY, 0, str(error).encode()[:512]))
            self._flush()
            self._close_transport()
        elif self._transport is not None:
            self._transport.abort()
        self._end(error)

    def close(self) -> None:
        """Send what is queued and close. Idempotent."""
        if self.is_closed:
            return
        self._flush()
        self._close_transport()
        self._end(None)

    def abort(self) -> None:
        """Drop the connection and what is queued. Idempotent."""
        if self._transport is not None:
            self._transport.abort()
        self._end(self.close_reason)

    def disown(self) -> None:
        """In a forked child: the connection is the parent's."""
        if self._transport is not None:
            disown_transport(self._transport)

    def _close_transport(self) -> None:
        transport = self._transport
        if transport is None:
            return
        # asyncio's TLS transport has no buffer to ask about once it is closed a second time.
        unsent = transport.get_write_buffer_size() if transport.is_closing() else None
        transport.close()
        if transport.get_write_buffer_size() if unsent is None else unsent:
            # A peer that takes nothing must not keep the socket open for ever.
            abort_later(transport, self.options.keepalive_timeout_ms / 1000)

    def _end(self, error: Exception | None) -> None:
        if self.is_closed:
            return
        self.is_closed = True
        self.close_reason = error
        if self._life_timer is not None:
            self._life_timer.cancel()
        self.deadlines.close()
        self._out, self._to_fill = [], []
        self._decoder.clear()
        for call in list(self.calls.values()):
            call.connection_ended(error)
        self._wake_writers()
        self.on_closed(error)


def _peer_name(peername: object) -> str:
    if isinstance(peername, tuple) and len(peername) >= 2:
        family = "ipv6" if ":" in str(peername[0]) else "ipv4"
        return f"{family}:{peername[0]}:{peername[1]}"
    return str(peername) if peername else "unknown"


def _common_name(certificate: object) -> bytes | None:
    if not isinstance(certificate, dict):
        return None
    for names in certificate.get("subject", ()):
        for key, value in names:
            if key == "commonName":
                return str(value).encode()
    return None
