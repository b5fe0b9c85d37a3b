"""Publishes to a delayed-message exchange that routes by consistent hashing, and checks what arrives."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import ExitStack, asynccontextmanager
from functools import partial
from typing import Final

from logcluster.broker.relay.ports import Consumer, ConsumerOptions
from logcluster.broker.requests.routing_session import RoutingSession
from logcluster.core.amqp.messages import Publication
from logcluster.core.amqp.properties import join_properties, with_raw_headers
from logcluster.core.amqp.tables import encode_value
from logcluster.model.errors import LogClusterError
from logcluster.model.routing.entries import CONSISTENT_HASH, DELAYED_MESSAGE, DELAYED_TYPE, Binding, Exchange
from logcluster.model.routing.messages import Delivered
from logcluster_sim.workload.routing.connection import Connection
from logcluster_sim.world import World

LATER: Final = Exchange(name="later", type=DELAYED_MESSAGE, arguments={DELAYED_TYPE: CONSISTENT_HASH})
SHARDS: Final = ("shard-1", "shard-2")
KEY_COUNT: Final = 5
CREDIT: Final = 1_000_000
CLOCK_ERROR_MS: Final = 50


class DelayedMessages:
    """The delayed messages of one run.

    Args:
        report: takes the name and the detail of a finding.
        has_true_clocks: otherwise, messages may be early or arbitrarily late.
    """

    def __init__(self, world: World, report: Callable[[str, str], None], *, has_true_clocks: bool = True) -> None:
        self._world = world
        self._report = report
        self._has_true_clocks = has_true_clocks
        self._due_ms: list[int] = []
        self._confirmed: set[int] = set()
        self._received: set[int] = set()
        self._unmarked: set[int] = set()
        self._shards: dict[int, str] = {}

    async def declare(self, session: RoutingSession) -> None:
        await session.declare_exchange(LATER)
        for name in SHARDS:
            await session.declare_queue(name, arguments={})
            await session.bind(Binding(source=LATER.name, destination=name, routing_key="1"))

    async def delay(self, connection: Connection) -> None:
        """Publish and consume for a while."""
        async with self._consuming(connection.session):
            for _ in range(connection.rng.randint(1, 20)):
                if connection.shared.is_stopping:
                    break
                error = await self.publish(connection.session, connection.rng.randint(1, 3_000))
                connection.shared.ledger.count("routing.delay", "ok" if error is None else type(error).__name__)
                await connection.sleep(300)

    async def publish(self, session: RoutingSession, delay_ms: int) -> LogClusterError | None:
        await session.ready()
        number = len(self._due_ms)
        self._due_ms.append(self._world.now_ms + delay_ms)
        properties = join_properties(with_raw_headers({}, {b"x-delay": encode_value(delay_ms)}))
        sent = Publication(LATER.name, str(number % KEY_COUNT), properties, b"%d" % number, 0)
        (queue,) = session.route(LATER.name, sent.routing_keys, sent.headers)
        if (error := await asyncio.shield(session.publish(queue, sent.message))) is None:
            self._confirmed.add(number)
        return error

    async def drain(self, session: RoutingSession, timeout_ms: int) -> None:
        """Wait for the confirmed messages, and report those that do not arrive."""
        deadline_ms = self._world.now_ms + (timeout_ms if self._has_true_clocks else 0)
        async with self._consuming(session):
            while (missing := self._confirmed - self._received) and self._world.now_ms < deadline_ms:
                await self._world.sleep_ms(100)
        if missing and self._has_true_clocks:
            self._report("routing-lost", f"the delayed messages {sorted(missing)} never arrived")

    @asynccontextmanager
    async def _consuming(self, session: RoutingSession) -> AsyncIterator[None]:
        with ExitStack() as stack:
            for name in SHARDS:
                receiver = _Receiver(partial(self._check, name))
                _, receiver.consumer = await session.consume(name, receiver, ConsumerOptions())
                stack.callback(receiver.consumer.close)
                receiver.consumer.grant(CREDIT)
            yield

    def _check(self, queue: str, delivered: Delivered) -> None:
        number = int(delivered.message.value)
        self._received.add(number)
        if self._has_true_clocks and (early_ms := self._due_ms[number] - self._world.now_ms) > CLOCK_ERROR_MS:
            self._report("routing-early", f"delayed message {number} arrived {early_ms} ms early")
        if self._shards.setdefault(number % KEY_COUNT, queue) != queue:
            self._report("routing-stray", f"the key of delayed message {number} was hashed to both queues")
        if not delivered.is_redelivered:
            if number in self._unmarked:
                self._report("routing-unmarked-repeat", f"delayed message {number} arrived twice without a mark")
            self._unmarked.add(number)


class _Receiver:
    consumer: Consumer

    def __init__(self, check: Callable[[Delivered], None]) -> None:
        self._check = check

    def receive(self, deliveries: Sequence[Delivered]) -> None:
        for delivered in deliveries:
            self._check(delivered)
        self.consumer.settle(deliveries, "ack")

    def cancelled(self, error: LogClusterError) -> None:
        """A later connection receives the rest."""
