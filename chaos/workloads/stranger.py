"""`stranger`: continuously tries to produce to and fetch from every broker as a user without permissions.

It asks brokers directly, because our client would give up at the metadata, and what counts is that those refuse, too,
that have just started. Now and then it comes without saying who it is. Whatever succeeds is an event `let_in`, which
is an anomaly. If nobody ever refused anything, nothing was tried, and the client fails.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, ClassVar, Final

import logcluster
from chaos.identity import Identity
from chaos.workloads.worker import Options, Positive, Probability, TopicSpec, Worker
from logcluster.client.client import Client
from logcluster.client.connections import Stubs, call
from logcluster.model.errors import (
    ClusterAuthorizationFailed,
    LogClusterError,
    TopicAuthorizationFailed,
)
from logcluster.wire.gen.logcluster.v1 import data_pb2
from logcluster.wire.status import error_from_detail

REFUSALS: Final = (ClusterAuthorizationFailed, TopicAuthorizationFailed)
CALL_TIMEOUT_MS: Final = 2_000


class StrangerOptions(Options, frozen=True, kw_only=True):
    """Options of `stranger`.

    `visit_ms`: so long it stays, on average, before it connects again. `nameless_probability`: of the visits, those of
    nobody.
    """

    interval_ms: Positive = 50
    visit_ms: Positive = 2_000
    nameless_probability: Probability = 0.2


class StrangerWorker(Worker):
    """Sends requests without permission, and reports any that succeed."""

    options_type: ClassVar[type[Options]] = StrangerOptions

    def __init__(self, **given: Any) -> None:
        super().__init__(**given)
        self.refused_count = 0
        self.let_in: set[str] = set()
        """What it could do; each is written down once."""

    @property
    def options(self) -> StrangerOptions:
        options = self._common
        assert isinstance(options, StrangerOptions)
        return options

    async def run(self) -> None:
        while not self.is_over:
            try:
                async with self._connect() as client:
                    await self.work(client)
            except LogClusterError as error:
                self._count(error)
                await self.rest(self.options.interval_ms)
        self.writer.note("stranger", {"refused": self.refused_count, "let_in": len(self.let_in)})
        if not self.refused_count and not self.let_in:
            self.crashed("no request was denied, so permissions were not tested", None)

    def _connect(self) -> Client:
        who = self.identity
        if self.rng.random() < self.options.nameless_probability:
            who = Identity(ca_file=who.ca_file)
        return logcluster.connect(
            self._bootstrap,
            transport=self.rng.choice(("lane", "grpc")),
            connect_timeout_ms=self.options.connect_timeout_ms,
            request_timeout_ms=CALL_TIMEOUT_MS,
            **who.connecting(),
        )

    async def work(self, client: Client) -> None:
        deadline_ms = self.clock.monotonic_ms() + self.pause_ms(self.options.visit_ms)
        connections = client._open().connections
        topics = [topic.name if isinstance(topic, TopicSpec) else topic for topic in self.options.topics]
        while not self.is_over and self.clock.monotonic_ms() < deadline_ms:
            if seen := await client.admin.list_topics():
                self._note_let_in(f"saw {', '.join(sorted(seen))}")
            for broker in await client.admin.list_brokers():
                topic = self.rng.choice(topics)
                for attempt in (self._read, self._write):
                    await self._try(attempt, connections.stubs(broker.broker_id), topic, broker.broker_id)
            await self.rest(self.options.interval_ms)

    async def _try(
        self, attempt: Callable[[Stubs, str], Awaitable[str]], stubs: Stubs, topic: str, broker_id: int
    ) -> None:
        try:
            did = await attempt(stubs, topic)
        except LogClusterError as error:
            self._count(error)
        else:
            self._note_let_in(f"{did} {topic}-0 of broker {broker_id}")

    async def _read(self, stubs: Stubs, topic: str) -> str:
        """Raises: LogClusterError: it was refused, or nobody answered."""
        request = data_pb2.FetchRequest(format=data_pb2.FETCH_FORMAT_RECORDS)
        request.partitions.add(topic=topic, partition=0, fetch_offset=0)
        response = await call(stubs.data.Fetch, request, timeout_ms=CALL_TIMEOUT_MS)
        _check(response)
        return "read"

    async def _write(self, stubs: Stubs, topic: str) -> str:
        """Raises: LogClusterError: it was refused, or nobody answered."""
        request = data_pb2.ProduceRequest(acks=data_pb2.ACKS_ALL, timeout_ms=CALL_TIMEOUT_MS)
        item = request.partitions.add(topic=topic, partition=0)
        item.records.records.add(value=self.records.make().payload)
        response = await call(stubs.data.Produce, request, timeout_ms=CALL_TIMEOUT_MS)
        _check(response)
        return "wrote to"

    def _count(self, error: LogClusterError) -> None:
        """A broker that is away refuses nothing."""
        self.refused_count += isinstance(error, REFUSALS)

    def _note_let_in(self, what: str) -> None:
        if what not in self.let_in:
            self.let_in.add(what)
            self.writer.note("let_in", what)


def _check(response: Any) -> None:
    """Raises: LogClusterError: what the answer says of the partition."""
    for partition in response.partitions:
        if partition.error.code:
            raise error_from_detail(partition.error)
