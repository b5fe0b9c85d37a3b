"""A listener for Kafka's clients with handlers that tests hold, and a client that speaks in bytes."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from struct import Struct
from types import TracebackType
from typing import Any, Self

from logcluster.broker.requests.access import Access
from logcluster.broker.requests.pools import Pools
from logcluster.broker.requests.quotas import Quotas
from logcluster.protocols.connections.listener import NodeServices
from logcluster.protocols.kafka.api_versions import API_VERSIONS
from logcluster.protocols.kafka.codec.frames import FrameError
from logcluster.protocols.kafka.connection import KafkaConnection
from logcluster.protocols.kafka.listener import KafkaListener
from logcluster.protocols.kafka.requests import Answer, Api, Request, Served
from logcluster.rpc.lane.rounds import Rounds
from logcluster.runtime.clock import SystemClock

DIRECT = Api(key=0, name="Direct", version_min=0, version_max=1, flexible_from=1)
WAITING = Api(key=1, name="Waiting", version_min=0, version_max=1, flexible_from=1)
PROMPT = Api(key=2, name="Prompt", version_min=0, version_max=1, flexible_from=1)
"""Kinds of requests: whose answer needs no task, whose answer a task gives, and for which one waits if need be."""
HEADER = Struct(">hhih")
SIZE = Struct(">i")
TIMEOUT_S = 30


def frame(key: int, version: int, correlation_id: int, body: bytes = b"", *, client_id: bytes = b"shop") -> bytes:
    """One request as it is sent, size and all; `body` begins with the tags of the header, if there are any."""
    content = HEADER.pack(key, version, correlation_id, len(client_id)) + client_id + body
    return SIZE.pack(len(content)) + content


class Handlers:
    """Answer each request with its own body, when the test wants it."""

    def __init__(self) -> None:
        self.begun: list[bytes] = []
        self.held: dict[bytes, Callable[[Answer], None]] = {}
        self.is_holding = False
        self.cancelled: list[bytes] = []
        self.changed = asyncio.Condition()

    def served(self) -> Iterable[Served]:
        return (
            Served(DIRECT, direct=self.answer_directly),
            Served(WAITING, self.answer),
            Served(PROMPT, self.answer, begins_at_once=True),
        )

    def answer_directly(self, request: Request, answer: Callable[[Answer], None]) -> None:
        body = bytes(request.frame[request.start :])
        self.begun.append(body)
        if body == b"refuse":
            raise FrameError("the test wants it so")
        if self.is_holding:
            self.held[body] = answer
        else:
            answer((body,))

    async def answer(self, request: Request) -> Answer:
        body = bytes(request.frame[request.start :])
        self.begun.append(body)
        if not self.is_holding:
            return (body,)
        given: asyncio.Future[Answer] = asyncio.get_running_loop().create_future()
        self.held[body] = given.set_result
        try:
            return await given
        except asyncio.CancelledError:
            self.cancelled.append(body)
            raise

    def release(self, *bodies: bytes) -> None:
        for body in bodies:
            self.held.pop(body)((body,))


async def until(condition: Callable[[], object]) -> None:
    """Let everything run until something is so."""
    async with asyncio.timeout(TIMEOUT_S):
        while not condition():
            await asyncio.sleep(0.001)


class Wire:
    """One listener; `async with`. `connect` gives clients."""

    def __init__(self, served: Iterable[Served] | None = None, **options: Any) -> None:
        self.handlers = Handlers()
        access, authentication = options.pop("access", Access()), options.pop("authentication", None)
        clock, idle_ms = options.setdefault("clock", SystemClock()), options.pop("idle_ms_max", 0)
        quotas, pools = options.pop("quotas", None) or Quotas(clock=clock), Pools(clock, has_shares=bool)
        self.listener = KafkaListener(
            KafkaConnection,
            NodeServices(quotas=quotas, pools=pools, ssl_context=options.pop("ssl", None), **options),
            self.handlers.served() if served is None else served,
            cluster_id="shop",
            broker_id=1,
            access=access,
            authentication=authentication,
        )
        if authentication is not None:
            authentication.on_change(self.listener.on_rights_changed)
        if idle_ms:
            self.listener.rules = self.listener.rules._replace(handshake_timeout_ms=idle_ms, check_interval_ms=50)
            self.listener._rounds = Rounds(50, KafkaConnection.check)
        self.clients: list[Client] = []

    async def __aenter__(self) -> Self:
        self.port = await self.listener.start("127.0.0.1", 0)
        return self

    async def __aexit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        for client in self.clients:
            client.writer.transport.abort()
        await self.listener.stop(0)

    async def connect(self, **options: Any) -> Client:
        client = Client(*await asyncio.open_connection("127.0.0.1", self.port, **options))
        self.clients.append(client)
        return client

    @property
    def connections(self) -> list[Any]:
        """The listener's ends."""
        return list(self.listener)


class Client:
    """Sends bytes, and reads answers."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer

    def send(self, *frames: bytes) -> None:
        self.writer.write(b"".join(frames))

    async def answer(self) -> tuple[int, bytes]:
        """The next answer: the number of its request, and what follows that."""
        async with asyncio.timeout(TIMEOUT_S):
            (size,) = SIZE.unpack(await self.reader.readexactly(SIZE.size))
            content = await self.reader.readexactly(size)
        return SIZE.unpack_from(content)[0], content[SIZE.size :]

    async def is_closed(self) -> bool:
        """The other side has ended the connection, without another word."""
        async with asyncio.timeout(TIMEOUT_S):
            try:
                return await self.reader.read(1) == b""
            except ConnectionError:
                return True

    async def is_served(self) -> bool:
        """A request that anybody may send is answered."""
        self.send(frame(API_VERSIONS.key, 0, 7))
        number, content = await self.answer()
        return number == 7 and content[:2] == b"\x00\x00"
