"""Splits the bytes of a socket into size-prefixed frames."""

from __future__ import annotations

from collections.abc import Callable
from struct import Struct
from typing import Final

from logcluster.model.limits import MIB, UNAUTHENTICATED_REQUEST_BYTES_MAX
from logcluster.rpc.receive_buffers import grown, receive_buffer

SIZE: Final = Struct(">i")
SPACE_SIZE_BYTES: Final = 256 * 1024
"""What is read at once; shared by all connections of a listener."""
LARGE_FRAME_SIZE_BYTES: Final = 32 * 1024
"""From here on the rest of a frame is read straight into its own buffer."""
FRAME_SIZE_BYTES_MAX: Final = 100 * MIB
"""As Kafka's `socket.request.max.bytes`."""

Frame = bytes | bytearray

_FOREIGN: Final = (
    (b"\x16\x03", "the client uses TLS, but this listener is plaintext"),
    (b"\x15\x03", "the client uses TLS, but this listener is plaintext"),
    (b"\x93LC", "the client uses the lane protocol and must connect to `listeners.lane_port`"),
    (b"PRI ", "the client uses gRPC and must connect to `listeners.grpc_port`"),
    *(
        (method, "the client uses HTTP instead of the Kafka protocol")
        for method in (b"GET ", b"POST", b"PUT ", b"HEAD", b"DELE", b"OPTI", b"CONN")
    ),
)
"""How other protocols begin. Each is the size of an impossible frame."""


class FrameError(Exception):
    """The peer violated the protocol, and the connection must be closed."""


class FrameReader:
    """Reads the frames of one connection. It holds no buffer between frames.

    Args:
        space: a read buffer that many connections use in turn. Data is copied out of it immediately.
        is_let_in: whether the peer is authorized to connect; called only for large frames.
    """

    __slots__ = ("_head", "_is_let_in", "_large", "_rest", "_space", "filled_bytes", "large_size_bytes")

    def __init__(self, space: memoryview, *, is_let_in: Callable[[], bool] = lambda: True) -> None:
        self._space = space
        self._is_let_in = is_let_in
        self._rest = b""
        self._large: bytearray | None = None
        self._head = b""
        """The beginning of a large frame until more of it is read, so that a frame that waits takes no more."""
        self.large_size_bytes = 0
        """Of the large frame that is arriving; 0 when there is none."""
        self.filled_bytes = 0

    @property
    def buffered_bytes(self) -> int:
        """The size of the incomplete frame, unless it has its own buffer."""
        return len(self._rest) + len(self._head)

    def buffer(self) -> memoryview:
        """Where the next bytes belong; never empty. Not to be kept after `received`."""
        if not self.large_size_bytes:
            return self._space
        large = self._large
        if large is None:
            self._large = large = receive_buffer(self._head, self.large_size_bytes)
            self._head = b""
        elif self.filled_bytes == len(large):
            self._large = large = grown(large, self.large_size_bytes)
        return memoryview(large)[self.filled_bytes :]

    def received(self, size_bytes: int) -> list[Frame]:
        """Say that so many bytes were written to `buffer()`; returns the frames that they complete.

        Raises:
            FrameError: a frame has an impossible size.
        """
        if self._large is not None:
            self.filled_bytes += size_bytes
            if self.filled_bytes < self.large_size_bytes:
                return []
            frame = self._large
            self.clear()
            return [frame]
        data = self._space[:size_bytes]
        if self._rest:
            data, self._rest = memoryview(self._rest + data), b""
        return self._cut(data)

    def clear(self) -> None:
        """Forget the incomplete frame."""
        self._large, self._head, self._rest, self.large_size_bytes = None, b"", b"", 0

    def _cut(self, data: memoryview) -> list[Frame]:
        frames: list[Frame] = []
        position, end = 0, len(data)
        while end - position >= SIZE.size:
            (size,) = SIZE.unpack_from(data, position)
            if not 0 < size <= FRAME_SIZE_BYTES_MAX:
                raise FrameError(_why_impossible(size, data[position : position + SIZE.size].tobytes()))
            if size > UNAUTHENTICATED_REQUEST_BYTES_MAX and not self._is_let_in():
                raise FrameError(
                    f"a request of {size:,} bytes exceeds the limit of {UNAUTHENTICATED_REQUEST_BYTES_MAX:,} "
                    "bytes before authentication"
                )
            start = position + SIZE.size
            stop = start + size
            if stop > end:
                if size >= LARGE_FRAME_SIZE_BYTES:
                    self._begin_large(size, data[start:])
                    return frames
                break
            frames.append(data[start:stop].tobytes())
            position = stop
        if position < end:
            self._rest = data[position:].tobytes()
        return frames

    def _begin_large(self, size_bytes: int, start: memoryview) -> None:
        self._head = start.tobytes()
        self.large_size_bytes = size_bytes
        self.filled_bytes = len(start)


def _why_impossible(size_bytes: int, start: bytes) -> str:
    for beginning, reason in _FOREIGN:
        if start.startswith(beginning):
            return reason
    return f"invalid request size of {size_bytes:,} bytes; the size must be from 1 to {FRAME_SIZE_BYTES_MAX:,}"
