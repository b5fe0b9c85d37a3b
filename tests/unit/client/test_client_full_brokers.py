"""Brokers that have as many connections as they take: others are asked, and the user is told which are full."""

from __future__ import annotations

import asyncio
import logging
from typing import Any

import pytest
from support.client.fake_cluster import FakeCluster

from logcluster.model import errors
from logcluster.rpc.lane.server import connection_limit_error


def fill(cluster: FakeCluster, *full: int) -> None:
    """Let these brokers refuse everybody."""

    async def refuse(broker_id: int, method: str, request: Any) -> None:
        if broker_id in full:
            raise connection_limit_error(f"broker {broker_id}", 4_096)

    cluster.before = refuse


async def test_a_client_hears_at_once_that_every_broker_is_full() -> None:
    cluster = FakeCluster()
    fill(cluster, 0, 1, 2)
    with pytest.raises(errors.BrokerNotAvailable) as caught:
        async with asyncio.timeout(5), cluster.client(connect_timeout_ms=60_000):
            pass
    assert caught.value.message == "broker 0 refused the connection: connection limit of 4,096 reached"
    assert "listeners.connections_max" in caught.value.hint
    assert caught.value.retriable
    assert [broker_id for broker_id, _ in cluster.calls] == [0, 1, 2]


async def test_a_client_finds_the_broker_that_has_room() -> None:
    cluster = FakeCluster()
    cluster.add_topic("t")
    fill(cluster, 0, 1)
    async with asyncio.timeout(5), cluster.client() as client:
        assert await client.admin.list_topics()
        fill(cluster, 0, 1, 2)
        with pytest.raises(errors.BrokerNotAvailable, match=r"broker . refused .* limit of 4,096 reached"):
            await client.admin.delete_topic("t", timeout_ms=50)


async def test_records_for_a_full_leader_wait_and_the_reason_is_told_once(caplog: pytest.LogCaptureFixture) -> None:
    cluster = FakeCluster()
    partition = cluster.add_topic("t")[0]
    async with asyncio.timeout(5), cluster.client() as client, client.producer() as producer:
        fill(cluster, partition.leader_id or 0)
        with caplog.at_level(logging.WARNING, "logcluster.client"):
            sent = asyncio.ensure_future(producer.send("t", b"patient"))
            while [method for _, method in cluster.calls].count("Produce") < 3:
                await asyncio.sleep(0.001)
        fill(cluster)
        await sent
    assert caplog.messages == ["broker 0 refused the connection: connection limit of 4,096 reached; retrying"]
    assert partition.values() == [b"patient"]
