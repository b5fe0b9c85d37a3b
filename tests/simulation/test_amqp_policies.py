"""Policies change running queues, and lose no message on the way."""

import asyncio

import pytest
from support.sim import standby_pair
from support.sim.relays import Relays
from support.sim.teams import with_teams

from logcluster.broker.catalog.topics import QueueTopics
from logcluster.core.catalog.policies import default_type_policy
from logcluster.model.errors import (
    ClusterAuthorizationFailed,
    Disconnected,
    PreconditionFailed,
    QueueFull,
)
from logcluster.model.internal_topics import CATALOG_TOPIC
from logcluster.model.rights import AclOperation
from logcluster.model.routing.entries import NamedQueue, Owner, Policy

TO_DEAD = {"dead_letter_exchange": "", "dead_letter_routing_key": "dead"}
both_kinds = pytest.mark.parametrize("owner_id", [None, 0], ids=["durable", "exclusive"])


def policy(name="p", pattern="^jobs", **definition):
    return Policy(
        name=name, pattern=pattern, definition={key.replace("_", "-"): one for key, one in definition.items()}
    )


class Cluster(Relays):
    def __init__(self, brokers=1):
        super().__init__(brokers=brokers, settings={"queues.partitions": 1})

    async def set(self, broker_id=0, **definition):
        await self.on(broker_id, self.catalog(broker_id).change_policies([policy(**definition)], []))

    async def clear(self):
        await self.on(0, self.catalog(0).change_policies([], [policy()]))

    def queue(self, name="jobs", broker_id=0):
        return self.catalog(broker_id).view.queue("/", name)

    async def depths(self, after_ms=500, broker_id=0):
        await self.world.sleep_ms(after_ms)
        return [(await self.count(broker_id, self.queue(name, broker_id))).ready_count for name in ("jobs", "dead")]

    async def prepare(self, count, **arguments):
        await self.declare("dead")
        await self.store(0, await self.declare("jobs", **arguments), range(count))
        await self.world.sleep_ms(10)

    @property
    def coordinator(self):
        return self.nodes[0].node.context.image().topic_by_name(CATALOG_TOPIC).partitions[0].leader_id


@pytest.fixture
def slow_controller(monkeypatch):
    """Leave time between the changes of a queue's entry, group and topic."""

    def delayed(step):
        async def run(*arguments):
            await asyncio.sleep(1)
            await step(*arguments)

        return run

    for name in ("_configure_topic", "_configure_group"):
        monkeypatch.setattr(QueueTopics, name, delayed(getattr(QueueTopics, name)))


@both_kinds
def test_a_limit_applies_to_the_backlog_while_clients_keep_working(owner_id, slow_controller):
    async def scenario(cluster):
        await cluster.prepare(10, owner_id=owner_id, max_length=50)
        consumer, inbox = await cluster.consume(0, cluster.queue(), credit=1)
        await cluster.set(max_length=2, **TO_DEAD)
        assert await cluster.depths() == [2, 7]
        assert (await cluster.declare("jobs", owner_id=owner_id, max_length=50)).policy.name == "p"
        assert (await cluster.declare("jobs.later", owner_id=owner_id)).options.length_max == 2
        cluster.call(0, consumer.settle, inbox.deliveries, "reject")
        assert await cluster.depths() == [2, 8]
        await cluster.clear()
        await cluster.store(0, cluster.queue(), range(10, 13))
        cluster.call(0, consumer.grant, 100)
        await cluster.wait(lambda: inbox.numbers == [0, 8, 9, 10, 11, 12])
        cluster.call(0, consumer.settle, inbox.deliveries[1:], "reject")
        assert await cluster.depths() == [0, 8]

    Cluster().run(scenario)


@both_kinds
def test_queued_messages_keep_their_longer_time_to_live(owner_id):
    async def scenario(cluster):
        await cluster.prepare(1, owner_id=owner_id)
        for number, ttl_ms in ((1, 8_000), (2, 8_000), (3, 500)):
            await cluster.set(message_ttl=ttl_ms, **TO_DEAD)
            await cluster.store(0, cluster.queue(), [number])
            await cluster.world.sleep_ms(1_000)
        _, inbox = await cluster.consume(0, cluster.queue(), credit=2)
        assert await cluster.depths(8_000) == [0, 2]
        assert inbox.numbers == [0, 1]

    Cluster().run(scenario)


def test_a_running_consumer_gets_the_delivery_limit():
    async def scenario(cluster):
        await cluster.prepare(1, queue_type="quorum")
        consumer, inbox = await cluster.consume(0, cluster.queue())
        await cluster.set(delivery_limit=1, **TO_DEAD)
        for dead_count in (0, 1):
            cluster.call(0, consumer.settle, inbox.deliveries[-1:], "requeue")
            assert await cluster.depths() == [0, dead_count]

    Cluster().run(scenario)


def test_a_running_publisher_follows_the_overflow():
    async def scenario(cluster):
        await cluster.prepare(1)
        await cluster.set(max_length=3, overflow="reject-publish-dlx", **TO_DEAD)
        assert await cluster.outcomes(cluster.publish(0, cluster.queue(), range(3))) == [None, None, QueueFull]
        assert await cluster.depths() == [3, 1]

    Cluster().run(scenario)


@both_kinds
def test_the_expiry_of_a_queue_starts_and_ends_with_its_policy(owner_id):
    async def scenario(cluster):
        await cluster.prepare(1, owner_id=owner_id)
        await cluster.set(expires=2_000)
        outdated = cluster.queue()
        await cluster.clear()
        if owner_id is None:  # as a leader whose view is behind would ask
            with pytest.raises(PreconditionFailed):
                await cluster.on(0, cluster.catalog(0).delete_queue(outdated, None, leader_epoch=0))
        assert await cluster.depths(4_000) == [1, 0]
        await cluster.set(expires=2_000)
        assert await cluster.depths(1_000) == [1, 0]
        await cluster.wait(lambda: cluster.queue() is None, 3_000)

    Cluster().run(scenario)


def test_a_limit_waits_until_the_leader_knows_its_exchange():
    async def scenario(cluster):
        await cluster.prepare(5)
        follower = cluster.catalog(cluster.leader_of(cluster.queue())).follower
        apply = follower._apply

        async def late(response):
            await asyncio.sleep(2)
            await apply(response)

        follower._apply = late
        await cluster.set(max_length=1, **TO_DEAD)
        assert await cluster.depths() == [1, 4]

    Cluster(3).run(scenario)


def test_a_removed_exchange_outlasts_the_limit(slow_controller):
    async def scenario(cluster):
        await cluster.prepare(1)
        await cluster.set(max_length=1, **TO_DEAD)
        clearing, count = cluster.world.driver.spawn(cluster.clear(), name="clear"), 1
        while not clearing.done():
            await cluster.store(0, cluster.queue(), [count := count + 1])
            await cluster.world.sleep_ms(200)
        assert sum(await cluster.depths()) == count

    Cluster().run(scenario)


def test_a_removed_exchange_receives_the_letters_that_it_is_owed():
    async def scenario(cluster):
        await cluster.prepare(5)
        await cluster.set(name="full", pattern="dead", max_length=1, overflow="reject-publish")
        await cluster.set(max_length=0, **TO_DEAD)
        assert await cluster.depths() == [0, 1]
        await cluster.clear()
        await cluster.set(name="full", pattern="dead")
        assert await cluster.depths(8_000) == [0, 5]
        assert cluster.queue().options.dead_letter_exchange is None

    Cluster().run(scenario)


def test_the_next_coordinator_finishes_a_change(monkeypatch):
    async def scenario(cluster):
        await cluster.prepare(5)
        first = cluster.coordinator
        other, attempts = (first + 1) % 3, []

        async def fail(*_):
            attempts.append(1)
            raise Disconnected("cut")

        monkeypatch.setattr(QueueTopics, "_configure_topic", fail)
        setting = cluster.world.driver.spawn(cluster.set(other, max_length=1, **TO_DEAD), name="set")
        await cluster.wait(lambda: attempts)
        cluster.nodes[first].crash()
        monkeypatch.undo()
        await setting
        assert await cluster.depths(2_000, other) == [1, 4]

    Cluster(3).run(scenario)


def test_clients_declare_the_default_type_of_their_virtual_host():
    async def scenario(cluster):
        catalog, owner = cluster.catalog(0), Owner(broker_id=0, incarnation_id=b"", connection_id=1)
        await cluster.declare("imported", queue_type="quorum")
        await cluster.declare("older")
        await cluster.on(0, catalog.change_policies([default_type_policy("/", "quorum")], []))
        for name, kind in (("imported", "quorum"), ("new", "quorum"), ("older", None), ("transient", None)):
            queue = await cluster.on(
                0, catalog.declare_queue(NamedQueue(name=name, is_durable=name != "transient"), owner)
            )
            assert queue.arguments.get("x-queue-type") == kind

    Cluster().run(scenario)


def test_policies_move_with_the_primary_there_and_back():
    async def switch(old, new, policies, count):
        await new.follow_once(old)
        await new.promote(old)
        await new.world.sleep_ms(3_000)
        found = await new.admin.routing.definitions()
        assert list(found.policies) == policies
        assert (await new.admin.routing.count(found.queues))[0].ready_count == count

    async def script(east, west):
        first, second = policy("z", max_length=2, message_ttl=100), policy("a", max_length=9)
        await east.admin.routing.declare_queue(NamedQueue(name="jobs"))
        async with east.client.producer() as producer:
            await producer.send_many("amqp.jobs", [b"1", b"2"])
        await east.world.sleep_ms(100)
        await east.admin.routing.set_policy(first)
        await switch(east, west, [first], 2)
        await west.admin.routing.change_policies([second], delete=[first])
        async with west.client.producer() as producer:
            await producer.send_many("amqp.jobs", [b"3", b"4"])
        await switch(west, east, [second], 4)

    standby_pair.play(script)


@with_teams()
async def test_a_team_changes_no_policy_and_sees_only_those_of_its_queues(teams):
    own, other, routing = policy(max_length=1), policy("other", "^payroll", max_length=1), teams.ann.admin.routing
    for name in ("jobs", "payroll"):
        await routing.declare_queue(NamedQueue(name=name))
    await teams.root.admin.routing.change_policies([own, other])
    for change in (routing.set_policy(own), routing.delete_policy(own.name)):
        with pytest.raises(ClusterAuthorizationFailed):
            await change
    async with teams.denied("amqp.payroll", AclOperation.ALL):
        assert (await routing.definitions()).policies == (own,)
