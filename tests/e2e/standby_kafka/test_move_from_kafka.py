"""`logcluster standby` follows Apache Kafka itself."""

from __future__ import annotations

import re
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from random import Random

import pytest
import trustme
from confluent_kafka import TopicPartition
from confluent_kafka.admin import AdminClient, ScramCredentialInfo, ScramMechanism, UserScramCredentialUpsertion
from cryptography.hazmat.primitives import serialization
from kafka_move_support import (
    NOT_TESTED,
    TIMEOUT_S,
    create_topic,
    following,
    producer,
    read,
    standby,
    wait_until,
    write,
)
from support.kafka.apache_kafka import ApacheKafka, apache_kafka

from chaos.foreign.conversation import ForeignClient
from logcluster.sync import connect
from logcluster.testing import Cluster, SyncCluster

pytestmark = [pytest.mark.long, pytest.mark.cluster, pytest.mark.timeout(1_800)]
PASSWORD = "correct-horse-battery"
PARTITIONS = [0, 1, 2]


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder, authority = tmp_path_factory.mktemp("certificates"), trustme.CA()
    authority.cert_pem.write_to_path(folder / "ca.pem")
    issued = authority.issue_cert("127.0.0.1")
    key = serialization.load_pem_private_key(issued.private_key_pem.bytes(), None).private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    (folder / "own.pem").write_bytes(key + issued.cert_chain_pems[0].bytes())
    return folder


@pytest.fixture(scope="module")
def kafka(tmp_path_factory: pytest.TempPathFactory, certificates: Path) -> Iterator[ApacheKafka]:
    modules, listener = "org.apache.kafka.common.security", "listener.name.sasl_ssl"
    settings = {
        "log.cleaner.backoff.ms": 200,
        "log.retention.hours": 1_000,
        "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-512",
        "ssl.keystore.location": certificates / "own.pem",
        "ssl.keystore.type": "PEM",
        "ssl.truststore.location": certificates / "ca.pem",
        "ssl.truststore.type": "PEM",
        f"{listener}.ssl.client.auth": "required",
        f"{listener}.plain.sasl.jaas.config": f'{modules}.plain.PlainLoginModule required user_ann="{PASSWORD}";',
        f"{listener}.scram-sha-512.sasl.jaas.config": f"{modules}.scram.ScramLoginModule required;",
    }
    directory = tmp_path_factory.mktemp("kafka")
    with apache_kafka(directory, if_skipped=NOT_TESTED, settings=settings, secure_protocol="SASL_SSL") as running:
        yield running


@pytest.fixture
def target(kafka: ApacheKafka) -> Iterator[SyncCluster]:
    with Cluster.sync(brokers=1) as running:
        yield running


def send_orders(bootstrap: str, name: str) -> None:
    """Append 30 records to each partition."""
    now_ms = int(time.time() * 1_000)
    records = [[index, None, None, f"{name}-{n}", [], now_ms] for index in PARTITIONS for n in range(30)]
    with ForeignClient("confluent", bootstrap) as client:
        offsets = client.ask("send", topic="orders", records=records, compression="lz4")
    assert all(isinstance(offset, int) for offset in offsets), offsets


def consume(kind: str, protocol: str, bootstrap: str, commit: dict[int, int]) -> dict[int, tuple[int, str]]:
    """Read beyond the offsets in `commit` as a group member, and commit them. Return each partition's first record."""
    first, last = {}, dict.fromkeys(PARTITIONS, -1)
    with ForeignClient(kind, bootstrap) as member:
        member.ask("join", group=f"{kind}-{protocol}", topic="orders", protocol=protocol, id="")

        def has_read_enough() -> bool:
            for partition, offset, _, value, *_ in member.ask("poll")["records"]:
                first.setdefault(partition, (offset, value))
                last[partition] = offset
            return all(last[partition] >= offset for partition, offset in commit.items())

        wait_until(has_read_enough)
        member.ask("commit", offsets=list(commit.items()))
        member.ask("leave")
    return first


def test_a_group_moves_from_kafka_and_on_to_a_standby_at_its_committed_offsets(kafka, target, tmp_path):
    groups = [("confluent", "classic"), ("confluent", "consumer"), ("java", "classic"), ("java", "consumer")]

    def consume_all(bootstrap: str, base: int) -> list[dict[int, tuple[int, str]]]:
        return [
            consume(*group, bootstrap, {index: base + 3 * number + index for index in PARTITIONS})
            for number, group in enumerate(groups)
        ]

    def expected(base: int, name: str) -> list[dict[int, tuple[int, str]]]:
        offsets = [{index: base + 3 * number + index for index in PARTITIONS} for number in range(len(groups))]
        return [{index: (offset, f"{name}-{offset % 30}") for index, offset in one.items()} for one in offsets]

    create_topic(kafka.bootstrap, "orders", num_partitions=len(PARTITIONS))
    source = ("--source", f"kafka://{kafka.bootstrap}", "--topics", "orders")
    standby(target.bootstrap, "follow", *source, "--once")
    with following(target.bootstrap, tmp_path / "first.log", *source):
        send_orders(kafka.bootstrap, "kafka")
        consume_all(kafka.bootstrap, 5)
        standby(target.bootstrap, "promote")
    send_orders(target.kafka_bootstrap, "logcluster")

    with Cluster.sync(brokers=3) as second:
        standby(second.bootstrap, "follow", "--source", target.bootstrap, "--once")
        with following(second.bootstrap, tmp_path / "second.log", "--source", target.bootstrap):
            assert consume_all(target.kafka_bootstrap, 40) == expected(5, "kafka")
            standby(second.bootstrap, "promote")
        target.kill(0)
        send_orders(second.kafka_bootstrap, "standby")
        assert consume_all(second.kafka_bootstrap, 70) == expected(40, "logcluster")


def test_kafka_logs_of_every_shape_are_copied_at_their_offsets(kafka, target):
    address = kafka.bootstrap
    compacted = {"cleanup.policy": "compact", "segment.ms": "100", "min.cleanable.dirty.ratio": "0.01"}
    configs = {
        "log-codecs": {"preallocate": "true"},
        "log-append-time": {"message.timestamp.type": "LogAppendTime"},
        "log-large": {"max.message.bytes": "20000000"},
        "log-trimmed": {},
        "log-emptied": {},
        "log-compacted": compacted | {"delete.retention.ms": "1"},
    }
    for name, config in configs.items():
        create_topic(address, name, config)
    for codec in ("none", "gzip", "snappy", "lz4", "zstd"):
        write(producer(address, compression_type=codec, enable_idempotence=True), "log-codecs", *[b"a" * 500] * 20)
    plain = producer(address, message_max_bytes=20_000_000, linger_ms=100)
    write(plain, "log-large", b"small", Random(1).randbytes(7_000_000), b"small")
    for name in ("log-append-time", "log-trimmed", "log-emptied"):
        write(plain, name, *[b"x"] * 10)
    admin = AdminClient({"bootstrap.servers": address})
    ends = [TopicPartition("log-trimmed", 0, 4), TopicPartition("log-emptied", 0, 10)]
    for deleted in admin.delete_records(ends).values():
        deleted.result(TIMEOUT_S)
    write_until_compacted(address, "log-compacted")

    standby(target.bootstrap, "follow", "--source", f"kafka://{address}", "--topics", "log-*", "--once")
    assert "preallocate=true" in standby(target.bootstrap, "status")
    for name in configs.keys() - {"log-compacted"}:
        assert read(target.kafka_bootstrap, name) == read(address, name), name
    original, copy = read(address, "log-compacted"), read(target.kafka_bootstrap, "log-compacted")
    assert [record for record in copy if record in original] == original
    assert b"aborted" not in [record[2] for record in copy]
    with connect(target.bootstrap) as client:
        assert [client.admin.list_offsets(name, "earliest") for name in ("log-trimmed", "log-emptied")] == [[4], [10]]
        assert client.admin.describe_config("log-codecs")["retention.ms"].value == str(1_000 * 3_600_000)

    write(plain, "log-large", bytes(9_000_000))
    refusal = standby(
        target.bootstrap, "follow", "--source", f"kafka://{address}", "--topics", "log-*", "--once", succeeds=False
    )
    assert "offset 3 of log-large-0" in refusal and "--exclude log-large" in refusal


def write_until_compacted(address: str, topic: str) -> None:
    """Leave gaps, and the remains of committed and aborted transactions."""
    writer = producer(address, transactional_id=topic)
    writer.init_transactions(TIMEOUT_S)
    plain = producer(address)
    write(plain, topic, b"stays", key=b"first")
    for value in (b"committed", b"aborted"):
        writer.begin_transaction()
        write(writer, topic, value, key=b"key")
        (writer.abort_transaction if value == b"aborted" else writer.commit_transaction)(TIMEOUT_S)
    compacted_reads = []

    def is_compacted() -> bool:
        write(plain, topic, b"newer", key=b"key")
        compacted_reads.append(read(address, topic, "read_uncommitted")[1][2] == b"newer")
        return sum(compacted_reads) > 5  # markers go in later passes

    wait_until(is_compacted)


def test_aborted_kafka_records_stay_hidden_across_a_restart_of_the_follower(kafka, target):
    create_topic(kafka.bootstrap, "payments")
    follow = ("follow", "--source", f"kafka://{kafka.bootstrap}", "--topics", "payments", "--once")
    writers = {name: producer(kafka.bootstrap, transactional_id=name) for name in ("aborted", "committed", "open")}
    for name, writer in writers.items():
        writer.init_transactions(TIMEOUT_S)
        writer.begin_transaction()
        write(writer, "payments", f"{name} 1".encode())
    standby(target.bootstrap, *follow)
    assert read(target.kafka_bootstrap, "payments") == []

    for name, writer in writers.items():
        write(writer, "payments", f"{name} 2".encode())
    writers["committed"].commit_transaction(TIMEOUT_S)
    writers["aborted"].abort_transaction(TIMEOUT_S)
    writers["aborted"].begin_transaction()
    write(writers["aborted"], "payments", b"retried")
    writers["aborted"].commit_transaction(TIMEOUT_S)
    writers["committed"].begin_transaction()
    writers["aborted"].begin_transaction()
    write(writers["aborted"], "payments", b"open 3")  # only after the marker before it
    standby(target.bootstrap, *follow)
    everything = read(kafka.bootstrap, "payments", "read_uncommitted")
    assert read(target.kafka_bootstrap, "payments", "read_uncommitted") == everything
    assert "payments-0 has an open transaction" in standby(target.bootstrap, "promote", "--timeout=2s", succeeds=False)

    standby(target.bootstrap, "promote", "--force")
    shown = [record for record in everything if record[2] in (b"committed 1", b"committed 2", b"retried")]
    assert read(target.kafka_bootstrap, "payments") == shown


def test_kafka_transactions_that_raise_the_epoch_are_copied_with_their_offsets(kafka, target):
    """The Java client uses the protocol of KIP-890, and librdkafka the older one."""
    create_topic(kafka.bootstrap, "ledger")
    with ForeignClient("java", kafka.bootstrap) as member:
        member.ask("join", group="ledger", topic="ledger", protocol="classic", id="ledger")
        wait_until(lambda: member.ask("poll")["assigned"])
        for number, commits in enumerate((True, False, True, False)):
            records = [[0, None, None, str(number), [], int(time.time() * 1_000)]]
            member.ask("transact", topic="ledger", records=records, offsets=[[0, number]], commit=commits)
        member.ask("leave")
    standby(target.bootstrap, "follow", "--source", f"kafka://{kafka.bootstrap}", "--topics", "ledger", "--once")
    standby(target.bootstrap, "promote")
    assert [record[2] for record in read(target.kafka_bootstrap, "ledger")] == [b"0", b"2"]
    with connect(target.bootstrap) as client:
        assert [committed.offset for committed in client.admin.groups.offsets("ledger").values()] == [2]


def test_a_recreated_kafka_topic_is_copied_again(kafka, target):
    follow = ("follow", "--source", f"kafka://{kafka.bootstrap}", "--topics", "again,stays", "--once")
    create_topic(kafka.bootstrap, "stays")
    admin = AdminClient({"bootstrap.servers": kafka.bootstrap})
    for values in ([b"old"], [b"new", b"longer"]):
        create_topic(kafka.bootstrap, "again")
        write(producer(kafka.bootstrap), "again", *values)
        standby(target.bootstrap, *follow)
        assert [record[2] for record in read(target.kafka_bootstrap, "again")] == values
        admin.delete_topics(["again"])["again"].result(TIMEOUT_S)


def test_a_kafka_address_without_its_scheme_gets_a_hint(kafka, target):
    output = standby(target.bootstrap, "follow", "--source", kafka.bootstrap, "--once", succeeds=False)
    assert f"--source kafka://{kafka.bootstrap}" in output


def test_kafka_is_followed_with_tls_and_sasl_from_a_properties_file(kafka, target, certificates, tmp_path):
    create_topic(kafka.bootstrap, "secured")
    admin = AdminClient({"bootstrap.servers": kafka.bootstrap})
    credential = ScramCredentialInfo(ScramMechanism.SCRAM_SHA_512, 4_096)
    admin.alter_user_scram_credentials([UserScramCredentialUpsertion("ann", credential, PASSWORD.encode())])[
        "ann"
    ].result(TIMEOUT_S)
    file, store = tmp_path / "client.properties", tmp_path / "trust.jks"
    keytool = ["keytool", "-importcert", "-noprompt", "-storetype", "JKS", "-storepass", "changeit"]
    subprocess.run([*keytool, "-keystore", store, "-file", certificates / "ca.pem"], check=True, capture_output=True)
    source = ("--source", f"kafka://{kafka.secure_bootstrap}", "--topics", "secured", "--once")

    def follow(mechanism: str, password: str, trusted: Path, *, succeeds: bool) -> str:
        file.write_text(
            f"security.protocol=SASL_SSL\nsasl.mechanism={mechanism}\nssl.truststore.location={trusted}\n"
            f"ssl.keystore.location={certificates / 'own.pem'}\n"
            f'sasl.jaas.config=LoginModule required username="ann" password="{password}";\n'
        )
        return standby(target.bootstrap, "follow", *source, "--source-config", str(file), succeeds=succeeds)

    assert "--source-config" in standby(target.bootstrap, "follow", *source, succeeds=False)
    (command,) = re.findall(r"`(keytool .*?)`", follow("PLAIN", PASSWORD, store, succeeds=False))
    subprocess.run(["sh", "-c", command], input=b"changeit\n", cwd=tmp_path, check=True, capture_output=True)
    trusted = tmp_path / "ca.pem"
    assert "rejected user 'ann'" in follow("PLAIN", "wrong", trusted, succeeds=False)
    assert "does not offer SCRAM-SHA-256" in follow("SCRAM-SHA-256", PASSWORD, trusted, succeeds=False)
    for mechanism in ("PLAIN", "SCRAM-SHA-512"):
        write(producer(kafka.bootstrap), "secured", mechanism.encode())
        assert PASSWORD not in follow(mechanism, PASSWORD, trusted, succeeds=True)
        assert read(target.kafka_bootstrap, "secured") == read(kafka.bootstrap, "secured")
    standby(target.bootstrap, "promote")
    stored = [path.read_bytes() for path in target.node(0).data_directory.rglob("*") if path.is_file()]
    assert any(str(file).encode() in content for content in stored)
    assert not any(PASSWORD.encode() in content for content in stored)


def test_the_follower_survives_a_kafka_election_and_detects_an_unclean_one(tmp_path):
    settings = {"broker.session.timeout.ms": 4_000, "broker.heartbeat.interval.ms": 500}
    with ExitStack() as stack:
        kafka = stack.enter_context(apache_kafka(tmp_path, if_skipped=NOT_TESTED, brokers=3, settings=settings))
        target = stack.enter_context(Cluster.sync(brokers=1))
        address, source = kafka.bootstrap, ("--source", f"kafka://{kafka.bootstrap}")
        create_topic(address, "events", {"unclean.leader.election.enable": "true"}, replica_assignment=[[1, 2]])
        follower = stack.enter_context(following(target.bootstrap, tmp_path / "follower.log", *source))

        def write_and_await(value: bytes, count: int) -> None:
            write(producer(address, enable_idempotence=True), "events", value)
            wait_until(lambda: len(read(target.kafka_bootstrap, "events")) == count)

        write_and_await(b"on both", 1)
        kafka.kill(1)
        write_and_await(b"lost", 2)
        kafka.kill(2)
        kafka.start(1)
        write(producer(address), "events", b"replaces it", b"and goes on")
        wait_until(lambda: "diverged" in standby(target.bootstrap, "status", "--json", succeeds=None))
        follower.kill()
        assert "--recopy" in standby(target.bootstrap, "follow", *source, "--once", succeeds=False)
        standby(target.bootstrap, "follow", *source, "--once", "--recopy", "events")
        values = [record[2] for record in read(target.kafka_bootstrap, "events")]
        assert values == [b"on both", b"replaces it", b"and goes on"]
