"""The listener for Kafka's clients: its byte stream, and requests of every API, with what reads them."""

from __future__ import annotations

import asyncio
import json
import pkgutil
from collections.abc import Callable, Iterator
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import Any, Final

from chaos.fuzz.target import CHUNK_SIZES_BYTES, DeafTransport, Target, feed, in_loop
from logcluster.broker.requests.access import Access
from logcluster.broker.requests.pools import Pools
from logcluster.broker.requests.quotas import Quotas
from logcluster.model.errors import InvalidRequest, LogClusterError
from logcluster.model.steps import Steps
from logcluster.protocols import kafka
from logcluster.protocols.connections.listener import NodeServices
from logcluster.protocols.kafka.codec.fetch import FETCH, read_fetch
from logcluster.protocols.kafka.codec.frames import SIZE, SPACE_SIZE_BYTES, Frame, FrameError, FrameReader
from logcluster.protocols.kafka.codec.messages import MessageApi
from logcluster.protocols.kafka.codec.metadata import METADATA, read_metadata
from logcluster.protocols.kafka.codec.produce import PRODUCE, read_produce
from logcluster.protocols.kafka.connection import HEADER, KafkaConnection
from logcluster.protocols.kafka.listener import KafkaListener
from logcluster.protocols.kafka.requests import Answer, Handler, Request, Served
from logcluster.runtime.clock import SystemClock
from logcluster.runtime.step_runner import run_in_turns

_TESTS: Final = Path(__file__).parents[3] / "tests"
RECORDED: Final = (_TESTS / "golden/kafka/frames.jsonl", _TESTS / "unit/protocols/kafka/described_frames.jsonl")
"""What real clients have sent."""


class _Stream:
    """A reader, as a connection uses it."""

    def __init__(self) -> None:
        self._reader = FrameReader(memoryview(bytearray(SPACE_SIZE_BYTES)))
        self.found: list[Frame] = []

    def get_buffer(self, _sizehint: int) -> memoryview:
        return self._reader.buffer()

    def buffer_updated(self, nbytes: int) -> None:
        self.found += self._reader.received(nbytes)


def _cut(data: bytes, chunk_size_bytes: int) -> list[Frame] | None:
    """The frames of a stream; None: it is refused."""
    stream = _Stream()
    try:
        feed(stream, DeafTransport(), data, chunk_size_bytes=chunk_size_bytes)
    except FrameError:
        return None
    return stream.found


def read_stream(data: bytes) -> None:
    """The first byte says how the rest is cut; that must not change what is read."""
    if data:
        found = _cut(data[1:], CHUNK_SIZES_BYTES[data[0] % len(CHUNK_SIZES_BYTES)])
        assert found == _cut(data[1:], len(data)), "frames must not depend on how the bytes are split"


def _message_apis() -> Iterator[MessageApi]:
    for module in pkgutil.iter_modules(kafka.__path__, f"{kafka.__name__}."):
        for value in vars(import_module(module.name)).values():
            if isinstance(value, MessageApi):
                yield value


def _reading(read: Callable[[Request], Steps[Any]]) -> Handler:
    async def handler(request: Request) -> Answer:
        await run_in_turns(read(request), request.turns)
        return ()

    return handler


async def _refuse(_message: object, _request: Request) -> Any:
    raise InvalidRequest("everything is refused here")


class _Watched:
    """Passes requests on, and keeps what no client should be able to cause."""

    def __init__(self) -> None:
        self.found: list[Exception] = []

    def over(self, served: Served) -> Served:
        handler = served.handler
        assert handler is not None

        async def watched(request: Request) -> Answer:
            try:
                return await handler(request)
            except FrameError, LogClusterError:
                raise
            except Exception as error:
                self.found.append(error)
                raise

        return Served(served.api, watched)


@cache
def _listener() -> tuple[KafkaListener, _Watched]:
    watched = _Watched()
    served = [
        Served(PRODUCE, _reading(lambda request: read_produce(request, lambda _: "orders"))),
        Served(FETCH, _reading(lambda request: read_fetch(request, lambda _: None))),
        Served(METADATA, _reading(read_metadata)),
        *(api.served_to(_refuse) for api in _message_apis()),
    ]
    clock = SystemClock()
    services = NodeServices(clock=clock, quotas=Quotas(clock=clock), pools=Pools(clock))
    return KafkaListener(
        KafkaConnection, services, map(watched.over, served), cluster_id="fuzz", broker_id=1, access=Access()
    ), watched


async def _ask(frame: bytes) -> None:
    listener, watched = _listener()
    connection, transport = KafkaConnection(listener), DeafTransport()
    connection.connection_made(transport)
    feed(connection, transport, SIZE.pack(len(frame)) + frame, chunk_size_bytes=SPACE_SIZE_BYTES)
    while connection.is_busy():
        await asyncio.sleep(0)
    connection.abort()
    if watched.found:
        raise watched.found.pop()
    assert not listener.incidents, "a background response failed"


def ask(data: bytes) -> None:
    """One request, without the size in front of it."""
    if data:
        in_loop(_ask(data))


def _requests() -> Iterator[bytes]:
    for path in RECORDED:
        for line in path.read_text("utf-8").splitlines():
            yield bytes.fromhex(json.loads(line)["request"])
    for message_api in _message_apis():
        api = message_api.api
        for version in {max(api.version_min, api.served_from), api.version_max}:
            head = HEADER.pack(api.key, version, 1, 0) + (b"\0" if version >= api.flexible_from else b"")
            yield head + bytes(message_api.request().encode(version=version))


def _streams() -> Iterator[bytes]:
    yield b"\x03" + b"".join(SIZE.pack(size) + bytes(size) for size in (5, 1, 70))
    yield b"\x06" + SIZE.pack(70_000) + bytes(70_000) + SIZE.pack(3) + b"abc"
    yield b"\x01GET / HTTP/1.1"


TARGETS: Final = (
    Target("kafka-frames", "the byte stream of the Kafka listener", read_stream, _streams),
    Target("kafka-requests", "requests of every Kafka API", ask, _requests),
)
