"""Scales broker processes 3 -> 5 -> 3 -> 5 the way the Helm chart does, with a fake API server and a user."""

from __future__ import annotations

import asyncio
from collections import Counter

import pytest

from logcluster.apps.kubernetes.claim import set_aside_decommissioned
from logcluster.apps.kubernetes.shrink import APPROVED
from logcluster.cli.global_options import Settings
from logcluster.cli.kubernetes.commands import kubernetes_prepare
from logcluster.testing import Cluster
from logcluster.testing.devcluster.processes import ProcessState
from tests.support.cluster.fake_kubernetes import in_pod

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(180)]

SETTINGS = {"balance": {"on_new_broker": True}, "groups": {"partitions": 2}}
PARTITIONS = 10


async def placement(admin) -> list[tuple[int, ...]]:
    return [one.replicas for one in (await admin.describe_topic("t")).partitions]


async def spread_over(admin, brokers: int) -> None:
    while True:
        counts = Counter(broker for replicas in await placement(admin) for broker in replicas)
        even = dict.fromkeys(range(brokers), 3 * PARTITIONS // brokers)
        if counts == even and (await admin.describe_balance()).is_idle:
            return
        await asyncio.sleep(0.1)


async def fill(client) -> None:
    await client.admin.create_topic("t", partitions=PARTITIONS, replication_factor=3)
    async with client.producer() as producer:
        for number in range(100):
            await producer.send("t", b"%d" % number, partition=number % PARTITIONS)


@pytest.mark.long
async def test_scaling_down_and_up_again_onto_the_same_volumes(tmp_path, monkeypatch) -> None:
    async with Cluster(3, settings=SETTINGS) as cluster:
        login = {"user": "__node", "password_file": str(cluster.node(0).secret_path)}
        settings = Settings(bootstrap=cluster.bootstrap, has_bootstrap=True, **login)
        async with cluster.client(**login) as client:
            await client.admin.create_user("admin", "a long enough password")
            await fill(client)
            added = [await cluster.add(wait=False), await cluster.add(wait=False)]
            await spread_over(client.admin, 5)

            with in_pod(tmp_path, monkeypatch) as kubernetes:
                kubernetes.add_stateful_set(5)
                await kubernetes_prepare(settings, "log", 3)
                assert kubernetes.annotations == {APPROVED: "7:3"}
            assert {broker for replicas in await placement(client.admin) for broker in replicas} == {0, 1, 2}

            for broker_id in added:
                while cluster.state(broker_id) is not ProcessState.STOPPED:
                    await asyncio.sleep(0.05)
                assert set_aside_decommissioned(cluster.node(broker_id).data_directory)
            for broker_id in added:
                await cluster.start(broker_id, wait=False)
            await spread_over(client.admin, 5)
            replicas = await client.admin.describe_replicas(["t"])
            assert Counter(one.log_end_offset for one in replicas) == {10: 3 * PARTITIONS}


@pytest.mark.long
async def test_a_rolling_restart_moves_nothing() -> None:
    async with Cluster(3, settings=SETTINGS) as cluster, cluster.client() as client:
        await cluster.add()
        await client.admin.create_topic("settled", assignments=[[0]] * 4)
        await client.admin.rebalance_cluster()
        while not (await client.admin.describe_balance()).is_idle:
            await asyncio.sleep(0.1)
        await client.admin.create_topic("t", assignments=[[0, 1]] * 4)
        for broker_id in reversed(cluster.broker_ids):
            await cluster.stop(broker_id)
            await cluster.start(broker_id)
        await asyncio.sleep(2)
        assert await placement(client.admin) == [(0, 1)] * 4
        assert (await client.admin.describe_balance()).is_idle
