"""What tools are told of the cluster: brokers and disks."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pytest
from kafka.protocol.admin import DescribeLogDirsRequest
from kafka_messages import CALLER, ask

from logcluster.broker.requests.access import Access
from logcluster.broker.requests.metadata import LogDirectory, MetadataRequests, ReplicaRequests
from logcluster.core.metadata.image import EMPTY
from logcluster.core.metadata.records import RegisterBrokerRecord
from logcluster.protocols.kafka.admin.cluster import DESCRIBE_CLUSTER, DESCRIBE_LOG_DIRS, ClusterRequests
from logcluster.protocols.kafka.brokers import KafkaBrokers
from logcluster.wire.gen.logcluster.v1 import admin_pb2 as pb

IMAGE, _ = EMPTY.apply(
    [
        RegisterBrokerRecord(
            broker_id=broker_id,
            broker_epoch=1,
            incarnation_id=b"i" * 16,
            directory_id=b"d" * 16,
            host=f"broker-{broker_id}",
            grpc_port=1,
            lane_port=2,
            http_port=3,
            kafka_port=0 if broker_id == 3 else 9090 + broker_id,
            rack="",
            fenced=broker_id == 0,
        )
        for broker_id in range(4)
    ],
    offset=1,
    term=1,
)


class Replicas:
    """Two topics on a disk that is well, or not."""

    def __init__(self) -> None:
        self.directory = LogDirectory(path="/d", disk_bytes=100, free_bytes=40, is_failed=False)

    async def describe_replicas(self, topics: Sequence[str]) -> list[pb.ReplicaStatus]:
        return [
            pb.ReplicaStatus(topic=name, partition=index, size_bytes=7, log_end_offset=5, high_watermark=5 + index)
            for name in ("a", "b")
            for index in range(2)
            if not topics or name in topics
        ]

    def stray_directories(self) -> list[str]:
        return []

    def log_directory(self) -> LogDirectory:
        return self.directory


REPLICAS = Replicas()
SERVED = ClusterRequests(
    KafkaBrokers(lambda: IMAGE, broker_id=1),
    ReplicaRequests(REPLICAS, access=Access()),
    MetadataRequests(access=Access()),
).served()


@pytest.mark.parametrize("version", range(3))
async def test_brokers_that_clients_can_reach_are_told(version: int) -> None:
    answer = await ask(DESCRIBE_CLUSTER, SERVED, version, include_cluster_authorized_operations=version == 1)
    assert (answer.error_code, answer.error_message, answer.controller_id) == (0, None, 1)
    assert [(one.broker_id, one.host, one.port) for one in answer.brokers] == [
        (1, "broker-1", 9091),
        (2, "broker-2", 9092),
    ]
    assert answer.authorized_operations == (
        MetadataRequests(access=Access()).cluster_operations(CALLER) if version == 1 else None
    )


async def test_brokers_that_are_away_are_told_to_who_asks() -> None:
    answer = await ask(DESCRIBE_CLUSTER, SERVED, 2, include_fenced_brokers=True)
    assert [(one.broker_id, one.is_fenced) for one in answer.brokers] == [(0, True), (1, False), (2, False)]


async def test_controllers_have_no_endpoints_for_these_clients() -> None:
    answer = await ask(DESCRIBE_CLUSTER, SERVED, 1, endpoint_type=2)
    assert (answer.error_code, answer.brokers) == (42, [])


@pytest.mark.parametrize("version", range(1, 6))
async def test_logs_are_told_with_their_size(version: int) -> None:
    topic = DescribeLogDirsRequest.DescribableLogDirTopic

    async def told(topics: Any) -> list[tuple[str, int, int, int]]:
        (directory,) = (await ask(DESCRIBE_LOG_DIRS, SERVED, version, topics=topics)).results
        assert (directory.error_code, directory.log_dir) == (0, "/d")
        if version >= 4:
            assert (directory.total_bytes, directory.usable_bytes) == (100, 40)
        return [
            (one.name, replica.partition_index, replica.partition_size, replica.offset_lag)
            for one in directory.topics
            for replica in one.partitions
        ]

    assert await told(None) == [("a", 0, 7, 0), ("a", 1, 7, 1), ("b", 0, 7, 0), ("b", 1, 7, 1)]
    assert await told([topic("b", [1, 5]), topic("nobody", [0])]) == [("b", 1, 7, 1)]
    assert await told([]) == []


async def test_a_failed_disk_is_told(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(REPLICAS, "directory", REPLICAS.directory._replace(is_failed=True))
    assert (await ask(DESCRIBE_LOG_DIRS, SERVED, 4, topics=[])).results[0].error_code == 56
