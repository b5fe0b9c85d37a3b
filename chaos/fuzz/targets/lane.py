"""The lane: its byte stream, and a server's side of a connection."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from functools import cache
from typing import Any, Final

import grpc

from chaos.fuzz.target import CHUNK_SIZES_BYTES, DeafTransport, Target, feed, in_loop
from logcluster.rpc.lane import frames
from logcluster.rpc.lane.server import LaneServer
from logcluster.rpc.lane.server_connection import ServerConnection
from logcluster.runtime.clock import SystemClock

FRAME_SIZE_BYTES_MAX: Final = 1 << 20
PREFACE: Final = frames.encode_preface(stream_credit_bytes=1 << 16, frame_size_bytes_max=FRAME_SIZE_BYTES_MAX)
KINDS: Final = 12
CALL_IDS: Final = 4
"""Few, so that frames meet the calls of others."""


class _Stream:
    """A decoder, as a connection uses it."""

    def __init__(self) -> None:
        self._decoder = frames.FrameDecoder(frame_size_bytes_max=FRAME_SIZE_BYTES_MAX)
        self.found: list[tuple[int, int, bytes]] = []

    def get_buffer(self, _sizehint: int) -> memoryview:
        return self._decoder.buffer()

    def buffer_updated(self, nbytes: int) -> None:
        self.found += [(kind, call_id, bytes(payload)) for kind, call_id, payload in self._decoder.received(nbytes)]


def _decoded(data: bytes, chunk_size_bytes: int) -> list[tuple[int, int, bytes]] | None:
    """The frames of a stream; None: it is refused."""
    stream = _Stream()
    try:
        feed(stream, DeafTransport(), data, chunk_size_bytes=chunk_size_bytes)
    except frames.FrameError:
        return None
    return stream.found


def read_stream(data: bytes) -> None:
    """The first byte says how the rest is cut; that must not change what is read."""
    if not data:
        return
    rest = data[1:]
    try:
        frames.check_preface_start(rest)
        if len(rest) >= frames.PREFACE.size:
            frames.decode_preface(rest)
    except frames.FrameError:
        pass
    found = _decoded(rest, CHUNK_SIZES_BYTES[data[0] % len(CHUNK_SIZES_BYTES)])
    assert found == _decoded(rest, len(rest) or 1), "frames must not depend on how the bytes are split"
    for kind, _, payload in found or ():
        try:
            if kind == frames.STATUS:
                frames.decode_metadata(frames.decode_status(payload)[2])
            elif kind == frames.HEADERS:
                frames.decode_metadata(payload)
            elif kind == frames.CREDIT:
                frames.decode_credit(payload)
        except frames.FrameError:
            pass


class _Echo(grpc.GenericRpcHandler):
    """A method of each kind, without protobuf."""

    async def _unary(self, request: bytes, _context: object) -> bytes:
        return request

    async def _stream(self, requests: AsyncIterator[bytes], _context: object) -> AsyncIterator[bytes]:
        async for request in requests:
            yield request

    def service(self, handler_call_details: Any) -> Any:
        if handler_call_details.method == "/t/Unary":
            return grpc.unary_unary_rpc_method_handler(self._unary)
        if handler_call_details.method == "/t/Stream":
            return grpc.stream_stream_rpc_method_handler(self._stream)
        return None


@cache
def _server() -> LaneServer:
    server = LaneServer(clock=SystemClock())
    server.add_generic_rpc_handlers([_Echo()])
    return server


def _framed(data: bytes) -> Iterator[bytes]:
    """Cut input into whole frames: kind, call id and length take a byte each."""
    position = 0
    while position + 3 <= len(data):
        kind, call_id, length = data[position : position + 3]
        position += 3
        yield frames.encode_frame(kind % KINDS, call_id % CALL_IDS, data[position : position + length])
        position += length


async def _serve(data: bytes) -> None:
    server = _server()
    connection, transport = ServerConnection(server), DeafTransport()
    connection.connection_made(transport)
    feed(connection, transport, PREFACE, chunk_size_bytes=1 << 17)
    for frame in _framed(data):
        feed(connection, transport, frame, chunk_size_bytes=1 << 17)
        await asyncio.sleep(0)
    connection.abort()
    connection.connection_lost(None)
    while server._running:
        await asyncio.sleep(0)
    assert not server._connections, "a closed connection must be released"


def serve_calls(data: bytes) -> None:
    """Whole frames of any kind and content, to a server."""
    in_loop(_serve(data))


def _opened(name: str | None, message: bytes | None, *, metadata: bytes = b"", deadline_ms: int = 0) -> bytes:
    start = frames.encode_open(
        call_id=1,
        method_id=1,
        name=name,
        deadline_ms=deadline_ms,
        metadata=metadata,
        message_size=None if message is None else len(message),
    )
    return start[frames.FRAME_HEADER_SIZE_BYTES :] + (message or b"")


def _payloads() -> list[tuple[int, int, bytes]]:
    block = frames.encode_metadata([("client-id", "shop"), ("trace-bin", b"\x00\xff")])
    return [
        (frames.OPEN, 1, _opened("/t/Unary", b"hello", metadata=block, deadline_ms=1_000)),
        (frames.OPEN, 2, _opened("/t/Stream", None)),
        (frames.MESSAGE, 2, b"one"),
        (frames.CREDIT, 2, frames.SIZE_U32.pack(1_000)),
        (frames.END, 2, b""),
        (frames.OPEN, 3, _opened(None, None)),
        (frames.CANCEL, 3, b""),
        (frames.PING, 0, frames.FROM_NODE),
        (frames.STATUS, 1, frames.encode_status(5, "not found", block)),
        (frames.HEADERS, 1, block),
        (frames.GOAWAY, 0, b"shutting down"),
    ]


def _streams() -> Iterator[bytes]:
    parts = [frames.encode_frame(*part) for part in _payloads()]
    yield b"\x05" + PREFACE
    yield from (b"\x02" + part for part in parts)
    yield b"\x03" + b"".join(parts)
    yield b"\x06" + frames.encode_frame(frames.MESSAGE, 1, bytes(frames.LARGE_FRAME_SIZE_BYTES)) + parts[0]


def _calls() -> Iterator[bytes]:
    parts = [bytes((kind, call_id, len(payload))) + payload for kind, call_id, payload in _payloads()]
    yield from parts
    yield b"".join(parts[:5])
    yield b"".join(parts[:8])


TARGETS: Final = (
    Target("lane-frames", "the byte stream of the lane", read_stream, _streams),
    Target("lane-calls", "calls and frames received by a lane server", serve_calls, _calls),
)
