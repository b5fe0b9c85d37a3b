"""The conditions of a queue's deletion still hold when it takes effect."""

import asyncio
from functools import partial

import pytest
from support.sim.consuming_scene import play

from logcluster.broker.catalog.client import CatalogClient
from logcluster.broker.relay.relay import BrokerRelay
from logcluster.model.errors import CoordinatorNotAvailable, LogClusterError, PreconditionFailed, RequestTimedOut
from logcluster.node.routing import Routing
from logcluster.sim.workload.routing.workload import CALLER, Unlisted


async def delete(scene, node_id=0, **conditions):
    session = await scene.on(node_id, lambda: scene.part(node_id, Routing).requests.open(CALLER, "/", Unlisted()))
    await scene.on(node_id, lambda: session.delete_queue("jobs", **conditions))


def delay_the_catalog(monkeypatch, error=None):
    """Make the first deletion take a second, and then fail if there is an error."""
    original = CatalogClient.delete_queue

    async def delete_queue(*args, **kwargs):
        monkeypatch.setattr(CatalogClient, "delete_queue", original)
        await asyncio.sleep(1)
        if error is not None:
            raise error
        await original(*args, **kwargs)

    monkeypatch.setattr(CatalogClient, "delete_queue", delete_queue)


async def start_deletion(scene, node_id=0, **conditions):
    deletion = asyncio.ensure_future(delete(scene, node_id, **conditions))
    await scene.world.sleep_ms(300)
    return deletion


@pytest.mark.parametrize(("condition", "reason"), [("if_empty", "not empty"), ("if_unused", "in use")])
def test_what_arrives_after_the_count_prevents_the_deletion(monkeypatch, condition, reason):
    original = BrokerRelay.count

    async def slow_count(*args, **kwargs):
        counts = await original(*args, **kwargs)
        await asyncio.sleep(1)
        return counts

    async def script(scene):
        await scene.declare()
        monkeypatch.setattr(BrokerRelay, "count", slow_count)
        deletion = await start_deletion(scene, **{condition: True})
        await (scene.publish(1) if condition == "if_empty" else scene.consume(0))
        with pytest.raises(PreconditionFailed, match=reason):
            await deletion
        assert scene.exists(0)

    play(script, brokers=1)


@pytest.mark.parametrize("error", [None, RequestTimedOut], ids=["slow", "unknown-outcome"])
def test_no_message_is_acknowledged_while_an_empty_queue_is_being_deleted(monkeypatch, error):
    async def script(scene):
        await scene.declare()
        delay_the_catalog(monkeypatch, error)
        deletion = await start_deletion(scene, if_empty=True)
        with pytest.raises(LogClusterError):
            await scene.publish(1)
        await deletion
        assert not scene.exists(0)

    play(script, brokers=1)


def test_a_queue_accepts_messages_again_after_its_deletion_was_refused(monkeypatch):
    async def script(scene):
        await scene.declare()
        delay_the_catalog(monkeypatch, CoordinatorNotAvailable)
        deletion = await start_deletion(scene, if_empty=True)
        await scene.publish(1)
        with pytest.raises(CoordinatorNotAvailable):
            await deletion
        assert await scene.count(0) == (1, 0, 0)

    play(script, brokers=1)


@pytest.mark.parametrize("is_after_count", [False, True])
def test_a_message_that_is_being_replicated_prevents_the_deletion(is_after_count):
    async def script(scene):
        await scene.declare()
        leader, follower = scene.leader, scene.world.nodes[scene.others[0]]
        async with scene.client.producer() as producer:
            await scene.client.admin.create_topic("warm-up")
            await producer.send("warm-up", b"")
            follower.pause()
            sent = asyncio.ensure_future(producer.send(scene.queue.topic, b"kept"))
            await scene.world.sleep_ms(100)
            assert not sent.done()
            last_step = partial(scene.consuming(leader).delete_if, scene.queue, empty=True, unused=False)
            with pytest.raises(PreconditionFailed, match="not empty"):
                await (scene.on(leader, last_step) if is_after_count else delete(scene, leader, if_empty=True))
            follower.resume()
            await sent

    play(script)


def test_the_next_leader_completes_the_deletion(monkeypatch):
    async def script(scene):
        await scene.declare()
        delay_the_catalog(monkeypatch)
        leader, other = scene.leader, scene.others[0]
        deletion = await start_deletion(scene, other, if_empty=True)
        scene.world.nodes[leader].crash()
        await deletion
        assert not scene.exists(other)

    play(script)
