"""The SQS listener between a transport in memory and a broker that only records its calls. Unit tests use it too."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from random import Random
from typing import Any, Final, cast

import h11

from chaos.fuzz.wire import MemoryWire
from logcluster.broker.requests.pools import Pools
from logcluster.broker.requests.quotas import Quotas
from logcluster.model.caller import ANONYMOUS, Caller
from logcluster.model.cloud.messages import NewMessage, ReceivedMessage, SentMessage
from logcluster.model.cloud.queues import CloudAttributes, CloudQueue, MoveTask, Redrive, RedrivePermission
from logcluster.model.errors import AuthenticationFailed, LogClusterError, QueueNotFound
from logcluster.model.ids import TopicId
from logcluster.model.queues import LeaseCounts
from logcluster.protocols.connections.listener import NodeServices
from logcluster.protocols.sqs.core.http import Request, Response, SignatureRefused
from logcluster.protocols.sqs.listener.aws.api import SqsApi
from logcluster.protocols.sqs.listener.connection import CloudConnection
from logcluster.protocols.sqs.listener.exchanges import Exchanges, WatchedMessages, WatchedSignatures
from logcluster.protocols.sqs.listener.listener import CHECK_INTERVAL_MS, CloudListener
from logcluster.protocols.sqs.listener.mns.api import MnsApi
from logcluster.rpc.lane.rounds import Rounds
from logcluster.rpc.request_budget import RequestBudget
from logcluster.runtime.clock import SystemClock

QUIET_TURNS: Final = 4
SIGNED: Final = "Authorization: valid\r\n"
OUTCOMES: Final = ("done", "finished", "expired", "too-long")
"""A receipt handle that is one of these words has that outcome."""
QUEUES: Final = {
    name: CloudQueue(name=name, topic=name, topic_id=TopicId(bytes(16)), attributes=attributes, tags={"team": "a&b"})
    for name, attributes in {
        "jobs": CloudAttributes(redrive=Redrive("dead", 3), redrive_permission=RedrivePermission("byQueue", ("x",))),
        "jobs.fifo": CloudAttributes(is_fifo=True, wait_s=30),
    }.items()
}
TASK: Final = MoveTask(
    handle="h", source="dead", destination="jobs", rate_max=5, status="RUNNING", moved_count=1, total_count=2,
    started_ms=3,
)  # fmt: skip


def http_request(action: str, members: object = None, headers: str = "") -> bytes:
    """Return a request of the JSON protocol. `members` may be the body itself."""
    body = members if isinstance(members, bytes) else json.dumps(members or {}).encode()
    head = f"POST / HTTP/1.1\r\nHost: broker:9324\r\nX-Amz-Target: AmazonSQS.{action}\r\n{headers}"
    return f"{head}Content-Length: {len(body)}\r\n\r\n".encode() + body


def read_responses(data: bytes) -> list[Response]:
    """Parse a stream of whole responses with another library than the listener's."""
    responses = []
    while data:
        client = h11.Connection(h11.CLIENT)
        client.send(h11.Request(method="POST", target="/", headers=[("Host", "broker")]))
        client.receive_data(data)
        head, body = client.next_event(), b""
        assert isinstance(head, h11.Response | h11.InformationalResponse), head
        while isinstance(head, h11.Response) and not isinstance(event := client.next_event(), h11.EndOfMessage):
            assert isinstance(event, h11.Data), "the last response is incomplete"
            body += event.data
        responses.append(Response(head.status_code, [(k.decode(), v.decode()) for k, v in head.headers], body))
        data = client.trailing_data[0]
    return responses


class FakeBroker:
    """Definitions, messages and signatures. A receive returns what was sent, and waits while `gate` is clear."""

    def __init__(self) -> None:
        self.calls: list[tuple[Any, ...]] = []
        self.sent: list[NewMessage] = []
        self.gate = asyncio.Event()
        self.gate.set()
        self.failure: Exception | None = None
        self.send_errors: dict[int, LogClusterError] = {}
        self.has_users = False
        self.connected: list[Caller] = []

    def refusal_of(self, caller: Caller) -> LogClusterError | None:
        return AuthenticationFailed() if self.has_users and caller.principal == ANONYMOUS else None

    def identify(self, request: Request, connected: Caller, scheme: str) -> Caller:
        self.connected.append(connected)
        if self.has_users and request.headers.get("authorization") != "valid":
            raise SignatureRefused("mismatch", "the signature is wrong")
        return connected._replace(principal="ann") if self.has_users else connected

    def __getattr__(self, method: str) -> Callable[..., Any]:
        async def call(_caller: Caller, *arguments: Any, **options: Any) -> Any:
            if method != "find":
                self.calls.append((method, *arguments, options))
                await self.gate.wait()
                if self.failure is not None:
                    raise self.failure
            return self._result(method, *arguments)

        return call

    def _result(self, method: str, subject: Any = "", detail: Any = (), *_rest: Any) -> Any:
        if method == "find":
            if subject not in QUEUES:
                raise QueueNotFound
            return QUEUES[subject]
        if method == "send":
            self.sent += detail
            number = 7 if subject.attributes.is_fifo else None
            return [self.send_errors.get(i) or SentMessage(f"id-{i}", number) for i in range(len(detail))]
        if method in {"delete", "change_visibility"}:
            handles = detail if method == "delete" else [handle for handle, _ in detail]
            return [handle if handle in OUTCOMES else "invalid" for handle in handles]
        if method in {"receive", "peek"}:
            return _received(self.sent)
        return {
            "queues": list(QUEUES.values()), "dead_letter_sources": [QUEUES["jobs"]], "create": (QUEUES["jobs"], True),
            "count": LeaseCounts(1, 2, 3), "start_move": TASK, "cancel_move": TASK, "moves": [TASK, TASK],
        }.get(method)  # fmt: skip


def _received(sent: Sequence[NewMessage]) -> list[ReceivedMessage]:
    return [
        ReceivedMessage(
            "id", "done", one.body, one.attributes, 1, 2, 3, 4, "ann", 8, 7, one.group_id, one.deduplication_id,
            one.trace_header, "source",
        )
        for one in sent
    ]  # fmt: skip


class Rig:
    """A listener whose deadlines advance only with `pass_ms`."""

    def __init__(self, connections_max: int, budget: dict[str, int]) -> None:
        clock, exchanges = SystemClock(), cast(Exchanges, {})
        self.broker = FakeBroker()
        self.chunk_bytes = 1 << 20
        self.wires: list[MemoryWire[CloudConnection]] = []
        self.budget = RequestBudget(refusal_of=self.broker.refusal_of, **budget)
        self.services = NodeServices(
            clock=clock,
            pools=Pools(clock, has_shares=lambda: self.broker.has_users),
            connections_max=connections_max,
            quotas=Quotas(clock=clock),
            budget=self.budget,
        )
        broker = cast(Any, self.broker)
        parts = broker, WatchedMessages(broker, exchanges), WatchedSignatures(broker, exchanges)
        self.listener = CloudListener(
            CloudConnection, self.services, {"sqs": SqsApi(*parts), "mns": MnsApi(*parts, clock)}, exchanges, Random(0)
        )
        self.listener._rounds = Rounds(CHECK_INTERVAL_MS, lambda _connection: None)

    def wire(self, *, is_external: bool = False) -> MemoryWire[CloudConnection]:
        self.wires.append(MemoryWire(CloudConnection(self.listener, is_external=is_external)))
        return self.wires[-1]

    async def send(
        self, wire: MemoryWire[CloudConnection], data: bytes = b"", *, then_eof: bool = False
    ) -> list[Response]:
        """Send bytes, and return the responses that have arrived when nothing moves any more."""
        wire.put_bytes(data, then_eof=then_eof)
        await self.settle()
        output, wire.output = bytes(wire.output), bytearray()
        return read_responses(output)

    async def settle(self) -> None:
        quiet = 0
        while quiet < QUIET_TURNS:
            write_count = sum(wire.write_count for wire in self.wires)
            reads = [wire.read_once(self.chunk_bytes) for wire in self.wires]
            await asyncio.sleep(0)
            quiet = 0 if any(reads) or write_count != sum(wire.write_count for wire in self.wires) else quiet + 1

    async def pass_ms(self, duration_ms: int) -> None:
        for _ in range(duration_ms // CHECK_INTERVAL_MS):
            for connection in self.listener:
                connection.check()
            await self.settle()


@asynccontextmanager
async def sqs_rig(connections_max: int = 100, **budget: int) -> AsyncIterator[Rig]:
    """At the end, it checks that no request or memory is left."""
    rig = Rig(connections_max, budget)
    try:
        yield rig
    finally:
        await rig.listener.stop(0)
        await rig.settle()
    assert not rig.listener.exchanges, "a request was kept"
    assert not (rig.budget.size_bytes or rig.budget.waiting_count or rig.budget.unauthenticated.size_bytes)
