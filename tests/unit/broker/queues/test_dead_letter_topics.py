"""The topics of dead letters: found, or made when the first letter comes."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace

import pytest

from logcluster.broker.queues.dead_letter_topics import DeadLetterTopics
from logcluster.broker.requests.access import Access
from logcluster.core.controller.requests import TopicResult
from logcluster.core.metadata.image import EMPTY
from logcluster.core.metadata.records import ConfigRecord, PartitionRecord, TopicRecord
from logcluster.model.errors import InvalidConfig, InvalidReplicationFactor, LeaderNotAvailable, TopicAlreadyExists
from logcluster.model.ids import TopicId, TopicPartition

TOPIC_ID = TopicId(b"1" * 16)


class Cluster:
    """The metadata, and a controller that makes a topic of three partitions."""

    def __init__(self, *config, error=None, exists=False, is_seen=True):
        self.image = EMPTY
        self.requests = []
        self.error = error
        self.config = config
        self.is_seen = is_seen
        self.topics = DeadLetterTopics(sender=None, ids=None, controller=self, metadata=self, access=Access())
        if exists:
            self.make()

    def make(self):
        records = [TopicRecord(name="dlq.g", topic_id=TOPIC_ID)]
        for index in range(3):
            records.append(
                PartitionRecord(
                    topic_id=TOPIC_ID,
                    partition=index,
                    replicas=(1,),
                    in_sync_replicas=(1,),
                    leader_id=1,
                    leader_epoch=1,
                    partition_epoch=1,
                )
            )
        records += [ConfigRecord(topic="dlq.g", key=key, value=value) for key, value in self.config]
        self.image, _ = self.image.apply(records, offset=self.image.offset + 1, term=1)

    async def call(self, send, *, retry_unknown):
        assert retry_unknown, "one that exists already is what is wanted"
        await send(self, 1.0)
        if self.is_seen:
            self.make()
        return (TopicResult(name="dlq.g", error=self.error),)

    def unary_unary(self, path, **_details):
        async def call(message, **_options):
            self.requests.append((path, message))
            return SimpleNamespace(topics=[])

        return call

    async def wait_until(self, condition, *, timeout_ms):
        return condition(self.image)


@pytest.mark.parametrize("error", [None, TopicAlreadyExists()])
def test_a_missing_topic_is_made_with_the_defaults_and_keeps_letters_for_ever(error):
    cluster = Cluster(error=error)
    place = asyncio.run(cluster.topics.find("dlq.g", TopicPartition("t", 4), "g"))
    assert (place.topic, place.topic_id, place.partition) == ("dlq.g", TOPIC_ID, 1)
    [(path, message)] = cluster.requests
    assert path.endswith("/CreateTopics")
    [topic] = message.topics
    assert (topic.name, topic.partitions, topic.replication_factor) == ("dlq.g", 0, 0)
    assert topic.config["retention.ms"] == "-1"


def test_one_that_exists_is_taken_as_it_is():
    cluster = Cluster(("max.message.bytes", "5000"), exists=True)
    place = asyncio.run(cluster.topics.find("dlq.g", TopicPartition("t", 2), "g"))
    assert (place.partition, place.size_bytes_max) == (2, 5_000)
    assert cluster.requests == []


def test_what_the_controller_refuses_is_told():
    with pytest.raises(InvalidReplicationFactor):
        asyncio.run(
            Cluster(error=InvalidReplicationFactor(), is_seen=False).topics.find("dlq.g", TopicPartition("t", 0), "g")
        )
    with pytest.raises(LeaderNotAvailable, match="not yet in this broker's metadata"):
        asyncio.run(Cluster(is_seen=False).topics.find("dlq.g", TopicPartition("t", 0), "g"))


def test_a_compacted_topic_would_lose_letters():
    with pytest.raises(InvalidConfig, match="replace each other"):
        asyncio.run(
            Cluster(("cleanup.policy", "compact"), exists=True).topics.find("dlq.g", TopicPartition("t", 0), "g")
        )


def test_a_topic_is_deleted_when_that_is_known_or_another_one_has_its_name():
    cluster = Cluster(exists=True)
    other = TopicId(b"2" * 16)
    assert not cluster.topics.is_deleted("dlq.g", TOPIC_ID)
    assert cluster.topics.is_deleted("dlq.g", other)
    assert not cluster.topics.is_deleted("dlq.new", other)
    cluster.image = replace(cluster.image, deleted_topic_ids={other: None})
    assert cluster.topics.is_deleted("dlq.new", other)
