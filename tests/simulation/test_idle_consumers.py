"""Consumers with nothing to read, in virtual time: what they say meanwhile, and how soon they have what comes then."""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from logcluster.client.client import Client
from logcluster.client.consumer import Consumer
from logcluster.client.context import ClientOptions
from logcluster.model.errors import LogClusterError, UnknownTopicOrPartition
from logcluster_sim.world import World, WorldOptions

IDLE_S = 120
SETTLE_MS = 10_000
SOON_MS = 100
AGE_MS_MAX = ClientOptions().metadata_age_ms_max


class Scene:
    """Brokers, a writer, and a reader whose messages are counted."""

    def __init__(self, brokers: int = 3) -> None:
        self.world = World(1, WorldOptions(brokers=brokers))
        self.process = self.world.process("reader")
        self.consumer: Consumer | None = None
        self.found: list[bytes] = []
        self.error: LogClusterError | None = None
        """What ended the reader."""
        self.messages: Counter[str] = Counter()
        """Segments on the network from the reader and to it."""
        note = self.world.network.on_delivery
        assert note is not None

        def count(source: str, target: str, segment: bytes) -> None:
            self.messages["said"] += source == "reader"
            self.messages["heard"] += target == "reader"
            note(source, target, segment)

        self.world.network.on_delivery = count

    def play(
        self, script: Callable[[Client], Awaitable[None]], *, partitions: int = 1, replicas: int = 3, **options: Any
    ) -> None:
        """Let the reader wait for records, then run the script with a client that can write."""

        async def read() -> None:
            async with self.world.connect(self.process) as client, client.consumer("t", **options) as consumer:
                self.consumer = consumer
                try:
                    async for record in consumer:
                        self.found.append(record.value or b"")
                except LogClusterError as error:
                    self.error = error

        async def main() -> None:
            await self.world.start()
            async with self.world.connect(self.world.driver) as client:
                await client.admin.create_topic("t", partitions=partitions, replication_factor=replicas)
                self.process.spawn(read(), name="read")
                await self.world.sleep_ms(SETTLE_MS)
                await script(client)

        self.world.run(main)

    async def leader(self, client: Client) -> int:
        """Who leads the first partition."""
        client._open().metadata.add_topics("t")
        await client._open().metadata.refresh()
        leader = client._open().cache.leader("t", 0)
        assert leader is not None
        assert leader.broker_id is not None
        return leader.broker_id

    def isolate(self, node_id: int, *others: str) -> None:
        """Cut a node off from the other nodes and from these."""
        name = self.world.nodes[node_id].name
        for other in {*others, *(node.name for node in self.world.nodes.values())} - {name}:
            self.world.cut(name, other)
            self.world.cut(other, name)

    async def write(self, client: Client, value: bytes = b"news", partition: int = 0) -> int:
        """Write a record; returns how long after its acknowledgement the reader had it, in ms."""
        async with client.producer() as producer:
            await producer.send("t", value, partition=partition)
        acked_ms = self.world.now_ms
        await self.world.wait(lambda: value in self.found, timeout_ms=90_000, what="the record at the reader")
        return self.world.now_ms - acked_ms


def test_a_consumer_that_waits_says_nearly_nothing() -> None:
    scene = Scene()

    async def script(client: Client) -> None:
        scene.messages.clear()
        await scene.world.sleep_ms(IDLE_S * 1_000)
        # A fetch a minute, a look at the metadata every half, a pong every ten seconds; a sign of life every two.
        assert scene.messages["said"] <= 0.4 * IDLE_S
        assert scene.messages["heard"] <= 0.9 * IDLE_S
        assert await scene.write(client) < SOON_MS

    scene.play(script)


@pytest.mark.parametrize(("fate", "limit_ms"), [("stop", 1_500), ("crash", 500), ("pause", 4_000), ("cut", 4_000)])
def test_a_consumer_that_waits_goes_to_the_next_leader(fate: str, limit_ms: int) -> None:
    scene = Scene()

    async def script(client: Client) -> None:
        leader = await scene.leader(client)
        machine = scene.world.nodes[leader]
        began_ms = scene.world.now_ms
        if fate == "stop":
            await machine.stop()
        elif fate == "crash":
            machine.crash()
        elif fate == "pause":
            machine.pause()
        else:
            scene.isolate(leader, "reader", "driver")
        await scene.write(client)
        assert scene.world.now_ms - began_ms < limit_ms

    scene.play(script)


def test_a_consumer_does_not_wait_for_long_at_a_leader_that_knows_of_no_other() -> None:
    scene = Scene()

    async def script(client: Client) -> None:
        scene.isolate(await scene.leader(client), "driver")
        # It hears of the next one when it looks for new partitions.
        assert await scene.write(client) < AGE_MS_MAX + 1_000

    scene.play(script)


def test_partitions_that_began_to_wait_at_different_times_soon_wait_together() -> None:
    scene = Scene(brokers=1)

    async def script(client: Client) -> None:
        assert scene.consumer is not None
        scene.consumer.pause()
        scene.consumer.resume(0)
        await scene.write(client)
        for partition in range(1, 6):  # each time another fetch begins beside those that wait
            scene.consumer.resume(partition)
            await scene.world.sleep_ms(10)
        await scene.world.sleep_ms(1_000)
        for partition in reversed(range(6)):
            assert await scene.write(client, b"to %d" % partition, partition) < SOON_MS
        await scene.world.sleep_ms(5_000)
        scene.messages.clear()
        await scene.world.sleep_ms(IDLE_S * 1_000)
        assert scene.messages["said"] <= 0.4 * IDLE_S

    scene.play(script, partitions=6, replicas=1)


def test_a_broker_that_stops_does_not_wait_for_those_who_wait() -> None:
    scene = Scene(brokers=1)

    async def script(_client: Client) -> None:
        began_ms = scene.world.now_ms
        await scene.world.nodes[0].stop()
        assert scene.world.now_ms - began_ms < 500

    scene.play(script, replicas=1)


def test_a_topic_that_is_deleted_is_noticed_while_waiting() -> None:
    scene = Scene()

    async def script(client: Client) -> None:
        await client.admin.delete_topic("t")
        await scene.world.wait(lambda: scene.error is not None, timeout_ms=5_000, what="the end of the reader")
        assert isinstance(scene.error, UnknownTopicOrPartition)

    scene.play(script)
