"""The plan of a quorum rebuild: what it refuses, which replica leads, and what it says may be lost."""

from __future__ import annotations

from dataclasses import replace

import pytest

from logcluster.core.metadata.image import EMPTY
from logcluster.core.metadata.records import (
    ConfigRecord,
    FeatureLevelRecord,
    PartitionRecord,
    RegisterBrokerRecord,
    RemoteLogRecord,
    RemoveTopicRecord,
    TopicRecord,
)
from logcluster.core.rebuild.plan import plan_rebuild
from logcluster.core.rebuild.remote_logs import StoredLog
from logcluster.core.rebuild.reports import (
    BrokerReport,
    LogReport,
    MetadataReport,
    NodeReport,
    StoreLocation,
    VoterReport,
)
from logcluster.model.errors import LogClusterError
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.model.internal_topics import CATALOG_TOPIC
from logcluster.model.log_comparison import best_copies
from logcluster.model.tiering.remote_log import RemoteLog

ORDERS = TopicId(b"o" * 16)


def disk(node_id: int) -> bytes:
    return bytes([node_id + 1]) * 16


def log(end_offset: int, *epochs: tuple[int, int], **fields) -> LogReport:
    fields = {"topic": "orders", "topic_id": ORDERS.hex(), "partition": 0, **fields}
    return LogReport(end_offset=end_offset, leader_epochs=epochs or ((0, 0),), **fields)


def node(node_id: int, *logs: LogReport, last_index: int | None = None, **fields) -> NodeReport:
    voters = tuple(VoterReport(node_id=voter, directory_id=disk(voter).hex()) for voter in (0, 1, 2))
    metadata = last_index and MetadataReport(term=3, last_term=3, last_index=last_index, voters=voters)
    fields = {"cluster_id": "c", "directory_id": disk(node_id).hex(), **fields}
    broker = BrokerReport(broker_id=node_id, directory_id=fields["directory_id"], logs=logs)
    return NodeReport(node_id=node_id, metadata=metadata, brokers=(broker,), **fields)


def plan(survivor, *others, lost=(1, 2), in_sync=(0, 1, 2), more=(), counts=None, stored=None):
    ports = {"grpc_port": 1, "lane_port": 2, "http_port": 3, "host": "h", "incarnation_id": b"i", "broker_epoch": 1}
    records = [
        *(RegisterBrokerRecord(broker_id=one, directory_id=disk(one), fenced=False, **ports) for one in (0, 1, 2)),
        TopicRecord(name="orders", topic_id=ORDERS),
        PartitionRecord(topic_id=ORDERS, partition=0, replicas=(0, 1, 2), in_sync_replicas=in_sync, leader_id=1),
        *more,
    ]
    image, _ = EMPTY.apply(records, offset=9, term=3)
    return plan_rebuild(image, survivor, others, lost=set(lost), partition_counts=counts or {}, stored=stored)


@pytest.mark.parametrize(
    ("logs", "best"),
    [
        ({1: log(5), 2: log(9), 3: log(9)}, (2, 3)),
        ({1: log(0), 2: log(9, (4, 7))}, (2,)),
        ({1: log(9), 2: log(6, (0, 0), (1, 5))}, (2,)),
        # A leader that wrote nothing does not beat a longer log that contains its own.
        ({1: log(5, (0, 0), (3, 5)), 2: log(9)}, (2,)),
        # Figure 8 of the Raft paper: a later leader committed the branch with the older records.
        ({1: log(9, high_watermark=9), 2: log(6, (0, 0), (1, 5), high_watermark=5)}, (1,)),
        ({1: log(9, (0, 0), (2, 9)), 2: log(6, (0, 0), (1, 5))}, (1,)),
    ],
)
def test_the_log_with_all_committed_records_leads(logs, best) -> None:
    assert best_copies(logs) == best


@pytest.mark.parametrize(
    ("nodes", "options", "outcome", "candidates"),
    [
        ([node(1, log(9))], {"lost": [2]}, "complete", (1,)),
        ([], {}, "unverified", (0,)),
        ([node(1, directory_id="ff" * 16)], {"lost": [2]}, "unverified", (0,)),
        ([], {"in_sync": (1, 2)}, "behind", (0,)),
        ([node(1, log(9, is_damaged=True, high_watermark=9))], {"lost": [2]}, "behind", (0,)),
    ],
)
def test_the_possible_loss_is_stated(nodes, options, outcome, candidates) -> None:
    (partition,) = plan(node(0, log(5), last_index=9), *nodes, **options).topics.partitions
    assert (partition.outcome, partition.candidates) == (outcome, candidates)
    assert partition.record.eligible_leader_replicas == candidates


def test_counters_continue_above_everything_on_the_disks() -> None:
    newer = log(5, (0, 0), (2_000_040, 3), producer_id_max=10**14)
    image = plan(node(0, newer, last_index=9)).image
    assert image.partition(ORDERS, 0).leader_epoch == 3_000_000
    assert image.partition(ORDERS, 0).partition_epoch == 1_000_000
    assert image.next_producer_id > 10**14
    assert all(broker.is_fenced for broker in image.brokers.values())


def test_a_deletion_in_the_survivors_log_deletes_no_files() -> None:
    planned = plan(node(0, log(5), last_index=9), more=[RemoveTopicRecord(topic_id=ORDERS)])
    assert [stray.name for stray in planned.topics.strays] == ["orders"]
    assert (dict(planned.image.topics), dict(planned.image.deleted_topic_ids)) == ({}, {})


def test_newer_topics_and_partitions_are_added_without_retention() -> None:
    unknown = log(5, topic="new", topic_id="ab" * 16, partition=1)
    planned = plan(node(0, log(5, partition=2), unknown, last_index=9), counts={"new": 4})
    assert (planned.topics.adopted, planned.topics.extended) == ({"new": 4}, {"orders": 3})
    topic = planned.image.topic_by_name("new")
    assert (topic.topic_id.hex(), topic.config) == ("ab" * 16, {"retention.ms": "-1"})
    assert {one.outcome for one in planned.topics.partitions} == {"unverified"}


def test_a_newer_catalog_is_adopted_without_a_count_and_not_placed_on_a_gateway() -> None:
    ports = {"grpc_port": 1, "lane_port": 2, "http_port": 3, "host": "h", "incarnation_id": b"i", "broker_epoch": 1}
    gateway = RegisterBrokerRecord(broker_id=3, directory_id=disk(3), fenced=False, is_gateway=True, **ports)
    catalog = log(5, topic=CATALOG_TOPIC, topic_id="ab" * 16)
    planned = plan(node(0, catalog, last_index=9), node(1), lost=(2, 3), more=[gateway])
    assert planned.image.topic_by_name(CATALOG_TOPIC).partitions[0].replicas == (0, 1, 2)


SURVIVOR = node(0, last_index=9)


@pytest.mark.parametrize(
    ("nodes", "options", "message"),
    [
        ([replace(SURVIVOR, metadata=None)], {}, "no usable copy"),
        ([SURVIVOR], {"lost": [1]}, "nothing is known about the disk of node 2"),
        ([SURVIVOR], {"lost": [0, 1, 2]}, "node 0 is both reported and declared lost"),
        ([SURVIVOR], {"lost": [1, 2, 7]}, "node 7 is not in the metadata"),
        ([SURVIVOR, SURVIVOR], {}, "node 0 is reported twice"),
        ([SURVIVOR, node(1, last_index=10)], {"lost": [2]}, "node 1 has newer metadata"),
        ([SURVIVOR, node(1, last_index=8)], {"lost": [2]}, "no rebuild is needed: 2 of the 3 voters"),
        ([SURVIVOR, node(1, cluster_id="other")], {"lost": [2]}, "from cluster 'other'"),
        ([SURVIVOR], {"counts": {"orders": 0}}, "must have 1 to"),
        ([SURVIVOR], {"counts": {"typo": 1}}, "neither in the metadata nor on a disk"),
        ([node(0, log(1, topic="__timers", topic_id="ab" * 16), last_index=9)], {}, "partition count is unknown"),
    ],
)
def test_an_unsafe_rebuild_is_refused(nodes, options, message) -> None:
    with pytest.raises(LogClusterError, match=message):
        plan(*nodes, **options)


KEY = TopicIdPartition(ORDERS, 0)
KNOWN = RemoteLog(start_offset=3, revision=4, end_offset=5, segment_count=1, manifest="old")
FOUND = RemoteLog(revision=7, end_offset=9, segment_count=2, manifest="new")
TIERED = (FeatureLevelRecord(feature_level=3), RemoteLogRecord(topic_id=ORDERS, partition=0, remote_log=KNOWN))


def test_a_cluster_that_may_have_tiered_records_is_not_rebuilt_without_the_store() -> None:
    survivor = node(0, log(9), last_index=9)
    noted = replace(survivor, brokers=(replace(survivor.brokers[0], store=StoreLocation(url="file:///store")),))
    enabled = [ConfigRecord(topic="orders", key="remote.storage.enable", value="true")]
    for report, more in ((survivor, TIERED), (survivor, enabled), (noted, ())):
        with pytest.raises(LogClusterError, match="must read the object store"):
            plan(report, more=more)


@pytest.mark.parametrize(
    ("stored", "expected"),
    [
        ({KEY: StoredLog(FOUND)}, replace(FOUND, start_offset=3)),
        ({KEY: StoredLog(replace(FOUND, start_offset=6, revision=2))}, replace(FOUND, start_offset=6, revision=4)),
        ({}, RemoteLog(start_offset=3, revision=5)),
    ],
)
def test_the_store_decides_the_remote_log_but_deleted_records_stay_deleted(stored, expected) -> None:
    assert plan(node(0, log(9), last_index=9), more=TIERED, stored=stored).image.remote_log(KEY) == expected


def test_segments_whose_manifest_is_unusable_stop_the_rebuild() -> None:
    survivor = node(0, log(9), last_index=9)
    for more, stored in ((TIERED, StoredLog()), ((), StoredLog(problem="wrong checksum"))):
        with pytest.raises(LogClusterError, match="no usable manifest"):
            plan(survivor, more=more, stored={KEY: stored})
    first_upload, other_topic = {KEY: StoredLog()}, {TopicIdPartition(TopicId(b"x" * 16), 0): StoredLog(problem="bad")}
    assert plan(survivor, stored=first_upload | other_topic).remote_logs.records == []


def test_metadata_from_before_tiering_is_made_fit_for_the_adopted_records() -> None:
    compacted = [ConfigRecord(topic="orders", key="cleanup.policy", value="compact")]
    key = TopicIdPartition(ORDERS, 2)
    image = plan(node(0, log(9), last_index=9), more=compacted, stored={key: StoredLog(FOUND)}).image
    topic = image.topics[ORDERS]
    assert (image.feature_level, len(topic.partitions), image.remote_log(key)) == (4, 3, FOUND)
    assert topic.config == {"cleanup.policy": "delete", "retention.bytes": "-1", "retention.ms": "-1"}
