"""Creating, growing, configuring and deleting topics."""

from __future__ import annotations

from time import process_time

import pytest
from support.core.controller_bench import Bench

from logcluster.core.controller.requests import (
    AlterTopicConfig,
    CreatePartitions,
    CreateTopics,
    DeleteTopics,
    DrainBroker,
    NewTopic,
)
from logcluster.core.metadata.records import ConfigRecord
from logcluster.model.errors import (
    InvalidConfig,
    InvalidPartitions,
    InvalidReplicaAssignment,
    InvalidReplicationFactor,
    InvalidRequest,
    InvalidTopic,
    TopicAlreadyExists,
    UnknownTopicId,
    UnknownTopicOrPartition,
)
from logcluster.model.internal_topics import GROUP_TOPIC, QUEUE_TOPIC, SCHEDULE_TOPIC, TRANSACTION_TOPIC
from logcluster.protocols.kafka.admin.quorum import METADATA_TOPIC


def create(bench, *topics, **options):
    return bench.do(CreateTopics(topics=topics, **options))


def refusal(bench, **fields):
    (result,) = create(bench, NewTopic(**fields))
    assert result.topic_id is None
    return type(result.error)


@pytest.fixture
def bench():
    return Bench(3)


@pytest.mark.parametrize("name", ["", ".", "..", "a b", "a/b", "ü", "x" * 250, "a\n"])
def test_impossible_names_are_refused(bench, name):
    assert refusal(bench, name=name) is InvalidTopic


def test_two_underscores_are_for_users_too(bench):
    """Debezium and Cruise Control call their topics so."""
    names = ("__debezium-heartbeat.db", "__CruiseControlMetrics")
    create(bench, *(NewTopic(name=name) for name in names))
    assert bench.image.topic_ids.keys() == set(names)
    bench.do(CreatePartitions(topic=names[0], partitions=2))
    bench.do(DeleteTopics(names=names))
    assert not bench.image.topic_ids


@pytest.mark.parametrize(
    "name", [GROUP_TOPIC, QUEUE_TOPIC, SCHEDULE_TOPIC, TRANSACTION_TOPIC, METADATA_TOPIC, "__logcluster-x"]
)
def test_the_clusters_own_names_are_nobodys(bench, name):
    assert refusal(bench, name=name) is InvalidTopic


def test_impossible_counts_and_settings_are_refused(bench):
    assert refusal(bench, name="t", partitions=-1) is InvalidPartitions
    assert refusal(bench, name="t", partitions=10_001) is InvalidPartitions
    assert refusal(bench, name="t", replication_factor=16) is InvalidReplicationFactor
    assert refusal(bench, name="t", replication_factor=-1) is InvalidReplicationFactor
    assert refusal(bench, name="t", config={"no.such": "1"}) is InvalidConfig
    assert refusal(bench, name="t", config={"min.insync.replicas": "0"}) is InvalidConfig
    assert refusal(bench, name="t", partitions=2, assignments=((0,),)) is InvalidRequest
    assert bench.image.topics == {}


@pytest.mark.parametrize("assignments", [((0, 0),), ((0, 9),), ((0, 1), (2,)), ((),)])
def test_impossible_assignments_are_refused(bench, assignments):
    assert refusal(bench, name="t", assignments=assignments) is InvalidReplicaAssignment


def test_an_assignment_needs_one_live_broker_and_only_live_ones_are_in_sync(bench):
    bench.fence(0)
    assert refusal(bench, name="t", assignments=((0,),)) is InvalidReplicaAssignment
    bench.topic(assignments=((0, 1),))
    assert (bench.part().leader_id, bench.part().in_sync_replicas) == (1, (1,))


def test_the_refusal_of_a_replication_factor_says_how_many_brokers_there_are(bench):
    (result,) = create(bench, NewTopic(name="t", replication_factor=4))
    assert isinstance(result.error, InvalidReplicationFactor)
    assert result.error.facts["usable_brokers"] == 3
    assert "available brokers (3)" in result.error.message


def test_a_broker_that_is_away_gets_its_replica_where_the_others_are_too_few(bench):
    bench.fence(2)
    (result,) = create(bench, NewTopic(name="t", partitions=6, replication_factor=3))
    assert result.error is None
    for partition in bench.image.topic_by_name("t").partitions.values():
        assert sorted(partition.replicas) == [0, 1, 2]
        assert sorted(partition.in_sync_replicas) == [0, 1]
        assert partition.preferred_leader_id != 2
    create(bench, NewTopic(name="pairs", partitions=6, replication_factor=2))
    assert all(2 not in one.replicas for one in bench.image.topic_by_name("pairs").partitions.values())


def test_a_partition_has_a_live_leader_although_every_live_broker_drains(bench):
    bench.fence(2)
    bench.fence(1)
    bench.do(DrainBroker(broker_id=0, drain=True))
    (result,) = create(bench, NewTopic(name="t", partitions=3, replication_factor=2))
    assert result.error is None
    assert {one.leader_id for one in bench.image.topic_by_name("t").partitions.values()} == {0}


def test_without_any_live_broker_no_topic_is_created(bench):
    for broker_id in range(3):
        bench.fence(broker_id)
    assert refusal(bench, name="t", replication_factor=1) is InvalidReplicationFactor


def test_defaults_are_one_partition_on_three_brokers_or_as_many_as_there_are(bench):
    (result,) = create(bench, NewTopic(name="t"))
    assert (result.partitions, result.replication_factor) == (1, 3)
    (result,) = create(Bench(1), NewTopic(name="t"))
    assert (result.partitions, result.replication_factor) == (1, 1)


def test_each_topic_of_a_request_is_answered_alone_and_the_good_ones_are_one_entry(bench):
    before = bench.index
    results = create(
        bench, NewTopic(name="a"), NewTopic(name="?"), NewTopic(name="b"), NewTopic(name="c"), NewTopic(name="c")
    )
    assert [type(result.error) for result in results] == [
        type(None),
        InvalidTopic,
        type(None),
        InvalidRequest,
        InvalidRequest,
    ]
    assert bench.index == before + 1
    assert set(bench.image.topic_ids) == {"a", "b"}
    (again,) = create(bench, NewTopic(name="a"))
    assert isinstance(again.error, TopicAlreadyExists)


def test_validation_alone_changes_nothing(bench):
    (result,) = create(bench, NewTopic(name="t", partitions=3), validate_only=True)
    assert (result.error, result.partitions, result.topic_id) == (None, 3, None)
    assert bench.image.topics == {}


def test_a_topic_created_again_has_another_id_and_the_old_one_is_remembered_as_deleted(bench):
    first = bench.topic()
    bench.do(DeleteTopics(names=("t",)))
    assert bench.image.topic_by_name("t") is None
    second = bench.topic()
    assert first != second
    assert list(bench.image.deleted_topic_ids) == [first]


def test_deleting_answers_each_name(bench):
    bench.topic()
    results = bench.do(DeleteTopics(names=("t", "t", "u")))
    assert [type(result.error) for result in results] == [
        type(None),
        UnknownTopicOrPartition,
        UnknownTopicOrPartition,
    ]


def test_a_topic_made_again_is_not_deleted_for_the_one_that_was_meant(bench):
    first = bench.topic()
    bench.do(DeleteTopics(names=("t",)))
    second = bench.topic()
    (result,) = bench.do(DeleteTopics(names=("t",), topic_ids={"t": first}))
    assert isinstance(result.error, UnknownTopicId)
    assert list(bench.image.topics) == [second]
    (result,) = bench.do(DeleteTopics(names=("t",), topic_ids={"t": second}))
    assert (result.error, list(bench.image.topics)) == (None, [])


def test_partitions_are_added_and_never_taken(bench):
    create(bench, NewTopic(name="t", partitions=2))
    before = dict(bench.image.topic_by_name("t").partitions)
    result = bench.do(CreatePartitions(topic="t", partitions=5))
    assert (result.partitions, result.replication_factor) == (5, 3)
    after = bench.image.topic_by_name("t").partitions
    assert sorted(after) == [0, 1, 2, 3, 4]
    for index, old in before.items():
        assert (after[index].replicas, after[index].leader_id) == (old.replicas, old.leader_id)
        assert after[index].leader_epoch == old.leader_epoch + 1
    assert bench.image.topic_by_name("t").expansions == (tuple(after[index].leader_epoch for index in before),)
    for count in (5, 4, 0):
        with pytest.raises(InvalidPartitions) as caught:
            bench.do(CreatePartitions(topic="t", partitions=count))
        assert caught.value.hint == "use more than 5; partitions cannot be removed"
    with pytest.raises(InvalidReplicaAssignment):
        bench.do(CreatePartitions(topic="t", partitions=6, assignments=((0,),)))
    with pytest.raises(InvalidReplicaAssignment):
        bench.do(CreatePartitions(topic="t", partitions=7, assignments=((0, 1, 2),)))
    with pytest.raises(UnknownTopicOrPartition):
        bench.do(CreatePartitions(topic="u", partitions=7))


def test_settings_are_set_and_unset_together(bench):
    bench.topic(retention_ms="5", segment_bytes="2000000")
    bench.do(AlterTopicConfig(topic="t", set_values={"retention.ms": "7"}, unset_keys=("segment.bytes", "segment.ms")))
    assert bench.image.topic_by_name("t").config == {"retention.ms": "7"}
    with pytest.raises(InvalidConfig):
        bench.do(AlterTopicConfig(topic="t", set_values={"retention.ms": "x"}))
    with pytest.raises(InvalidConfig):
        bench.do(AlterTopicConfig(topic="t", set_values={}, unset_keys=("no.such",)))
    with pytest.raises(InvalidRequest):
        bench.do(AlterTopicConfig(topic="t", set_values={"retention.ms": "9"}, unset_keys=("retention.ms",)))
    assert bench.image.topic_by_name("t").config == {"retention.ms": "7"}


def test_new_topics_avoid_draining_brokers_while_there_are_enough_others():
    bench = Bench(4)
    bench.do(DrainBroker(broker_id=0, drain=True))
    create(bench, NewTopic(name="t", partitions=8, replication_factor=3))
    assert all(0 not in part.replicas for part in bench.image.topic_by_name("t").partitions.values())
    create(bench, NewTopic(name="u", partitions=8, replication_factor=4))
    assert all(part.replicas[0] != 0 for part in bench.image.topic_by_name("u").partitions.values())


def test_a_thousand_partitions_take_less_than_a_second():
    bench = Bench(3)
    controller = bench.controller
    started = process_time()
    result = controller.handle(
        CreateTopics(topics=(NewTopic(name="t", partitions=1_000, replication_factor=3),)), now_ms=0, index=99
    )
    controller.replay(result.records, index=99, term=1)
    assert process_time() - started < 1.0
    assert controller.state.partition_count == 1_000


def test_a_new_topic_has_no_limit_on_timestamps():
    bench = Bench(3)
    bench.topic()
    assert bench.image.topic_by_name("t").config == {}


def test_a_setting_of_another_version_can_be_taken_back():
    bench = Bench(3)
    bench.topic()
    bench.do_records([ConfigRecord(topic="t", key="of.tomorrow", value="1")])
    bench.controller.check()
    bench.do(AlterTopicConfig(topic="t", set_values={}, unset_keys=("of.tomorrow",)))
    assert bench.image.topic_by_name("t").config == {}
