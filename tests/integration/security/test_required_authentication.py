"""With `security.require_authentication`, no port serves anonymous callers, with or without users and rules."""

import asyncio
from base64 import b64encode

import pytest
from aiokafka import AIOKafkaProducer
from aiokafka.admin import AIOKafkaAdminClient
from aiokafka.errors import TopicAuthorizationFailedError

import logcluster
from logcluster.core.rights.wording import rules_for_everybody
from logcluster.testing import Cluster

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]
PASSWORD = "ten-\u00b5m\u00b2-wide"


async def metrics_status(cluster, path="/metrics", header=""):
    reader, writer = await asyncio.open_connection("127.0.0.1", cluster.node(0).ports.http)
    writer.write(f"GET {path} HTTP/1.1\r\nhost: localhost\r\n{header}connection: close\r\n\r\n".encode())
    status = int((await reader.read()).split()[1])
    writer.close()
    await writer.wait_closed()
    return status


async def kafka_topics(cluster, **login):
    admin = AIOKafkaAdminClient(bootstrap_servers=cluster.kafka_bootstrap, request_timeout_ms=20_000, **login)
    try:
        await admin.start()
        return await admin.list_topics()
    finally:
        await admin.close()


async def assert_anonymous_callers_are_refused(cluster):
    for transport in ("lane", "grpc"):
        with pytest.raises(logcluster.ClusterAuthorizationFailed, match="requires authentication"):
            async with cluster.client(transport=transport):
                pass
    assert await kafka_topics(cluster) == []
    async with AIOKafkaProducer(bootstrap_servers=cluster.kafka_bootstrap) as producer:
        with pytest.raises(TopicAuthorizationFailedError):
            await producer.send_and_wait("orders", b"value")
    assert await metrics_status(cluster) == 401
    assert await metrics_status(cluster, "/readyz") == 200


async def test_only_callers_who_authenticate_get_the_rights_of_everybody():
    settings = {"security": {"require_authentication": True}}
    async with Cluster(brokers=2, settings=settings, ready_timeout_ms=120_000) as cluster:
        await assert_anonymous_callers_are_refused(cluster)
        async with cluster.client(user="__node", password_file=cluster.node(0).secret_path) as client:
            await client.admin.create_user("root", "root's password")
            await client.admin.create_user("ann", PASSWORD)
            await client.admin.create_acls(rules_for_everybody())
            await client.admin.create_topic("orders", partitions=1, replication_factor=2)

        for transport in ("lane", "grpc"):
            async with cluster.client(transport=transport, user="ann", password=PASSWORD) as client:
                assert (await client.admin.who_am_i()).requires_authentication
                async with client.producer() as producer:
                    await producer.send("orders", b"value")
        login = {"sasl_mechanism": "SCRAM-SHA-256", "sasl_plain_username": "ann", "sasl_plain_password": PASSWORD}
        assert "orders" in await kafka_topics(cluster, security_protocol="SASL_PLAINTEXT", **login)
        basic = b64encode(f"ann:{PASSWORD}".encode()).decode()
        assert await metrics_status(cluster, header=f"authorization: Basic {basic}\r\n") == 200
        await assert_anonymous_callers_are_refused(cluster)
