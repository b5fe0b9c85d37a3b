"""The services of deploy/compose.yaml run as processes, with forwarders in place of the published ports."""

from __future__ import annotations

import asyncio
import os
import random
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest
import yaml
from support.cluster.nat import HOST, KINDS, Forwarder
from support.cluster.pod_support import ROOT
from support.console_visitor import Visitor

import logcluster
from logcluster.model.errors import AuthenticationFailed, ClusterAuthorizationFailed, LogClusterError
from logcluster.schemas import SchemaRegistry
from logcluster.testing.devcluster.layout import NodePorts, free_ports

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.timeout(300)]

SERVICES = yaml.safe_load((ROOT / "deploy" / "compose.yaml").read_text(encoding="utf-8"))["services"]
IMAGE_CONFIG = ROOT / "deploy" / "k8s" / "base" / "node" / "node.toml"
BIN = Path(sys.executable).parent


class Project:
    """Volumes are folders, and all services share one host. Only paths, addresses and ports are replaced."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        blocks = free_ports(10, random.Random())
        self.inner, self.outer, self.published, self.web = blocks[:3], blocks[3:6], blocks[6:9], blocks[9]

    def volume(self, name: str) -> Path:
        (self.directory / name).mkdir(exist_ok=True)
        return self.directory / name

    def localize(self, service: str, text: str) -> str:
        for mount in SERVICES[service]["volumes"]:
            name, target = mount.split(":")[:2]
            text = text.replace(target, str(self.volume(name)))
        for number, ports in enumerate(self.inner):
            text = text.replace(f"logcluster-{number}:7070", f"{HOST}:{ports.grpc}")
            text = text.replace(f"logcluster-{number}:7071", f"{HOST}:{ports.lane}")
            if service == f"logcluster-{number}":
                text = text.replace(":7072", f":{ports.http}")
        text = text.replace("registry:7077", f"{HOST}:7077").replace("$$", "$")
        return text.replace(":7077", f":{self.web.grpc}").replace(":7078", f":{self.web.lane}")

    async def start(self, service: str, command: list[str], **replaced: object) -> asyncio.subprocess.Process:
        variables = {"LOGCLUSTER_CONFIG": IMAGE_CONFIG, **SERVICES[service].get("environment", {})}
        variables |= {f"LOGCLUSTER_{name.upper()}": value for name, value in replaced.items()}
        environment = {name: self.localize(service, str(value)) for name, value in variables.items()}
        environment |= {"PATH": f"{BIN}:{os.environ['PATH']}", "HOSTNAME": SERVICES[service].get("hostname", "3f2a")}
        workdir = self.localize(service, "/var/lib/logcluster")
        return await asyncio.create_subprocess_exec(
            *(self.localize(service, word) for word in command),
            env=environment,
            cwd=workdir if workdir.startswith(str(self.directory)) else self.directory,
        )

    async def run(self, service: str, command: list[str] | None = None) -> int:
        return await (await self.start(service, command or SERVICES[service]["entrypoint"])).wait()

    @asynccontextmanager
    async def running(self, service: str, **replaced: object) -> AsyncIterator[None]:
        process = await self.start(service, ["logcluster", *SERVICES[service].get("command", ["serve"])], **replaced)
        try:
            yield
        finally:
            process.terminate()
            await process.wait()

    async def wait_until_healthy(self, service: str) -> None:
        while await self.run(service, SERVICES[service]["healthcheck"]["test"][1:]) != 0:
            await asyncio.sleep(0.5)


def node_addresses(project: Project, number: int) -> dict[str, object]:
    inner, outer, published = project.inner[number], project.outer[number], project.published[number]
    replaced: dict[str, object] = {"listeners_host": HOST, "listeners_advertised_host": HOST}
    replaced["data_dir"] = "/var/lib/logcluster/data"
    for kind in (*KINDS, "amqp", "mqtt", "sqs"):
        replaced |= {f"listeners_{kind}_port": getattr(inner, kind), f"external_{kind}_port": getattr(outer, kind)}
    replaced |= {f"external_advertised_{kind}_port": getattr(published, kind) for kind in KINDS}
    return replaced | {"listeners_http_port": inner.http}


async def publish(stack: AsyncExitStack, outer: NodePorts, published: NodePorts) -> None:
    for kind in KINDS:
        forwarder = Forwarder(getattr(published, kind), [getattr(outer, kind)])
        await forwarder.open()
        stack.push_async_callback(forwarder.close)


async def test_the_cluster_the_console_and_the_registry_admit_only_the_administrator(tmp_path: Path) -> None:
    project = Project(tmp_path)
    secret, keys = project.volume("secret") / "cluster.secret", project.volume("keys") / "cluster"
    secret.write_text("the-secret-of-an-earlier-release-with-data\n")
    assert await project.run("setup") == 0
    kept = {path: path.read_bytes() for path in (keys / "ca.crt", keys / "admin.password", secret)}
    assert b"earlier-release" in kept[secret]
    shared = b"".join(path.read_bytes() for name in ("secret", "ca") for path in project.volume(name).iterdir())
    assert (keys / "ca.key").read_bytes() not in shared and kept[keys / "admin.password"] not in shared

    async with AsyncExitStack() as stack:
        for number in range(3):
            await stack.enter_async_context(project.running(f"logcluster-{number}", **node_addresses(project, number)))
            await publish(stack, project.outer[number], project.published[number])
        assert await project.run("administrator") == 0
        assert (await project.run("setup"), await project.run("administrator")) == (0, 0), "a later `up`"
        assert {path: path.read_bytes() for path in kept} == kept
        await stack.enter_async_context(project.running("registry", registry_host=HOST, registry_port=project.web.grpc))
        await stack.enter_async_context(project.running("console", console_host=HOST, console_port=project.web.lane))
        for service in ("logcluster-0", "logcluster-1", "logcluster-2", "registry", "console"):
            await project.wait_until_healthy(service)

        bootstrap, tls = f"{HOST}:{project.published[0].grpc}", logcluster.Tls(ca_file=str(keys / "ca.crt"))
        password = (keys / "admin.password").read_text().strip()
        async with logcluster.connect(bootstrap, tls=tls, user="admin", password=password) as client:
            await client.admin.create_topic("orders", partitions=3, replication_factor=3)
            async with client.producer() as producer:
                await producer.send("orders", b"the-first-order")
            brokers = await client.admin.list_brokers()
            assert [broker.lane_port for broker in brokers] == [ports.lane for ports in project.published]
        for address in (bootstrap, f"{HOST}:{project.inner[0].grpc}"):
            with pytest.raises((AuthenticationFailed, ClusterAuthorizationFailed)):
                async with logcluster.connect(address, tls=tls) as client:
                    await client.admin.list_topics()

        url = f"https://{HOST}:{project.web.grpc}"
        assert await SchemaRegistry(url, tls=tls, user="admin", password=password).subjects() == []
        with pytest.raises(LogClusterError, match=r"(?i)log in|authenticat|credentials"):
            await SchemaRegistry(url, tls=tls).subjects()

        visitor = Visitor(f"http://{HOST}:{project.web.lane}")
        assert "the-first-order" not in await asyncio.to_thread(visitor.page, "/topics/orders/messages")
        await asyncio.to_thread(visitor.log_in, "admin", password)
        await asyncio.to_thread(visitor.wait_for, "/topics/orders/messages", "the-first-order")
