"""Kafka's clients over TLS: passwords as they are, and tokens that end while a client works."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import trustme
from aiokafka import AIOKafkaProducer
from aiokafka.abc import AbstractTokenProvider
from aiokafka.helpers import create_ssl_context
from confluent_kafka import Producer
from support.authentication.token_issuer import AUDIENCE, Issuer

import logcluster
from logcluster.broker.authentication.tokens import LEEWAY_S
from logcluster.model.rights import Acl, AclOperation, PatternType, Permission, ResourceType
from logcluster.sync import connect
from logcluster.testing import Cluster, SyncCluster

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.timeout(300)]
ROOT = ("root", "root's password")
TOPIC = "sessions"
FILES = {"cert": "node.crt", "key": "node.key", "ca": "ca.crt"}
SESSION_S = 15
"""So long a token is good here."""
WORK_S = 2.4 * SESSION_S


@pytest.fixture(scope="module")
def files(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory with an authority's certificate, and the node's with its key."""
    path, authority = tmp_path_factory.mktemp("tls"), trustme.CA()
    issued = authority.issue_cert("127.0.0.1", "localhost")
    authority.cert_pem.write_to_path(path / "ca.crt")
    issued.cert_chain_pems[0].write_to_path(path / "node.crt")
    issued.private_key_pem.write_to_path(path / "node.key")
    return path


@pytest.fixture(scope="module")
def issuer() -> Iterator[Issuer]:
    with Issuer() as running:
        yield running


@pytest.fixture(scope="module")
def cluster(files: Path, issuer: Issuer) -> Iterator[SyncCluster]:
    """One broker with TLS; `alice`, who comes by token, may write to one topic."""
    settings = {
        "tls": {f"{name}_file": str(files / file) for name, file in FILES.items()},
        "security": {"oidc_issuer": issuer.url, "oidc_audience": AUDIENCE},
    }
    rule = Acl(
        principal="User:alice",
        host="*",
        permission=Permission.ALLOW,
        operation=AclOperation.WRITE,
        resource_type=ResourceType.TOPIC,
        pattern_type=PatternType.LITERAL,
        resource_name=TOPIC,
    )
    tls = logcluster.Tls(ca_file=files / "ca.crt")
    with Cluster.sync(brokers=1, settings=settings, tls=tls, ready_timeout_ms=120_000) as running:
        with connect(running.bootstrap, tls=tls) as client:
            client.admin.create_user(*ROOT)
        with connect(running.bootstrap, tls=tls, user=ROOT[0], password=ROOT[1]) as client:
            client.admin.create_topic(TOPIC, partitions=1, replication_factor=1)
            client.admin.create_acls([rule])
        yield running


def short_token(issuer: Issuer) -> str:
    """Good for `SESSION_S`, because brokers take tokens a little longer than they say."""
    return issuer.token(exp=int(time.time()) + SESSION_S - LEEWAY_S)


def with_confluent(cluster: SyncCluster, files: Path, **settings: Any) -> Producer:
    common = {"bootstrap.servers": cluster.kafka_bootstrap, "security.protocol": "sasl_ssl", "log_level": 0}
    return Producer(common | {"ssl.ca.location": str(files / "ca.crt")} | settings)


def test_a_password_comes_as_it_is(cluster: SyncCluster, files: Path) -> None:
    user = {"sasl.mechanism": "PLAIN", "sasl.username": ROOT[0], "sasl.password": ROOT[1]}
    producer = with_confluent(cluster, files, **user)
    producer.produce(TOPIC, "by password")
    assert producer.flush(60) == 0


def test_a_client_that_authenticates_again_keeps_its_connection(
    cluster: SyncCluster, files: Path, issuer: Issuer
) -> None:
    """As librdkafka does (KIP-368)."""
    given: list[float] = []

    def token(_config: str) -> tuple[str, float]:
        given.append(time.time())
        return short_token(issuer), given[-1] + SESSION_S

    producer = with_confluent(cluster, files, **{"sasl.mechanism": "OAUTHBEARER", "oauth_cb": token})
    outcomes: list[Any] = []
    before = cluster.logs(0).count("kafka_connection_ended")
    started_s = time.monotonic()
    while time.monotonic() - started_s < WORK_S:
        producer.produce(TOPIC, "by token", on_delivery=lambda error, _: outcomes.append(error))
        assert producer.flush(60) == 0
        producer.poll(0.2)
    assert set(outcomes) == {None}
    assert len(given) >= 3
    assert cluster.logs(0).count("kafka_connection_ended") == before


async def test_a_client_that_does_not_comes_again(cluster: SyncCluster, files: Path, issuer: Issuer) -> None:
    class Tokens(AbstractTokenProvider):
        async def token(self) -> str:
            return short_token(issuer)

    producer = AIOKafkaProducer(
        bootstrap_servers=cluster.kafka_bootstrap,
        security_protocol="SASL_SSL",
        ssl_context=create_ssl_context(cafile=str(files / "ca.crt")),
        sasl_mechanism="OAUTHBEARER",
        sasl_oauth_token_provider=Tokens(),
    )
    await producer.start()
    try:
        started_s = time.monotonic()
        while time.monotonic() - started_s < WORK_S:
            await producer.send_and_wait(TOPIC, b"by token")
            await asyncio.sleep(0.2)
    finally:
        await producer.stop()
    assert "the SASL session has expired" in cluster.logs(0)
