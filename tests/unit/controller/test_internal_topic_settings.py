"""Settings that endanger the state on an internal topic are refused, and have no effect where they are stored."""

import pytest
from support.core.controller_bench import Bench

from logcluster.core.controller.requests import AlterTopicConfig, CreateTopics, NewTopic
from logcluster.core.controller.state import ControllerState
from logcluster.core.metadata.migration import first_records
from logcluster.core.metadata.records import ConfigRecord
from logcluster.model.errors import InvalidConfig
from logcluster.model.internal_topics import INTERNAL_TOPIC_CONFIG, INTERNAL_TOPICS

OFFSETS = "__consumer_offsets"
UNSAFE = {
    "cleanup.policy": "compact,delete",
    "retention.ms": "1000",
    "retention.bytes": "0",
    "delete.retention.ms": "0",
    "max.message.bytes": "100",
    "unclean.leader.election.enable": "true",
}


@pytest.fixture
def bench():
    bench = Bench(1)
    topics = [NewTopic(name=name, assignments=((0,),), config=INTERNAL_TOPIC_CONFIG) for name in INTERNAL_TOPICS]
    bench.do(CreateTopics(topics=(*topics, NewTopic(name="orders", assignments=((0,),))), by_cluster=True))
    return bench


def store_unsafe_values(bench):
    bench.do_records([ConfigRecord(topic=OFFSETS, key=key, value=value) for key, value in UNSAFE.items()])


@pytest.mark.parametrize(("key", "value"), [*UNSAFE.items(), ("cleanup.policy", "delete")])
def test_an_unsafe_value_is_refused_on_internal_topics_only(bench, key, value):
    for topic in INTERNAL_TOPICS:
        with pytest.raises(InvalidConfig, match=f"{key} of the internal topic {topic} must be"):
            bench.do(AlterTopicConfig(topic=topic, set_values={key: value}))
    bench.do(AlterTopicConfig(topic="orders", set_values={key: value}))


@pytest.mark.parametrize("key", ["cleanup.policy", "retention.ms"])
def test_an_unsafe_default_cannot_be_restored(bench, key):
    with pytest.raises(InvalidConfig, match=key):
        bench.do(AlterTopicConfig(topic=OFFSETS, set_values={}, unset_keys=(key,)))


def test_safe_changes_are_accepted_while_unsafe_values_are_stored(bench):
    store_unsafe_values(bench)
    safe = {"flush.mode": "async", "segment.ms": "1000", "delete.retention.ms": "86400000", "retention.ms": "-1"}
    bench.do(AlterTopicConfig(topic=OFFSETS, set_values=safe, unset_keys=("max.message.bytes",)))
    assert safe.items() <= bench.image.topic_by_name(OFFSETS).config.items()


def test_a_stored_unclean_election_does_not_happen(bench):
    store_unsafe_values(bench)
    assert not ControllerState(bench.image).config_of(bench.image.topic_ids[OFFSETS]).unclean_leader_election_enable


def test_the_migration_replaces_stored_unsafe_values(bench):
    before = bench.image.topic_by_name(OFFSETS).config
    store_unsafe_values(bench)
    _, *settings = first_records(bench.image, new_cluster_level=bench.image.feature_level)
    bench.do_records(settings)
    after = dict(bench.image.topic_by_name(OFFSETS).config)
    assert after.pop("unclean.leader.election.enable") == "false"
    assert int(after.pop("max.message.bytes")) > 1_000_000
    assert after == before
