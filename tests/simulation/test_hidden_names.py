"""The client tells what is hidden from what is absent: it gets an error or a count, never just less."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import pytest
from judged_broker import JudgedBroker, user

from logcluster.client.admin.lag import total_lag
from logcluster.client.client import Client
from logcluster.core.metadata.records import AclRecord, UserRecord
from logcluster.model.errors import (
    GroupAuthorizationFailed,
    QueueNotFound,
    TopicAuthorizationFailed,
    UnstableOffsetCommit,
)
from logcluster.model.rights import Acl, AclOperation, PatternType, Permission, ResourceType, User
from logcluster_sim.world import World, WorldOptions

ROOT = UserRecord(user=User(name="root", is_super=True))
GROUP = ResourceType.GROUP


def allow(operation: AclOperation, name: str, kind: ResourceType = ResourceType.TOPIC) -> AclRecord:
    """For anonymous callers, which these clients are."""
    acl = Acl("User:anonymous", "*", Permission.ALLOW, operation, kind, PatternType.PREFIXED, name)
    return AclRecord(
        acl=acl,
    )


def play(script: Callable[[World, Client, JudgedBroker], Awaitable[None]]) -> None:
    """Run the script at a broker with some topics and a record in each."""
    world = World(1, WorldOptions(brokers=1))

    async def main() -> None:
        await world.start()
        node = world.nodes[0].node
        assert node is not None
        async with world.connect(world.driver) as client:
            for topic in ("orders-eu", "orders-us", "payments"):
                await client.admin.create_topic(topic, partitions=1)
                async with client.producer() as producer:
                    await producer.send(topic, topic.encode())
        broker = JudgedBroker(node)
        async with world.connect(world.driver) as client:
            await script(world, client, broker)

    world.run(main)


def test_lag_and_reset_tell_hidden_topics_from_absent_ones() -> None:
    async def script(world: World, client: Client, broker: JudgedBroker) -> None:
        groups = client.admin.groups
        await groups.alter_offsets("g", {("orders-eu", 0): 0, ("payments", 0): 0})
        broker.publish([ROOT, allow(AclOperation.READ, "g", GROUP)])
        for ask in (groups.lag, groups.offsets, groups.describe):
            with pytest.raises(TopicAuthorizationFailed, match="lacks the describe permission on"):
                await ask("g")
        broker.publish([allow(AclOperation.READ, "orders")])
        total = total_lag(await groups.lag("g"))
        assert (total.records, total.hidden_topic_count) == (1, 1)
        with pytest.raises(TopicAuthorizationFailed, match="nothing was changed"):
            await groups.reset("g", to="end")
        assert [change.after for change in await groups.reset("g", to="end", topics=["orders-eu"])] == [1]

    play(script)


def test_a_transaction_shows_only_participants_that_the_caller_may_describe() -> None:
    async def script(world: World, client: Client, broker: JudgedBroker) -> None:
        async with client.producer(transactional_id="shop") as producer, producer.transaction() as transaction:
            for topic in ("orders-eu", "payments"):
                await transaction.send(topic, b"value")
            broker.publish([ROOT, allow(AclOperation.WRITE, "shop", ResourceType.TRANSACTIONAL_ID)])
            with pytest.raises(TopicAuthorizationFailed, match="lacks the describe permission on"):
                await client.admin.transactions.describe("shop")
            broker.publish([allow(AclOperation.DESCRIBE, "orders")])
            (facts,) = await client.admin.transactions.describe("shop")
            assert (facts.partitions, facts.hidden_count) == ((("orders-eu", 0),), 1)

    play(script)


def test_an_offset_that_waits_for_a_transaction_names_it_only_to_callers_who_may_describe_it() -> None:
    async def script(world: World, client: Client, broker: JudgedBroker) -> None:
        async with (
            client.consumer("orders-eu", group="g", start="earliest") as consumer,
            client.producer(transactional_id="shop") as producer,
            producer.transaction() as transaction,
        ):
            await anext(aiter(consumer))
            await transaction.commit_offsets(consumer)
            rules = [allow(AclOperation.READ, "g", GROUP), allow(AclOperation.READ, "orders")]
            broker.publish([ROOT, *rules, *(AclRecord(acl=one.acl._replace(principal="User:alice")) for one in rules)])
            fields = {"group": "g", "topics": [{"topic": "orders-eu", "partitions": [0]}], "require_stable": True}
            for name, is_named in (("root", True), ("alice", False)):
                codes, response = await broker.call("/logcluster.v1.GroupService/FetchOffsets", user(name), **fields)
                assert codes == {UnstableOffsetCommit.code}
                assert ("shop" in str(response)) == is_named
            broker.publish([allow(AclOperation.WRITE, "shop", ResourceType.TRANSACTIONAL_ID)])

    play(script)


def test_a_hidden_queue_is_refused_and_only_an_absent_one_is_not_found() -> None:
    async def script(world: World, client: Client, broker: JudgedBroker) -> None:
        queues = client.admin.queues
        for topic in ("orders-eu", "payments"):
            async with client.queue(topic, group="g") as queue:
                await anext(aiter(queue))
        broker.publish([ROOT, allow(AclOperation.READ, "other")])
        with pytest.raises(GroupAuthorizationFailed):
            await queues.describe("g")
        broker.publish([allow(AclOperation.ALL, "g", GROUP)])
        with pytest.raises(QueueNotFound):
            await queues.describe("gone")
        with pytest.raises(TopicAuthorizationFailed):
            await queues.describe("g")
        broker.publish([allow(AclOperation.READ, "orders")])
        facts = await queues.describe("g")
        assert ([item.topic for item in facts.partitions], facts.hidden_partition_count) == (["orders-eu"], 1)
        for ask in (queues.peek, queues.delete):
            with pytest.raises(TopicAuthorizationFailed):
                await ask("g", "payments")

    play(script)
