"""A group on whole nodes in virtual time: a cluster of three, a topic, a client."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Any

from logcluster.client.client import Client
from logcluster.client.group.consumer import GroupConsumer
from logcluster.wire.gen.logcluster.v1 import groups_pb2 as pb
from logcluster_sim.process import Process
from logcluster_sim.world import World, WorldOptions

SETTINGS = {
    "groups.partitions": 2,
    "groups.session_timeout_ms": 2_000,
    "groups.heartbeat_interval_ms": 300,
    "broker.leader_rebalance_interval_ms": 60_000,
}
Work = Callable[["Scene"], Coroutine[Any, Any, None]]


class Scene:
    """A cluster of three with the topic `orders`, and a client."""

    def __init__(self, world: World, process: Process, client: Client) -> None:
        self.world = world
        self.process = process
        self.client = client

    async def sleep(self, delay_ms: int) -> None:
        await self.process.clock.sleep_ms(delay_ms)

    async def write(self, count: int) -> None:
        async with self.client.producer(linger_ms=0) as producer:
            for number in range(count):
                await producer.send("orders", b"%d" % number, partition=number % 4)

    def consumer(self, **options: Any) -> GroupConsumer:
        consumer = self.client.consumer("orders", group="billing", **options)
        assert isinstance(consumer, GroupConsumer)
        return consumer

    async def committed_sum(self) -> int:
        """Of the group's offsets in all partitions."""
        offsets = await self.client.admin.groups.offsets("billing")
        return sum(found.offset for found in offsets.values())

    async def stub(self) -> tuple[int, Any]:
        """The coordinator of the group, and its service."""
        connections = self.client._open().connections
        while True:
            response = await connections.ask_any(
                lambda stubs: stubs.groups.FindCoordinators,
                pb.FindCoordinatorsRequest(groups=["billing"]),
                timeout_ms=5_000,
            )
            found = response.coordinators[0]
            if not found.error.code:
                return found.broker_id, connections.stubs(found.broker_id).groups
            await self.sleep(50)


def play(work: Work, *, seed: int = 1, **settings: Any) -> None:
    more = {name.replace("__", "."): value for name, value in settings.items()}
    world = World(seed, WorldOptions(settings={**SETTINGS, **more}))

    async def main() -> None:
        await world.start()
        process = world.process("client")

        async def run() -> None:
            async with world.connect(process) as client:
                await client.admin.create_topic("orders", partitions=4)
                await work(Scene(world, process, client))

        task = process.spawn(run(), name="work")
        await world.wait(task.done, timeout_ms=120_000, what="the work")
        task.result()

    world.run(main)
