"""Both ends of a long-lived stream of frames between two brokers.

The caller sends a greeting, and the other broker accepts it with its first frame, which may be empty. Each end then
builds a frame only when the lane has room for one. Frames in flight are lost with their stream, so the caller sends its
state again on the next one.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from typing import Any, Final, Protocol, TypeVar

import grpc
from google.protobuf.message import Message

from logcluster.broker.replication.ports import DirectStream
from logcluster.model.backoff import Backoff
from logcluster.model.errors import LogClusterError
from logcluster.runtime.clock import Clock
from logcluster.runtime.wakeups import Interrupter

OPEN_TIMEOUT_MS: Final = 5_000
RECONNECT_MS_MIN: Final = 10
RECONNECT_MS_MAX: Final = 200
STABLE_MS: Final = 1_000
"""An attempt that ends sooner counts as failed, even if the stream was accepted."""

Frame_contra = TypeVar("Frame_contra", bound=Message, contravariant=True)


class StreamHandler(Protocol[Frame_contra]):
    """The protocol that a `PeerStream` carries."""

    def is_needed(self) -> bool:
        """Return whether to open another stream."""

    def on_open(self, wake: Callable[[], None]) -> None:
        """The peer has accepted a new stream. `wake` asks for a call of `take_frame`."""

    def take_frame(self) -> Message:
        """Return the next frame. An empty one is not sent."""

    def on_frame(self, frame: Frame_contra) -> None:
        """Handle a frame from the peer."""

    def on_lost(self) -> None:
        """The stream has ended, or could not be opened."""


class PeerStream[Frame: Message]:
    """The calling end, which reconnects with backoff.

    Args:
        connect: starts a call on the lane, and returns it with its greeting. A `LogClusterError` is a failed attempt.
    """

    def __init__(
        self, handler: StreamHandler[Frame], connect: Callable[[], Awaitable[tuple[Any, Message]]], clock: Clock
    ) -> None:
        self._handler, self._connect, self._clock = handler, connect, clock
        self._interrupter = Interrupter()
        self._retries_at_once = True

    def reconnect(self) -> None:
        """Abandon the current stream or pause, because the peer has changed."""
        self._retries_at_once = True
        self._interrupter.interrupt()

    async def run(self) -> None:
        """Keep a stream open. Return when it has ended and the handler needs no other."""
        backoff, pause_ms = Backoff(RECONNECT_MS_MIN, RECONNECT_MS_MAX), 0
        while self._handler.is_needed():
            stable_ms = self._clock.monotonic_ms() + pause_ms + STABLE_MS
            with suppress(grpc.aio.AioRpcError, asyncio.InvalidStateError, LogClusterError, TimeoutError):
                async with self._interrupter.guard():
                    await self._clock.sleep_ms(pause_ms)
                    if self._handler.is_needed():
                        await self._stream()
            self._handler.on_lost()
            if self._retries_at_once or self._clock.monotonic_ms() >= stable_ms:
                self._retries_at_once, pause_ms = False, 0
                backoff.reset()
            else:
                pause_ms = backoff.next_ms()

    async def _stream(self) -> None:
        handler, is_open = self._handler, False
        call, greeting = await self._connect()

        def take(payload: bytes) -> bool:
            if is_open:
                handler.on_frame(parse(payload))
            return True

        def fill() -> None:
            if is_open and (payload := handler.take_frame().SerializeToString()):
                call.send_now([payload])

        try:
            async with asyncio.timeout(OPEN_TIMEOUT_MS / 1000) as opening:
                await call.write(greeting)
                async for frame in call:
                    if not is_open:
                        opening.reschedule(None)
                        is_open, parse = True, type(frame).FromString
                        call.run_directly(take, fill)
                        handler.on_open(call.write_soon)
                    handler.on_frame(frame)
        except asyncio.CancelledError:
            task = asyncio.current_task()
            if task is None or task.cancelling():
                raise
            # Otherwise the channel was closed, because the broker has left the cluster or changed its address.
        finally:
            is_open = False
            call.cancel()


async def serve_stream[Frame: Message](
    stream: DirectStream,
    frames: AsyncIterator[Frame],
    frame_type: type[Frame],
    *,
    on_frame: Callable[[Frame], None],
    take_frame: Callable[[], Message],
) -> None:
    """Accept a stream whose greeting has been read, and serve it until either side ends it."""
    is_accepted = False

    def take(payload: bytes | bytearray) -> bool:
        on_frame(frame_type.FromString(bytes(payload)))
        return True

    def fill() -> None:
        nonlocal is_accepted
        if (payload := take_frame().SerializeToString()) or not is_accepted:
            is_accepted = True
            stream.send_now([payload])

    stream.run_directly(take, fill)
    async for frame in frames:
        on_frame(frame)
