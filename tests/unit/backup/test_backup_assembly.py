"""Reports form a cut only if they come from the leaders that the newest metadata names."""

from __future__ import annotations

import pytest

from logcluster.apps.backup.cut.assembly import CutAssembly, CutPartition, Report
from logcluster.core.metadata.records import ConfigRecord, PartitionRecord, RegisterBrokerRecord, TopicRecord
from logcluster.model.errors import NotReady, UnknownTopicOrPartition
from logcluster.model.ids import TopicId, TopicIdPartition

IDS = {name: TopicId(name[-1].encode() * 16) for name in ("a", "b", "__timers")}


def report(name, leader_epoch=5, end_offset=9):
    return Report(1, TopicIdPartition(IDS[name], 0), leader_epoch, 2, end_offset)


def assembled(*reports):
    assembly = CutAssembly({1}, reports)
    for name, topic_id in IDS.items():
        assembly.add(TopicRecord(name=name, topic_id=topic_id))
        assembly.add(
            PartitionRecord(
                topic_id=topic_id,
                partition=0,
                replicas=(1, 2),
                in_sync_replicas=(1, 2),
                leader_id=1,
                leader_epoch=5,
                partition_epoch=0,
            )
        )
    return assembly


def test_the_report_of_a_replaced_leader_is_ignored():
    assembly = assembled(report("a"), report("a", leader_epoch=4, end_offset=3), report("__timers"))
    (topic,) = assembly.finish(["a"])
    assert (topic.partitions, topic.replication_factor) == ((CutPartition(2, 9),), 2)


@pytest.mark.parametrize("stale", IDS)
def test_every_current_leader_must_report(stale):
    assembly = assembled(*(report(name, leader_epoch=5 - (name == stale)) for name in IDS))
    with pytest.raises(NotReady, match=f"{stale}-0"):
        assembly.finish(None)


def test_every_unfenced_broker_must_take_part():
    def broker(fenced):
        addresses = {"host": "h", "grpc_port": 1, "lane_port": 2, "http_port": 3, "rack": ""}
        return RegisterBrokerRecord(
            broker_id=2, broker_epoch=1, incarnation_id=b"", directory_id=b"", fenced=fenced, **addresses
        )

    assembled().add(broker(True))
    with pytest.raises(NotReady, match="broker 2"):
        assembled().add(broker(False))


def test_a_topic_that_is_being_restored_is_left_out():
    assembly = assembled(report("a"), report("__timers"))
    assembly.add(ConfigRecord(topic="b", key="restore.id", value="x"))
    assert [topic.name for topic in assembly.finish(None)] == ["a"]


@pytest.mark.parametrize("name", ["missing", "__timers"])
def test_only_user_topics_can_be_selected(name):
    with pytest.raises(UnknownTopicOrPartition):
        assembled().finish([name])
