"""The conditions of a queue's deletion still hold when it takes effect."""

import asyncio
from contextlib import suppress
from functools import partial
from unittest.mock import AsyncMock, Mock

import pytest
from support.sim.consuming_scene import play

from logcluster.broker.catalog.client import CatalogClient
from logcluster.broker.catalog.reaper import Reaper
from logcluster.broker.relay.consuming import deletion as leader_deletion
from logcluster.broker.relay.consuming.removal import Removal
from logcluster.broker.relay.relay import BrokerRelay
from logcluster.core.controller.requests import DeleteTopics
from logcluster.model.errors import CoordinatorNotAvailable, LogClusterError, PreconditionFailed, RequestTimedOut
from logcluster.model.internal_topics import CATALOG_TOPIC
from logcluster.node.components.catalog import CatalogComponent
from logcluster.node.components.routing import Routing
from logcluster_sim.workload.routing.workload import CALLER, Unlisted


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


def delay_the_count(monkeypatch):
    original = BrokerRelay.count

    async def slow_count(*args, **kwargs):
        counts = await original(*args, **kwargs)
        await asyncio.sleep(1)
        return counts

    monkeypatch.setattr(BrokerRelay, "count", slow_count)


async def start_deletion(scene, node_id=0, **conditions):
    deletion = asyncio.ensure_future(delete(scene, node_id, **conditions))
    await scene.world.sleep_ms(300)
    return deletion


@pytest.mark.parametrize(("condition", "reason"), [("if_empty", "not empty"), ("if_unused", "in use")])
def test_what_arrives_after_the_count_prevents_the_deletion(monkeypatch, condition, reason):
    async def script(scene):
        await scene.declare()
        delay_the_count(monkeypatch)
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


@pytest.mark.parametrize("is_automatic", [False, True])
@pytest.mark.parametrize("error", [None, RequestTimedOut, CoordinatorNotAvailable])
def test_a_worker_joins_only_if_the_deletion_of_an_unused_queue_is_refused(monkeypatch, error, is_automatic):
    async def script(scene):
        await scene.declare(is_auto_delete=is_automatic)
        await scene.publish(1)
        consumer = await scene.consume(0) if is_automatic else None
        delay_the_catalog(monkeypatch, error)
        deletion = asyncio.ensure_future(consumer.close() if consumer else delete(scene, if_unused=True))
        await scene.world.sleep_ms(300)
        jobs = []
        with suppress(LogClusterError):
            async with scene.client.queue(scene.queue.topic, group=scene.queue.topic) as worker:
                jobs = await worker.read(1, timeout_ms=3_000)
                await scene.world.sleep_ms(1_500)
                assert scene.exists(0) == bool(jobs)
        await asyncio.gather(deletion, return_exceptions=True)
        assert bool(jobs) == (error is CoordinatorNotAvailable)

    play(script, brokers=1)


def test_a_deletion_with_an_unknown_outcome_is_logged(monkeypatch):
    async def script(scene):
        await scene.declare()
        monkeypatch.setattr(leader_deletion, "log", log := Mock())
        delay_the_catalog(monkeypatch, RequestTimedOut)
        await delete(scene, if_empty=True)
        assert [call.args for call in log.warning.call_args_list] == [("queue_deletion_in_doubt",)]

    play(script, brokers=1)


def test_a_message_that_the_next_leader_acknowledges_prevents_the_deletion(monkeypatch):
    original, is_published = CatalogComponent.change_metadata, asyncio.Event()

    async def change_metadata(self, request):
        if isinstance(request, DeleteTopics):
            await is_published.wait()
        return await original(self, request)

    async def script(scene):
        await scene.declare()
        image = scene.world.nodes[0].node.context.image()
        coordinator = image.topic_by_name(CATALOG_TOPIC).partitions[0].leader_id
        assert coordinator != scene.leader
        request = partial(scene.catalog(coordinator).delete_queue, scene.queue, None, leader_epoch=0)
        deletion = asyncio.ensure_future(scene.on(coordinator, request))
        await scene.world.sleep_ms(300)
        await scene.kill_leader()
        await scene.publish(1)
        is_published.set()
        with pytest.raises(LogClusterError, match="newer leader"):
            await deletion
        assert await scene.count(coordinator) == (1, 0, 0)

    monkeypatch.setattr(CatalogComponent, "change_metadata", change_metadata)
    play(script)


def test_a_delayed_message_that_arrives_during_the_count_prevents_the_deletion(monkeypatch):
    async def script(scene):
        await scene.declare()
        delay_the_count(monkeypatch)
        deletion = await start_deletion(scene, if_empty=True)
        async with scene.client.producer() as producer:
            await producer.send(scene.queue.topic, b"kept", delay_ms=60_000)
        with pytest.raises(PreconditionFailed, match="not empty"):
            await deletion

    play(script, brokers=1)


def test_no_delayed_message_is_acknowledged_while_an_empty_queue_is_being_deleted(monkeypatch):
    async def script(scene):
        await scene.declare()
        async with scene.client.producer() as producer:
            delay_the_catalog(monkeypatch)
            deletion = await start_deletion(scene, if_empty=True)
            with pytest.raises(LogClusterError):
                await producer.send(scene.queue.topic, b"refused", delay_ms=60_000)
        await deletion
        assert not scene.exists(0)

    play(script, brokers=1)


def test_a_declaration_does_not_return_a_queue_whose_topic_is_gone(monkeypatch):
    async def script(scene):
        await scene.declare()
        old = scene.queue
        with monkeypatch.context() as patch:
            patch.setattr(Reaper, "has_lost_topic", lambda *_: False)  # as if the coordinator's metadata were behind
            await scene.client.admin.delete_topic(old.topic)
            declaration = asyncio.ensure_future(scene.declare())
            await scene.world.sleep_ms(300)
        await declaration
        assert scene.queue.topic_id != old.topic_id

    play(script, brokers=1)


def test_no_consumer_is_added_after_the_task_that_began_a_deletion_has_ended(monkeypatch):
    async def script(scene):
        await scene.declare()
        delay_the_catalog(monkeypatch)
        deletion = await start_deletion(scene, if_unused=True)
        deletion.cancel()
        monkeypatch.setattr(Removal, "delete_on_request", AsyncMock())  # the listener does not repeat it
        await scene.on(0, scene.consuming(0).leader._queues[scene.queue.topic_id].on_queue_over)
        with pytest.raises(LogClusterError):
            await scene.consume(0)

    play(script, brokers=1)
