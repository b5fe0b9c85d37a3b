"""Scheduled and prepared records cannot be read from internal topics by a caller who may not read their topic."""

import pytest
from judged_broker import JudgedBroker

from logcluster.core.metadata.records import AclRecord, UserRecord
from logcluster.core.metadata.rights_image import RightsImage
from logcluster.core.rights.authorizer import Authorizer, Question
from logcluster.model.errors import TopicAuthorizationFailed
from logcluster.model.internal_topics import HOLDING_TOPICS
from logcluster.model.rights import Acl, AclOperation, ResourceType, User
from logcluster_sim.world import World, WorldOptions

READ, TOPIC, ROOT = AclOperation.READ, ResourceType.TOPIC, User(name="root", is_super=True)
ALL_TOPICS = Acl.allow("User:*", READ, TOPIC, "*")
NOT_SALARIES = Acl.deny("User:*", AclOperation.ALL, TOPIC, "salaries")


@pytest.mark.parametrize("topic", sorted(HOLDING_TOPICS))
@pytest.mark.parametrize(
    ("rules", "is_allowed"),
    [
        ([ALL_TOPICS], True),
        ([ALL_TOPICS, NOT_SALARIES], False),
        ([ALL_TOPICS, Acl.deny("Role:analyst", READ, TOPIC, "hr.", prefixed=True)], False),
        ([Acl.allow("User:*", READ, TOPIC, "__", prefixed=True)], False),
        ([ALL_TOPICS, Acl.deny("User:*", AclOperation.WRITE, TOPIC, "salaries")], True),
        ([ALL_TOPICS, Acl.deny("User:*", READ, TOPIC, "salaries", host="10.0.0.1")], True),
        ([ALL_TOPICS, Acl.deny("User:*", READ, ResourceType.GROUP, "salaries")], True),
        ([ALL_TOPICS, Acl.deny("User:*", READ, TOPIC, "__consumer_offsets")], True),
    ],
)
def test_reading_takes_the_right_to_read_every_topic(topic, rules, is_allowed):
    authorizer = Authorizer(RightsImage(users={"root": ROOT}, acls=dict.fromkeys(rules)))
    question = Question("ann", ("analyst",), "::1", READ, TOPIC, topic)
    assert authorizer.decide(question).is_allowed is is_allowed
    assert authorizer.decide(question._replace(principal="root")).is_allowed
    assert authorizer.decide(question._replace(operation=AclOperation.DESCRIBE)).is_allowed


async def by_fetch(client, topic):
    async with client.consumer(topic, start="earliest") as consumer:
        return await consumer.read(100, timeout_ms=5_000)


async def by_group(client, topic):
    async with client.consumer(topic, group="g", start="earliest") as consumer:
        return await consumer.read(100, timeout_ms=10_000)


async def by_queue(client, topic):
    async with client.queue(topic, group="q") as queue:
        return await queue.read(100, timeout_ms=10_000)


@pytest.mark.parametrize("read", [by_fetch, by_group, by_queue])
def test_a_denied_topic_cannot_be_read_from_where_its_records_wait(read):
    world = World(1, WorldOptions(brokers=1))

    async def main():
        await world.start()
        async with world.connect(world.driver) as client:
            await client.admin.create_topic("salaries", partitions=1)
            async with client.producer() as producer:
                await producer.send("salaries", b"private", delay_ms=3_600_000)
            async with client.producer(transactional_id="hr") as producer, producer.transaction(prepare=True) as txn:
                await txn.send("salaries", b"private")
                await txn.prepare("hr")
            rules = [ALL_TOPICS, NOT_SALARIES, Acl.allow("User:*", READ, ResourceType.GROUP, "*")]
            rules = [rule._replace(principal="User:anonymous") for rule in rules]
            JudgedBroker(world.nodes[0].node).publish([UserRecord(user=ROOT), *(AclRecord(acl=acl) for acl in rules)])
        for topic in ("__timers", "__transaction_state"):
            async with world.connect(world.driver) as client:
                with pytest.raises(TopicAuthorizationFailed, match="contains records of all topics"):
                    await read(client, topic)

    world.run(main)
