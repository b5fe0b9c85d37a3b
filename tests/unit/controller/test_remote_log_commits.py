"""The remote logs in the metadata: who may commit them, and how they reach images, deltas and snapshots."""

from __future__ import annotations

from dataclasses import replace

import pytest
from support.core.controller_bench import Bench

from logcluster.core.controller.requests import (
    AlterTopicConfig,
    CommitRemoteLog,
    CreateTopics,
    DeleteTopics,
    NewTopic,
)
from logcluster.core.metadata.image import EMPTY
from logcluster.core.metadata.records import RemoteLogRecord, RemoveTopicRecord
from logcluster.core.metadata.topic_config import TopicConfig
from logcluster.model.errors import (
    FencedLeaderEpoch,
    InvalidConfig,
    InvalidRequest,
    NotController,
    NotLeaderOrFollower,
)
from logcluster.model.ids import TopicIdPartition
from logcluster.model.invariants import InvariantViolation
from logcluster.model.tiering.remote_log import NO_REMOTE_LOG, RemoteLog
from logcluster.wire.records import decode_batch, decode_snapshot, encode_batch, encode_snapshot

TIERED = {"remote.storage.enable": "true"}
UNTIERED = {"remote.storage.enable": "false"}
COMPACT = {"cleanup.policy": "compact"}
FIRST = RemoteLog(revision=1, end_offset=10, last_leader_epoch=0, size_bytes=99, segment_count=1, manifest="first")
SECOND = replace(FIRST, revision=2, end_offset=20, segment_count=2, manifest="second")


@pytest.fixture
def bench() -> Bench:
    """Has the tiered topic `t`, with 40 partitions that broker 0 leads."""
    bench = Bench(3)
    bench.topic(assignments=((0, 1, 2),) * 40, remote_storage_enable="true")
    return bench


def key_of(bench: Bench, index: int = 0) -> TopicIdPartition:
    return TopicIdPartition(bench.image.topic_ids["t"], index)


def record_of(key: TopicIdPartition, remote_log: RemoteLog) -> RemoteLogRecord:
    return RemoteLogRecord(topic_id=key.topic_id, partition=key.partition, remote_log=remote_log)


def commit(bench: Bench, proposed: RemoteLog, *, broker_id: int = 0, leader_epoch: int = 0, key=None):
    proposal = record_of(key or key_of(bench), proposed)
    return bench.do(CommitRemoteLog(broker_id=broker_id, leader_epoch=leader_epoch, proposal=proposal)).outcome


def configure(bench: Bench, values: dict[str, str], topic: str = "t") -> None:
    bench.do(AlterTopicConfig(topic=topic, set_values=values))


def creation_error(bench: Bench, config: dict[str, str]):
    return bench.do(CreateTopics(topics=(NewTopic(name="new", config=config),)))[0].error


def test_a_late_or_repeated_proposal_changes_nothing(bench: Bench) -> None:
    assert [commit(bench, FIRST), commit(bench, SECOND)] == [FIRST, SECOND]
    index = bench.index
    assert [commit(bench, one) for one in (FIRST, SECOND, replace(SECOND, manifest="rival"))] == [SECOND] * 3
    assert (bench.index, bench.image.remote_log(key_of(bench))) == (index, SECOND)
    assert bench.image.remote_log(key_of(bench, 1)) is NO_REMOTE_LOG


def test_a_new_manifest_keeps_the_committed_start_offset(bench: Bench) -> None:
    commit(bench, replace(FIRST, start_offset=7))
    assert commit(bench, SECOND) == bench.image.remote_log(key_of(bench)) == replace(SECOND, start_offset=7)


def test_only_the_current_leader_commits_a_remote_log(bench: Bench) -> None:
    assert isinstance(commit(bench, FIRST, broker_id=1), NotLeaderOrFollower)
    assert isinstance(commit(bench, FIRST, leader_epoch=1), NotController)
    bench.fence(0)
    assert isinstance(commit(bench, FIRST), FencedLeaderEpoch)
    assert bench.image.remote_log(key_of(bench)) is NO_REMOTE_LOG
    assert commit(bench, FIRST, broker_id=bench.part().leader_id, leader_epoch=1) == FIRST


def test_an_untiered_topic_may_only_shrink_its_remote_log(bench: Bench) -> None:
    commit(bench, FIRST)
    configure(bench, UNTIERED)
    assert commit(bench, FIRST) == FIRST
    assert isinstance(commit(bench, SECOND), InvalidRequest)
    emptied = RemoteLog(start_offset=10, revision=2, end_offset=10)
    assert commit(bench, emptied) == emptied


def test_remote_logs_reach_deltas_and_snapshots(bench: Bench) -> None:
    keys = (key_of(bench, 1), key_of(bench, 37))
    commit(bench, FIRST)
    before = bench.image
    records = [record_of(key, replace(SECOND, start_offset=3)) for key in keys]
    assert list(decode_batch(encode_batch(records))) == records
    after, delta = before.apply(records, offset=before.offset + 1, term=1)
    assert (delta.changed_remote_logs, delta.changed_partitions) == (keys, ())
    assert before.remote_log(keys[0]) is NO_REMOTE_LOG
    loaded = decode_snapshot(encode_snapshot(after), offset=after.offset, term=1)
    assert loaded == after
    assert loaded.delta_since(before).changed_remote_logs == keys
    assert loaded.delta_since(EMPTY).changed_remote_logs == (key_of(bench), *keys)
    bench.fence(0)
    assert bench.image.remote_log(key_of(bench)) == FIRST


def test_remote_logs_end_with_their_topic(bench: Bench) -> None:
    key = key_of(bench)
    records = [record_of(key, FIRST), RemoveTopicRecord(topic_id=key.topic_id)]
    _, delta = bench.image.apply(records, offset=bench.index + 1, term=1)
    assert (delta.changed_remote_logs, delta.removed_topics[0].remote_logs) == ((), {0: FIRST})
    with pytest.raises(InvariantViolation):
        bench.image.apply([record_of(key_of(bench, 40), FIRST)], offset=bench.index + 1, term=1)
    commit(bench, FIRST)
    bench.do(DeleteTopics(names=("t",)))
    assert isinstance(commit(bench, SECOND, key=key), NotLeaderOrFollower)
    assert bench.image.remote_log(key) is NO_REMOTE_LOG


@pytest.mark.parametrize(("local", "expected"), [("-2", 50), ("-1", None), ("0", 0), ("7", 7)])
def test_local_retention_defaults_to_the_total(local: str, expected: int | None) -> None:
    for unit in ("ms", "bytes"):
        config = TopicConfig.from_overrides({f"retention.{unit}": "50", f"local.retention.{unit}": local})
        assert getattr(config, f"local_retention_{unit}") == expected
    assert TopicConfig.from_overrides({}).local_retention_bytes is None


@pytest.mark.parametrize(
    ("config", "message"),
    [
        (COMPACT, "cannot be used with cleanup.policy=compact"),
        ({"cleanup.policy": "compact,delete"}, "cannot be used with cleanup.policy=compact,delete"),
        ({"retention.ms": "5", "local.retention.ms": "6"}, "local.retention.ms=6 exceeds retention.ms=5"),
        ({"retention.bytes": "5", "local.retention.bytes": "-1"}, "no limit. exceeds retention.bytes=5"),
    ],
)
def test_settings_conflict_only_on_a_tiered_topic(bench: Bench, config: dict[str, str], message: str) -> None:
    assert isinstance(creation_error(bench, config | TIERED), InvalidConfig)
    with pytest.raises(InvalidConfig, match=message):
        configure(bench, config)
    assert creation_error(bench, config) is None
    with pytest.raises(InvalidConfig, match=message):
        configure(bench, TIERED, "new")


def test_an_internal_topic_cannot_be_tiered(bench: Bench) -> None:
    bench.do(CreateTopics(topics=(NewTopic(name="__consumer_offsets"),), by_cluster=True))
    with pytest.raises(InvalidConfig, match="internal topic __consumer_offsets must be false"):
        configure(bench, TIERED, "__consumer_offsets")


def test_compaction_waits_until_the_store_has_no_object_of_the_topic(bench: Bench) -> None:
    key = key_of(bench, 20)
    for remote_log in (FIRST, replace(FIRST, start_offset=10)):
        commit(bench, remote_log, key=key)
        with pytest.raises(InvalidConfig, match="holds data of 1 of its partitions"):
            configure(bench, UNTIERED | COMPACT)
    commit(bench, RemoteLog(start_offset=10, revision=2, end_offset=10), key=key)
    configure(bench, UNTIERED | COMPACT)


def test_tiering_cannot_be_enabled_while_no_active_broker_has_a_store(bench: Bench) -> None:
    bench.topic("plain")
    for broker_id in (0, 1):
        bench.beat(broker_id, lacks_object_store=True)
    bench.do(AlterTopicConfig(topic="plain", set_values=TIERED, validate_only=True))
    bench.fence(2)
    with pytest.raises(InvalidConfig, match=r"no broker has the setting tiering\.url"):
        configure(bench, TIERED, "plain")
    assert "tiering.url" in str(creation_error(bench, TIERED))
    configure(bench, {"retention.ms": "5"})
    configure(bench, UNTIERED)
