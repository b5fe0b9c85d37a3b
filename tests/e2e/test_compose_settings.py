"""The services of deploy/compose.yaml run as processes, with forwarders in place of the published ports."""

from __future__ import annotations

import random
import subprocess
import sys
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
import yaml
from support.cluster.nat import HOST, KINDS, Forwarder
from support.cluster.pod_support import ROOT

import logcluster
from logcluster.config import load
from logcluster.devcluster.cluster import NodeProcesses
from logcluster.devcluster.layout import free_ports, plan_nodes
from logcluster.model.errors import ClusterAuthorizationFailed

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.timeout(300)]

SERVICES = yaml.safe_load((ROOT / "deploy" / "compose.yaml").read_text(encoding="utf-8"))["services"]
IMAGE_CONFIG = ROOT / "deploy" / "k8s" / "base" / "node" / "node.toml"


def run_secret_service(volume: Path) -> str:
    subprocess.run([sys.executable, *SERVICES["secret"]["entrypoint"][1:]], cwd=volume, check=True, timeout=60)
    return (volume / "cluster.secret").read_text()


async def test_a_client_on_the_host_writes_anonymously_and_then_as_the_first_user(tmp_path: Path) -> None:
    assert run_secret_service(tmp_path) == run_secret_service(tmp_path), "a later start keeps the secret"
    blocks = free_ports(9, random.Random())
    nodes = NodeProcesses(plan_nodes(tmp_path, blocks[:3]), dies_with_parent=True)
    async with AsyncExitStack() as stack:
        stack.push_async_callback(nodes.stop)
        nodes.write_configs(cluster_id="compose", settings={"security": {"secret_file": None}})
        for number, (bound, published) in enumerate(zip(blocks[3:6], blocks[6:], strict=True)):
            name = f"logcluster-{number}"
            config = load(IMAGE_CONFIG, environment={**SERVICES[name]["environment"], "HOSTNAME": name})
            # The containers have the same ports and paths, so only those are replaced.
            overrides = [
                f"external.host={config.external.host}",
                f"external.allow_anonymous={str(config.external.allow_anonymous).lower()}",
                f"security.secret_file={config.security.secret_file.replace('/run/logcluster', str(tmp_path))}",
            ]
            for kind, inner, outer in zip(KINDS, bound, published, strict=True):
                overrides += [f"external.{kind}_port={inner}", f"external.advertised_{kind}_port={outer}"]
                forwarder = Forwarder(outer, [inner])
                await forwarder.open()
                stack.push_async_callback(forwarder.close)
            nodes.spawn(number, overrides=overrides)
        await nodes.wait_ready(timeout_ms=120_000)

        bootstrap = f"{HOST}:{blocks[6].grpc}"
        async with logcluster.connect(bootstrap) as client:
            await client.admin.create_topic("orders", partitions=3, replication_factor=3)
            async with client.producer() as producer:
                await producer.send("orders", b"anonymous")
            await client.admin.create_user("admin", password="a long enough password")
        async with logcluster.connect(bootstrap, user="admin", password="a long enough password") as client:
            assert [broker.lane_port for broker in await client.admin.list_brokers()] == [
                block.lane for block in blocks[6:]
            ]
        with pytest.raises(ClusterAuthorizationFailed):
            async with logcluster.connect(bootstrap):
                pass
