"""The HTTP port answers its pages and survives whatever is sent to it."""

from __future__ import annotations

import asyncio
import socket
import traceback
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, closing

import pytest

from logcluster.cli.standby.watch import FollowerWatch
from logcluster.rpc import http
from logcluster.rpc.http import CONNECTIONS_MAX, REQUEST_SIZE_BYTES_MAX, HttpEndpoint, json_page


@pytest.fixture
async def port() -> AsyncIterator[int]:
    endpoint = HttpEndpoint({"/livez": lambda: json_page(200, {"ok": True}), "/readyz": lambda: json_page(503, {})})
    yield await endpoint.start("127.0.0.1", 0)
    await endpoint.stop()


async def exchange(port: int, data: bytes) -> bytes:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    try:
        writer.write(data)
        writer.write_eof()
        return await asyncio.wait_for(reader.read(), 5)
    except ConnectionError:
        return b""  # a reset, because the server did not read everything that it refused
    finally:
        writer.close()


async def test_a_page_is_served_with_its_status(port: int) -> None:
    answer = await exchange(port, b"GET /livez HTTP/1.1\r\nHost: x\r\n\r\n")
    assert answer.startswith(b"HTTP/1.1 200")
    assert answer.endswith(b'{"ok": true}\n')
    assert (await exchange(port, b"GET /livez HTTP/1.1\r\n\r\n")).startswith(b"HTTP/1.1 200")
    assert (await exchange(port, b"GET /readyz?x=1 HTTP/1.1\r\nHost: x\r\n\r\n")).startswith(b"HTTP/1.1 503")


async def test_several_requests_share_a_connection(port: int) -> None:
    answer = await exchange(port, b"GET /livez HTTP/1.1\r\nHost: x\r\n\r\n")
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    for _ in range(3):
        writer.write(b"GET /livez HTTP/1.1\r\nHost: x\r\n\r\n")
        assert await asyncio.wait_for(reader.readexactly(len(answer)), 5) == answer
    writer.close()


async def test_an_unknown_page_names_the_known_ones(port: int) -> None:
    answer = await exchange(port, b"GET /nothing HTTP/1.1\r\nHost: x\r\n\r\n")
    assert answer.startswith(b"HTTP/1.1 404")
    assert b"/livez" in answer


async def test_other_methods_are_refused(port: int) -> None:
    assert (await exchange(port, b"DELETE /livez HTTP/1.1\r\nHost: x\r\n\r\n")).startswith(b"HTTP/1.1 405")


@pytest.mark.parametrize(
    "garbage",
    [
        b"\x00\xff\x13garbage\r\n\r\n",
        b"GET\r\n\r\n",
        b"A" * (2 * REQUEST_SIZE_BYTES_MAX),
        b"",
        b"PRI * HTTP/2.0\r\n\r\nSM",
    ],
)
async def test_garbage_harms_nobody_else(port: int, garbage: bytes) -> None:
    answer = await exchange(port, garbage)
    assert not answer.startswith(b"HTTP/1.1 200")
    assert (await exchange(port, b"GET /livez HTTP/1.1\r\nHost: x\r\n\r\n")).startswith(b"HTTP/1.1 200")


async def test_a_probe_is_answered_when_others_hold_every_place(port: int) -> None:
    held = [await asyncio.open_connection("127.0.0.1", port) for _ in range(CONNECTIONS_MAX)]
    for reader, writer in held:
        writer.write(b"GET /livez HTTP/1.1\r\nHost: x\r\n\r\n")
        assert (await asyncio.wait_for(reader.readuntil(b"}\n"), 5)).startswith(b"HTTP/1.1 200")

    assert (await exchange(port, b"GET /livez HTTP/1.1\r\nHost: x\r\n\r\n")).startswith(b"HTTP/1.1 200")

    # Who had been served longest ago made room, and nobody else.
    assert await asyncio.wait_for(held[0][0].read(), 5) == b""
    held[1][1].write(b"GET /livez HTTP/1.1\r\nHost: x\r\n\r\n")
    assert (await asyncio.wait_for(held[1][0].readuntil(b"}\n"), 5)).startswith(b"HTTP/1.1 200")
    for _, writer in held:
        writer.close()


@pytest.mark.parametrize(
    ("request_line", "status", "header", "ending"),
    [
        (b"GET /healthz", b"200 OK", b"content-type: text/plain; charset=utf-8", b"\r\n\r\nok\n"),
        (b"GET /readyz?x", b"503 Service Unavailable", b"connection: close", b"the first copy is not complete\n"),
        (b"HEAD /healthz", b"200 OK", b"content-length: 3", b"\r\n\r\n"),
        (b"GET /metrics", b"200 OK", b"content-type: text/plain; version=0.0.4; charset=utf-8", b"_records 0.0\n"),
        (b"POST /healthz", b"405 Method Not Allowed", b"allow: get, head", b"HEAD\n"),
    ],
)
async def test_the_pages_of_a_command(request_line: bytes, status: bytes, header: bytes, ending: bytes) -> None:
    listener = socket.create_server(("127.0.0.1", 0))
    async with AsyncExitStack() as stack:
        await FollowerWatch().serve(stack, listener)
        answer = await exchange(listener.getsockname()[1], request_line + b" HTTP/1.1\r\nHost: x\r\n\r\n")
    assert answer.startswith(b"HTTP/1.1 %s\r\n" % status)
    assert header in answer.lower().split(b"\r\n")
    assert answer.endswith(ending)
    assert listener.fileno() == -1


async def get_from(response: bytes, authorization: str = "") -> tuple[int, bytes]:
    client, server = socket.socketpair()
    reader, writer = await asyncio.open_connection(sock=client)
    with server, closing(writer):
        server.sendall(response)
        server.shutdown(socket.SHUT_WR)
        return await http.get(reader, writer, host="x", path="/", authorization=authorization)


@pytest.mark.parametrize(
    "rest", [b"\r\nab", b"Content-Length: 2\r\n\r\nab", b"Transfer-Encoding: chunked\r\n\r\n2\r\nab\r\n0\r\n\r\n"]
)
async def test_get_reads_a_body_up_to_its_limit(rest: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    response = b"HTTP/1.1 503 \r\n" + rest  # older nodes send no reason phrase
    assert await get_from(response) == (503, b"ab")
    monkeypatch.setattr(http, "RESPONSE_SIZE_BYTES_MAX", 1)
    with pytest.raises(OSError, match="too large"):
        await get_from(response)


@pytest.mark.parametrize(
    "response",
    [b"", b"\x15\x03\x03", b"HTTP/", b"HTTP/1.1 101 \r\n\r\n", b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nlag 1"],
)
async def test_get_rejects_an_incomplete_or_foreign_response(response: bytes) -> None:
    with pytest.raises(http.InvalidResponseError):
        await get_from(response)


async def test_get_rejects_invalid_credentials_without_showing_them() -> None:
    with pytest.raises(OSError, match="does not allow") as raised:
        await get_from(b"", authorization="Bearer secret\nsecond line")
    assert "secret" not in "".join(traceback.format_exception(raised.value, limit=0))
