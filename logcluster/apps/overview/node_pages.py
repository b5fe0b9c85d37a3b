"""Fetches pages from nodes with the caller's credentials.

A password or token is sent only over TLS or to a loopback address. If TLS is configured, it is tried first, because the
HTTP port may or may not use it (`tls.http`).
"""

from __future__ import annotations

import asyncio
import ipaddress
import ssl
from collections.abc import Callable
from contextlib import closing
from http import HTTPStatus
from typing import Final

from logcluster.rpc.http import get

HANDSHAKE_TIMEOUT_S: Final = 5
"""A port without TLS may wait for the rest of what it takes for a request."""
_DENIED: Final = (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN)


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
        """Return the text of a page.

        Raises:
            OSError: The connection failed, or the status is not 200. For 401 and 403, it is a `PageDenied`.
        """
        if not port:
            raise OSError("the broker has no HTTP port")
        reader, writer = await self._connect(host, port)
        with closing(writer):
            authorization = self._authorization() if is_private(writer) else ""
            status, body = await get(reader, writer, host=host, path=path, authorization=authorization)
        if status != HTTPStatus.OK:
            raise (PageDenied if status in _DENIED else OSError)(f"the response was HTTP {status}")
        return body.decode(errors="replace")

    async def _connect(self, host: str, port: int) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        if self._context is not None:
            try:
                return await asyncio.open_connection(
                    host, port, ssl=self._context(), ssl_handshake_timeout=HANDSHAKE_TIMEOUT_S
                )
            except ssl.SSLCertVerificationError:
                raise
            except ssl.SSLError, ConnectionError:
                pass  # probably plain text, like most HTTP ports
        return await asyncio.open_connection(host, port)


def is_private(writer: asyncio.StreamWriter) -> bool:
    """Return whether the connection is encrypted or stays on this machine."""
    if writer.get_extra_info("ssl_object") is not None:
        return True
    peer = writer.get_extra_info("peername")  # None if the connection was reset at once
    return peer is not None and is_local(peer[0])


def is_local(address: str) -> bool:
    """Whether an IP address is this machine's own."""
    return ipaddress.ip_address(address.partition("%")[0]).is_loopback
