"""Stopping all nodes, each as a supervisor does it: `broker drain --self --wait`, then SIGTERM."""

from __future__ import annotations

import asyncio
import json
import os
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

import logcluster
from logcluster.runtime.entropy import SystemEntropy
from logcluster.testing.devcluster.cluster import NodeProcesses
from logcluster.testing.devcluster.layout import free_ports, plan_nodes

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(180)]
DRAIN_TIMEOUT = "25s"


@asynccontextmanager
async def running(directory: Path, *, controllers: int) -> AsyncIterator[NodeProcesses]:
    """Three brokers with a replicated topic. The first `controllers` nodes are not brokers."""
    ports = free_ports(3 + controllers, SystemEntropy().stream("ports"))
    nodes = NodeProcesses(plan_nodes(directory, ports), dies_with_parent=True)
    nodes.write_configs(cluster_id="stop", settings={})
    for node_id in range(controllers):
        path = nodes.plan(node_id).config_path
        lines = path.read_text().splitlines()
        path.write_text("\n".join('roles = ["controller"]' if line.startswith("roles") else line for line in lines))
    try:
        for node_id in nodes.plans:
            nodes.spawn(node_id)
        await nodes.wait_ready(None, timeout_ms=60_000)
        async with logcluster.connect(nodes.plan(controllers).grpc_endpoint) as client:
            await client.admin.create_topic("orders", partitions=6, replication_factor=3)
        yield nodes
    finally:
        await nodes.stop(timeout_ms=1_000)


async def stop(nodes: NodeProcesses, node_id: int, *, after_s: float = 0) -> dict[str, object]:
    """Return what the drain reported."""
    await asyncio.sleep(after_s)
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-m", "logcluster", "broker", "drain", "--self", "--wait", "--timeout", DRAIN_TIMEOUT,
        "--config", str(nodes.plan(node_id).config_path), "-o", "json",
        env={name: value for name, value in os.environ.items() if not name.startswith("LOGCLUSTER_")}
        | {"LOGCLUSTER_PROFILES_FILE": os.devnull},
        stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.PIPE,
    )  # fmt: skip
    output, errors = await process.communicate()
    assert process.returncode == 0, errors.decode()
    await nodes.stop([node_id], timeout_ms=60_000)
    return json.loads(output)


def assert_stopped_cleanly(nodes: NodeProcesses, node_ids: Sequence[int]) -> None:
    for node_id in node_ids:
        log = nodes.plan(node_id).log_path.read_text()
        assert "stopped" in log.splitlines()[-1], log
        assert "controlled_shutdown_timed_out" not in log
        assert "Traceback" not in log


async def test_the_last_nodes_wait_for_a_stopped_one_only_until_all_are_stopping(tmp_path: Path) -> None:
    async with running(tmp_path, controllers=0) as nodes:
        assert "cluster_stopping" not in await stop(nodes, 0)
        second = asyncio.ensure_future(stop(nodes, 1))
        done, _ = await asyncio.wait([second], timeout=4)
        assert not done, "node 0 may be restarting, and node 2 stays"

        reports = await asyncio.gather(second, stop(nodes, 2))

        assert [report["cluster_stopping"] for report in reports] == [True, True]
        assert_stopped_cleanly(nodes, range(3))


@pytest.mark.long
@pytest.mark.parametrize("controllers", [0, 3])
@pytest.mark.parametrize("gap_s", [0, 2])
async def test_no_node_of_a_stopping_cluster_waits_for_a_timeout(tmp_path: Path, controllers: int, gap_s: int) -> None:
    async with running(tmp_path, controllers=controllers) as nodes:
        await asyncio.gather(
            *(stop(nodes, node_id, after_s=gap_s * max(0, node_id - controllers)) for node_id in nodes.plans)
        )
        assert_stopped_cleanly(nodes, list(nodes.plans))
