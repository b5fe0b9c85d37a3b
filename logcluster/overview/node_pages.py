"""A minimal HTTP client that fetches pages from nodes with the caller's credentials.

A password or token is sent only over TLS or to a loopback address. If TLS is configured, it is tried first, because the
HTTP port may or may not use it (`tls.http`).
"""

from __future__ import annotations

import asyncio
import ipaddress
import ssl
from collections.abc import Callable
from typing import Final

PAGE_BYTES_MAX: Final = 64 * 1024 * 1024
HANDSHAKE_TIMEOUT_S: Final = 5
"""A port without TLS may wait for the rest of what it takes for a request."""
_HTTP_OK: Final = "200"
_HTTP_DENIED: Final = (["401"], ["403"])


class PageDenied(OSError):
    """The node refused the caller's credentials, or the caller lacks the permission for the page."""


class NodePages:
    """Fetches pages from the HTTP ports of nodes.

    Args:
        authorization: Returns the Authorization header for the next request, or an empty string for none.
        context: Returns the TLS context for the next connection. If None, connections use plaintext.
    """

    def __init__(
        self, *, authorization: Callable[[], str] = str, context: Callable[[], ssl.SSLContext] | None = None
    ) -> None:
        self._authorization = authorization
        self._context = context

    async def fetch(self, host: str, port: int, path: str) -> str:
        """GET a page with HTTP/1.0, so that the response lasts until the connection closes.

        Raises:
            OSError: The connection failed, or the status is not 200. For 401 and 403, it is a `PageDenied`.
        """
        if not port:
            raise OSError("the broker has no HTTP port")
        reader, writer = await self._connect(host, port)
        try:
            head = [f"GET {path} HTTP/1.0", f"Host: {host}", "Connection: close"]
            if (authorization := self._authorization()) and is_private(writer):
                head.append(f"Authorization: {authorization}")
            writer.write("\r\n".join([*head, "", ""]).encode())
            await writer.drain()
            parts, size = [], 0
            while part := await reader.read(1 << 16):
                parts.append(part)
                size += len(part)
                if size > PAGE_BYTES_MAX:
                    raise OSError("the response is too large")
        finally:
            writer.close()
        answer, _, body = b"".join(parts).partition(b"\r\n\r\n")
        status_line = answer.partition(b"\r\n")[0].decode(errors="replace")
        if (status := status_line.split(" ")[1:2]) != [_HTTP_OK]:
            raise (PageDenied if status in _HTTP_DENIED else OSError)(f"the response was {status_line!r}")
        return body.decode(errors="replace")

    async def _connect(self, host: str, port: int) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        if self._context is not None:
            try:
                return await asyncio.open_connection(
                    host, port, limit=PAGE_BYTES_MAX, ssl=self._context(), ssl_handshake_timeout=HANDSHAKE_TIMEOUT_S
                )
            except ssl.SSLCertVerificationError:
                raise
            except (ssl.SSLError, ConnectionError):
                pass  # probably plain text, like most HTTP ports
        return await asyncio.open_connection(host, port, limit=PAGE_BYTES_MAX)


def is_private(writer: asyncio.StreamWriter) -> bool:
    """Return whether the connection is encrypted or stays on this machine."""
    if writer.get_extra_info("ssl_object") is not None:
        return True
    return is_local(writer.get_extra_info("peername")[0])


def is_local(address: str) -> bool:
    """Whether an IP address is this machine's own."""
    return ipaddress.ip_address(address.partition("%")[0]).is_loopback
