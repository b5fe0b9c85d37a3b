"""Dead letters do not expire unnoticed because their topic existed before the first of them."""

import asyncio

import pytest
from support.sim import backups
from support.sim.consuming_scene import play

from logcluster.broker.requests.automatic_topics import AutomaticTopics
from logcluster.overview.backlog_checks import QUESTIONS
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


@pytest.mark.parametrize(("config", "is_named"), [({}, True), ({"retention.ms": -1}, False)])
def test_doctor_names_a_topic_whose_default_retention_will_delete_dead_letters(config, is_named):
    async def script(_world, client):
        await client.admin.create_topic("dlq.g", partitions=1, config=config)
        await client.admin.create_topic("t", partitions=1)
        await backups.send(client, "t", [b"job"])
        async with client.queue("t", group="g") as queue:
            await (await queue.read(1, timeout_ms=2_000))[0].reject(reason="invalid")
        await asyncio.sleep(1)
        question = next(one for one in QUESTIONS if one.name == "dead-letters")
        assert ("topic alter dlq.g" in str(question.judge(await question.ask(client), 0))) == is_named

    backups.play(script)


def test_the_deprecated_limit_on_expired_records_drops_none():
    async def script(_world, client):
        await client.admin.create_topic("t", partitions=1, config={"queue.group": "g"})
        await client.admin.alter_group_config("g", {"queue.idle.expired.max": 2})
        await backups.send(client, "t", [b"job"] * 6, ttl_ms=10_000)
        await asyncio.sleep(20)
        assert (await client.dead_letters.groups())[0].undecided_count == 6

    backups.play(script)
