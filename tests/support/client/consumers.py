"""Consumers on a fake cluster."""

from __future__ import annotations

from logcluster.record.builder import build_batch
from support.client.fake_cluster import FakeCluster, ModelPartition


def fill(partition: ModelPartition, count: int, *, first: int = 0, per_batch: int = 10) -> None:
    for begin in range(first, first + count, per_batch):
        end = min(begin + per_batch, first + count)
        partition.append(build_batch([(1000 + index, None, b"%d" % index, ()) for index in range(begin, end)]))


def make(partitions: int = 1, count: int = 100) -> FakeCluster:
    cluster = FakeCluster()
    for partition in cluster.add_topic("t", partitions):
        fill(partition, count)
    return cluster
