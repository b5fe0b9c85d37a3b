"""Cluster IDs and ordinary topics whose names resemble the marks of a standby or the topics of queues."""

import pytest
from support.sim.backups import send
from support.sim.standby_pair import play, with_standby

from logcluster.core.metadata.named_queues import check_not_standby
from logcluster.model.errors import StandbyRefused, TopicReadOnly
from logcluster_sim.world import World, WorldOptions


@pytest.mark.parametrize("cluster_id", ["east.stale", "east.promoting", "east.unsealed"])
def test_a_cluster_whose_id_ends_in_a_mark_of_promotions_is_not_followed(cluster_id):
    world = World(1, WorldOptions(brokers=1, cluster_id=cluster_id, node_prefix="east"))

    async def script(east, west):
        await east.admin.create_topic("orders", partitions=1)
        with pytest.raises(StandbyRefused, match="cannot be followed"):
            await west.follow_once(east)
        assert not await west.admin.list_topics()

    async def main():
        await world.start()
        await with_standby(world, script)

    world.run(main)


@pytest.mark.parametrize("name", ["amqp-events", "amqp.events"])
def test_an_ordinary_topic_does_not_make_a_standby_drop_amqp_messages(name):
    async def script(east, west):
        await east.admin.create_topic("orders", partitions=1)
        await west.admin.create_topic(name, partitions=1)
        await west.admin.routing.create_virtual_host("/")
        await west.follow_once(east, topics=("orders",))
        with pytest.raises(TopicReadOnly):
            await west.admin.routing.publish("", "only-in-the-primary", b"1")

    play(script)


def test_a_standby_creates_no_ordinary_topic_whose_name_begins_like_that_of_a_queue():
    async def script(east, west):
        await east.admin.create_topic("orders", partitions=1)
        await west.follow_once(east)
        with pytest.raises(TopicReadOnly):
            check_not_standby(west.world.nodes[0].node.context.image(), "amqp-events")

    play(script)


@pytest.mark.parametrize("prefix", ["amqp.", "sqs."])
def test_an_ordinary_topic_does_not_open_a_standby_to_new_queues(prefix):
    async def script(east, west):
        queue = f"{prefix}orders"
        await east.admin.create_topic(queue, partitions=1, config={"queue.group": queue})
        await west.admin.create_topic(f"{prefix}events", partitions=1)
        await west.follow_once(east)
        with pytest.raises(TopicReadOnly):
            check_not_standby(west.world.nodes[0].node.context.image(), f"{prefix}new")

    play(script)


@pytest.mark.parametrize("name", ["amqp-jobs", "sqs.jobs"])
def test_a_group_that_is_named_after_an_ordinary_topic_keeps_its_settings(name):
    async def script(east, west):
        key = "queue.delivery.count.limit"
        await east.admin.create_topic(name, partitions=1)
        await east.admin.alter_group_config(name, {key: 77})
        await send(east.client, name, [b"1"])
        async with east.client.queue(name, group=name) as queue:
            await queue.ack(await queue.read(1))
        await west.follow_once(east, topics=(name,))
        await west.promote(east)
        assert (await west.admin.describe_group_config(name))[key].value == "77"

    play(script)
