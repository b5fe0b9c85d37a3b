"""Made-up snapshots of a cluster."""

from __future__ import annotations

from logcluster.apps.overview.snapshot import BrokerSnapshot, EndOffset, Snapshot
from logcluster.client.metadata_cache import BrokerFacts, PartitionFacts, TopicFacts
from logcluster.model.ids import TopicPartition

EPOCH_MS = 1_700_000_000_000


def topic(name="orders", *, topic_id=b"1", leader=1, in_sync=(1, 2)):
    partition = PartitionFacts(partition=0, leader_id=leader, leader_epoch=1, replicas=(1, 2), in_sync_replicas=in_sync)
    return TopicFacts(name=name, topic_id=topic_id, is_internal=name.startswith("__"), partitions=(partition,))


def broker(broker_id, *, state="active", **fields):
    facts = BrokerFacts(broker_id=broker_id, host="127.0.0.1", grpc_port=7070, lane_port=7071, state=state)
    return BrokerSnapshot(facts=facts, at_ms=1, **fields)


def snapshot(at_ms=0, *, topics=None, brokers=None, ends=None, read_ms=None, **fields):
    """`ends` has the end offset of each topic, as read at `read_ms`."""
    read_ms = at_ms if read_ms is None else read_ms
    return Snapshot(
        **{"time_ms": EPOCH_MS + at_ms, "cluster_id": "c", "controller_id": 1, **fields},
        at_ms=at_ms,
        brokers={one.facts.broker_id: one for one in brokers or (broker(1), broker(2))},
        topics={one.name: one for one in ((topic(),) if topics is None else topics)},
        end_offsets={TopicPartition(name, 0): EndOffset(end, read_ms) for name, end in (ends or {}).items()},
    )
