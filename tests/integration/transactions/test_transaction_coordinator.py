"""The transaction coordinator on whole nodes in virtual time; the participants are played by the test."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any

import pytest
from support.cluster.group_scene import Scene, play

from logcluster.broker.coordinators.transactions.host import LocalTransactionHost
from logcluster.broker.coordinators.transactions.marker_sender import Marker
from logcluster.core.coordinators.transactions.requests import InitTransactions
from logcluster.model.errors import (
    BrokerNotAvailable,
    CoordinatorNotAvailable,
    LogClusterError,
    NotCoordinator,
    RequestTimedOut,
)
from logcluster.model.ids import TopicIdPartition
from logcluster.model.transactions import Outcome, TransactionIdentity
from logcluster.node.components.transactions import Transactions

SETTINGS = {"transactions__partitions": 2, "transactions__timeout_default_ms": 3_000}


class Participants:
    """Every broker's, for every coordinator; writes down what it is told."""

    def __init__(self) -> None:
        self.told: list[tuple[int, int, str, int, int]] = []
        """Producer id and epoch, outcome, partition, coordinator epoch."""
        self.groups: list[tuple[int, str, str]] = []
        self.refusal: LogClusterError | None = None

    async def write_markers(
        self, broker_id: int, markers: Sequence[Marker], *, timeout_ms: int
    ) -> list[LogClusterError | None]:
        if self.refusal is not None:
            raise self.refusal
        for ending, partition in markers:
            _, producer_id, epoch, _ = ending.transaction
            self.told.append((producer_id, epoch, ending.outcome, partition.partition, ending.coordinator_epoch))
        return [None] * len(markers)

    async def end_offsets(
        self, transaction: TransactionIdentity, outcome: Outcome, group: str, *, timeout_ms: int
    ) -> None:
        if self.refusal is not None:
            raise self.refusal
        self.groups.append((transaction.producer_epoch, outcome, group))


class Coordinators:
    """All brokers; requests find the one that coordinates."""

    def __init__(self, scene: Scene) -> None:
        self.scene = scene
        self.participants = Participants()
        self.away: Any = None
        """A node that nobody asks any more."""
        for machine in scene.world.nodes.values():
            self.host(machine).marker_sender._participants = self.participants  # type: ignore[assignment]

    @staticmethod
    def host(machine: Any) -> LocalTransactionHost:
        host = machine.node.components.require(Transactions).host
        assert isinstance(host, LocalTransactionHost)
        return host

    def running(self) -> list[Any]:
        machines = self.scene.world.nodes.values()
        return [machine for machine in machines if machine.node is not None and machine is not self.away]

    async def coordinator(self, transactional_id: str) -> Any:
        """The node that coordinates an id."""
        while True:
            asked = self.running()[0]
            try:
                (place,) = await self.host(asked).locate([transactional_id])
                if not isinstance(place, LogClusterError):
                    found = self.scene.world.nodes[place.broker_id]
                    if found in self.running():
                        return found
            except LogClusterError:
                pass
            await self.scene.sleep(50)

    async def ask(self, transactional_id: str, method: str, *arguments: Any, **options: Any) -> Any:
        while True:
            host = self.host(await self.coordinator(transactional_id))
            try:
                return await getattr(host, method)(*arguments, timeout_ms=2_000, **options)
            except CoordinatorNotAvailable, NotCoordinator, RequestTimedOut:
                await self.scene.sleep(50)

    async def init(self, name: str = "payments", instance: str = "a") -> TransactionIdentity:
        return TransactionIdentity(name, *await self.ask(name, "init", InitTransactions(name, 0, instance)))

    async def add(self, transaction: TransactionIdentity, *indexes: int, groups: Sequence[str] = ()) -> None:
        image = self.running()[0].node.loader.image
        topic_id = image.topic_ids["orders"]
        partitions = [TopicIdPartition(topic_id, index) for index in indexes]
        await self.ask(transaction.transactional_id, "add", transaction, partitions=partitions, groups=groups)

    async def end(self, transaction: TransactionIdentity, outcome: Outcome = "commit") -> TransactionIdentity:
        name = transaction.transactional_id
        return TransactionIdentity(name, *await self.ask(name, "end", transaction, outcome))


def test_participants_are_told_and_then_the_next_transaction_begins() -> None:
    async def work(scene: Scene) -> None:
        brokers = Coordinators(scene)
        first = await brokers.init()
        await brokers.add(first, 0, 2, groups=["billing"])
        brokers.participants.refusal = BrokerNotAvailable()
        second = await brokers.end(first)
        assert second.producer_epoch == first.producer_epoch + 1, "answered before anybody was told"
        adding = asyncio.ensure_future(brokers.add(second, 1))
        await scene.sleep(1_000)
        assert not adding.done()
        brokers.participants.refusal = None
        await adding
        assert [told[1:4] for told in sorted(brokers.participants.told)] == [(0, "commit", 0), (0, "commit", 2)]
        assert brokers.participants.groups == [(0, "commit", "billing")]

    play(work, **SETTINGS)


def test_the_next_coordinator_tells_whom_the_last_one_did_not() -> None:
    async def work(scene: Scene) -> None:
        brokers = Coordinators(scene)
        first = await brokers.init()
        await brokers.add(first, 0, 1, 2, 3)
        brokers.participants.refusal = BrokerNotAvailable()
        await brokers.end(first, "abort")
        (await brokers.coordinator(first.transactional_id)).crash()
        brokers.participants.refusal = None
        while len(brokers.participants.told) < 4:
            await scene.sleep(50)
        assert {told[1:3] for told in brokers.participants.told} == {(0, "abort")}
        assert all(told[4] > 0 for told in brokers.participants.told), "with the epoch of the new leadership"

    play(work, **SETTINGS)


def test_a_transaction_that_its_producer_leaves_open_is_aborted_also_after_a_failover() -> None:
    async def work(scene: Scene) -> None:
        brokers = Coordinators(scene)
        first = await brokers.init()
        await brokers.add(first, 0)
        (await brokers.coordinator(first.transactional_id)).crash()
        while not brokers.participants.told:
            await scene.sleep(50)
        assert brokers.participants.told[0][1:4] == (0, "abort", 0)
        with pytest.raises(LogClusterError, match="timeout"):
            await brokers.end(first)

    play(work, **SETTINGS)


def test_what_a_producer_leaves_open_is_aborted_within_a_second_of_its_timeout() -> None:
    async def work(scene: Scene) -> None:
        brokers = Coordinators(scene)
        first = await brokers.init()
        await brokers.add(first, 0)
        await scene.sleep(2_900)
        assert not brokers.participants.told
        await scene.sleep(1_000)
        assert brokers.participants.told

    play(work, **SETTINGS)


def test_a_participant_whose_topic_was_deleted_counts_as_told() -> None:
    async def work(scene: Scene) -> None:
        brokers = Coordinators(scene)
        first = await brokers.init()
        await brokers.add(first, 0)
        brokers.participants.refusal = BrokerNotAvailable()
        second = await brokers.end(first)
        await scene.client.admin.delete_topic("orders")
        await scene.client.admin.create_topic("orders", partitions=1)
        await brokers.add(second, 0)
        assert not brokers.participants.told

    play(work, **SETTINGS)


def test_another_instance_is_answered_when_nothing_of_the_last_one_is_left() -> None:
    async def work(scene: Scene) -> None:
        brokers = Coordinators(scene)
        old = await brokers.init()
        await brokers.add(old, 0)
        brokers.participants.refusal = BrokerNotAvailable()
        beginning = asyncio.ensure_future(brokers.init(instance="b"))
        await scene.sleep(1_000)
        assert not beginning.done()
        brokers.participants.refusal = None
        new = await beginning
        assert [told[1:4] for told in brokers.participants.told] == [(0, "abort", 0)]
        await brokers.add(new, 0)

    play(work, **SETTINGS)


def test_a_coordinator_that_was_deposed_unawares_refuses_nobody() -> None:
    async def work(scene: Scene) -> None:
        brokers = Coordinators(scene)
        first = await brokers.init()
        old = await brokers.coordinator(first.transactional_id)
        brokers.away = old
        for machine in brokers.running():
            scene.world.cut(machine.name, old.name)
            scene.world.cut(old.name, machine.name)
        second = await brokers.end(first)
        with pytest.raises(LogClusterError) as refused:
            await brokers.host(old).end(second, "commit", timeout_ms=500)
        assert refused.value.retriable, "it knows no second transaction, and another broker does"
        await brokers.end(second)

    play(work, **SETTINGS)
