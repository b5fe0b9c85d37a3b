"""The pure parts of the topic pages: units, the effects of settings, and sums over partitions."""

from __future__ import annotations

from dataclasses import replace

import pytest

from logcluster.apps.console.fields import Fields, InvalidInput
from logcluster.apps.console.pages.schedules import SCAN_PARTITIONS_MAX, topics_to_scan
from logcluster.apps.console.pages.topics.creation import new_settings
from logcluster.apps.console.pages.topics.partitions import contents_of, topic_state
from logcluster.apps.console.pages.topics.setting_effects import effects_of, review_token
from logcluster.apps.console.pages.topics.setting_values import choices_of, editable_value, parse_setting
from logcluster.client.admin.descriptions import ReplicaFacts
from logcluster.client.metadata_cache import PartitionFacts, TopicFacts
from logcluster.core.metadata.group_config import GROUP_CONFIG_KEYS
from logcluster.core.metadata.topic_config import CONFIG_KEYS
from logcluster.model.errors import InvalidConfig
from logcluster.model.moves import PartitionMove

DAY = 86_400_000
DEFAULTS = {name: key.default for name, key in CONFIG_KEYS.items()}
COMPACT = {"cleanup.policy": "compact"}


def partition(number: int, leader_id: int | None = 1, in_sync: tuple[int, ...] = (1, 2, 3)) -> PartitionFacts:
    return PartitionFacts(
        partition=number, leader_id=leader_id, leader_epoch=0, replicas=(1, 2, 3), in_sync_replicas=in_sync
    )


def topic(*partitions: PartitionFacts) -> TopicFacts:
    return TopicFacts(name="orders", topic_id=b"id", partitions=partitions or (partition(0),))


def replica(number: int, broker_id: int = 1, *, is_leader: bool = True, topic_id: bytes = b"id") -> ReplicaFacts:
    return ReplicaFacts(
        broker_id=broker_id, topic="orders", partition=number, topic_id=topic_id, is_leader=is_leader, leader_epoch=0,
        log_start_offset=10, log_end_offset=35, flushed_offset=35, high_watermark=30, size_bytes=1_000, state="online",
        producer_count=0, followers=(),
    )  # fmt: skip


@pytest.mark.parametrize(
    ("key", "typed", "stored"),
    [
        ("retention.ms", "3600000", "3600000"),
        ("retention.ms", " 7d ", str(7 * DAY)),
        ("retention.ms", "1 day 12 hours", str(DAY * 3 // 2)),
        ("retention.ms", "2 Minutes 5 milliseconds", "120005"),
        ("retention.ms", "no limit", "-1"),
        ("local.retention.ms", "no limit", "-1"),
        ("local.retention.bytes", "same as retention.bytes", "-2"),
        ("max.compaction.lag.ms", "No limit", str(2**63 - 1)),
        ("retention.bytes", "1.5 GiB", str(3 * 2**29)),
        ("unclean.leader.election.enable", "TRUE", "true"),
    ],
)
def test_values_may_have_units(key: str, typed: str, stored: str) -> None:
    assert parse_setting(key, typed) == stored


@pytest.mark.parametrize(
    ("key", "typed"),
    [
        ("retention.ms", ""),
        ("retention.ms", "1.5"),
        ("retention.ms", "7"),
        ("retention.ms", "6M"),
        ("retention.bytes", "10Gb"),
        ("retention.ms", "1 month"),
        ("retention.ms", "1 2d"),
        ("retention.ms", "-2"),
        pytest.param("retention.ms", "9" * 400 + "d", id="overflow"),
        pytest.param("retention.ms", "9" * 5_000, id="digits"),
        ("retention.bytes", "1.5"),
        ("segment.bytes", "1KB"),
        ("retension.ms", "1"),
    ],
)
def test_an_unclear_value_is_refused(key: str, typed: str) -> None:
    with pytest.raises(InvalidConfig):
        parse_setting(key, typed)


def test_a_field_without_the_name_of_its_setting_needs_a_unit() -> None:
    for typed in ("7", "86400"):
        with pytest.raises(InvalidInput, match="has no unit"):
            new_settings(Fields([("retention", typed)]))
    assert new_settings(Fields([("retention", "-1")])) == {"retention.ms": "-1"}
    assert new_settings(Fields([("settings", "retention.ms=604800000")])) == {"retention.ms": "604800000"}


def test_a_list_of_delays_can_be_saved_as_it_is_shown() -> None:
    key, stored = "queue.retry.delays.ms", "500,60000"
    assert parse_setting(key, editable_value(key, stored), GROUP_CONFIG_KEYS) == stored


def test_what_is_shown_can_be_typed() -> None:
    for key, value in {**DEFAULTS, "retention.ms": str(DAY + 61_001)}.items():
        assert parse_setting(key, editable_value(key, value)) == value
        assert [parse_setting(key, choice) for choice in choices_of(key)] == list(choices_of(key))
    assert choices_of("flush.mode") == ("sync", "async")
    assert choices_of("restore.id") == choices_of("retention.ms") == ()


@pytest.mark.parametrize(
    ("present", "key", "value", "said"),
    [
        ({}, "retention.ms", str(DAY), "older than 1 day"),
        ({"retention.ms": "-1"}, "retention.ms", DEFAULTS["retention.ms"], "older than 7 days"),
        ({}, "retention.bytes", "0", "exceeds 0 B"),
        ({}, "cleanup.policy", "compact", "Only the latest record"),
        (COMPACT, "cleanup.policy", "delete", "older than 7 days"),
        (COMPACT, "cleanup.policy", "compact,delete", "older than 7 days"),
        (COMPACT, "delete.retention.ms", "1000", "Tombstones"),
        ({**COMPACT, "min.compaction.lag.ms": str(DAY)}, "min.compaction.lag.ms", "0", "instead of 1 day"),
        ({"restore.id": "a"}, "restore.id", "", "older than 7 days"),
        ({"standby.source": "a"}, "standby.source", "", "older than 7 days"),
        ({"queue.group": "g"}, "queue.delete.finished", "true", "all queues have finished"),
        ({"queue.group": "g"}, "queue.length.max", "0", "beyond the queue's limit"),
        ({"queue.group": "g", "queue.message.ttl.ms": "1000"}, "queue.group", "other", "older than 1 second"),
    ],
)
def test_a_change_that_deletes_records_says_so(present: dict[str, str], key: str, value: str, said: str) -> None:
    assert said in " ".join(effects_of(topic(), DEFAULTS | present, key, value).deletions)


@pytest.mark.parametrize(
    ("key", "value", "said"),
    [
        ("unclean.leader.election.enable", "true", "are lost"),
        ("flush.mode", "async", "power loss"),
        ("min.insync.replicas", "1", "only one broker"),
        ("min.insync.replicas", "3", "rolling restart"),
        ("max.message.bytes", "1024", "larger than 1.0 KiB"),
        ("restore.id", "a", "neither read nor write"),
        ("standby.source", "a", "queues and schedules pause"),
    ],
)
def test_a_change_that_weakens_or_interrupts_says_so(key: str, value: str, said: str) -> None:
    effects = effects_of(topic(), DEFAULTS, key, value)
    assert said in " ".join(effects.risks)
    assert not effects.deletions


def test_a_minimum_that_is_not_met_now_counts_the_partitions() -> None:
    facts = topic(partition(0), partition(1, in_sync=(1, 2)))
    assert "at once in 1 of the" in effects_of(facts, DEFAULTS, "min.insync.replicas", "9").risks[0]


@pytest.mark.parametrize(
    ("present", "key", "value"),
    [
        ({}, "retention.ms", "-1"),
        ({}, "retention.ms", str(8 * DAY)),
        (COMPACT, "retention.ms", "1"),
        ({}, "delete.retention.ms", "1"),
        ({"future.setting": "x"}, "compression.type", "gzip"),
    ],
)
def test_a_harmless_change_needs_no_confirmation(present: dict[str, str], key: str, value: str) -> None:
    assert not effects_of(topic(), DEFAULTS | present, key, value).needs_confirmation


def test_a_confirmation_fits_only_the_change_that_was_reviewed() -> None:
    tokens = {
        review_token(topic(), DEFAULTS, "retention.ms", "1"),
        review_token(topic(), DEFAULTS, "retention.ms", "2"),
        review_token(topic(), DEFAULTS, "retention.bytes", "1"),
        review_token(topic(), DEFAULTS | COMPACT, "retention.ms", "1"),
        review_token(replace(topic(), topic_id=b"new"), DEFAULTS, "retention.ms", "1"),
    }
    assert len(tokens) == 5


def test_sums_count_each_record_once() -> None:
    contents = contents_of(topic(partition(0), partition(1)), [replica(0), replica(1), replica(0, 2, is_leader=False)])
    assert (contents.record_count, contents.size_bytes, contents.disk_bytes) == (40, 2_000, 3_000)
    assert contents.count_before([15, 5]) == 5
    assert contents.bytes_over(600) == 800


def test_a_partition_without_a_report_is_unknown_and_not_empty() -> None:
    facts = topic(partition(0), partition(1), partition(2), partition(3, None))
    contents = contents_of(facts, [replica(0), replica(1, topic_id=b"old"), replica(2, 2), replica(3)])
    assert (contents.record_count, contents.unknown_count) == (20, 3)
    assert contents.count_before([0] * 4) is contents.bytes_over(0) is None
    assert contents_of(facts, []).record_count is None


def test_a_topic_has_the_state_of_its_worst_partition() -> None:
    moving = replace(partition(1), move=PartitionMove(original=(1, 2, 3), target=(1, 2)))
    partitions = [partition(0), moving, partition(2, in_sync=(1,)), partition(3, None)]
    states = [topic_state(topic(*reversed(partitions[:count]))) for count in range(1, 5)]
    assert states == ["ok", "moving", "under-replicated", "offline"]


@pytest.mark.parametrize("key", ["retention.ms", "retention.bytes", "segment.ms"])
@pytest.mark.parametrize("value", [1, 1_000_001, 2**30, 3_000 * DAY + 1, 2**63 - 2, 2**63 - 1])
def test_saving_an_untouched_field_keeps_the_value(key: str, value: int) -> None:
    assert parse_setting(key, editable_value(key, str(value))) == str(value)


def test_untouched_fields_of_a_new_topic_stay_defaults() -> None:
    assert new_settings(Fields([("cleanup_policy", "delete")])) == {"cleanup.policy": "delete"}
    assert new_settings(Fields([("cleanup_policy", ""), ("retention", ""), ("settings", "\r\n")])) == {}


@pytest.mark.parametrize("settings", ["retention.ms=2h", "flush.mode", "flush.mode=never", "colour=red"])
def test_a_wrong_line_of_settings_marks_its_field(settings: str) -> None:
    with pytest.raises(InvalidInput) as refused:
        new_settings(Fields([("retention", "1h"), ("settings", settings)]))
    assert refused.value.field == "settings"


def test_the_search_for_schedules_reaches_every_topic_within_its_budget() -> None:
    sizes = {"a": SCAN_PARTITIONS_MAX - 1, "b": 1, "c": 1, "d": SCAN_PARTITIONS_MAX + 1, "e": 1}
    topics = [TopicFacts(name=name, topic_id=b"", partitions=(partition(0),) * size) for name, size in sizes.items()]
    topics.append(TopicFacts(name="__timers", topic_id=b"", is_internal=True))
    pages = [topics_to_scan(topics, text="", after=after) for after in ("", "b", "c", "d")]
    assert pages == [(["a", "b"], 0, 5), (["c"], 2, 5), (["d"], 3, 5), (["e"], 4, 5)]
    assert topics_to_scan(topics, text="E", after="") == (["e"], 0, 1)


TIERED = {"remote.storage.enable": "true"}


@pytest.mark.parametrize(
    ("present", "key", "value", "said"),
    [
        ({}, "remote.storage.enable", "true", "are uploaded to the object store"),
        ({"local.retention.ms": "60000"}, "remote.storage.enable", "true", "older than 1 minute leave the brokers"),
        (TIERED, "remote.storage.enable", "false", "stay readable until retention"),
        (TIERED, "remote.log.copy.disable", "true", "Uploads pause"),
        (TIERED, "local.retention.bytes", "1048576", "exceeds 1"),
        ({}, "local.retention.ms", "60000", None),
        (TIERED, "retention.ms", "60000", None),
    ],
)
def test_tiering_settings_explain_where_records_go(
    present: dict[str, str], key: str, value: str, said: str | None
) -> None:
    effects = effects_of(topic(), DEFAULTS | present, key, value)
    assert not effects.risks if said is None else said in " ".join(effects.risks)
    assert bool(effects.deletions) == (key == "retention.ms")


def test_the_default_of_local_retention_is_shown_in_words() -> None:
    assert editable_value("local.retention.ms", "-2") == "same as retention.ms"
