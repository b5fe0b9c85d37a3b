"""A producer that keeps its epoch, against everything that may come twice, late or from another leader.

Two partitions and their real leaders, and the real coordinator. Whatever markers come again, and whoever leads, readers
of committed records see each transaction as its producer was told.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import NamedTuple

from hypothesis import given, settings, strategies as st
from support.broker.transaction_broker import Broker
from support.core.transaction_bench import Bench, parts

from logcluster.core.coordinators.transactions.records import ProducerKey
from logcluster.model.errors import ConcurrentTransactions
from logcluster.model.ids import TopicIdPartition
from logcluster.model.transactions import Outcome, TransactionIdentity

Step = tuple[str, int]
KINDS = ["send"] * 3 + ["again"] * 2 + ["commit", "abort", "tell", "lead", "restart", "coordinate", "timeout"]
STEPS = st.lists(st.tuples(st.sampled_from(KINDS), st.integers(0, 1)), max_size=40)


class Marker(NamedTuple):
    """What a coordinator has asked for, and may ask for again."""

    partition: int
    producer: ProducerKey
    outcome: Outcome
    keeps_epoch: bool
    coordinator_epoch: int


class World:
    """One producer, two partitions, one coordinator."""

    def __init__(self) -> None:
        self.bench = Bench()
        self.coordinator_epoch = 1
        self.brokers = [Broker(), Broker()]
        for index, broker in enumerate(self.brokers):
            broker.coordinator = self.verifier(index)  # type: ignore[assignment]
            broker.produce_handler._joiner._add = broker.coordinator
        self.producer = self.bench.init()
        self.sequences = [0, 0]
        self.open: list[list[bytes]] = [[], []]
        self.committed: list[list[bytes]] = [[], []]
        self.markers: list[Marker] = []
        self.count = 0

    def verifier(self, index: int) -> object:
        async def verify(
            transaction: TransactionIdentity,
            *,
            partitions: Sequence[TopicIdPartition],
            is_announced: bool,
            timeout_ms: int,
        ) -> int:
            assert is_announced
            return self.bench.verify(transaction, index)

        verify.gate = asyncio.Event()  # type: ignore[attr-defined]
        return verify

    async def send(self, index: int) -> None:
        """The client announces the partition and writes there."""
        try:
            self.bench.add(self.producer, index)
        except ConcurrentTransactions:
            await self.tell_all()
            self.bench.add(self.producer, index)
        value = b"%d" % self.count
        self.count += 1
        _, error = await self.brokers[index].send_announced(value, (*self.producer[1:3], self.sequences[index]))
        assert error is None, error
        self.sequences[index] += 1
        self.open[index].append(value)

    def end(self, outcome: Outcome) -> None:
        self.bench.end(self.producer, outcome, keeps_epoch=True)
        self.close(outcome)

    def close(self, outcome: Outcome) -> None:
        for index, values in enumerate(self.open):
            if outcome == "commit":
                self.committed[index] += values
            self.open[index] = []

    async def tell_all(self) -> None:
        """The coordinator tells every participant of the last transaction."""
        ended = self.bench.entity.open
        if ended is None or not self.bench.entity.is_ending:
            return
        for index in range(2):
            if parts(index)[0] in ended.partitions:
                outcome: Outcome = "commit" if ended.state == "committing" else "abort"
                marker = Marker(index, ended.producer, outcome, ended.keeps_epoch, self.coordinator_epoch)
                self.markers.append(marker)
                assert not await self.write(marker)
        self.bench.tell()

    async def write(self, marker: Marker) -> str:
        """Have a marker written, perhaps once more; returns the name of the error, if any."""
        error = await self.brokers[marker.partition].end(
            marker.outcome,
            producer=marker.producer[:2],
            coordinator_epoch=marker.coordinator_epoch,
            number=marker.producer.number if marker.keeps_epoch else None,
        )
        return str(error.name)

    async def step(self, kind: str, index: int) -> None:
        broker = self.brokers[index]
        match kind:
            case "send":
                await self.send(index)
            case "commit" | "abort":
                if any(self.open):
                    self.end("commit" if kind == "commit" else "abort")
            case "tell":
                await self.tell_all()
            case "again":
                for marker in self.markers[-5:]:
                    assert await self.write(marker) in {"", "TransactionCoordinatorFenced"}
            case "lead":
                broker.follow()
                broker.lead()
            case "restart":
                broker.restart()
                broker.lead()
            case "coordinate":
                self.coordinator_epoch += 1
                self.bench.load()
            case "timeout":
                self.bench.pass_time(2_000)
                self.bench.expire()
                if self.bench.entity.value is not None and self.bench.entity.value.producer[:2] != self.producer[1:3]:
                    self.close("abort")
                    known = ProducerKey(*self.producer[1:3])
                    self.producer = self.bench.init("", resumes=True, latest=known)
                    self.sequences = [0, 0]

    async def check(self) -> None:
        for index, broker in enumerate(self.brokers):
            assert await broker.read() == self.committed[index]
            assert not broker.partition.producers.transactions.open


@settings(max_examples=60, deadline=None)
@given(steps=STEPS)
def test_every_transaction_ends_as_its_producer_was_told(steps: list[Step]) -> None:
    async def play() -> None:
        world = World()
        for step in steps:
            await world.step(*step)
        if any(world.open):
            world.end("abort")
        await world.tell_all()
        await world.step("again", 0)
        await world.check()

    asyncio.run(play())
