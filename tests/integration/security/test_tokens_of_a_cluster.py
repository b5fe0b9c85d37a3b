"""A real broker that takes the tokens of an issuer: over every carrier, and with the rights of the roles they name."""

from __future__ import annotations

import asyncio
import json
import urllib.error
import urllib.request
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import grpc
import pytest
import pytest_asyncio
from aiokafka import AIOKafkaProducer
from aiokafka.abc import AbstractTokenProvider
from aiokafka.errors import TopicAuthorizationFailedError
from support.authentication.token_issuer import AUDIENCE, Issuer

import logcluster
from logcluster import Acl, AclOperation, ResourceType
from logcluster.testing import Cluster
from logcluster.wire.gen.logcluster.v1 import authentication_pb2, authentication_pb2_grpc

pytestmark = [pytest.mark.cluster, pytest.mark.asyncio(loop_scope="module"), pytest.mark.timeout(240)]

PASSWORD = "correct horse"
RULES = [
    Acl.allow("Role:writer", AclOperation.WRITE, ResourceType.TOPIC, "orders"),
    Acl.allow("Role:monitoring", AclOperation.DESCRIBE, ResourceType.CLUSTER),
]


@pytest.fixture(scope="module")
def issuer() -> Any:
    with Issuer() as running:
        yield running


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(issuer: Issuer) -> AsyncIterator[Cluster]:
    tokens = {"oidc_issuer": issuer.url, "oidc_audience": AUDIENCE, "oidc_roles_claim": "groups"}
    async with Cluster(brokers=1, settings={"security": tokens}, ready_timeout_ms=100_000) as running:
        async with running.client() as client:
            for topic in ("orders", "invoices"):
                await client.admin.create_topic(topic, partitions=1, replication_factor=1)
            await client.admin.create_user("admin", PASSWORD)
        async with running.client(user="admin", password=PASSWORD) as client:
            await client.admin.create_acls(RULES)
        yield running


@pytest.mark.parametrize("transport", ["lane", "grpc"])
async def test_a_role_in_a_token_gives_its_rights(
    cluster: Cluster, issuer: Issuer, tmp_path: Path, transport: Any
) -> None:
    file = tmp_path / "token"
    file.write_text(issuer.token(groups=["writer"]) + "\n")
    async with cluster.client(transport=transport, token_file=file) as client, client.producer() as producer:
        found = await client.admin.who_am_i()
        assert (found.principal, found.roles) == ("alice", ("writer",))
        await producer.send("orders", b"1")
        with pytest.raises(logcluster.TopicAuthorizationFailed):
            await producer.send("invoices", b"1")
    file.write_text(issuer.token(aud="billing"))
    with pytest.raises(logcluster.AuthenticationFailed, match="audience"):
        async with cluster.client(transport=transport, token_file=file, connect_timeout_ms=30_000):
            pass


async def test_any_grpc_client_shows_its_token_with_each_call(cluster: Cluster, issuer: Issuer) -> None:
    async with grpc.aio.insecure_channel(cluster.bootstrap.split(",")[0]) as channel:
        stub = authentication_pb2_grpc.AuthenticationServiceStub(channel)
        metadata = (("authorization", f"Bearer {issuer.token(sub='bob', groups='monitoring')}"),)
        answer = await stub.WhoAmI(authentication_pb2.WhoAmIRequest(), metadata=metadata, timeout=30)
        assert (answer.principal, list(answer.roles)) == ("bob", ["monitoring"])


class Provider(AbstractTokenProvider):
    """Gives a client of Kafka its token."""

    def __init__(self, token: str) -> None:
        self._token = token

    async def token(self) -> str:
        return self._token


async def test_clients_of_kafka_show_a_token(cluster: Cluster, issuer: Issuer) -> None:
    (plan,) = cluster.processes.plans.values()
    producer = AIOKafkaProducer(
        bootstrap_servers=f"127.0.0.1:{plan.ports.kafka}",
        security_protocol="SASL_PLAINTEXT",
        sasl_mechanism="OAUTHBEARER",
        sasl_oauth_token_provider=Provider(issuer.token(groups=["writer"])),
    )
    await producer.start()
    try:
        assert (await producer.send_and_wait("orders", b"2")).topic == "orders"
        with pytest.raises(TopicAuthorizationFailedError):
            await producer.send_and_wait("invoices", b"2")
    finally:
        await producer.stop()


async def test_metrics_are_for_who_may_describe_the_cluster(cluster: Cluster, issuer: Issuer) -> None:
    (plan,) = cluster.processes.plans.values()
    url = f"http://127.0.0.1:{plan.ports.http}"
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def status(path: str, **headers: str) -> int:
        try:
            with direct.open(urllib.request.Request(url + path, headers=headers), timeout=30) as answer:
                return answer.status
        except urllib.error.HTTPError as error:
            error.close()
            return error.code

    def look() -> dict[str, int]:
        return {
            "health": status("/readyz"),
            "nobody": status("/metrics"),
            "monitoring": status("/metrics", Authorization=f"Bearer {issuer.token(groups=['monitoring'])}"),
            "writer": status("/metrics", Authorization=f"Bearer {issuer.token(groups=['writer'])}"),
        }

    found = await asyncio.to_thread(look)
    assert found == {"health": 200, "nobody": 401, "monitoring": 200, "writer": 403}, json.dumps(found)
