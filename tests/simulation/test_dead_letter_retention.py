"""Dead letters do not expire unnoticed because their topic existed before the first of them."""

import asyncio

import pytest
from support.sim import backups
from support.sim.consuming_scene import play

from logcluster.broker.requests.automatic_topics import AutomaticTopics
from logcluster.core.metadata.config_keys import DAY_MS
from logcluster.runtime.scope import TaskScope
from logcluster.sim.workload.routing.workload import CALLER


def test_an_automatic_topic_for_dead_letters_keeps_them():
    async def script(scene):
        admin, context = scene.client.admin, scene.world.nodes[0].node.context
        await admin.alter_group_config("other", {"queue.dead.letter.topic": "failures"})
        names = ("dlq.g", "failures", "plain")

        async def request():
            async with TaskScope("test") as scope:
                topics = AutomaticTopics(
                    context.admin, image=context.image, is_on=True, clock=context.clock, scope=scope
                )
                for name in names:
                    topics.want(CALLER, name)
                await asyncio.sleep(1)

        await scene.on(0, request)
        retentions = [(await admin.describe_config(name))["retention.ms"].value for name in names]
        assert retentions == ["-1", "-1", "604800000"]

    play(script, brokers=1)


@pytest.mark.parametrize("topic", ["dlq.g", "failures"])
@pytest.mark.parametrize("cluster_default", [{}, {"log.retention.ms": 30 * DAY_MS}])
def test_a_dead_letter_topic_that_a_user_has_created_keeps_its_letters(topic, cluster_default):
    async def retention(client):
        entry = (await client.admin.describe_config(topic))["retention.ms"]
        return entry.value, entry.has_cluster_default

    async def script(world, client):
        if cluster_default:
            await client.admin.alter_settings(cluster_default)
        await client.admin.create_topic(topic, partitions=1)
        await client.admin.alter_group_config("g", {"queue.dead.letter.topic": topic})
        assert await retention(client) == ("-1", False)
        assert world.nodes[0].node.context.replicas.partition(topic, 0).replica.config.retention_ms is None
        await client.admin.alter_group_config("g", unset=["queue.dead.letter.topic"])
        assert (await retention(client))[0] == "-1"
        await client.admin.alter_topic(topic, {"retention.ms": DAY_MS})
        assert (await retention(client))[0] == str(DAY_MS)

    backups.play(script)


def test_the_deprecated_limit_on_expired_records_drops_none():
    async def script(_world, client):
        await client.admin.create_topic("t", partitions=1, config={"queue.group": "g"})
        await client.admin.alter_group_config("g", {"queue.idle.expired.max": 2})
        await backups.send(client, "t", [b"job"] * 6, ttl_ms=10_000)
        await asyncio.sleep(20)
        assert (await client.dead_letters.groups())[0].undecided_count == 6

    backups.play(script)
