"""A small HTTP server for probes and metrics, and the matching GET request. Both use h11.

The server handles one request at a time on each connection, and supports only GET and HEAD.
Requests are limited in size and duration, so invalid traffic cannot harm the process. Responses are computed on
demand and never cached.
"""

from __future__ import annotations

import asyncio
import json
import socket
import ssl as ssl_module
from collections.abc import Awaitable, Callable, Collection
from http import HTTPStatus
from typing import Any, Final, NamedTuple

import h11

from logcluster.rpc.lane.network import LaneNetwork, Listener, TcpNetwork
from logcluster.rpc.writes import write_parts
from logcluster.runtime.scope import TaskScope

REQUEST_SIZE_BYTES_MAX: Final = 16 * 1024
REQUEST_TIMEOUT_MS: Final = 10_000
RESPONSE_SIZE_BYTES_MAX: Final = 64 * 1024 * 1024
CONNECTIONS_MAX: Final = 256
"""The next one takes the place of the one that has been silent for longest, so that probes are always answered."""

Answer = tuple[int, str, bytes]
"""Status, content type and body."""
Page = Callable[[], Answer | Awaitable[Answer]]
"""Answers for one path."""
Headers = tuple[tuple[str, str], ...]


class Visitor(NamedTuple):
    """What the connection and the request reveal about the client."""

    address: str
    is_encrypted: bool
    certificate: bytes | None
    """In DER form."""
    authorization: str
    """Empty: the request says nothing of it."""


class Refusal(NamedTuple):
    """The response to a request that is denied."""

    answer: Answer
    headers: Headers = ()


Gate = Callable[[Visitor], Awaitable[Refusal | None]]
"""Decides who may see a page; None: this one may."""


def json_page(status: int, value: object) -> tuple[int, str, bytes]:
    """A page with `value` as JSON."""
    return status, "application/json", json.dumps(value).encode() + b"\n"


class HttpEndpoint:
    """Serves fixed paths from callables. Use `start` or `start_on`, and `stop`.

    Args:
        gate: authorizes requests; None allows all of them.
        open_paths: paths that need no authorization.
        ssl: the server context, or None for plaintext.
        network: replaces plain TCP, for example to accept both plaintext and TLS.
        keep_alive: if False, the connection is closed after each response.
        connections_max: a lower limit than `CONNECTIONS_MAX`.
    """

    def __init__(
        self,
        pages: dict[str, Page],
        *,
        gate: Gate | None = None,
        open_paths: Collection[str] = (),
        ssl: ssl_module.SSLContext | None = None,
        network: LaneNetwork | None = None,
        keep_alive: bool = True,
        connections_max: int | None = None,
    ) -> None:
        self._connections_max = min(CONNECTIONS_MAX, connections_max or CONNECTIONS_MAX)
        self._pages = pages
        self._gate = gate
        self._open_paths = open_paths
        self._ssl = ssl
        self._network = network or TcpNetwork()
        self._headers: Headers = () if keep_alive else (("connection", "close"),)
        self._listener: Listener | asyncio.Server | None = None
        self._scope = TaskScope("http")
        self._connections: dict[asyncio.StreamWriter, None] = {}
        """In the order of their last requests."""

    async def start(self, host: str, port: int) -> int:
        """Listen; returns the port bound.

        Raises:
            OSError: the port is in use or the address is not ours.
        """

        def protocol() -> Any:
            reader = asyncio.StreamReader(limit=REQUEST_SIZE_BYTES_MAX)
            return asyncio.StreamReaderProtocol(reader, self._accept)

        self._listener = await self._network.listen(protocol, host, port, ssl_context=self._ssl)
        return self._listener.port

    async def start_on(self, bound: socket.socket) -> None:
        """Listen on a socket that is already bound."""
        self._listener = await asyncio.start_server(
            self._accept, sock=bound, limit=REQUEST_SIZE_BYTES_MAX, ssl=self._ssl
        )

    async def stop(self) -> None:
        """Close the port and every connection."""
        if self._listener is not None:
            self._listener.close()
        await self._scope.close()

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if self._scope.is_closed:
            writer.close()
            return
        if len(self._connections) >= self._connections_max:
            longest_silent = next(iter(self._connections))
            del self._connections[longest_silent]
            longest_silent.transport.abort()
        self._connections[writer] = None
        self._scope.spawn(self._serve(reader, writer), name="connection")

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while await self._answer_one(h11.Connection(h11.SERVER), reader, writer):
                pass
        except OSError, TimeoutError, h11.RemoteProtocolError, h11.LocalProtocolError:
            pass
        finally:
            self._connections.pop(writer, None)
            writer.close()

    async def _answer_one(
        self, connection: h11.Connection, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> bool:
        """Answer one request; False when the connection is to be closed."""
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT_MS / 1000):
                request = await self._read_request(connection, reader)
        except h11.RemoteProtocolError as error:
            reply = _response(connection, error.error_status_hint, "text/plain", b"not an HTTP request\n", head=False)
            write_parts(writer.transport, (reply,))
            await writer.drain()
            return False
        if request is None:
            return False
        if writer in self._connections:
            del self._connections[writer]
            self._connections[writer] = None
        refusal = await self._refusal(request, writer)
        answer = self._page(request) if refusal is None else refusal.answer
        status, content_type, body = answer if isinstance(answer, tuple) else await answer
        headers = self._headers + (() if refusal is None else refusal.headers)
        is_head = request.method == b"HEAD"
        reply = _response(connection, status, content_type, body, head=is_head, headers=headers)
        write_parts(writer.transport, (reply,))
        await writer.drain()
        return connection.our_state is h11.DONE and connection.their_state is h11.DONE

    async def _read_request(self, connection: h11.Connection, reader: asyncio.StreamReader) -> h11.Request | None:
        request: h11.Request | None = None
        received = b""
        while True:
            event = connection.next_event()
            if isinstance(event, h11.Request):
                request = event
            elif isinstance(event, h11.EndOfMessage):
                return request
            elif isinstance(event, h11.ConnectionClosed) or event is h11.PAUSED:
                return None
            elif event is h11.NEED_DATA:
                data = await reader.read(4096)
                received += data
                if len(received) > REQUEST_SIZE_BYTES_MAX:
                    raise h11.RemoteProtocolError("request too large", error_status_hint=413)
                if request is None and b"\nhost:" not in received.lower():
                    # h11 requires the header, but probes in shell scripts often omit it.
                    start = len(received) - len(data)
                    if (end := received.find(b"\n\r\n") + 1) >= max(start, 1):
                        data = received[start:end] + b"Host:\r\n" + received[end:]
                connection.receive_data(data)

    async def _refusal(self, request: h11.Request, writer: asyncio.StreamWriter) -> Refusal | None:
        """Why the page that a request is for is not shown."""
        path = _path(request)
        if self._gate is None or path in self._open_paths or path not in self._pages:
            return None
        authorization = next((value for name, value in request.headers if name == b"authorization"), b"")
        tls = writer.get_extra_info("ssl_object")
        peer = writer.get_extra_info("peername")
        return await self._gate(
            Visitor(
                address=str(peer[0]) if peer else "",
                is_encrypted=tls is not None,
                certificate=None if tls is None else tls.getpeercert(binary_form=True),
                authorization=authorization.decode("latin-1"),
            )
        )

    def _page(self, request: h11.Request) -> Answer | Awaitable[Answer]:
        if request.method not in (b"GET", b"HEAD"):
            return 405, "text/plain", b"only GET and HEAD\n"
        page = self._pages.get(_path(request))
        if page is None:
            return 404, "text/plain", ("try " + " ".join(sorted(self._pages)) + "\n").encode()
        return page()


def _path(request: h11.Request) -> str:
    return request.target.partition(b"?")[0].decode("ascii", "replace")


def _response(
    connection: h11.Connection, status: int, content_type: str, body: bytes, *, head: bool, headers: Headers = ()
) -> bytes:
    if connection.our_state not in (h11.IDLE, h11.SEND_RESPONSE):
        return b""
    own = [("content-type", content_type), ("content-length", str(len(body))), ("cache-control", "no-store")]
    if status == HTTPStatus.METHOD_NOT_ALLOWED:
        own.append(("allow", "GET, HEAD"))
    response = h11.Response(status_code=status, reason=HTTPStatus(status).phrase, headers=[*own, *headers])
    parts = [connection.send(response) or b""]
    if not head:
        parts.append(connection.send(h11.Data(data=body)) or b"")
    parts.append(connection.send(h11.EndOfMessage()) or b"")
    return b"".join(parts)


class InvalidResponseError(OSError):
    """The peer sent no complete HTTP response. Its port may use TLS or another protocol."""


async def get(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, *, host: str, path: str, authorization: str = ""
) -> tuple[int, bytes]:
    """Send a GET request, and return the status and the body. The caller limits the time and closes the connection.

    Raises:
        OSError: The connection failed, the request or the response is invalid, or the response is too large.
    """
    connection = h11.Connection(h11.CLIENT)
    headers = [(b"Host", host.encode()), (b"Connection", b"close")]
    if authorization:
        headers.append((b"Authorization", authorization.encode()))
    status, body = 0, bytearray()
    try:
        write_parts(writer.transport, (connection.send(h11.Request(method="GET", target=path, headers=headers)),))
        while not isinstance(event := connection.next_event(), h11.EndOfMessage):
            if event is h11.NEED_DATA:
                connection.receive_data(await reader.read(1 << 16))
            elif isinstance(event, h11.Response):
                status = event.status_code
            elif isinstance(event, h11.Data):
                body += event.data
                if len(body) > RESPONSE_SIZE_BYTES_MAX:
                    raise OSError("the response is too large")
    except h11.LocalProtocolError:  # its text would reveal the credentials
        raise OSError("the address or the credentials contain characters that HTTP does not allow") from None
    except h11.RemoteProtocolError as error:
        raise InvalidResponseError("the response was incomplete or not HTTP") from error
    return status, bytes(body)
