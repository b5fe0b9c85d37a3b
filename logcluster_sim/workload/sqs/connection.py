"""An HTTP connection for the JSON protocol of SQS. It shares no code with the listener that it tests."""

from __future__ import annotations

import asyncio
import json
import re
from typing import Any, Final, cast

from logcluster.rpc.lane.network import LaneProtocol

SPACE_SIZE_BYTES: Final = 16 * 1024
_HEAD: Final = re.compile(rb"HTTP/1\.1 (\d{3}) (?:[^\r]+\r\n)*?content-length: (\d+)\r\n(?:[^\r]+\r\n)*\r\n", re.I)


class Connection(LaneProtocol):
    """One TCP connection, with one request at a time."""

    def __init__(self, host: str) -> None:
        self.is_open = True
        self._host = host
        self._space = memoryview(bytearray(SPACE_SIZE_BYTES))
        self._received = b""
        self._changed = asyncio.Event()
        self._transport: asyncio.Transport

    async def request(self, action: str, parameters: dict[str, Any]) -> tuple[int, dict[str, Any]]:
        """Return the status and the document of the response. Raises `ConnectionError` if there is none."""
        body = json.dumps(parameters)
        head = (
            f"POST / HTTP/1.1\r\nHost: {self._host}\r\nX-Amz-Target: AmazonSQS.{action}\r\n"
            f"Content-Type: application/x-amz-json-1.0\r\nContent-Length: {len(body)}\r\n\r\n"
        )
        self._transport.write((head + body).encode())
        while (match := _HEAD.match(self._received)) is None or len(self._received) < match.end() + int(match[2]):
            if not self.is_open:
                raise ConnectionResetError
            self._changed.clear()
            await self._changed.wait()
        document, self._received = self._received[match.end() :], b""
        return int(match[1]), json.loads(document or b"{}")

    def hang_up(self) -> None:
        """End the connection after what was sent."""
        self.is_open = False
        self._transport.close()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def connection_lost(self, exc: Exception | None) -> None:
        self.is_open = False
        self._changed.set()

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._space

    def buffer_updated(self, nbytes: int) -> None:
        self._received += self._space[:nbytes]
        self._changed.set()
