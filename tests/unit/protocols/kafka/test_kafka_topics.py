"""Topics and records made and deleted by clients of every age."""

from __future__ import annotations

from typing import Any
from uuid import UUID

import pytest
from kafka.protocol.admin import (
    CreatePartitionsRequest,
    CreateTopicsRequest,
    DeleteRecordsRequest,
    DeleteTopicsRequest,
)
from kafka_cluster import Cluster
from kafka_messages import Connection, ask

from logcluster.broker.requests.access import Access, Operation
from logcluster.model.caller import Caller
from logcluster.model.errors import ClusterAuthorizationFailed, NotLeaderOrFollower, Overloaded, UnknownTopicOrPartition
from logcluster.protocols.kafka.admin.config_entries import ConfigSource
from logcluster.protocols.kafka.admin.topics import (
    CREATE_PARTITIONS,
    CREATE_TOPICS,
    DELETE_RECORDS,
    DELETE_TOPICS,
    TopicRequests,
)

Topic = CreateTopicsRequest.CreatableTopic
Assignment = Topic.CreatableReplicaAssignment
Config = Topic.CreatableTopicConfig
UNKNOWN_ID = UUID(int=7)


@pytest.fixture
def cluster() -> Cluster:
    return Cluster()


async def create(cluster: Cluster, *topics: Any, version: int = 7, **fields: Any) -> dict[str, Any]:
    served = TopicRequests(cluster.requests, cluster.brokers).served()
    answer = await ask(CREATE_TOPICS, served, version, topics=list(topics), timeout_ms=1000, **fields)
    assert len({topic.name for topic in answer.topics}) == len(answer.topics)
    return {topic.name: topic for topic in answer.topics}


async def delete(cluster: Cluster, version: int, **fields: Any) -> list[Any]:
    served = TopicRequests(cluster.requests, cluster.brokers).served()
    answer = await ask(DELETE_TOPICS, served, version, timeout_ms=1000, **fields)
    return list(answer.responses)


def topic(name: str, partitions: int = -1, replication_factor: int = -1, **fields: Any) -> Any:
    return Topic(name=name, num_partitions=partitions, replication_factor=replication_factor, **fields)


@pytest.mark.parametrize("version", range(2, 8))
async def test_a_topic_is_made_as_every_version_asks_for_it(cluster: Cluster, version: int) -> None:
    made = (await create(cluster, topic("orders", 2, 1, configs=[Config("retention.ms", "5")]), version=version))[
        "orders"
    ]
    image = cluster.image.topic_by_name("orders")
    assert image is not None
    assert (made.error_code, made.error_message) == (0, None)
    assert (len(image.partitions), len(image.partitions[0].replicas), image.config["retention.ms"]) == (2, 1, "5")
    if version >= 5:
        assert (made.num_partitions, made.replication_factor) == (2, 1)
        values = {entry.name: (entry.value, entry.config_source) for entry in made.configs}
        assert values["retention.ms"] == ("5", ConfigSource.TOPIC)
        assert values["segment.ms"] == (str(7 * 24 * 3_600_000), ConfigSource.DEFAULT)
    if version >= 7:
        assert made.topic_id.bytes == image.topic_id


async def test_counts_that_are_left_open_are_the_clusters_defaults(cluster: Cluster) -> None:
    made = (await create(cluster, topic("orders"), version=4))["orders"]
    image = cluster.image.topic_by_name("orders")
    assert image is not None
    assert (made.error_code, len(image.partitions), len(image.partitions[0].replicas)) == (0, 1, 3)


async def test_replicas_are_where_a_client_wants_them_in_whatever_order_it_names_them(cluster: Cluster) -> None:
    assignments = [Assignment(1, [2, 0]), Assignment(0, [0, 1])]
    await create(cluster, topic("orders", assignments=assignments))
    image = cluster.image.topic_by_name("orders")
    assert image is not None
    assert [image.partitions[index].replicas for index in (0, 1)] == [(0, 1), (2, 0)]


async def test_a_topic_that_is_only_checked_is_not_made(cluster: Cluster) -> None:
    wanted = topic("orders", 3, configs=[Config("retention.ms", "5")])
    answers = await create(cluster, wanted, topic("__timers"), validate_only=True)
    assert {name: answer.error_code for name, answer in answers.items()} == {"orders": 0, "__timers": 17}
    made = answers["orders"]
    assert (made.num_partitions, made.replication_factor, made.topic_id) == (3, 3, None)
    assert ("retention.ms", "5") in {(entry.name, entry.value) for entry in made.configs}
    assert not cluster.image.topics


async def test_a_topic_that_is_made_but_not_known_here_yet_comes_without_settings(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: Any) -> Any:
        raise UnknownTopicOrPartition

    monkeypatch.setattr(cluster.requests, "topic_config", refuse)
    made = (await create(cluster, topic("orders", 2)))["orders"]
    assert (made.error_code, made.num_partitions, made.configs, made.topic_config_error_code) == (0, 2, None, 3)


async def test_bad_topics_are_refused_and_the_others_made(cluster: Cluster) -> None:
    await create(cluster, topic("old"))
    answers = await create(
        cluster,
        topic("good"),
        topic("old"),
        topic("a b"),
        topic("none", 0),
        topic("negative", -2),
        topic("unkept", 1, 0),
        topic("many", 1, 9),
        topic("gap", assignments=[Assignment(0, [0]), Assignment(2, [0])]),
        topic("both", 1, assignments=[Assignment(0, [0])]),
        topic("nobody", assignments=[Assignment(0, [-5])]),
        topic("odd", configs=[Config("no.such", "1")]),
        topic("empty", configs=[Config("retention.ms", None)]),
        topic("twice"),
        topic("twice", 2),
    )
    assert {name: answer.error_code for name, answer in answers.items()} == {
        "good": 0,
        "old": 36,
        "a b": 17,
        "none": 37,
        "negative": 37,
        "unkept": 38,
        "many": 38,
        "gap": 39,
        "both": 42,
        "nobody": 39,
        "odd": 40,
        "empty": 40,
        "twice": 42,
    }
    assert all((answer.error_code == 0) == (answer.error_message is None) for answer in answers.values())
    assert sorted(cluster.image.topic_ids) == ["good", "old"]


class NoSecrets(Access):
    """Lets nobody touch what is called secret."""

    def check(self, caller: Caller, operation: Operation, name: str = "") -> None:
        if name == "secret":
            raise ClusterAuthorizationFailed(operation.name)


async def test_a_topic_that_a_client_may_not_touch_harms_no_other() -> None:
    cluster = Cluster(access=NoSecrets())
    answers = await create(cluster, topic("orders"), topic("secret"))
    assert {name: answer.error_code for name, answer in answers.items()} == {"orders": 0, "secret": 31}
    gone = await delete(cluster, 5, topic_names=["secret", "orders"])
    assert {answer.name: answer.error_code for answer in gone} == {"orders": 0, "secret": 31}


async def test_a_controller_that_cannot_be_asked_is_an_error_of_every_topic(cluster: Cluster) -> None:
    cluster.error = Overloaded()
    answers = await create(cluster, topic("a"), topic("b"))
    assert {name: answer.error_code for name, answer in answers.items()} == {"a": 89, "b": 89}
    assert [answer.error_code for answer in await delete(cluster, 1, topic_names=["a", "b"])] == [89, 89]


@pytest.mark.parametrize("version", range(1, 6))
async def test_topics_are_deleted_by_name(cluster: Cluster, version: int) -> None:
    await create(cluster, topic("a"), topic("b"))
    answers = await delete(cluster, version, topic_names=["a", "nobody", "__timers"])
    assert {answer.name: answer.error_code for answer in answers} == {"a": 0, "nobody": 3, "__timers": 3}
    assert list(cluster.image.topic_ids) == ["b"]


async def test_topics_are_deleted_by_id(cluster: Cluster) -> None:
    made = await create(cluster, topic("a"), topic("b"), topic("c"))
    state = DeleteTopicsRequest.DeleteTopicState
    answers = await delete(
        cluster,
        6,
        topics=[
            state(name=None, topic_id=made["a"].topic_id),
            state(name="b"),
            state(name=None, topic_id=UNKNOWN_ID),
            state(name="c", topic_id=made["c"].topic_id),
            state(name=None),
        ],
    )
    assert {(answer.name, answer.topic_id): answer.error_code for answer in answers} == {
        ("a", made["a"].topic_id): 0,
        ("b", made["b"].topic_id): 0,
        (None, UNKNOWN_ID): 100,
        ("c", made["c"].topic_id): 42,
        (None, None): 42,
    }
    assert list(cluster.image.topic_ids) == ["c"]
    assert cluster.changes[-1].topic_ids == {"a": made["a"].topic_id.bytes}


@pytest.mark.parametrize("version", range(4))
async def test_topics_grow_and_a_bad_one_harms_no_other(cluster: Cluster, version: int) -> None:
    await create(cluster, topic("a", 1, 1), topic("b", 1, 1), topic("c", 2, 1), topic("twice"))
    wanted = CreatePartitionsRequest.CreatePartitionsTopic
    to = wanted.CreatePartitionsAssignment
    answer = await ask(
        CREATE_PARTITIONS,
        TopicRequests(cluster.requests, cluster.brokers).served(),
        version,
        topics=[
            wanted("nobody", 2, None),
            wanted("c", 2, None),
            wanted("a", 3, None),
            wanted("b", 3, [to([2]), to([0])]),
            wanted("twice", 3, None),
            wanted("twice", 4, None),
        ],
        timeout_ms=1000,
    )
    codes = {one.name: one.error_code for one in answer.results}
    assert codes == {"nobody": 3, "c": 37, "a": 0, "b": 0, "twice": 42}
    sizes = {name: len(cluster.image.topics[topic_id].partitions) for name, topic_id in cluster.image.topic_ids.items()}
    assert sizes == {"a": 3, "b": 3, "c": 2, "twice": 1}
    grown = cluster.image.topic_by_name("b")
    assert grown is not None
    assert [grown.partitions[index].replicas for index in (1, 2)] == [(2,), (0,)]


@pytest.mark.parametrize("version", range(3))
async def test_records_are_deleted_per_partition(cluster: Cluster, version: int) -> None:
    cluster.log_starts = {("a", 0): 3, ("a", 1): 9, ("a", 2): NotLeaderOrFollower()}
    wanted = DeleteRecordsRequest.DeleteRecordsTopic
    part = wanted.DeleteRecordsPartition
    answer = await ask(
        DELETE_RECORDS,
        TopicRequests(cluster.requests, cluster.brokers).served(),
        version,
        topics=[wanted("a", [part(0, 3), part(1, -1), part(2, 5), part(3, -2)]), wanted("__timers", [part(0, 1)])],
        timeout_ms=1000,
    )
    assert [
        (topic.name, one.partition_index, one.low_watermark, one.error_code)
        for topic in answer.topics
        for one in topic.partitions
    ] == [("a", 0, 3, 0), ("a", 1, 9, 0), ("a", 2, -1, 6), ("a", 3, -1, 1), ("__timers", 0, -1, 17)]
    assert cluster.deleted == [("a", 0, 3), ("a", 1, None), ("a", 2, 5)]


async def test_who_changes_too_much_is_told_when_to_come_again(cluster: Cluster) -> None:
    cluster.error = Overloaded("too many partitions", retry_after_ms=700)
    served = TopicRequests(cluster.requests, cluster.brokers).served()
    creation = CREATE_TOPICS.request.CreatableTopic(name="new", num_partitions=1, replication_factor=1)
    growth = CREATE_PARTITIONS.request.CreatePartitionsTopic(name="t", count=9)
    for api, version, fields in (
        (CREATE_TOPICS, 7, {"topics": [creation]}),
        (DELETE_TOPICS, 5, {"topic_names": ["t"]}),
        (CREATE_PARTITIONS, 3, {"topics": [growth]}),
    ):
        connection = Connection()
        answer = await ask(api, served, version, connection=connection, **fields)
        (result,) = getattr(answer, "topics", None) or getattr(answer, "responses", None) or answer.results
        assert (result.error_code, connection.slowed_ms) == (89, 700)


async def test_a_topic_without_a_partition_count_gets_the_configured_one(cluster: Cluster) -> None:
    served = TopicRequests(cluster.requests, cluster.brokers, partitions=4).served()
    answer = await ask(CREATE_TOPICS, served, 7, topics=[topic("default"), topic("two", 2)], timeout_ms=1000)
    assert {one.name: one.num_partitions for one in answer.topics} == {"default": 4, "two": 2}


@pytest.mark.parametrize(("policy", "code"), [("compact", 44), ("compact,delete", 0)])
async def test_records_are_deleted_only_if_the_cleanup_policy_allows(cluster: Cluster, policy: str, code: int) -> None:
    await create(cluster, topic("a", configs=[Config("cleanup.policy", policy)]))
    cluster.log_starts = {("a", 0): 3}
    wanted = DeleteRecordsRequest.DeleteRecordsTopic
    served = TopicRequests(cluster.requests, cluster.brokers).served()
    answer = await ask(DELETE_RECORDS, served, 2, topics=[wanted("a", [wanted.DeleteRecordsPartition(0, 3)])])
    assert answer.topics[0].partitions[0].error_code == code
    assert len(cluster.deleted) == (code == 0)


async def test_a_topic_named_twice_is_not_deleted(cluster: Cluster) -> None:
    await create(cluster, topic("a"), topic("b"))
    answers = await delete(cluster, 5, topic_names=["a", "b", "a"])
    assert [(one.name, one.error_code) for one in answers] == [("a", 42), ("b", 0)]
    assert list(cluster.image.topic_ids) == ["a"]
