"""What a target is, and the little that several of them need: a transport without a socket, and an event loop."""

from __future__ import annotations

import asyncio
import atexit
from collections.abc import Callable, Coroutine, Iterable
from functools import cache
from typing import Any, Final, NamedTuple, Protocol

CHUNK_SIZES_BYTES: Final = (1, 3, 9, 64, 1_000, 1 << 16, 1 << 17, 1 << 20)


class Target(NamedTuple):
    """A parser, fed with bytes.

    Attributes:
        run: returns when the input was read or refused as its callers expect; whatever it raises is a finding.
        seeds: good input, to begin with.
    """

    name: str
    about: str
    run: Callable[[bytes], None]
    seeds: Callable[[], Iterable[bytes]]


class Receiver(Protocol):
    """The side of a protocol that gets bytes."""

    def get_buffer(self, sizehint: int) -> memoryview: ...

    def buffer_updated(self, nbytes: int) -> None: ...


class DeafTransport(asyncio.Transport):
    """Takes everything, and sends it nowhere."""

    def __init__(self) -> None:
        super().__init__({"peername": ("127.0.0.1", 1)})
        self._is_closing = False

    def write(self, data: bytes | bytearray | memoryview[Any]) -> None:
        len(data)

    def close(self) -> None:
        self._is_closing = True

    def abort(self) -> None:
        self._is_closing = True

    def is_closing(self) -> bool:
        return self._is_closing

    def get_write_buffer_size(self) -> int:
        return 0

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """There is no buffer."""

    def pause_reading(self) -> None:
        """Whoever feeds goes on: bytes that were read already come as well."""

    def resume_reading(self) -> None:
        """See `pause_reading`."""


def feed(receiver: Receiver, transport: asyncio.Transport, data: bytes, *, chunk_size_bytes: int) -> None:
    """Hand over bytes as an event loop does, until the connection is closed."""
    position = 0
    while position < len(data) and not transport.is_closing():
        buffer = receiver.get_buffer(-1)
        size_bytes = min(chunk_size_bytes, len(buffer), len(data) - position)
        assert size_bytes, "the buffer must have space for the next byte"
        buffer[:size_bytes] = data[position : position + size_bytes]
        del buffer
        receiver.buffer_updated(size_bytes)
        position += size_bytes


@cache
def _loop() -> asyncio.AbstractEventLoop:
    loop = asyncio.new_event_loop()
    atexit.register(loop.close)
    return loop


def in_loop(work: Coroutine[Any, Any, None]) -> None:
    """Run on an event loop that all inputs share; what nobody has caught there is raised here."""
    unhandled: list[BaseException] = []

    def note(_loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        unhandled.append(context.get("exception") or RuntimeError(context["message"]))

    loop = _loop()
    loop.set_exception_handler(note)
    loop.run_until_complete(work)
    if unhandled:
        raise unhandled[0]
