"""A simulated cluster, seen through the relays and catalogs of its brokers."""

from __future__ import annotations

import asyncio

from logcluster.broker.relay.ports import ConsumerOptions
from logcluster.core.amqp.messages import Publication
from logcluster.model.routing.entries import NamedQueue, Owner
from logcluster.node.components.catalog import CatalogComponent
from logcluster.node.components.relay import RelayComponent
from logcluster_sim.world import World, WorldOptions


def message(body, key="key"):
    """Return an AMQP message without properties."""
    return Publication("", key, b"\0\0", body if isinstance(body, bytes) else str(body).encode(), 0).message


class Inbox:
    """A receiver that keeps what it gets."""

    def __init__(self):
        self.deliveries = []
        self.errors = []

    def receive(self, deliveries):
        self.deliveries += deliveries

    def cancelled(self, error):
        self.errors.append(error)

    @property
    def numbers(self):
        return [int(delivered.message.value) for delivered in self.deliveries]


class Relays:
    """Runs each call in the process of the broker that it names."""

    def __init__(self, seed=1, **options):
        self.world = World(seed, WorldOptions(**options))
        self.nodes = self.world.nodes

    def run(self, scenario):
        async def main():
            await self.world.start()
            await scenario(self)

        self.world.run(main)

    def relay(self, broker_id):
        return self.nodes[broker_id].node.components.require(RelayComponent).relay

    def catalog(self, broker_id):
        return self.nodes[broker_id].node.components.require(CatalogComponent).catalog

    def call(self, broker_id, function, *arguments):
        return self.nodes[broker_id].process.call(function, *arguments)

    async def on(self, broker_id, work):
        return await self.nodes[broker_id].process.spawn(work, name="test")

    async def wait(self, condition, timeout_ms=20_000):
        await self.world.wait(condition, timeout_ms=timeout_ms, what="the condition holds", poll_ms=2)

    async def declare(self, name, *, owner_id=None, is_auto_delete=False, **arguments):
        """Declare a queue. The argument `max_length` stands for `x-max-length`."""
        owner = None
        if owner_id is not None:
            incarnation_id = self.nodes[owner_id].node.context.incarnation_id
            owner = Owner(broker_id=owner_id, incarnation_id=incarnation_id, connection_id=1)
        table = {"x-" + key.replace("_", "-"): value for key, value in arguments.items()}
        queue = NamedQueue(name=name, owner=owner, is_auto_delete=is_auto_delete, arguments=table)
        return await self.on(owner_id or 0, self.catalog(owner_id or 0).declare_queue(queue, owner))

    def leader_of(self, queue, seen_by=0):
        return self.nodes[seen_by].node.context.image().partition(queue.topic_id, 0).leader_id

    def publish(self, broker_id, queue, bodies):
        """Publish in one turn, and return the confirmations."""
        relay = self.relay(broker_id)
        return self.call(broker_id, lambda: [relay.publish(queue, message(body)) for body in bodies])

    async def outcomes(self, confirmations):
        """Return None or the class of the error for each confirmation."""
        await asyncio.wait(dict.fromkeys(confirmations))
        return [confirmation.result() and type(confirmation.result()) for confirmation in confirmations]

    async def store(self, broker_id, queue, bodies):
        assert set(await self.outcomes(self.publish(broker_id, queue, bodies))) == {None}

    async def consume(self, broker_id, queue, credit=1_000_000):
        inbox = Inbox()
        consumer = await self.on(broker_id, self.relay(broker_id).consume(queue, inbox, ConsumerOptions()))
        self.call(broker_id, consumer.grant, credit)
        return consumer, inbox

    async def count(self, broker_id, queue, **options):
        return await self.on(broker_id, self.relay(broker_id).count(queue, **options))

    async def log_of(self, queue):
        """Return the values in a durable queue's topic."""
        async with (
            self.world.connect(self.world.driver) as client,
            client.consumer(queue.topic, start="earliest", until="end") as consumer,
        ):
            return [record.value async for record in consumer]
