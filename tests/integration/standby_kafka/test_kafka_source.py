"""The Kafka source against logcluster's own Kafka listener, with TLS and users."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import pytest
import trustme

from logcluster import Tls
from logcluster.apps.backup.state.sections import OFFSETS, read_records
from logcluster.apps.standby.kafka import (
    cluster as cluster_module,
    is_kafka,
    open_kafka_source,
    source as source_module,
)
from logcluster.apps.standby.source import SourcePartition, Wanted
from logcluster.client.client import connect
from logcluster.model.errors import (
    AuthenticationFailed,
    ClusterAuthorizationFailed,
    Disconnected,
    InvalidConfig,
    StandbyRefused,
)
from logcluster.record.batch import decode_records
from logcluster.sync import connect as connect_blocking
from logcluster.testing import Cluster, InProcessCluster
from logcluster.wire.group_records import GroupRecordCodec

pytestmark = pytest.mark.cluster
PASSWORD = "correct-horse-battery"


class Secured(NamedTuple):
    address: str
    ca_file: Path


@pytest.fixture(scope="module")
def secured(tmp_path_factory) -> Iterator[Secured]:
    folder = tmp_path_factory.mktemp("tls")
    authority = trustme.CA()
    authority.cert_pem.write_to_path(folder / "ca.pem")
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(folder / "node.pem")
    files = {"ca_file": "ca.pem", "cert_file": "node.pem", "key_file": "node.pem"}
    tls = Tls(ca_file=str(folder / "ca.pem"))
    with Cluster.sync(
        1, settings={"tls": {key: str(folder / name) for key, name in files.items()}}, tls=tls
    ) as running:
        with connect_blocking(running.bootstrap, tls=tls) as client:
            client.admin.create_user("ann", PASSWORD)
        yield Secured(f"kafka://{running.kafka_bootstrap}", folder / "ca.pem")


@pytest.fixture(scope="module")
def plain() -> Iterator[InProcessCluster]:
    with InProcessCluster(kafka=True) as running:
        yield running


def properties(folder: Path, secured: Secured, **changes: str) -> Path:
    values = {
        "security_protocol": "SASL_SSL",
        "ssl_truststore_location": secured.ca_file,
        "sasl_mechanism": "SCRAM-SHA-256",
        "sasl_jaas_config": f'LoginModule required username="ann" password="{PASSWORD}";',
    }
    path = folder / "client.properties"
    path.write_text("".join(f"{key.replace('_', '.')}={value}\n" for key, value in (values | changes).items()))
    return path


async def cut_of(source):
    """The topics by name, and the committed offsets."""
    sections = {}

    async def write(name, parts):
        sections[name] = b"".join([part async for part in parts])

    async def read(name):
        yield sections[name]

    cut = await source.cut(write)
    offsets = {one.group: one.value async for one in read_records(read, OFFSETS, GroupRecordCodec())}
    return {topic.name: topic for topic in cut.topics}, offsets


async def fetch_from(source, topic, offset):
    partition = SourcePartition(topic.name, topic.topic_id, 0)
    while True:
        for fetched in await source.fetch(source.leader_id(partition) or 0, [Wanted(partition, offset)], wait_ms=50):
            if fetched.batches or fetched.start_offset > offset:
                return fetched
        await asyncio.sleep(0.02)


@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"])
async def test_the_kafka_source_authenticates_and_logs_no_secret(secured, tmp_path, caplog, mechanism):
    caplog.set_level(logging.DEBUG)
    async with open_kafka_source(secured.address, properties(tmp_path, secured, sasl_mechanism=mechanism)) as source:
        assert await source.cluster_id()
    assert PASSWORD not in caplog.text and "SaslAuthenticate" not in caplog.text


@pytest.mark.parametrize(
    ("changes", "error", "expected"),
    [
        ({"sasl_password": "wrong"}, AuthenticationFailed, "rejected user 'ann' with SCRAM-SHA-256"),
        ({"ssl_truststore_location": ""}, InvalidConfig, "is not trusted"),
        ({"security_protocol": "PLAINTEXT"}, Disconnected, "may not accept security.protocol=PLAINTEXT"),
    ],
)
async def test_wrong_kafka_security_settings_are_named(secured, tmp_path, changes, error, expected):
    async with open_kafka_source(secured.address, properties(tmp_path, secured, **changes)) as source:
        with pytest.raises(error) as raised:
            await source.cluster_id()
    assert expected in raised.value.message + raised.value.hint
    assert "--source-config" in raised.value.hint


async def test_an_anonymous_kafka_source_is_told_to_authenticate(secured, tmp_path):
    async with open_kafka_source(secured.address, properties(tmp_path, secured, security_protocol="SSL")) as source:
        with pytest.raises(ClusterAuthorizationFailed, match="--source-config"):
            await cut_of(source)


async def test_a_kafka_listener_is_told_from_a_native_one(plain):
    assert await is_kafka(plain.kafka_bootstrap)
    assert not await is_kafka(plain.bootstrap.split(",")[0])
    assert not await is_kafka("no address")


@pytest.mark.parametrize("versions", ["newest", "oldest"])
async def test_the_kafka_source_reads_topics_batches_and_group_offsets(plain, monkeypatch, versions):
    for name, api in vars(cluster_module).items():
        if isinstance(api, cluster_module.Api) and versions == "oldest":
            monkeypatch.setattr(cluster_module, name, api._replace(version_max=api.version_min))
    async with connect(plain.bootstrap) as client, client.producer() as producer:
        await client.admin.create_topic(versions, partitions=2, replication_factor=3, config={"retention.ms": "-1"})
        for value in (b"a", b"b", b"c"):
            await producer.send(versions, value, partition=0)
        await client.admin.delete_records({(versions, 0): 2})
        await client.admin.groups.alter_offsets("billing", {(versions, 0): 2})
    async with open_kafka_source(plain.kafka_bootstrap, selects=versions.__eq__) as source:
        topics, offsets = await cut_of(source)
        (topic,) = topics.values()
        assert (topic.config, topic.replication_factor, topic.partitions) == (
            {"retention.ms": "-1"},
            3,
            ((2, 3), (0, 0)),
        )
        assert {group: (value.topic, value.offset) for group, value in offsets.items()} == {"billing": (versions, 2)}
        assert (await fetch_from(source, topic, 0))[1:4] == (b"", 2, 3)
        assert [record.value for record in decode_records((await fetch_from(source, topic, 2)).batches)] == [b"c"]


async def test_a_recreated_kafka_topic_is_not_read_under_its_old_id(plain):
    async with connect(plain.bootstrap) as client, open_kafka_source(plain.kafka_bootstrap) as source:
        await client.admin.create_topic("again", assignments=[[0]])
        old = (await cut_of(source))[0]["again"]
        partition = SourcePartition("again", old.topic_id, 0)
        leader_id = source.leader_id(partition)
        await client.admin.delete_topic("again")
        await client.admin.create_topic("again", assignments=[[0]])
        async with client.producer() as producer:
            await producer.send("again", b"new")
        (fetched,) = await source.fetch(leader_id, [Wanted(partition, 0)], wait_ms=0)
        assert fetched.error is not None and not fetched.batches
        assert (await cut_of(source))[0]["again"].topic_id != old.topic_id


async def test_kafka_is_frozen_only_when_nothing_moves(plain, monkeypatch):
    monkeypatch.setattr(source_module, "QUIET_MS", 0)
    async with (
        connect(plain.bootstrap) as client,
        client.producer(transactional_id="busy") as producer,
        open_kafka_source(plain.kafka_bootstrap) as source,
    ):
        await client.admin.create_topic("busy", partitions=1)
        topics = [(await cut_of(source))[0]["busy"]]

        async def freeze(meanwhile):
            monkeypatch.setattr(source._clock, "sleep_ms", lambda _: meanwhile())
            await source.freeze(topics, "standby", timeout_ms=0)

        async with producer.transaction() as transaction:
            with pytest.raises(StandbyRefused, match="busy-0 receives records"):
                await freeze(lambda: transaction.send("busy", b"x"))
            with pytest.raises(StandbyRefused, match=r"in use: busy-0 has an open transaction\n"):
                await freeze(lambda: asyncio.sleep(0))
        with pytest.raises(StandbyRefused, match="group 'late' commits in busy-0"):
            await freeze(lambda: client.admin.groups.alter_offsets("late", {("busy", 0): 1}))
        await source.freeze(topics, "standby", timeout_ms=30_000)


async def test_the_kafka_source_finds_the_new_leader(plain):
    plain.create_topic("moving", partitions=1)
    async with connect(plain.bootstrap) as client, client.producer() as producer:
        await producer.send("moving", b"a")
    async with open_kafka_source(plain.kafka_bootstrap) as source:
        topic = (await cut_of(source))[0]["moving"]
        await fetch_from(source, topic, 0)
        plain.kill_leader("moving")
        fetched = None
        while fetched is None:
            with suppress(Disconnected):
                fetched = await fetch_from(source, topic, 0)
        assert [record.value for record in decode_records(fetched.batches)] == [b"a"]
