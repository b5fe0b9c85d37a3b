"""Transactional producers on a fake cluster."""

from __future__ import annotations

from typing import Any

from logcluster.client.client import Client
from logcluster.client.producer import Producer
from support.client.transaction_cluster import TransactionCluster


class OwnError(Exception):
    """Of the application."""


def make(partitions: int = 1) -> TransactionCluster:
    cluster = TransactionCluster()
    cluster.add_topic("t", partitions)
    return cluster


def transactional(client: Client, **options: Any) -> Producer:
    return client.producer(transactional_id="t1", **options)
