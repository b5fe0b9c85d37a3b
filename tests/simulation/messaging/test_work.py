"""Receive and Settle, and leases in transactions, in a simulated cluster."""

from __future__ import annotations

from contextlib import AsyncExitStack

from logcluster.node.queues import Queues
from logcluster.sim.workload.messaging.client import MessagingClient
from logcluster.wire.gen.logcluster.v1 import leases_pb2, messaging_pb2 as pb
from tests.support.sim.relays import Relays


class Scene(Relays):
    """The queue of group `g` on topic `jobs`. `via` is the broker that a call reaches."""

    async def open(self, stack, partitions, settings):
        world = self.world
        self.client = await stack.enter_async_context(world.connect(world.driver))
        await self.client.admin.create_topic("jobs", partitions=partitions)
        await self.configure(retry_jitter=0, **settings)
        self.producer = await stack.enter_async_context(self.client.producer())
        self.clients = {
            number: await stack.enter_async_context(MessagingClient(world, world.driver, brokers=[number]))
            for number in self.nodes
        }
        self.entry = next(number for number in self.nodes if number != self.leader(0, seen_by=0))
        assert await self.receive() == []

    async def configure(self, **settings):
        values = {"queue." + name.replace("_", "."): str(value) for name, value in settings.items()}
        await self.client.admin.alter_group_config("g", values)
        await self.world.sleep_ms(100)

    def leader(self, partition=0, seen_by=None):
        image = self.nodes[self.entry if seen_by is None else seen_by].node.context.image()
        return image.topic_by_name("jobs").partitions[partition].leader_id

    def core(self, partition=0):
        queues = self.nodes[self.leader(partition)].node.components.require(Queues).host.awake("g").queues
        return next(queue.core for queue in queues.values() if queue.name.partition == partition)

    async def send(self, *values, partition=0, key=None):
        for value in values:
            await self.producer.send("jobs", value.encode(), partition=partition, key=key)
        await self.producer.flush()

    async def receive(self, count=10, *, via=None, **fields):
        request = pb.ReceiveRequest(group="g", topic="jobs", max_records=count, **fields)
        return list((await self.clients[self.entry if via is None else via].stub.Receive(request, timeout=90)).leases)

    async def settle(self, action, lease, **fields):
        one = pb.ReceiptAction(receipt=lease.receipt, action=f"SETTLE_ACTION_{action.upper()}", **fields)
        (outcome,) = await self.clients[self.entry].settle("g", "jobs", [one])
        return leases_pb2.ReceiptOutcome.Name(outcome).removeprefix("RECEIPT_OUTCOME_").lower()

    async def fail_over(self):
        old = self.leader()
        self.nodes[old].crash()
        await self.wait(lambda: self.leader() not in (old, None))


def scenario(partitions=1, **settings):
    def decorate(function):
        async def run(scene):
            async with AsyncExitStack() as stack:
                await scene.open(stack, partitions, settings)
                await function(scene)

        return lambda: Scene().run(run)

    return decorate


def seen(leases):
    return [(lease.record.value.decode(), lease.delivery_count) for lease in leases]


@scenario(retry_backoff_ms=4_000)
async def test_actions_survive_a_failover_and_can_be_repeated(scene):
    await scene.send(*"abcde")
    a, b, c, d, e = await scene.receive(lease_ms=3_000)
    began_ms = scene.world.now_ms
    for is_repeated in (False, True):
        assert await scene.settle("acknowledge", a) == ("finished" if is_repeated else "done")
        assert await scene.settle("retry", b, reason="busy") == "done"
        assert await scene.settle("retry", c, delay_ms=5_000) == "done"
        assert await scene.settle("release", d) == "done"
        assert await scene.settle("extend", e, delay_ms=60_000) == "done"
        if not is_repeated:
            await scene.fail_over()
    assert [scene.core().describe_record(offset)[:4] for offset in (1, 3, 4)] == [
        ("delayed", 1, 1, "busy"),
        ("available", 1, 0, ""),
        ("in_flight", 1, 0, ""),
    ]
    assert [await scene.settle(action, b) for action in ("acknowledge", "reject", "extend")] == ["expired"] * 3
    assert seen(await scene.receive()) == [("d", 2)]
    assert await scene.settle("release", d) == "done"
    for value, delay_ms in (("b", 4_000), ("c", 5_000)):
        assert seen(await scene.receive(max_wait_ms=8_000)) == [(value, 2)]
        assert delay_ms <= scene.world.now_ms - began_ms < delay_ms + 500
