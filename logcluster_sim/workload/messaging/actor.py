"""What the clients of the messaging workload have in common."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from copy import deepcopy
from functools import partial
from typing import Any

from logcluster.client.records import ConsumerRecord
from logcluster.model.errors import Disconnected, DiskFull, LogClusterError
from logcluster.rpc.credentials import Credentials
from logcluster.wire.gen.logcluster.v1 import messaging_pb2 as pb
from logcluster.wire.gen.logcluster.v1.record_pb2 import Record
from logcluster_sim.check.payload import encode
from logcluster_sim.check.placement import UNKNOWN_PARTITION
from logcluster_sim.process import Process
from logcluster_sim.recording.consuming import polled
from logcluster_sim.workload.actor import Actor
from logcluster_sim.workload.ledger import Ledger
from logcluster_sim.workload.messaging.book import ANOMALIES, RESULTS, Book, Place, outputs_of
from logcluster_sim.workload.messaging.client import ATTEMPT_MS, MessagingClient, Transactor, is_retriable
from logcluster_sim.world import World


class BookActor(Actor):
    """A client that writes into the book.

    Attributes:
        group: the group whose work it must finish after the faults, if any.
    """

    group = ""

    def __init__(self, world: World, ledger: Ledger, book: Book, name: str) -> None:
        super().__init__(world, ledger, world.stream(f"workload/{name}"), name)
        self.book = book
        self._number = 0

    def begin(self) -> None:
        self._voice = self.voice()

    def report(self, name: str, detail: str) -> None:
        assert name in ANOMALIES
        self.ledger.find(name, f"{self.name}: {detail}", "history")

    def happens(self, probability: float) -> bool:
        """Decide on a disturbance. There are none after the faults."""
        return not self.book.is_calm and self.rng.random() < probability

    async def handle(self) -> None:
        """Take the time that an application needs."""
        if self.happens(0.5):
            await self.world.sleep_ms(self.pause_ms(self.rng.choice((10, 10, 40, 300))))
        if self.happens(0.03):
            await self.world.sleep_ms(1_300)  # longer than most leases

    def note_acknowledged(self, places: Iterable[Place]) -> None:
        for place in places:
            self.book.acknowledged[self.group].setdefault(place, self.world.loop.time())


class MessagingActor(BookActor):
    """A client of MessagingService. During the faults, it may be impatient, and lose its connection at any time."""

    identity: Credentials | None = None

    async def session(self, process: Process) -> None:
        async with _UnreliableClient(self, process) as client:
            client.scope.spawn(self._disturb(client), name="disturb")
            try:
                await self.use(client)
            except LogClusterError as error:
                self.note_error(error)
                raise

    async def use(self, client: MessagingClient) -> None:
        """Work until `is_stopping`, or return to get a new client."""
        raise AssertionError(f"{type(self).__name__} does not implement its work")

    async def _disturb(self, client: MessagingClient) -> None:
        timeout_ms, mean_ms = client.timeout_ms, self.rng.choice((100, 400))
        while not self.book.is_calm:
            client.timeout_ms = self.rng.choice((1, 300, 1_500, timeout_ms, timeout_ms))
            client.attempt_ms = self.rng.choice((10, 100, 1_000, ATTEMPT_MS))
            await client.clock.sleep_ms(self.pause_ms(mean_ms))
            if self.happens(0.15):
                client.reconnect()
        client.timeout_ms, client.attempt_ms = timeout_ms, ATTEMPT_MS

    def note_error(self, error: LogClusterError) -> None:
        self.ledger.count("messaging.error", type(error).__name__)
        if not is_retriable(error) and not isinstance(error, DiskFull):
            self.report("messaging-refused", f"{error!r} {error.facts}")

    def note_read(self, records: Iterable[tuple[str, int, Record]]) -> None:
        """Record a poll of these topics, partitions and records."""
        found = polled(self._voice, (_consumer_record(*one) for one in records))
        if found:
            self._voice.ok(self._voice.invoke("poll", {}), found)
        for _, value in (entry for entries in found.values() for entry in entries):
            assert self.process is not None
            if (early_ms := self.book.due_ms.get(str(value), 0) - self.process.clock.now_ms()) > 0:
                self.report("messaging-early", f"{value} has arrived {early_ms} ms before its time")

    async def transact(self, transactor: Transactor, places: Iterable[Place], **inputs: Any) -> bool:
        """Write the results of these inputs, and return whether they are known to be committed."""
        self._number += 1
        values = [f"{name} by {self.name}-{self._number}" for one in places for name in outputs_of(self.group, one)]
        records = [pb.OutgoingRecord(key=one.encode(), value=encode(one, self.rng.choice((0, 900)))) for one in values]
        voice = self.voice()
        operations = [voice.invoke("send", [RESULTS + UNKNOWN_PARTITION, None, value]) for value in values]
        try:
            is_committed = await transactor.transact({RESULTS: records} if records else {}, **inputs)
        except LogClusterError as error:
            self.note_error(error)
            for operation in operations:
                voice.failed(operation, error)
            return False
        self.ledger.count(f"messaging.{self.group}", "committed" if is_committed else "lost")
        for operation in operations:
            if is_committed:
                voice.ok(operation, operation.value)
            else:
                voice.refused(operation, "an input is lost")
        return is_committed


class _UnreliableClient(MessagingClient):
    """Its load balancer loses responses, and forwards requests after their connections have broken."""

    def __init__(self, actor: MessagingActor, process: Process) -> None:
        super().__init__(actor.world, process, identity=actor.identity)
        self._actor = actor
        self._another = partial(MessagingClient, actor.world, process, identity=actor.identity)

    async def attempt(self, method: str, request: Any, timeout_ms: int) -> Any:
        if self._actor.happens(0.08):
            self.scope.spawn(self._forward_late(method, deepcopy(request)), name="late")
            raise Disconnected("the request is delayed")
        response = await super().attempt(method, request, timeout_ms)
        if self._actor.happens(0.08):
            raise Disconnected("the response is lost")
        return response

    async def _forward_late(self, method: str, request: Any) -> None:
        await self.clock.sleep_ms(self._rng.choice((0, 10, 30, 300)))
        async with self._another() as client:
            with suppress(LogClusterError):
                await client.attempt(method, request, ATTEMPT_MS)


def _consumer_record(topic: str, partition: int, record: Record) -> ConsumerRecord:
    key = record.key if record.HasField("key") else None
    headers = tuple((header.key, header.value) for header in record.headers)
    return ConsumerRecord(topic, partition, record.offset, record.timestamp_ms, key, record.value, headers)
