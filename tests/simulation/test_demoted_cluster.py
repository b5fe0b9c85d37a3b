"""A client that still uses a former primary cannot create a new place for its messages there."""

import pytest
from support.sim.consuming_scene import play

from logcluster.broker.requests.automatic_topics import AutomaticTopics
from logcluster.model.errors import TopicReadOnly
from logcluster.model.routing.entries import NamedQueue
from logcluster.node.components.routing import Routing
from logcluster.protocols.sqs.queues.component import CloudQueues
from logcluster.runtime.scope import TaskScope
from logcluster_sim.workload.routing.workload import CALLER, Unlisted

DEMOTED = {"standby.source": "west"}


def test_an_amqp_client_declares_a_new_queue_only_after_an_operator_has():
    async def script(scene):
        await scene.declare()
        await scene.client.admin.alter_topic("amqp.jobs", DEMOTED)
        session = await scene.on(0, lambda: scene.part(0, Routing).requests.open(CALLER, "/", Unlisted()))
        await scene.on(0, lambda: session.declare_queue("jobs", arguments={}))
        with pytest.raises(TopicReadOnly, match="standby of cluster west"):
            await scene.on(0, lambda: session.declare_queue("delay", arguments={}))
        await scene.client.admin.routing.declare_queue(NamedQueue(name="own"))
        await scene.on(0, lambda: session.declare_queue("delay", arguments={}))

    play(script, brokers=1)


def test_an_sqs_client_creates_no_queue():
    async def script(scene):
        queues = scene.part(0, CloudQueues).definitions
        await scene.on(0, lambda: queues.create(CALLER, "mail", {}, {}))
        await scene.client.admin.alter_topic("sqs.mail", DEMOTED)
        with pytest.raises(TopicReadOnly, match="standby of cluster west"):
            await scene.on(0, lambda: queues.create(CALLER, "new", {}, {}))

    play(script, brokers=1)


def test_a_topic_is_created_automatically_only_beside_one_of_the_clusters_own():
    async def script(scene):
        await scene.client.admin.create_topic("orders", config=DEMOTED)
        context = scene.world.nodes[0].node.context

        async def is_created():
            async with TaskScope("test", on_fault=pytest.fail) as scope:
                topics = AutomaticTopics(
                    context.admin, image=context.image, is_on=True, clock=context.clock, scope=scope
                )
                topics.want(CALLER, "new")
                await context.clock.sleep_ms(500)
            return "new" in context.image().topic_ids

        assert not await scene.on(0, is_created)
        await scene.client.admin.create_topic("own")
        assert await scene.on(0, is_created)

    play(script, brokers=1)
