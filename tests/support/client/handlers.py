"""Support for tests of record handlers."""

from __future__ import annotations

from logcluster import sync
from support.client.job_cluster import JobCluster


def failures(cluster):
    return sum(record.failure_count for records in cluster.records.values() for record in records.values())


def blocking_client(records):
    cluster = JobCluster()
    cluster.add_topic("jobs", 1)
    cluster.add_topic("done", 1)
    cluster.fill("jobs", 0, [b"%d" % number for number in range(records)])
    return cluster, sync.Blocking(cluster.client())
