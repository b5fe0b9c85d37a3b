"""A simulated cluster with one durable queue, on which a test plays the part of the listeners."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from logcluster.broker.relay.consuming.durable import DurableConsuming
from logcluster.broker.relay.ports import ConsumerOptions, Outcome
from logcluster.client.client import Client
from logcluster.core.queues.queue_partition import QueuePartitionState
from logcluster.model.errors import LogClusterError
from logcluster.model.routing.entries import NamedQueue, QueueCounts
from logcluster.model.routing.messages import Delivered
from logcluster.node.components.catalog import CatalogComponent
from logcluster.node.components.queues import Queues
from logcluster.node.components.relay import RelayComponent
from logcluster_sim.world import World, WorldOptions

GRACE_MS = 8_000
"""For how long a failure postpones the deletion of an unused queue."""


class Worker:
    """A consumer or a fetcher on one broker. It is its own `Receiver`."""

    def __init__(self, scene: Scene, node_id: int) -> None:
        self._scene = scene
        self.node_id = node_id
        self.holder: Any = None
        self.deliveries: list[Delivered] = []
        self.error: LogClusterError | None = None

    def receive(self, deliveries: Sequence[Delivered]) -> None:
        self.deliveries += deliveries

    def cancelled(self, error: LogClusterError) -> None:
        self.error = error

    @property
    def offsets(self) -> list[int]:
        return [delivery.offset for delivery in self.deliveries]

    async def do(self, method: str, *arguments: Any) -> Any:
        """Call a method of the holder in its broker's process."""
        return await self._scene.on(self.node_id, lambda: getattr(self.holder, method)(*arguments))

    async def expect(self, count: int, *, within_ms: int = 10_000) -> list[Delivered]:
        """Wait until this many messages have arrived in all, check that no more follow, and return them."""
        world = self._scene.world
        await world.wait(lambda: len(self.deliveries) >= count, timeout_ms=within_ms, what=f"{count} deliveries")
        await world.sleep_ms(100)
        assert len(self.deliveries) == count, self.offsets
        return self.deliveries

    async def settle(self, deliveries: Sequence[Delivered], outcome: Outcome = "ack") -> None:
        await self.do("settle", deliveries, outcome)
        await self.do("flush")

    async def close(self) -> None:
        await self.do("close")
        await self.do("flush")


class Scene:
    """The cluster, a client, and the queue that was declared last."""

    def __init__(self, world: World, client: Client) -> None:
        self.world = world
        self.client = client
        self.queue: NamedQueue

    def part(self, node_id: int, kind: Any) -> Any:
        node = self.world.nodes[node_id].node
        assert node is not None
        return node.context.components.require(kind)

    def catalog(self, node_id: int) -> Any:
        return self.part(node_id, CatalogComponent).catalog

    def consuming(self, node_id: int) -> DurableConsuming:
        consuming: DurableConsuming = self.part(node_id, RelayComponent).consuming
        return consuming

    async def on(self, node_id: int, function: Callable[[], Any]) -> Any:
        """Run a function or a coroutine function in a broker's process."""

        async def run() -> tuple[Any, Exception | None]:
            try:
                result = function()
                return await result if inspect.isawaitable(result) else result, None
            except Exception as error:
                return None, error

        process = self.world.nodes[node_id].process
        assert process is not None
        result, error = await process.spawn(run(), name="test")
        if error is not None:
            raise error
        return result

    async def declare(self, name: str = "jobs", *, is_auto_delete: bool = False, **arguments: Any) -> None:
        """Declare a queue. `x_expires=1` stands for the argument `x-expires`."""
        table = {key.replace("_", "-"): value for key, value in arguments.items()}
        queue = NamedQueue(name=name, is_auto_delete=is_auto_delete, arguments=table)
        catalog = self.catalog(0)
        await self.on(0, catalog.ready)
        self.queue = await self.on(0, lambda: catalog.declare_queue(queue, None))

    def exists(self, node_id: int) -> bool:
        return self.catalog(node_id).view.queue("/", self.queue.name) is not None

    @property
    def leader(self) -> int:
        """The queue's leader, according to the newest metadata of any running broker."""
        images = [one.node.context.image() for one in self.world.nodes.values() if one.node and one.is_active]
        partition = max(images, key=lambda image: image.offset).partition(self.queue.topic_id, 0)
        return partition.leader_id

    @property
    def others(self) -> list[int]:
        return [node_id for node_id in self.world.nodes if node_id != self.leader]

    @property
    def core(self) -> QueuePartitionState | None:
        """The queue's state at its leader, if it is loaded."""
        group = self.part(self.leader, Queues).host.awake(self.queue.topic)
        return next((driver.core for driver in group.queues.values()), None) if group else None

    async def publish(self, values: int | Sequence[bytes | None], compression: str = "none") -> None:
        """Append records as any producer would."""
        async with self.client.producer(compression=compression) as producer:
            await producer.send_many(
                self.queue.topic, [b"%d" % number for number in range(values)] if isinstance(values, int) else values
            )

    async def consume(self, node_id: int, credit: int = 0, **options: Any) -> Worker:
        worker, consuming = Worker(self, node_id), self.consuming(node_id)
        worker.holder = await self.on(
            node_id, lambda: consuming.consume(self.queue, worker, ConsumerOptions(**options))
        )
        await worker.do("grant", credit)
        await self.world.sleep_ms(5)
        return worker

    async def fetcher(self, node_id: int) -> Worker:
        worker = Worker(self, node_id)
        worker.holder = await self.on(node_id, lambda: self.consuming(node_id).fetcher(self.queue))
        return worker

    async def count(self, node_id: int, *, is_use: bool = False) -> tuple[int, int, int]:
        """Return the numbers of ready messages, unacknowledged messages and consumers."""
        counts: QueueCounts = await self.on(node_id, lambda: self.consuming(node_id).count(self.queue, is_use=is_use))
        return counts.ready_count, counts.unacknowledged_count, counts.consumer_count

    async def kill_leader(self) -> int:
        """Crash the leader, wait for the next one, and return the ID of the dead broker."""
        dead = self.leader
        self.world.nodes[dead].crash()
        await self.world.wait(
            lambda: any(one.is_active for one in self.world.nodes.values()) and self.leader not in (dead, None),
            timeout_ms=20_000,
            what="a new leader",
            poll_ms=1,
        )
        return dead


def play(
    script: Callable[[Scene], Awaitable[None]],
    *,
    seed: int = 1,
    brokers: int = 3,
    settings: dict[str, Any] | None = None,
) -> None:
    """Run a script, and fail if a broker fails unexpectedly."""
    settings = {"queues.partitions": 1, "queues.failure_grace_ms": GRACE_MS, **(settings or {})}
    world = World(seed, WorldOptions(brokers=brokers, settings=settings))
    unexpected: list[tuple[str, BaseException | None]] = []
    world.on_unexpected = lambda message, error: unexpected.append((message, error))

    async def main() -> None:
        await world.start()
        async with world.connect(world.driver) as client:
            await script(Scene(world, client))

    try:
        world.run(main)
    finally:
        if unexpected:
            raise AssertionError(unexpected) from unexpected[0][1]
