"""A full queue that is not its topic's `queue.group` refuses its owner's producers, and nobody else's."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pytest
from support.sim.relays import Relays

from logcluster.broker.queues.sessions import OpenSession
from logcluster.broker.requests.produce_call import IncomingBatch
from logcluster.core.queues.deliveries import Settlement
from logcluster.model.caller import Caller
from logcluster.model.errors import QueueFull
from logcluster.model.header_names import MESSAGE_ID_HEADER
from logcluster.node.components.leases import LeasesComponent
from logcluster.node.components.queues import Queues
from logcluster.record.builder import build_batch

ANN, BOB = (Caller(name, "test", "127.0.0.1", "") for name in ("ann", "bob"))
JOBS = SimpleNamespace(topic="jobs", partition=0, topic_id=b"")


class Scene(Relays):
    async def send(self, caller, count=1, **producer):
        """Return the type of the error, or None."""
        ended, errors = asyncio.Event(), []
        call = self.context.produce.open(caller, lambda _, error: errors.append(error), ended.set, acks_all=True)
        data = build_batch([(self.context.clock.now_ms(), None, b"job", ())] * count, **producer)
        self.context.produce.append(call, [IncomingBatch("jobs", 0, b"", data)])
        call.end()
        await ended.wait()
        return type(errors[-1]) if errors else None

    async def take(self):
        (taken,) = await self.host.acquire("g", "s", count_max=100, size_bytes_max=10**6, wait_ms=5_000)
        return taken.acquired.offsets

    async def fill(self):
        """Ann's worker fails 50 jobs for ten seconds."""
        self.host.open_session(OpenSession(group="g", topics=("jobs",), session_id="s", order="none"), ANN)
        await self.world.sleep_ms(1_000)
        await self.send(ANN, 50, producer_id=7, producer_epoch=0, base_sequence=0)
        failure = Settlement(await self.take(), 1, "release", delay_ms=10_000)
        self.host.settle("g", "s", JOBS, [failure], lambda *_: None)
        await self.world.sleep_ms(4_500)


@pytest.fixture
def run(monkeypatch):
    monkeypatch.setattr("logcluster.core.queues.parking.RESIDENT_COUNT_MAX", 1)
    monkeypatch.setattr("logcluster.core.queues.read_ahead.PARKED_SIZE_BYTES_MAX", 1_500)

    def run(scenario):
        async def main(scene):
            async with scene.world.connect(scene.world.driver) as client:
                await client.admin.create_topic("jobs", partitions=1)
            node = scene.nodes[0].node
            scene.context, scene.host = node.context, node.components.require(Queues).host
            await scene.on(0, scene.fill())
            await scene.on(0, scenario(scene))

        Scene(brokers=1).run(main)

    return run


def test_only_new_records_of_the_owner_are_refused(run):
    async def scenario(scene):
        assert await scene.send(ANN) is QueueFull
        assert scene.context.pools.refusals["queue_waiting_records"] == 1
        assert not await scene.send(ANN, 50, producer_id=7, producer_epoch=0, base_sequence=0)
        assert await scene.send(ANN, producer_id=7, producer_epoch=0, base_sequence=99) is QueueFull
        assert not await scene.send(BOB)
        assert not await scene.send(ANN._replace(is_node=True))
        await scene.world.sleep_ms(100)
        assert list(await scene.take()) == [50, 51]
        await scene.world.sleep_ms(8_000)
        assert list(await scene.take()) == list(range(50))
        assert not await scene.send(ANN)

    run(scenario)


def test_records_with_a_message_id_are_refused_too(run):
    async def scenario(scene):
        leases = scene.nodes[0].node.components.require(LeasesComponent).leases
        topic_id = scene.context.image().topic_ids["jobs"]

        def send(user, message_id):
            return leases.append_once("jobs", topic_id, 0, [(None, b"job", [(MESSAGE_ID_HEADER, message_id)])], user)

        (stored,) = await send("bob", b"first")
        assert (await send("ann", b"first"))[0].offset == stored.offset
        with pytest.raises(QueueFull):
            await send("ann", b"second")

    run(scenario)


@pytest.mark.parametrize("change", ["no-workers", "unloaded"])
def test_a_queue_that_nobody_reads_refuses_nothing(run, change):
    async def scenario(scene):
        assert await scene.send(ANN) is QueueFull
        if change == "unloaded":
            scene.host.awake("g").close()
        else:
            scene.host.end_session("g", "s")
        await scene.world.sleep_ms(1_100)
        assert not await scene.send(ANN)

    run(scenario)
