"""DescribeCluster and DescribeLogDirs: the brokers of the cluster and their disks."""

from __future__ import annotations

from itertools import groupby
from typing import Any, Final

from logcluster.broker.requests.metadata import MetadataRequests, ReplicaRequests
from logcluster.model.caller import Caller
from logcluster.model.errors import InvalidRequest, StorageFailure
from logcluster.protocols.kafka.brokers import KafkaBrokers
from logcluster.protocols.kafka.codec.messages import MessageApi
from logcluster.protocols.kafka.errors import NONE
from logcluster.protocols.kafka.requests import Request, Served
from logcluster.wire.gen.logcluster.v1 import admin_pb2 as pb

DESCRIBE_CLUSTER: Final = MessageApi("DescribeCluster", (0, 2))
DESCRIBE_LOG_DIRS: Final = MessageApi("DescribeLogDirs", (1, 5))
BROKERS: Final = 1
"""Of the kinds of endpoints that a cluster can be asked for; controllers have none for these clients."""
REPLICA_COST: Final = 40
"""Of telling one replica, in the unit of `LoopTurns`."""


class ClusterRequests:
    """Serves DescribeCluster and DescribeLogDirs."""

    def __init__(self, brokers: KafkaBrokers, replicas: ReplicaRequests, metadata: MetadataRequests) -> None:
        self._brokers = brokers
        self._replicas = replicas
        self._metadata = metadata

    def served(self) -> tuple[Served, ...]:
        """What is answered here."""
        return (
            DESCRIBE_CLUSTER.served(self.describe_cluster),
            DESCRIBE_LOG_DIRS.served_to(self.describe_log_directories),
        )

    async def describe_cluster(self, request: Any, caller: Caller) -> Any:
        """Where the brokers are; from version 2 on also those that are away, if they are asked for."""
        self._metadata.connect(caller)
        if request.endpoint_type != BROKERS:
            raise InvalidRequest("unsupported endpoint type: only broker endpoints can be described")
        brokers = self._brokers.seen_by(caller)
        fenced = brokers.fenced() if request.include_fenced_brokers else []
        broker = DESCRIBE_CLUSTER.response.DescribeClusterBroker
        return DESCRIBE_CLUSTER.response(
            cluster_id=self._brokers.image.cluster_id,
            controller_id=brokers.controller_id,
            endpoint_type=request.endpoint_type,
            authorized_operations=self._metadata.cluster_operations(caller)
            if request.include_cluster_authorized_operations
            else None,
            brokers=[
                broker(broker_id=one.broker_id, host=one.host, port=one.port, rack=one.rack, is_fenced=one in fenced)
                for one in sorted([*brokers.all(), *fenced])
            ],
        )

    async def describe_log_directories(self, message: Any, request: Request) -> Any:
        """What this broker hosts, and how large it is."""
        wanted = None if message.topics is None else {one.topic: frozenset(one.partitions) for one in message.topics}
        directory, hosted = await self._replicas.log_directory(request.caller, None if wanted is None else list(wanted))
        result = DESCRIBE_LOG_DIRS.response.DescribeLogDirsResult
        topics: list[Any] = []
        for name, replicas in groupby(hosted, key=lambda replica: replica.topic):
            told: list[Any] = []
            for replica in replicas:
                if wanted is None or replica.partition in wanted[name]:
                    await request.turns.begin(REPLICA_COST)
                    told.append(_replica(replica))
            topics.append(result.DescribeLogDirsTopic(name=name, partitions=told))
        return DESCRIBE_LOG_DIRS.response(
            results=[
                result(
                    error_code=StorageFailure.code if directory.is_failed else NONE,
                    log_dir=directory.path,
                    topics=topics,
                    total_bytes=directory.disk_bytes,
                    usable_bytes=directory.free_bytes,
                )
            ]
        )


def _replica(replica: pb.ReplicaStatus) -> Any:
    return DESCRIBE_LOG_DIRS.response.DescribeLogDirsResult.DescribeLogDirsTopic.DescribeLogDirsPartition(
        partition_index=replica.partition,
        partition_size=replica.size_bytes,
        offset_lag=max(0, replica.high_watermark - replica.log_end_offset),
    )
