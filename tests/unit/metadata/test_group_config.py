"""Settings of groups: what they read as, and what is refused."""

from __future__ import annotations

import pytest

from logcluster.core.metadata.config_keys import check_overrides, unit_hint
from logcluster.core.metadata.group_config import (
    GROUP_CONFIG_KEYS,
    dead_letter_topic,
    queue_policy,
)
from logcluster.model.errors import InvalidConfig
from logcluster.model.names import check_topic_name
from logcluster.model.queues import QueuePolicy


def test_the_defaults_are_those_of_the_policy():
    defaults = {name: key.default for name, key in GROUP_CONFIG_KEYS.items()}
    assert queue_policy(defaults) == queue_policy({}) == QueuePolicy()
    settable = {key.field for key in GROUP_CONFIG_KEYS.values()}
    assert settable | {"default_priority", "returns_failed"} == set(QueuePolicy.__dataclass_fields__)


def test_every_setting_reaches_its_field():
    policy = queue_policy(
        {
            "queue.auto.offset.reset": "latest",
            "queue.dead.letter.topic": "lost",
            "queue.delivery.count.limit": "3",
            "queue.end.action": "block",
            "queue.expired.action": "drop",
            "queue.in.flight.max": "7",
            "queue.paused": "true",
            "queue.record.lock.duration.ms": "500",
            "queue.retry.backoff.max.ms": "90",
            "queue.retry.backoff.ms": "10",
            "queue.retry.delays.ms": "0, 10,20",
            "queue.retry.errors": "ValueError=reject, TimeoutError=5000",
            "queue.retry.jitter": "0.5",
        }
    )
    assert policy == QueuePolicy(
        start="latest",
        dead_letter_topic="lost",
        failure_count_limit=3,
        end_action="block",
        expired_action="drop",
        in_flight_count_max=7,
        is_paused=True,
        lock_duration_ms=500,
        retry_backoff_max_ms=90,
        retry_backoff_ms=10,
        retry_delays_ms=(0, 10, 20),
        errors={"ValueError": "reject", "TimeoutError": 5000},
        retry_jitter=0.5,
    )


def test_equal_settings_are_parsed_once():
    config = {"queue.paused": "true", "queue.end.action": "drop"}
    assert queue_policy(config) is queue_policy(dict(reversed(config.items())))


@pytest.mark.parametrize(
    ("key", "value", "said"),
    [
        ("queue.auto.offset.reset", "none", "earliest, latest"),
        ("queue.dead.letter.topic", "__consumer_offsets", "reserved for an internal topic"),
        ("queue.dead.letter.topic", "a b", "characters"),
        ("queue.delivery.count.limit", "0", "from 1"),
        ("queue.end.action", "explode", "dead-letter, drop, block"),
        ("queue.expired.action", "block", "dead-letter, drop"),
        ("queue.in.flight.max", "100001", "to 100000"),
        ("queue.paused", "maybe", "true or false"),
        ("queue.record.lock.duration.ms", "99", "from 100"),
        ("queue.retry.backoff.max.ms", "-1", "from 0"),
        ("queue.retry.backoff.ms", "x", "must be an integer"),
        ("queue.retry.delays.ms", "10,,20", "comma-separated"),
        ("queue.retry.delays.ms", ",".join(["1"] * 101), "the maximum is 100"),
        ("queue.retry.errors", "ValueError", "must have the form"),
        ("queue.retry.errors", "=reject", "must have the form"),
        ("queue.retry.errors", "ValueError=accept", "must map ValueError"),
        ("queue.retry.errors", "A=1,A=2", "twice"),
        ("queue.retry.errors", ",".join(f"E{number}=1" for number in range(101)), "the maximum is 100"),
        ("queue.retry.jitter", "nan", "from 0 to 1"),
    ],
)
def test_a_bad_value_is_refused_with_what_is_allowed(key, value, said):
    with pytest.raises(InvalidConfig, match=said) as caught:
        check_overrides(GROUP_CONFIG_KEYS, "group", {key: value})
    assert caught.value.facts["key"] == key


def test_an_unknown_setting_is_refused_with_the_nearest_first():
    with pytest.raises(InvalidConfig, match=r"unknown group setting 'queue\.pause'") as caught:
        check_overrides(GROUP_CONFIG_KEYS, "group", {"queue.pause": "true"})
    assert caught.value.hint == "did you mean queue.paused? `logcluster queue policy show GROUP` lists the settings"


def test_a_queue_setting_of_topics_is_refused_with_its_owner():
    with pytest.raises(InvalidConfig) as caught:
        check_overrides(GROUP_CONFIG_KEYS, "group", {"queue.length.max": "1"})
    assert caught.value.hint.endswith("Some queue settings belong to the topic instead")


def test_a_duration_with_a_unit_is_converted_in_the_hint():
    with pytest.raises(InvalidConfig) as caught:
        check_overrides(GROUP_CONFIG_KEYS, "group", {"queue.retry.backoff.ms": "7d"})
    assert caught.value.hint == "use a number of milliseconds without a unit: 7d is 604800000"
    assert unit_hint("retention.ms", "6M") == "use a number of milliseconds without a unit"


def test_a_committed_setting_of_another_version_changes_nothing():
    assert queue_policy({"of.tomorrow": "1", "queue.paused": "true"}) == QueuePolicy(is_paused=True)


def test_dead_letters_have_a_topic_of_the_groups_name():
    policy = QueuePolicy()
    assert dead_letter_topic("jobs", policy) == "dlq.jobs"
    assert dead_letter_topic("jobs", QueuePolicy(dead_letter_topic="lost")) == "lost"


def test_groups_whose_name_no_topic_can_have_do_not_share_dead_letters():
    groups = ["a b", "a_b", "a/b", "ü" * 127, "x" * 255, "x" * 254 + "y"]
    topics = [dead_letter_topic(group, QueuePolicy()) for group in groups]
    assert len(set(topics)) == len(groups)
    for topic in topics:
        check_topic_name(topic)
