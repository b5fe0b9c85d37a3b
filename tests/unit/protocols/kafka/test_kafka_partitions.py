"""Partitions as tools see them, page by page; and elections that they ask for."""

from __future__ import annotations

from typing import Any

import pytest
from kafka.protocol.admin import DescribeTopicPartitionsRequest, ElectLeadersRequest
from kafka_cluster import Cluster
from kafka_messages import ask

from logcluster.broker.requests.access import Access
from logcluster.broker.requests.metadata import MetadataRequests
from logcluster.core.controller.requests import CreateTopics, NewTopic
from logcluster.model.errors import Overloaded
from logcluster.protocols.kafka.admin.partitions import (
    DESCRIBE_TOPIC_PARTITIONS,
    ELECT_LEADERS,
    PREFERRED,
    UNCLEAN,
    PartitionRequests,
)
from logcluster.protocols.kafka.requests import Served


@pytest.fixture
def cluster() -> Cluster:
    cluster = Cluster()
    assignments = {"a": ((0, 1, 2),) * 3, "b": ((1, 0, 2),), "c": ((0, 1, 2),) * 2}
    topics = tuple(NewTopic(name=name, assignments=replicas) for name, replicas in assignments.items())
    cluster.bench.do(CreateTopics(topics=topics))
    return cluster


def served(cluster: Cluster) -> tuple[Served, ...]:
    return PartitionRequests(cluster.requests, cluster.brokers, MetadataRequests(access=Access())).served()


async def describe(cluster: Cluster, *names: str, **fields: Any) -> Any:
    topics = [DescribeTopicPartitionsRequest.TopicRequest(name) for name in names]
    return await ask(DESCRIBE_TOPIC_PARTITIONS, served(cluster), 0, topics=topics, **fields)


async def test_partitions_are_described_with_everything_that_is_known(cluster: Cluster) -> None:
    cluster.bench.fence(2)
    answer = await describe(cluster, "nobody", "c", "a b")
    assert [(topic.name, topic.error_code) for topic in answer.topics] == [("a b", 17), ("c", 0), ("nobody", 3)]
    image = cluster.image.topic_by_name("c")
    assert image is not None
    assert answer.topics[1].topic_id.bytes == image.topic_id
    for told in answer.topics[1].partitions:
        partition = image.partitions[told.partition_index]
        assert (told.leader_id, told.leader_epoch) == (partition.leader_id, partition.leader_epoch)
        assert tuple(told.replica_nodes) == partition.replicas
        assert tuple(told.isr_nodes) == partition.in_sync_replicas
        assert (tuple(told.eligible_leader_replicas), told.last_known_elr) == (partition.eligible_leader_replicas, [])
        assert told.offline_replicas == [2]
    assert answer.next_cursor is None


@pytest.mark.parametrize("limit", [1, 2, 3, 4, 5, 6, 7])
async def test_every_partition_is_on_one_page(cluster: Cluster, limit: int) -> None:
    cursor, found = None, []
    for _ in range(7):
        answer = await describe(cluster, response_partition_limit=limit, cursor=cursor)
        page = [(topic.name, one.partition_index) for topic in answer.topics for one in topic.partitions]
        assert len(page) <= limit
        found += page
        if answer.next_cursor is None:
            break
        cursor = DescribeTopicPartitionsRequest.Cursor(
            answer.next_cursor.topic_name, answer.next_cursor.partition_index
        )
    assert found == [("a", 0), ("a", 1), ("a", 2), ("b", 0), ("c", 0), ("c", 1)]


async def test_a_cursor_whose_topic_is_gone_goes_on_with_the_next(cluster: Cluster) -> None:
    answer = await describe(cluster, cursor=DescribeTopicPartitionsRequest.Cursor("bb", 7))
    assert [(topic.name, len(topic.partitions)) for topic in answer.topics] == [("c", 2)]


@pytest.mark.parametrize("version", range(3))
async def test_preferred_replicas_lead_again(cluster: Cluster, version: int) -> None:
    cluster.bench.fence(0)
    cluster.bench.beat(0)
    cluster.bench.alter((0, 1, 2), name="a")
    assert cluster.bench.part("a").leader_id == 1
    wanted = [ElectLeadersRequest.TopicPartitions("a", [0, 1, 9]), ElectLeadersRequest.TopicPartitions("b", [0])]
    answer = await ask(ELECT_LEADERS, served(cluster), version, topic_partitions=wanted)
    codes = {
        (topic.topic, one.partition_id): one.error_code
        for topic in answer.replica_election_results
        for one in topic.partition_result
    }
    assert codes == {("a", 0): 0, ("a", 1): 80, ("a", 9): 3, ("b", 0): 84}
    assert cluster.bench.part("a").leader_id == 0


async def test_all_means_all_and_none_means_none(cluster: Cluster) -> None:
    for partitions, is_asked in ((None, True), ([], False)):
        cluster.changes.clear()
        answer = await ask(ELECT_LEADERS, served(cluster), 2, topic_partitions=partitions, election_type=UNCLEAN)
        assert (answer.error_code, answer.replica_election_results) == (0, [])
        assert [(change.partitions, change.unclean) for change in cluster.changes] == [(None, True)] * is_asked


async def test_an_election_that_cannot_be_held_is_one_error(cluster: Cluster) -> None:
    assert (await ask(ELECT_LEADERS, served(cluster), 1, topic_partitions=None, election_type=7)).error_code == 42
    cluster.error = Overloaded()
    assert (
        await ask(ELECT_LEADERS, served(cluster), 1, topic_partitions=None, election_type=PREFERRED)
    ).error_code == 89
