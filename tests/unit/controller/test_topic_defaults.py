"""Cluster-wide topic defaults: which topics inherit them, and which are protected from them."""

from itertools import permutations

import pytest
from support.core.controller_bench import Bench

from logcluster.core.controller.requests import (
    AlterGroupConfig,
    AlterSettings,
    AlterTopicConfig,
    CreateTopics,
    NewTopic,
)
from logcluster.core.metadata.records import ConfigRecord
from logcluster.core.metadata.topic_defaults import defaults_in, overrides_of_copy
from logcluster.model.errors import InvalidConfig
from logcluster.model.internal_topics import INTERNAL_TOPIC_CONFIG, MQTT_SESSIONS_TOPIC
from logcluster.model.steps import run_all
from logcluster.wire.records import decode_snapshot, encode_snapshot

HARSH = {
    "log.cleaner.delete.retention.ms": "0",
    "log.message.timestamp.before.max.ms": "0",
    "log.message.timestamp.type": "LogAppendTime",
    "log.retention.bytes": "0",
    "log.retention.ms": "1",
    "message.max.bytes": "100",
    "min.insync.replicas": "1",
    "unclean.leader.election.enable": "true",
}
NAME_LETTERS = AlterGroupConfig(group="g", set_values={"queue.dead.letter.topic": "t"})


def create(bench, name, config):
    topic = NewTopic(name=name, assignments=((0, 1, 2),), config=config)
    assert bench.do(CreateTopics(topics=(topic,), by_cluster=name == MQTT_SESSIONS_TOPIC))[0].error is None
    return settings(bench, name)


def settings(bench, name="t"):
    return bench.image.topic_by_name(name).settings


def test_existing_and_new_topics_inherit_until_they_set_a_value():
    bench = Bench(3)
    built_in, before = create(bench, "t", {}), bench.image
    bench.do(AlterSettings(set_values={"log.retention.ms": "5"}))
    assert bench.image.delta_since(before).config_changed_topic_ids == (before.topic_ids["t"],)
    assert settings(bench).retention_ms == create(bench, "new", {}).retention_ms == 5
    assert create(bench, "own", {"retention.ms": "7"}).retention_ms == 7
    assert decode_snapshot(encode_snapshot(bench.image), offset=bench.index, term=1).topics == bench.image.topics
    bench.do(AlterSettings(unset_keys=("log.retention.ms",)))
    assert settings(bench) == settings(bench, "new") == built_in


def test_topics_that_are_created_in_steps_inherit_the_current_defaults():
    bench = Bench(3)
    bench.do(AlterSettings(set_values={"log.retention.ms": "5"}))
    prepared = run_all(bench.controller.preparing(CreateTopics(topics=(NewTopic(name="t"),))))
    assert prepared.created.image.topic_by_name("t").settings.retention_ms == 5
    bench.do(AlterSettings(set_values={"log.retention.ms": "6"}))
    assert not prepared.is_current(bench.controller.state)


@pytest.mark.parametrize(
    ("name", "config"),
    [
        (MQTT_SESSIONS_TOPIC, INTERNAL_TOPIC_CONFIG),
        ("_schemas", {"cleanup.policy": "compact"}),
        ("__standby_journal", {}),
        ("amqp.jobs", {"queue.group": "amqp.jobs", "retention.ms": "-1"}),
        ("dlq.billing", {"retention.ms": "-1"}),
        ("letters", {"retention.ms": "-1"}),
    ],
)
def test_no_default_endangers_state(name, config):
    earlier, later = Bench(3), Bench(3)
    expected = create(earlier, name, config)
    for bench in (earlier, later):
        bench.do(AlterGroupConfig(group="g", set_values={"queue.dead.letter.topic": "letters"}))
        bench.do(AlterSettings(set_values=HARSH))
    assert settings(earlier, name) == create(later, name, config) == expected


@pytest.mark.parametrize(
    "requests",
    list(permutations([CreateTopics(topics=(NewTopic(name="t"),)), NAME_LETTERS, AlterSettings(set_values=HARSH)])),
)
def test_dead_letters_are_protected_in_any_order_and_without_overrides(requests):
    bench = Bench(3)
    expected = create(bench, "other", {"retention.ms": "-1"})
    for request in requests:
        bench.do(request)
    assert (settings(bench), bench.image.topic_by_name("t").config) == (expected, {})
    assert decode_snapshot(encode_snapshot(bench.image), offset=bench.index, term=1).topics == bench.image.topics
    bench.do(AlterGroupConfig(group="g", set_values={"queue.dead.letter.topic": "next"}))
    assert settings(bench) == expected


def test_a_dead_letter_topic_that_is_created_in_steps_is_protected():
    bench, request = Bench(3), CreateTopics(topics=(NewTopic(name="t"),))
    bench.do(AlterSettings(set_values=HARSH))
    prepared = run_all(bench.controller.preparing(request))
    bench.do(NAME_LETTERS)
    assert not prepared.is_current(bench.controller.state)
    created = run_all(bench.controller.preparing(request)).created
    assert created.image.topic_by_name("t").inherited == {"retention.ms": "-1"}


def test_a_queue_inherits_safer_values_and_keeps_its_retention():
    bench = Bench(3)
    bench.do(AlterSettings(set_values={"log.retention.ms": "-1", "min.insync.replicas": "3"}))
    queue = create(bench, "t", {"queue.group": "g"})
    assert (queue.retention_ms, queue.min_insync_replicas) == (None, 3)
    bench.do(AlterSettings(set_values=HARSH))
    assert (settings(bench).retention_ms, settings(bench).min_insync_replicas) == (None, 2)


@pytest.mark.parametrize("key", ["restore.id", "standby.source"])
def test_a_closed_copy_keeps_its_values_when_it_is_opened(key):
    bench = Bench(3)
    bench.do(AlterSettings(set_values={"log.retention.ms": "-1"}))
    expected = create(bench, "original", {})
    create(bench, "t", {key: "east"})
    bench.do(AlterSettings(set_values=HARSH))
    bench.do(AlterTopicConfig(topic="t", set_values={}, unset_keys=(key,)))
    assert settings(bench) == expected


def test_a_copy_has_the_settings_of_its_original_under_any_defaults():
    bench, values = Bench(3), {"retention.ms": "9", "retention.bytes": "0"}
    expected = create(bench, "original", values)
    bench.do(AlterSettings(set_values=HARSH))
    overrides = overrides_of_copy("t", values, values.keys(), defaults_in(HARSH))
    assert create(bench, "t", overrides) == expected
    assert "retention.bytes" not in overrides


def test_a_default_must_not_contradict_a_tiered_topic():
    bench = Bench(3)
    create(bench, "tiered", {})
    tiered = {"remote.storage.enable": "true", "local.retention.ms": "10"}
    bench.do_records([ConfigRecord(topic="tiered", key=key, value=value) for key, value in tiered.items()])
    with pytest.raises(InvalidConfig, match=r"topic 'tiered': local\.retention\.ms=10 exceeds"):
        bench.do(AlterSettings(set_values={"log.retention.ms": "9"}))


def test_an_inherited_minimum_clears_the_eligible_leaders():
    bench = Bench(3)
    create(bench, "t", {})
    bench.alter((0,))
    assert bench.part().eligible_leader_replicas == (1, 2)
    bench.do(AlterSettings(set_values={"min.insync.replicas": "1"}))
    assert bench.part().eligible_leader_replicas == ()
