"""An idle reader with default options finds a new leader quickly, and not by its periodic metadata refresh."""

import asyncio
from functools import partial
from unittest import mock

import pytest
from support.sim.relays import Relays

from logcluster.broker.metadata.session import BrokerLifecycle
from logcluster.client.connections import Connections
from logcluster.client.context import ClientOptions

READERS = {
    "worker": lambda client: client.queue("jobs", group="g"),
    "consumer": lambda client: client.consumer("jobs"),
    "member": lambda client: client.consumer("jobs", group="g", start="earliest"),
}


async def drain(world, admin):
    await admin.drain_broker(1)


async def move(world, admin):
    await admin.wait_for_moves(await admin.move_partitions({("jobs", 0): [2]}))


async def add_partition(world, admin):
    await admin.create_partitions("jobs", 2, assignments=[[2, 1, 0]])


async def recreate(world, admin):
    await admin.delete_topic("jobs")
    await admin.create_topic("jobs", assignments=[[2]])


async def isolate(world, admin, leader_id=1):
    for other in {0, 1, 2} - {leader_id}:
        world.cut(f"node-{leader_id}", f"node-{other}")
        world.cut(f"node-{other}", f"node-{leader_id}")
    await asyncio.sleep(4)


def delay_after(change, reader, *, replicas=(1, 2, 0), partition=0):
    """The time from the acknowledgement of a record until a reader, which waited during `change`, has it."""
    delays_ms = []

    async def main(cluster):
        world = cluster.world
        async with world.connect(world.driver) as client, world.connect(world.driver) as other:
            await other.admin.create_topic("jobs", assignments=[replicas])
            async with READERS[reader](client) as source, other.producer() as producer:
                reading = asyncio.create_task(source.read(1, timeout_ms=100_000))
                await asyncio.sleep(5)
                await change(world, other.admin)
                await producer.send("jobs", b"new", partition=partition)
                sent_ms = world.now_ms
                assert [record.value for record in await reading] == [b"new"]
                delays_ms.append(world.now_ms - sent_ms)
                world.heal_all()

    Relays(brokers=3, settings={"groups.partitions": 1, "queues.partitions": 1}).run(main)
    return delays_ms[0]


@pytest.mark.parametrize("change", [drain, move, add_partition, recreate])
def test_a_worker_finds_a_leader_with_which_it_had_no_session(change):
    assert delay_after(change, "worker", partition=int(change is add_partition)) < 1_500


def test_a_worker_asks_again_if_the_metadata_is_older_than_that_of_its_broker():
    ask, responses, stale = Connections.ask_metadata, {}, []

    async def ask_a_lagging_broker(self, request):
        if self in stale:
            stale.remove(self)
        else:
            responses[self] = await ask(self, request)
        return responses[self]

    async def drain_with_lag(world, admin):
        stale.extend(3 * [list(responses)[-1]])  # the worker was the last to ask for the first time
        await drain(world, admin)

    with mock.patch.object(Connections, "ask_metadata", ask_a_lagging_broker):
        assert delay_after(drain_with_lag, "worker") < 1_500
    assert responses and not stale


@pytest.mark.parametrize(("reader", "leader_id"), [("worker", 1), ("member", 1), *(("consumer", n) for n in range(3))])
def test_a_reader_leaves_a_leader_that_is_isolated_from_the_other_brokers(reader, leader_id):
    replicas = [(leader_id + step) % 3 for step in range(3)]
    assert delay_after(partial(isolate, leader_id=leader_id), reader, replicas=replicas) < 5_000


@pytest.mark.parametrize(("replicas", "is_refused"), [((1, 2, 0), True), ((1,), False)])
def test_leaders_keep_serving_while_there_is_no_controller(replicas, is_refused, caplog):
    async def lose_the_controller(world, admin):
        with mock.patch.object(Connections, "ask_metadata", autospec=True, side_effect=Connections.ask_metadata) as ask:
            is_lost.return_value = True
            await asyncio.sleep(20)
        assert ask.call_count < 50  # two per second

    with mock.patch.object(BrokerLifecycle, "may_be_fenced", return_value=False) as is_lost:
        assert delay_after(lose_the_controller, "consumer", replicas=replicas) < 200
    assert ("lost contact with the controller" in caplog.text) == is_refused


def test_a_consumer_finds_a_new_partition_with_its_next_refresh():
    assert delay_after(add_partition, "consumer", partition=1) < 30_000


def test_an_idle_client_refreshes_its_brokers_unless_a_consumer_does():
    async def main(cluster):
        async def count_refreshes():
            original = Connections.ask_metadata
            with mock.patch.object(Connections, "ask_metadata", autospec=True, side_effect=original) as ask:
                await asyncio.sleep(80)
            return ask.call_count

        async with cluster.world.connect(cluster.world.driver, options=ClientOptions(follows_brokers=True)) as client:
            await client.admin.create_topic("jobs", partitions=1)
            assert await count_refreshes() == 2
            async with client.consumer("jobs"):
                await asyncio.sleep(35)
                assert await count_refreshes() == 2

    Relays(brokers=1).run(main)
