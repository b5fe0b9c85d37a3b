"""Dead letters do not expire unnoticed because their topic existed before the first of them."""

import asyncio

import pytest
from support.sim import backups
from support.sim.consuming_scene import play

from logcluster.apps.backup.state.settings import SettingsRestore
from logcluster.broker.requests.automatic_topics import AutomaticTopics
from logcluster.core.metadata.config_keys import DAY_MS
from logcluster.core.metadata.group_config import queue_policy
from logcluster.core.metadata.records import GroupConfigRecord
from logcluster.model.errors import InvalidConfig
from logcluster.runtime.scope import TaskScope
from logcluster_sim.workload.routing.workload import CALLER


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


def test_the_removed_limit_on_expired_records_is_refused_and_a_stored_one_is_ignored():
    key = "queue.idle.expired.max"

    async def script(_world, client):
        with pytest.raises(InvalidConfig) as refusal:
            await client.admin.alter_group_config("g", {key: 2})
        assert "queue.expired.action=drop" in refusal.value.hint
        stored = [GroupConfigRecord(group="g", key=name, value="2") for name in (key, "queue.delivery.count.limit")]
        assert (await SettingsRestore(client._open(), stored).run())["group_settings"] == 1
        await SettingsRestore(client._open(), [GroupConfigRecord(group="g", key=key, value=None)]).run()
        assert queue_policy({key: "2"}) == queue_policy({})

    backups.play(script)
