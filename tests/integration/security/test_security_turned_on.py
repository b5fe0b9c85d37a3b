"""TLS, the nodes' secret and users come to a running cluster node by node, and no write fails meanwhile."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from support.cluster.certificate_files import Files

import logcluster
from logcluster.client.client import Client
from logcluster.model.errors import AuthenticationFailed, LogClusterError
from logcluster.model.ids import Endpoint
from logcluster.model.rights import (
    ANONYMOUS_PRINCIPAL,
    ANY,
    CLUSTER_NAME,
    Acl,
    AclOperation,
    PatternType,
    Permission,
    ResourceType,
)
from logcluster.rpc.cluster_secret import make_secret_file
from logcluster.rpc.tls import client_context
from logcluster.testing import Cluster
from logcluster.testing.devcluster.layout import Settings

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]

TOPIC = "orders"
READY_TIMEOUT_MS = 120_000
WITHOUT_SECRET: Settings = {"security": {"secret_file": None}}
ALL_FOR_ALL = [
    Acl(ANONYMOUS_PRINCIPAL, ANY, Permission.ALLOW, AclOperation.ALL, kind, PatternType.LITERAL, name)
    for kind, name in ((ResourceType.TOPIC, ANY), (ResourceType.GROUP, ANY), (ResourceType.CLUSTER, CLUSTER_NAME))
]


class Writer:
    """Numbers records as long as it runs; a write that fails fails the test."""

    def __init__(self, client: Client, name: str) -> None:
        self._client = client
        self.name = name
        self.acked = 0
        self._is_over = asyncio.Event()
        self._has_ended = asyncio.Event()

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._write())
            try:
                yield
            finally:
                self._is_over.set()

    async def stop(self) -> None:
        """Write no more; the block may go on."""
        await self.has_moved_on()
        self._is_over.set()
        await self._has_ended.wait()

    async def has_moved_on(self) -> None:
        before = self.acked
        while self.acked < before + 10:
            await asyncio.sleep(0.02)

    async def _write(self) -> None:
        async with self._client.producer(delivery_timeout_ms=180_000) as producer:
            while not self._is_over.is_set():
                await producer.send(TOPIC, f"{self.name} {self.acked}".encode())
                self.acked += 1
                await asyncio.sleep(0.005)
        self._has_ended.set()


async def restart_all(cluster: Cluster, settings: Settings, writers: Iterable[Writer]) -> None:
    """Have the nodes take new settings, one after the other."""
    cluster.processes.write_configs(cluster_id=cluster.cluster_id, settings=settings)
    for broker_id in cluster.broker_ids:
        await cluster.stop(broker_id)
        await cluster.start(broker_id)
        for writer in writers:
            await writer.has_moved_on()


async def check_records(client: Client, *writers: Writer) -> None:
    """Everything that was acknowledged is there, once."""
    found: dict[str, list[int]] = {}
    async with client.consumer(TOPIC, start="earliest", until="end") as consumer:
        async for record in consumer:
            name, number = (record.value or b"").decode().split()
            found.setdefault(name, []).append(int(number))
    written = {writer.name: list(range(writer.acked)) for writer in writers}
    assert {name: sorted(numbers) for name, numbers in found.items()} == written


def tls_section(files: Files, **more: object) -> dict[str, object]:
    cert_file, key_file = files.directory / "node.crt", files.directory / "node.key"
    return {"cert_file": str(cert_file), "key_file": str(key_file), "ca_file": str(files.ca_file), **more}


@pytest.mark.long
async def test_tls_comes_node_by_node(tmp_path: Path) -> None:
    files = Files(tmp_path / "tls")
    files.issue("node", "127.0.0.1", "localhost")
    async with (
        Cluster(brokers=3, ready_timeout_ms=READY_TIMEOUT_MS) as cluster,
        cluster.client() as old,
    ):
        await old.admin.create_topic(TOPIC, partitions=3, replication_factor=3)
        plain = Writer(old, "plain")
        async with plain.running():
            await restart_all(cluster, {"tls": tls_section(files, accept_plain=True)}, [plain])
            async with cluster.client(tls=files.tls(), transport="grpc") as client:
                assert len(await client.admin.list_brokers()) == 3
            async with cluster.client(tls=files.tls()) as client:
                secure = Writer(client, "secure")
                async with secure.running():
                    await plain.stop()
                    await restart_all(cluster, {"tls": tls_section(files)}, [secure])
                    await secure.stop()
                await check_records(client, plain, secure)
        with pytest.raises(logcluster.TlsHandshakeFailed):
            async with cluster.client(tls=False):
                pass
        assert any("plain_text_accepted" in cluster.logs(broker_id) for broker_id in cluster.broker_ids)


@pytest.mark.long
async def test_the_nodes_secret_and_users_come_node_by_node(tmp_path: Path) -> None:
    make_secret_file(tmp_path / "secret")
    secret = str(tmp_path / "secret")
    async with (
        Cluster(brokers=3, settings=WITHOUT_SECRET, ready_timeout_ms=READY_TIMEOUT_MS) as cluster,
        cluster.client() as old,
    ):
        await old.admin.create_topic(TOPIC, partitions=3, replication_factor=3)
        with pytest.raises(LogClusterError, match="secret"):
            await old.admin.create_user("root", "a password")
        nobody = Writer(old, "nobody")
        async with nobody.running():
            for settings in ({"secret_file": secret, "accept_unproven_nodes": True}, {"secret_file": secret}):
                await restart_all(cluster, {"security": settings}, [nobody])
            await old.admin.create_acls(ALL_FOR_ALL)
            assert await old.admin.create_user("root", "a password")
            await nobody.has_moved_on()
            async with cluster.client(user="root", password="a password") as client:
                root = Writer(client, "root")
                async with root.running():
                    await root.stop()
            await nobody.stop()
        async with cluster.client(user="root", password="a password") as client:
            await client.admin.delete_acls(principal=ANONYMOUS_PRINCIPAL)
            await check_records(client, nobody, root)
            for broker_id in cluster.broker_ids:
                await cluster.stop(broker_id)
                await cluster.start(broker_id)
            await client.admin.create_topic("after", partitions=1, replication_factor=3)
        with pytest.raises(LogClusterError) as refused:
            async with cluster.client() as client, client.producer() as producer:
                await producer.send(TOPIC, b"nobody x")
        assert "AuthorizationFailed" in type(refused.value).__name__


def fingerprint(tls: logcluster.Tls) -> str:
    assert tls.cert_file is not None
    found = x509.load_pem_x509_certificates(Path(tls.cert_file).read_bytes())[0]
    return found.fingerprint(hashes.SHA256()).hex()


async def refused(work: Any) -> LogClusterError:
    """Do it until it is refused."""
    while True:
        try:
            await work()
        except AuthenticationFailed as error:
            return error
        except LogClusterError as error:
            assert error.retriable, error
        await asyncio.sleep(0.05)


async def test_a_leaked_certificate_is_shut_out_without_a_restart(tmp_path: Path) -> None:
    files = Files(tmp_path / "tls")
    files.issue("node", "127.0.0.1", "localhost")
    operator, leaked = files.tls("operator"), files.tls("leaked")
    section = tls_section(files, client_auth="required")
    async with (
        Cluster(brokers=1, settings={"tls": section}, tls=operator, ready_timeout_ms=READY_TIMEOUT_MS) as cluster,
        cluster.client() as client,
        cluster.client(tls=leaked) as lane,
        cluster.client(tls=leaked, transport="grpc") as grpc,
    ):
        await client.admin.create_topic(TOPIC, partitions=1, replication_factor=1)
        kafka = Endpoint.parse(cluster.kafka_bootstrap)
        reader, writer = await asyncio.open_connection(kafka.host, kafka.port, ssl=client_context(leaked))
        async with lane.producer() as producer, grpc.producer() as grpc_producer:
            await producer.send(TOPIC, b"before")
            await grpc_producer.send(TOPIC, b"before")
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.2):
                    await reader.read(1)
            await client.admin.block_certificates({fingerprint(leaked): 0})
            async with asyncio.timeout(60):
                await refused(lambda: producer.send(TOPIC, b"after"))
                await refused(lambda: grpc_producer.send(TOPIC, b"after"))
                await refused(lane.admin.list_topics)
                await refused(grpc.admin.list_topics)
                assert await reader.read(1) == b""
        writer.close()
        for transport in ("lane", "grpc"):
            with pytest.raises(AuthenticationFailed):
                async with cluster.client(tls=leaked, transport=transport) as late:
                    await late.admin.list_topics()
        await client.admin.list_topics()
        await client.admin.unblock_certificates([fingerprint(leaked)])
        async with asyncio.timeout(60), cluster.client(tls=files.tls("another")) as another:
            await another.admin.list_topics()
