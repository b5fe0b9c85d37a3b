"""A port that takes plain text and TLS, and tells them apart by the first byte. Speaks over loopback."""

from __future__ import annotations

import asyncio
import socket
import struct
from collections.abc import Iterator
from typing import Final

from chaos.fuzz.target import Target, in_loop
from logcluster.rpc.first_bytes import FirstBytes

SENT_SIZE_BYTES_MAX: Final = 4_096
_RESET_AT_CLOSE: Final = struct.pack("ii", 1, 0)
"""Otherwise the client's port would stay taken for a minute."""


async def _connect(data: bytes) -> None:
    loop = asyncio.get_running_loop()
    taken: asyncio.Future[tuple[bytes, bool]] = loop.create_future()

    async def take(accepted: socket.socket, is_tls: bool) -> None:
        with accepted:
            found = b""
            while len(found) < len(data):
                found += await loop.sock_recv(accepted, SENT_SIZE_BYTES_MAX)
            taken.set_result((found, is_tls))

    port = FirstBytes(take)
    number = await port.open("127.0.0.1", 0)
    try:
        with socket.socket() as client:
            client.setblocking(False)
            client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_AT_CLOSE)
            await loop.sock_connect(client, ("127.0.0.1", number))
            await loop.sock_sendall(client, data)
            assert await taken == (data, data[:1] == b"\x16"), "the protocol must receive the bytes unchanged"
    finally:
        port.close()


def connect(data: bytes) -> None:
    """Anything at all."""
    if data:
        in_loop(_connect(data[:SENT_SIZE_BYTES_MAX]))


def _seeds() -> Iterator[bytes]:
    yield b"\x16\x03\x01\x00\x05hello"
    yield b"\x93LCLANE\x01"
    yield b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"


TARGETS: Final = (Target("first-bytes", "the first bytes on a port that accepts plaintext and TLS", connect, _seeds),)
