"""A request that has waited out a pause of its broker removes nothing that was acknowledged in the meantime."""

import asyncio
from functools import partial

import pytest
from support.sim.consuming_scene import play

from logcluster.core.controller.requests import AlterTopicConfig, DeleteTopics
from logcluster.core.coordinators.groups.requests import CommitOffsets
from logcluster.model.errors import (
    CoordinatorNotAvailable,
    Disconnected,
    LeaderNotAvailable,
    LogClusterError,
    NotController,
    NotCoordinator,
)
from logcluster.model.ids import TopicPartition
from logcluster.model.internal_topics import CATALOG_TOPIC
from logcluster.model.routing.entries import Binding
from logcluster.node.components.groups import Groups
from logcluster.node.components.queues import Queues
from logcluster.node.components.routing import Routing
from logcluster.protocols.sqs.queues.component import CloudMessaging, CloudQueues
from logcluster_sim.workload.routing.workload import CALLER, Unlisted

pytestmark = pytest.mark.medium

PAUSE_MS = 6_000
BINDING = Binding(source="amq.fanout", destination="jobs")


async def connect(scene, node_id):
    return await scene.on(node_id, lambda: scene.part(node_id, Routing).requests.open(CALLER, "/", Unlisted()))


def leader_of(scene, topic):
    return scene.world.nodes[0].node.context.image().topic_by_name(topic).partitions[0].leader_id


async def pause_during(scene, node_id, request, meanwhile):
    """Pause a broker when a request first waits. Return whether the request fails after the pause."""
    node = scene.world.nodes[node_id]

    def start():
        asyncio.get_running_loop().call_soon(node.pause)
        return request()

    outcome = asyncio.ensure_future(scene.on(node_id, start))
    await scene.world.sleep_ms(PAUSE_MS)
    await meanwhile()
    node.resume()
    await asyncio.wait([outcome])
    await scene.world.sleep_ms(500)
    return isinstance(outcome.exception(), LogClusterError)


@pytest.mark.parametrize("removal", ["purge", "delete_queue"])
def test_an_amqp_removal_that_is_under_way_spares_later_messages(removal):
    async def script(scene):
        await scene.declare()
        paused, other = scene.others
        session = await connect(scene, paused)
        has_failed = await pause_during(
            scene, paused, lambda: getattr(session, removal)("jobs"), lambda: scene.publish(1)
        )
        assert (await scene.count(other), has_failed) == ((1, 0, 0), True)

    play(script)


def test_an_amqp_purge_that_waits_for_its_link_spares_later_messages(monkeypatch):
    async def script(scene):
        await scene.declare()
        paused, other = scene.others
        consuming = scene.consuming(paused)

        async def no_wait(*_, **__):
            pass

        monkeypatch.setattr(consuming, "await_transactions", no_wait)
        has_failed = await pause_during(scene, paused, lambda: consuming.purge(scene.queue), lambda: scene.publish(1))
        assert (await scene.count(other), has_failed) == ((1, 0, 0), True)

    play(script)


def test_a_conditional_deletion_that_waits_for_its_link_spares_later_messages():
    async def script(scene):
        await scene.declare()
        paused, other = scene.others
        delete = partial(scene.consuming(paused).delete_if, scene.queue, empty=False, unused=True)
        assert await pause_during(scene, paused, delete, lambda: scene.publish(1))
        assert await scene.count(other) == (1, 0, 0)

    play(script)


def test_a_removal_is_not_repeated_at_the_next_coordinator_of_the_catalog():
    async def script(scene):
        await scene.declare()
        paused = leader_of(scene, CATALOG_TOPIC)
        other = (paused + 1) % 3
        old, new = await connect(scene, paused), await connect(scene, other)
        await scene.on(paused, lambda: old.bind(BINDING))
        has_failed = await pause_during(
            scene, paused, lambda: old.unbind(BINDING), lambda: scene.on(other, lambda: new.bind(BINDING))
        )
        assert (len(new.route("amq.fanout", [""], dict)), has_failed) == (1, True)

    play(script)


def test_an_sqs_purge_is_not_repeated_at_the_next_leader_and_a_late_retention_is_refused(monkeypatch):
    async def script(scene):
        queue, _ = await scene.on(0, lambda: scene.part(0, CloudQueues).definitions.create(CALLER, "mail", {}, {}))
        paused = leader_of(scene, queue.topic)
        messages = scene.part(paused, CloudMessaging).messages

        async def refuse(*_):
            raise LeaderNotAvailable("the new leader is still reading")

        monkeypatch.setattr(messages.leases._leader, "purge", refuse)

        async def send():
            async with scene.client.producer() as producer:
                await producer.send(queue.topic, b"kept")

        has_failed = await pause_during(scene, paused, lambda: messages.purge(CALLER, queue), send)
        assert ((await scene.on(paused, lambda: messages.count(CALLER, queue))).visible, has_failed) == (1, True)
        definitions = scene.part(paused, CloudQueues).definitions
        with pytest.raises(CoordinatorNotAvailable, match="out of contact"):
            await scene.on(paused, lambda: definitions.alter(CALLER, "mail", {"retention_s": 60}))

    play(script)


def test_a_deletion_that_is_looking_for_the_controller_spares_the_next_topic_of_that_name():
    async def script(scene):
        paused = (scene.world.nodes[0].node.context.controller_client.controller_id + 1) % 3
        context = scene.world.nodes[paused].node.context
        await scene.client.admin.create_topic("orders")

        def delete():
            context.controller_client.note_failure(Disconnected())
            return context.admin.change(CALLER, DeleteTopics(names=("orders",)))

        async def create_again():
            await scene.client.admin.delete_topic("orders")
            await scene.client.admin.create_topic("orders")

        has_failed = await pause_during(scene, paused, delete, create_again)
        assert (list(await scene.client.admin.list_topics()), has_failed) == (["orders"], True)

    play(script)


def test_a_broker_that_wakes_up_forwards_no_deletion_setting_reset_or_commit():
    async def script(scene):
        node, admin = scene.world.nodes[2], scene.client.admin
        node.pause()
        await scene.world.sleep_ms(PAUSE_MS)
        await admin.create_topic("orders")
        node.resume()
        change, queues = node.node.context.admin.change, scene.part(2, Queues).everywhere
        commit = CommitOffsets(group="g", member_id="m", member_epoch=1, items=())
        for request, error in (
            (lambda: change(CALLER, DeleteTopics(names=("orders",))), NotController),
            (lambda: change(CALLER, AlterTopicConfig(topic="orders", set_values={"retention.ms": "1"})), NotController),
            (lambda: node.node.context.admin.delete_records(CALLER, "orders", 0, None), LeaderNotAvailable),
            (lambda: queues.delete("g", (), timeout_ms=1_000), CoordinatorNotAvailable),
            (lambda: scene.part(2, Groups).forwarder.commit(commit, timeout_ms=1_000), NotCoordinator),
        ):
            with pytest.raises(error, match="paused"):
                await scene.on(2, request)
        errors = await scene.on(2, lambda: queues.reset("g", {TopicPartition("orders", 0): 0}, timeout_ms=1_000))
        assert ["paused" in error.message for error in errors.values()] == [True]
        assert list(await admin.list_topics()) == ["orders"]
        await scene.world.sleep_ms(5_000)
        await scene.on(2, lambda: change(CALLER, DeleteTopics(names=("orders",))))
        assert node.node.context.image().topic_by_name("orders") is None

    play(script)
