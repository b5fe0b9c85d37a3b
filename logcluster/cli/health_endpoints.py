"""A minimal HTTP server for the `/healthz`, `/readyz` and `/metrics` of a long-running command."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from contextlib import suppress
from http import HTTPStatus
from typing import Final

from logcluster.model.printable import printable

REQUEST_BYTES_MAX: Final = 16 * 1024
REQUEST_TIMEOUT_S: Final = 5
TEXT: Final = "text/plain; charset=utf-8"
METRICS: Final = "text/plain; version=0.0.4; charset=utf-8"

Response = tuple[HTTPStatus, str, bytes]
"""The status, the content type and the body."""


class HealthEndpoints(ABC):
    """Answers one request per connection."""

    @abstractmethod
    def health_problems(self) -> list[str]:
        """Why the process should be restarted."""

    @abstractmethod
    def readiness_problems(self) -> list[str]:
        """Why the process is not doing its work."""

    @abstractmethod
    def metrics(self) -> Response:
        """The metrics in the text format of Prometheus."""

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """The callback for `asyncio.start_server`."""
        ignored = (OSError, asyncio.IncompleteReadError, asyncio.LimitOverrunError, asyncio.CancelledError)
        with suppress(*ignored):  # asyncio would log the cancellation at exit as an error
            async with asyncio.timeout(REQUEST_TIMEOUT_S):
                method, _, rest = (await reader.readuntil(b"\r\n\r\n")).partition(b" ")
                status, kind, body = self._respond(method, rest.partition(b" ")[0].partition(b"?")[0])
                head = (
                    f"HTTP/1.1 {status.value} {status.phrase}\r\nContent-Type: {kind}\r\n"
                    f"Content-Length: {len(body)}\r\nAllow: GET, HEAD\r\nConnection: close\r\n\r\n"
                )
                writer.write(head.encode() + (b"" if method == b"HEAD" else body))
                await writer.drain()
        writer.close()

    def _respond(self, method: bytes, path: bytes) -> Response:
        if method not in (b"GET", b"HEAD"):
            return HTTPStatus.METHOD_NOT_ALLOWED, TEXT, b"use GET\n"
        if path == b"/healthz":
            return _verdict(self.health_problems())
        if path == b"/readyz":
            return _verdict(self.readiness_problems())
        if path == b"/metrics":
            return self.metrics()
        return HTTPStatus.NOT_FOUND, TEXT, b"the paths are /healthz, /readyz and /metrics\n"


def _verdict(problems: list[str]) -> Response:
    body = "".join(f"{printable(line)}\n" for line in problems or ["ok"]).encode()
    return HTTPStatus.SERVICE_UNAVAILABLE if problems else HTTPStatus.OK, TEXT, body
