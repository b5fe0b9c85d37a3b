"""The chaos suite's stranger: it is refused everything, and once somebody gives it a rule, its history says so."""

from __future__ import annotations

import asyncio
import random
from pathlib import Path

import pytest

from chaos.histories import check_history, merge
from chaos.security import ROOT, STRANGER, Security
from chaos.workloads.recording import HistoryWriter
from chaos.workloads.stranger import StrangerOptions, StrangerWorker
from logcluster.model.rights import USER, Acl, AclOperation, ResourceType
from logcluster.testing import Cluster

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(120)]
REFUSALS = 50
DOES = {
    AclOperation.DESCRIBE: "saw orders",
    AclOperation.READ: "read orders-0 of broker 0",
    AclOperation.WRITE: "wrote to orders-0 of broker 0",
}


async def anomalies(cluster: Cluster, security: Security, path: Path, *, until: str = "") -> dict[str, int]:
    """Let the stranger try until it could do this, or was refused often; returns what its history shows."""
    worker = StrangerWorker(
        name=path.stem,
        bootstrap=cluster.bootstrap,
        rng=random.Random(1),
        writer=HistoryWriter(path, path.stem),
        options=StrangerOptions(topics=("orders",), visit_ms=200),
        identity=security.identity(STRANGER),
    )
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(worker.run())
        while until not in worker.let_in if until else worker.refused_count < REFUSALS:
            await asyncio.sleep(0.01)
        worker.stop()
    worker.writer.close()
    return dict(check_history(merge([path]), is_promised=False).counts)


async def test_the_stranger_finds_each_rule_that_lets_it_in(tmp_path: Path) -> None:
    security = Security(tmp_path / "security")
    settings = security.settings(1)
    root = security.identity(ROOT).connecting()
    async with Cluster(brokers=1, settings=settings, tls=root["tls"]) as cluster:
        await security.create_users(cluster.bootstrap, {STRANGER: [{}]})
        async with cluster.client(**root) as client:
            await client.admin.create_topic("orders", partitions=1, replication_factor=1)
            assert await anomalies(cluster, security, tmp_path / "refused.jsonl") == {}
            for operation, did in DOES.items():
                rule = Acl.allow(f"{USER}{STRANGER}", operation, ResourceType.TOPIC, "orders")
                await client.admin.create_acls([rule])
                found = await anomalies(cluster, security, tmp_path / f"{operation.name}.jsonl", until=did)
                assert found.keys() == {"let-in"}
                await client.admin.delete_acls(principal=rule.principal)
