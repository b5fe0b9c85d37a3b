"""What our own client meets at a cluster with users, and that a change of the rules reaches it."""

from __future__ import annotations

from typing import Any

import pytest
from judged_broker import JudgedBroker
from support.sim.secured_cluster import ROOT, allow, play

from logcluster.client.client import Client
from logcluster.model.errors import (
    ClusterAuthorizationFailed,
    GroupAuthorizationFailed,
    Overloaded,
    TopicAuthorizationFailed,
    TransactionalIdAuthorizationFailed,
    UnknownTopicOrPartition,
)
from logcluster.model.rights import AclOperation, QuotaKey, ResourceType
from logcluster_sim.world import World


def test_a_producer_is_told_at_once_that_it_may_not() -> None:
    async def script(world: World, client: Client, broker: JudgedBroker) -> None:
        broker.publish([ROOT, allow(AclOperation.WRITE, "orders")])
        async with client.producer() as producer:
            began_ms = world.now_ms
            await producer.send("orders-eu", b"value")
            with pytest.raises(TopicAuthorizationFailed):
                await producer.send("payments", b"value")
            assert world.now_ms - began_ms < 1_000

    play(script)


def test_a_stranger_is_told_that_it_has_to_say_who_it_is() -> None:
    async def script(world: World, client: Client, broker: JudgedBroker) -> None:
        broker.publish([ROOT])
        with pytest.raises(ClusterAuthorizationFailed, match="sent no credentials"):
            async with world.connect(world.driver) as stranger:
                await stranger.admin.topics()

    play(script)


def test_a_group_with_a_pattern_reads_what_it_may_and_more_when_it_may_more() -> None:
    async def script(world: World, client: Client, broker: JudgedBroker) -> None:
        broker.publish([ROOT, allow(AclOperation.READ, "orders"), allow(AclOperation.READ, "g", ResourceType.GROUP)])
        async with client.consumer(pattern=".*", group="g", start="earliest") as consumer:
            seen = {(await anext(aiter(consumer))).topic for _ in range(2)}
            assert seen == {"orders-eu", "orders-us"}
            broker.publish([allow(AclOperation.READ, "payments")])
            assert (await anext(aiter(consumer))).topic == "payments"
            await consumer.commit()

    play(script)


def test_a_consumer_whose_right_is_taken_gets_no_more() -> None:
    async def script(world: World, client: Client, broker: JudgedBroker) -> None:
        broker.publish([ROOT, allow(AclOperation.READ, "orders")])
        async with client.consumer("orders-eu", start="earliest") as consumer:
            await anext(aiter(consumer))
            broker.publish([allow(AclOperation.READ, "orders", is_removed=True)])
            with pytest.raises(TopicAuthorizationFailed):
                await anext(aiter(consumer))

    play(script)


def test_who_may_not_use_a_group_does_not_join_it() -> None:
    async def script(world: World, client: Client, broker: JudgedBroker) -> None:
        broker.publish([ROOT, allow(AclOperation.READ, "orders")])
        with pytest.raises(GroupAuthorizationFailed):
            async with client.consumer("orders-eu", group="g", start="earliest") as consumer:
                await anext(aiter(consumer))

    play(script)


def test_a_refused_topic_does_not_affect_the_other_topics_of_a_client() -> None:
    async def script(world: World, client: Client, broker: JudgedBroker) -> None:
        broker.publish([ROOT, allow(AclOperation.ALL, "orders"), allow(AclOperation.ALL, "g", ResourceType.GROUP)])
        async with client.producer() as producer:
            refused, allowed = producer.send_nowait("payments", b"1"), producer.send_nowait("orders-eu", b"1")
            await allowed
            with pytest.raises(TopicAuthorizationFailed):
                await refused
            for reader in (client.consumer("payments"), client.queue("payments", group="g")):
                with pytest.raises(TopicAuthorizationFailed):
                    await reader.__aenter__()
            await producer.send("orders-us", b"1")
            await client.admin.create_topic("orders-asia", partitions=1)
            assert await client.admin.list_offsets("orders-asia") == [0]

            broker.publish([allow(AclOperation.WRITE, "payments")])
            await producer.send("payments", b"1")
            broker.publish([allow(AclOperation.WRITE, "payments", is_removed=True)])
            await client.admin.create_topic("orders-africa", partitions=1)
            await producer.send("orders-africa", b"1")

    play(script)


@pytest.mark.parametrize("name", [None, 7, "half an emoji \ud83d"])
def test_an_impossible_topic_name_does_not_affect_the_other_topics_of_a_client(name: str) -> None:
    async def script(world: World, client: Client, broker: JudgedBroker) -> None:
        async with client.producer() as producer:
            with pytest.raises(UnknownTopicOrPartition):
                await producer.send(name, b"1")
            await producer.send("orders-eu", b"1")

    play(script)


@pytest.mark.parametrize("options", [{}, {"group": "g"}])
def test_a_consumer_reports_a_withdrawn_right_and_resumes_when_it_is_given_back(
    options: dict[str, Any], caplog: pytest.LogCaptureFixture
) -> None:
    async def script(world: World, client: Client, broker: JudgedBroker) -> None:
        rules = [allow(AclOperation.WRITE, "orders"), allow(AclOperation.WRITE, "payments")]
        rules += [allow(AclOperation.READ, "orders"), allow(AclOperation.READ, "payments")]
        broker.publish([ROOT, *rules, allow(AclOperation.READ, "g", ResourceType.GROUP)])
        consumer = client.consumer("orders-eu", "payments", start="earliest", **options)
        async with consumer, client.producer() as producer:
            await consumer.read(2)
            for _ in range(2):
                await consumer.read(1, timeout_ms=2_000)  # a group commits meanwhile
                caplog.clear()
                broker.publish([allow(AclOperation.READ, "payments", is_removed=True)])
                await producer.send("payments", b"late")
                with pytest.raises(TopicAuthorizationFailed):
                    await consumer.read(1, timeout_ms=5_000)
                await producer.send("orders-eu", b"other")
                assert [record.value for record in await consumer.read(2, timeout_ms=5_000)] == [b"other"]
                assert 1 <= caplog.text.count(": TopicAuthorizationFailed") <= 2
                broker.publish([allow(AclOperation.READ, "payments")])
                assert [record.value for record in await consumer.read(2, timeout_ms=5_000)] == [b"late"]
                assert options or "can read payments-0 again" in caplog.text

    play(script)


def test_a_consumer_that_may_not_look_up_its_position_does_not_start_from_zero() -> None:
    async def script(world: World, client: Client, broker: JudgedBroker) -> None:
        broker.publish([ROOT, allow(AclOperation.ALL, "payments")])
        async with client.consumer("payments", start="latest") as consumer, client.producer() as producer:
            broker.publish([allow(AclOperation.ALL, "payments", is_removed=True)])
            with pytest.raises(TopicAuthorizationFailed):
                await consumer.seek("latest")
            with pytest.raises(TopicAuthorizationFailed):
                await consumer.read(1, timeout_ms=5_000)
            broker.publish([allow(AclOperation.ALL, "payments")])
            assert await consumer.read(1, timeout_ms=3_000) == []
            await producer.send("payments", b"new")
            assert [record.value for record in await consumer.read(1, timeout_ms=3_000)] == [b"new"]

    play(script)


def test_an_idle_member_reports_a_topic_that_is_revoked_with_its_right() -> None:
    async def script(world: World, client: Client, broker: JudgedBroker) -> None:
        broker.publish([ROOT, allow(AclOperation.READ, "orders"), allow(AclOperation.READ, "g", ResourceType.GROUP)])
        async with client.consumer("orders-eu", group="g") as consumer:
            await consumer.read(2, timeout_ms=3_000)
            broker.publish([allow(AclOperation.READ, "orders", is_removed=True)])
            with pytest.raises(TopicAuthorizationFailed):
                await consumer.read(1, timeout_ms=20_000)

    play(script)


def test_a_member_rejoins_when_its_right_to_the_group_is_given_back(caplog: pytest.LogCaptureFixture) -> None:
    async def script(world: World, client: Client, broker: JudgedBroker) -> None:
        broker.publish([ROOT, allow(AclOperation.ALL, "orders"), allow(AclOperation.READ, "g", ResourceType.GROUP)])
        async with client.consumer("orders-eu", group="g") as consumer, client.producer() as producer:
            await consumer.read(1)
            await consumer.commit()
            broker.publish([allow(AclOperation.READ, "g", ResourceType.GROUP, is_removed=True)])
            for _ in range(2):
                with pytest.raises(GroupAuthorizationFailed):
                    await consumer.read(1, timeout_ms=10_000)
            await producer.send("orders-eu", b"late")
            await world.sleep_ms(2_000)
            broker.publish([allow(AclOperation.READ, "g", ResourceType.GROUP)])
            await world.sleep_ms(2_000)
            assert [record.value for record in await consumer.read(1, timeout_ms=10_000)] == [b"late"]
        assert "cannot join group g" in caplog.text

    play(script)


def test_a_full_limit_is_an_immediate_error(monkeypatch: pytest.MonkeyPatch) -> None:
    async def script(world: World, client: Client, broker: JudgedBroker) -> None:
        monkeypatch.setattr("logcluster.core.controller.rights.QUOTAS_MAX", 0)
        began_ms = world.now_ms
        with pytest.raises(Overloaded, match="limit of 0 quotas") as caught:
            await client.admin.set_quotas({QuotaKey(user=""): {"producer_byte_rate": 1_000_000}})
        assert caught.value.definite
        assert world.now_ms - began_ms < 1_000

    play(script)


def test_a_denial_names_the_permission_that_the_call_needs() -> None:
    async def script(world: World, client: Client, broker: JudgedBroker) -> None:
        broker.publish([ROOT, allow(AclOperation.READ, "orders")])
        with pytest.raises(GroupAuthorizationFailed, match="lacks the read permission on group 'g'") as caught:
            async with client.consumer("orders-eu", group="g") as consumer:
                await anext(aiter(consumer))
        assert "--operation read --group g`" in caught.value.hint
        with pytest.raises(TopicAuthorizationFailed, match="lacks the read permission on topic 'payments'"):
            async with client.consumer("payments"):
                pass
        with pytest.raises(TransactionalIdAuthorizationFailed, match="the write permission on transactional id 't'"):
            async with client.producer(transactional_id="t") as producer, producer.transaction():
                pass
        with pytest.raises(ClusterAuthorizationFailed, match="lacks the write permission on topic 'orders-eu'"):
            async with client.producer() as producer:
                await producer.send("orders-eu", b"value")
        broker.publish([allow(AclOperation.WRITE, "orders")])
        async with client.producer() as producer:
            with pytest.raises(TopicAuthorizationFailed, match="lacks the write permission on topic 'payments'"):
                await producer.send("payments", b"value")

    play(script)
