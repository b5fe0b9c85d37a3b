"""Splits a byte stream into AMQP frames, and builds frames."""

from __future__ import annotations

import struct
from typing import Final

from logcluster.core.amqp.tables import MalformedData

PROTOCOL_HEADER: Final = b"AMQP\x00\x00\x09\x01"
METHOD: Final = 1
HEADER: Final = 2
BODY: Final = 3
HEARTBEAT: Final = 8
FRAME_OVERHEAD_BYTES: Final = 8
FRAME_BYTES_MIN: Final = 4_096
"""Every peer must accept frames of this size."""
BASIC_CLASS: Final = 60

_TYPES: Final = frozenset({METHOD, HEADER, BODY, HEARTBEAT})
_START: Final = struct.Struct(">BHI")
_CONTENT: Final = struct.Struct(">HHQ")
_END: Final = b"\xce"
_START_BYTES: Final = _START.size
_END_BYTE: Final = _END[0]


class FrameReader:
    """Buffers received bytes and returns whole frames.

    Attributes:
        frame_bytes_max: the size limit, including the frame's own 8 bytes. It may change between frames.
    """

    __slots__ = ("_data", "_parts", "_position", "frame_bytes_max")

    def __init__(self, frame_bytes_max: int) -> None:
        self.frame_bytes_max = frame_bytes_max
        self._data = b""
        self._position = 0
        # Parts are joined only when they complete a frame, so a frame that arrives byte by byte costs linear time.
        self._parts = bytearray()

    @property
    def buffered_bytes(self) -> int:
        """The number of bytes that have not been returned as frames."""
        return len(self._data) - self._position + len(self._parts)

    def feed(self, data: bytes) -> None:
        """Append received bytes."""
        if self.buffered_bytes:
            self._parts += data
        else:
            self._data, self._position = data, 0

    def next_frame(self) -> tuple[int, int, bytes] | None:
        """Return the type, channel and payload of the next frame, or None if it is incomplete.

        Raises:
            MalformedData: the frame is invalid. An invalid type or size is reported before the payload arrives.
        """
        while True:
            data, start = self._data, self._position
            wanted, data_end = _START_BYTES, len(data)
            if data_end - start >= wanted:
                kind, channel, size = _START.unpack_from(data, start)
                wanted = size + FRAME_OVERHEAD_BYTES
                if kind not in _TYPES:
                    raise MalformedData(f"unknown frame type {kind}")
                # RabbitMQ does not count the frame's own bytes against the limit, and some clients rely on that.
                if size > self.frame_bytes_max:
                    raise MalformedData(f"a frame has {wanted} bytes; the maximum is {self.frame_bytes_max}")
                if (end := start + wanted) <= data_end:
                    if data[end - 1] != _END_BYTE:
                        raise MalformedData("a frame has an invalid end marker")
                    if end == data_end:  # an idle connection keeps no buffer
                        self._data, self._position = b"", 0
                    else:
                        self._position = end
                    return kind, channel, data[start + _START_BYTES : end - 1]
            if self.buffered_bytes < wanted:
                return None
            self._data, self._position, self._parts = data[start:] + self._parts, 0, bytearray()


def frame(kind: int, channel: int, payload: bytes) -> bytes:
    """Build one frame."""
    return _START.pack(kind, channel, len(payload)) + payload + _END


HEARTBEAT_FRAME: Final = frame(HEARTBEAT, 0, b"")


def read_content_header(payload: bytes) -> tuple[int, bytes]:
    """Return the body size and the encoded properties.

    Raises:
        MalformedData: the header is truncated, or is not of the class `basic`.
    """
    if len(payload) < _CONTENT.size + 2:
        raise MalformedData("the content header is truncated")
    class_id, _, body_bytes = _CONTENT.unpack_from(payload)
    if class_id != BASIC_CLASS:
        raise MalformedData(f"the content header has class {class_id} instead of {BASIC_CLASS}")
    return body_bytes, payload[_CONTENT.size :]


def content_frames(channel: int, properties: bytes, body: bytes, frame_bytes_max: int) -> bytes:
    """Build the content header and the body frames that follow a method."""
    size, step = len(body), frame_bytes_max - FRAME_OVERHEAD_BYTES
    start = _START.pack(HEADER, channel, _CONTENT.size + len(properties)) + _CONTENT.pack(BASIC_CLASS, 0, size)
    if 0 < size <= step:
        return b"".join((start, properties, _END, _START.pack(BODY, channel, size), body, _END))
    header = start + properties + _END
    return b"".join([header, *(frame(BODY, channel, body[at : at + step]) for at in range(0, size, step))])
