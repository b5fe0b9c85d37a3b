"""Kafka's clients at a cluster with users: they do what their rights say, and are told what they lack."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from aiokafka.admin import AIOKafkaAdminClient
from aiokafka.errors import KafkaConnectionError
from confluent_kafka import KafkaError, Producer
from kafka import KafkaAdminClient
from kafka.errors import KafkaTimeoutError
from kafka_support import Member, clients, create, new_name, next_offsets, some_records, until, values

from chaos.foreign.clients import IN_PYTHON, Unavailable
from chaos.foreign.conversation import ForeignClient, ForeignError
from logcluster.model.rights import Acl, AclOperation, PatternType, Permission, ResourceType
from logcluster.sync import connect
from logcluster.testing import Cluster, SyncCluster

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]
ROOT, SHOP = ("root", "root's password"), ("shop", "shop's password")
PREFIX = "shop."
LATER = [pytest.param(*each.values, marks=[pytest.mark.long]) for each in clients("confluent")]
"""Clients that only the full run tries; one is enough to show that users come in."""
POLLS_MAX = 40
"""Of half a second each."""
QUICKLY_S = 50
"""Less than it takes these clients to give up on a broker that does not answer: 60 s."""


@pytest.fixture(scope="module")
def guarded() -> Iterator[SyncCluster]:
    """One broker; `shop` may do everything with topics, groups and transactional ids whose names begin with `shop.`."""
    with Cluster.sync(brokers=1, ready_timeout_ms=120_000) as running:
        with connect(running.bootstrap) as client:
            client.admin.create_user(*ROOT)
        with connect(running.bootstrap, user=ROOT[0], password=ROOT[1]) as client:
            client.admin.create_user(*SHOP)
            kinds = ResourceType.TOPIC, ResourceType.GROUP, ResourceType.TRANSACTIONAL_ID
            client.admin.create_acls([rule(kind) for kind in kinds])
        yield running


def rule(kind: ResourceType) -> Acl:
    return Acl(
        principal=f"User:{SHOP[0]}",
        host="*",
        permission=Permission.ALLOW,
        operation=AclOperation.ALL,
        resource_type=kind,
        pattern_type=PatternType.PREFIXED,
        resource_name=PREFIX,
    )


def start(kind: str, cluster: SyncCluster, user: tuple[str, str] | None) -> ForeignClient:
    try:
        return ForeignClient(kind, cluster.kafka_bootstrap, user=user)
    except Unavailable as error:
        pytest.skip(f"THE CLIENT {kind} IS NOT TESTED: {error}")


@pytest.mark.parametrize("kind", ["confluent", *LATER])
def test_a_user_does_everything_that_its_rights_say(guarded: SyncCluster, kind: str) -> None:
    group = new_name(f"{PREFIX}group")
    with start(kind, guarded, SHOP) as client:
        source, target = create(client, f"{PREFIX}source", 2), create(client, f"{PREFIX}target", 2)
        client.ask("send", topic=source, records=some_records(20))
        member = Member(client, group, source, id=new_name(f"{PREFIX}transactional"))
        taken = member.read(20)
        assert values(taken) == values(some_records(20))
        client.ask("transact", topic=target, records=taken, offsets=next_offsets(taken), commit=True)
        member.leave()
        found = client.ask("read", topic=target, partitions=[0, 1], count=20, isolation="read_committed")
        assert values(found) == values(taken)
        committed = until(
            lambda: client.ask("committed", group=group, topic=source, partitions=[0, 1]),
            lambda offsets: None not in offsets,
        )
        assert committed == [10, 10]

        client.ask("grow", topic=source, partitions=3)
        client.ask("configure", topic=source, name="retention.ms", value="123456")
        until(lambda: client.ask("configured", topic=source, name="retention.ms"), lambda value: value == "123456")
        client.ask("truncate", topic=source, partition=0, offset=3)
        assert group in client.ask("groups")
        if kind != "aiokafka":  # It cannot delete groups.
            client.ask("forget", group=group)
        client.ask("delete", topic=target)


@pytest.mark.long
@pytest.mark.parametrize("kind", clients())
def test_who_does_not_say_who_it_is_gets_nothing_and_is_told_quickly(guarded: SyncCluster, kind: str) -> None:
    started_s = time.monotonic()
    with start(kind, guarded, None) as client, pytest.raises(ForeignError, match=r"(?i)authoriz"):
        client.ask("create", topic=f"{PREFIX}new", partitions=1)
    assert time.monotonic() - started_s < QUICKLY_S


def with_confluent(bootstrap: str, _logged: pytest.LogCaptureFixture) -> str:
    """It tells of such errors beside the calls, which wait for better times."""
    told: list[KafkaError] = []
    settings = {"security.protocol": "sasl_plaintext", "sasl.mechanism": "SCRAM-SHA-256", "log_level": 0}
    settings |= {"bootstrap.servers": bootstrap, "sasl.username": SHOP[0], "sasl.password": "a guess"}
    producer = Producer(settings | {"error_cb": told.append})
    until(lambda: producer.poll(0.1), lambda _: any(error.code() == KafkaError._AUTHENTICATION for error in told))
    return str(next(error for error in told if error.code() == KafkaError._AUTHENTICATION))


SASL: dict[str, Any] = {"security_protocol": "SASL_PLAINTEXT", "sasl_mechanism": "SCRAM-SHA-256"}
SASL |= {"sasl_plain_username": SHOP[0], "sasl_plain_password": "a guess"}


def with_aiokafka(bootstrap: str, logged: pytest.LogCaptureFixture) -> str:
    """It gives up at once, and logs why."""

    async def begin() -> None:
        client = AIOKafkaAdminClient(bootstrap_servers=bootstrap, **SASL)
        try:
            with pytest.raises(KafkaConnectionError):
                await client.start()
        finally:
            await client.close()

    asyncio.run(begin())
    return logged.text


def with_kafka_python(bootstrap: str, logged: pytest.LogCaptureFixture) -> str:
    """It logs why, and tries again for as long as it is told to."""
    with pytest.raises(KafkaTimeoutError):
        KafkaAdminClient(bootstrap_servers=bootstrap, bootstrap_timeout_ms=2_000, **SASL)
    return logged.text


@pytest.mark.long
@pytest.mark.parametrize("attempt", [with_confluent, with_aiokafka, with_kafka_python])
def test_a_wrong_password_is_told_quickly(
    guarded: SyncCluster, attempt: Callable[..., str], caplog: pytest.LogCaptureFixture
) -> None:
    started_s = time.monotonic()
    assert "invalid user name or password" in attempt(guarded.kafka_bootstrap, caplog)
    assert time.monotonic() - started_s < QUICKLY_S


@pytest.mark.parametrize("kind", clients(*IN_PYTHON))
def test_a_wrong_password_is_told_by_the_call(guarded: SyncCluster, kind: str) -> None:
    with start(kind, guarded, (SHOP[0], "a guess")) as client, pytest.raises(ForeignError, match=r"(?i)password|sasl"):
        client.ask("create", timeout_s=QUICKLY_S, topic=f"{PREFIX}new", partitions=1)


@pytest.mark.long
@pytest.mark.parametrize("kind", clients())
def test_a_user_is_told_what_it_may_not_do(guarded: SyncCluster, kind: str) -> None:
    with start(kind, guarded, SHOP) as client:
        with pytest.raises(ForeignError, match=r"(?i)authoriz"):
            client.ask("create", topic="others", partitions=1)
        topic = create(client, f"{PREFIX}topic", 1)
        with pytest.raises(ForeignError, match=r"(?i)authoriz|find group coordinator"):  # so kafkajs says it
            member = Member(client, "others", topic)
            for _ in range(POLLS_MAX):
                member.poll()
