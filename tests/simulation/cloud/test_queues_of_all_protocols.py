"""AMQP and SQS queues under their own names: listing, states, and the redrive and purge of their dead letters."""

import asyncio
from unittest import mock

import pytest
from support.sim.cloud_queues import CloudCluster

from logcluster.apps.overview import backlog_checks
from logcluster.broker.queues.partition_driver import RECEIVER_MS
from logcluster.broker.relay.ports import BODY_SIZE_BYTES_MAX
from logcluster.client.admin.queues import QueueAdmin
from logcluster.client.redrive.settlement import IN_FLIGHT
from logcluster.model import errors
from logcluster.model.cloud.messages import MessageAttribute
from logcluster.model.cloud.queues import Redrive
from logcluster.model.routing.entries import Binding, Exchange, NamedQueue, resource_name

AUDIT = "audit log/EU"
AUDIT_GROUP = resource_name("/", AUDIT)
TO_DEAD = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}


def scenario(script, brokers=1):
    def test():
        async def main(cluster):
            async with cluster.world.connect(cluster.world.driver) as client:
                await script(cluster, client)

        CloudCluster(brokers=brokers).run(main)

    return test


async def declare(client, **queues):
    for name, arguments in queues.items():
        await client.admin.routing.declare_queue(NamedQueue(name=name, arguments=arguments))


async def reject(client, name, bodies):
    for body in bodies:
        await client.admin.routing.publish("", name, body)
    assert len(await client.admin.routing.get(name, count=len(bodies), outcome="reject")) == len(bodies)
    await asyncio.sleep(1)


async def bodies(client, name):
    return [message.body for message in await client.admin.routing.get(name, count=1_000)]


async def facts_of(client, name):
    (found,) = await client.admin.queues.find(name)
    return await client.admin.queues.describe(found)


async def listed(client):
    return {one.title: one.undecided_count for one in await client.dead_letters.groups()}


async def fail_in_sqs(cluster, name, numbers, holder="dead", **options):
    await cluster.create(holder)
    await cluster.create(name, redrive=Redrive(holder, 1), is_content_deduplicated=name.endswith(".fifo"))
    await cluster.send(name, numbers, **options)
    await cluster.fail(name)


@scenario
async def test_the_directory_has_the_queues_of_all_protocols_under_their_names(cluster, client):
    await cluster.create("orders")
    await declare(client, **{AUDIT: {}, "orders": {}})
    await cluster.declare("replies", owner_id=0)
    await client.admin.create_topic("sqs.plain", partitions=1)
    await client.leases("sqs.plain", group="mailers").receive()
    directory = await client.admin.queues.directory()
    assert {(name.name, name.protocol, name.is_exclusive) for name in directory.names.values()} == {
        ("orders", "sqs", False),
        ("orders", "amqp", False),
        (AUDIT, "amqp", False),
        ("replies", "amqp", True),
        ("mailers", "native", False),
    }
    assert [(await client.admin.queues.describe(name)).state for name in directory.names.values()] == ["idle"] * 5
    assert [name.group for name in await client.admin.queues.find("orders")] == ["amqp.orders", "sqs.orders"]
    assert [name.name for name in await client.admin.queues.find(AUDIT_GROUP)] == [AUDIT]
    assert await client.admin.queues.find("plain") == await client.admin.queues.find("mailers") == []
    for name in await client.admin.queues.find("orders"):
        await client.admin.queues.remove(name)
        with pytest.raises(errors.QueueNotFound):
            await client.admin.queues.describe(name)


@scenario
async def test_an_sqs_queue_works_only_while_receivers_ask_for_messages(cluster, client):
    await cluster.create("q")
    await cluster.send("q", [1], delay_s=900)
    facts = await facts_of(client, "q")
    assert facts.state == "no-workers"
    assert "q (1 record)" in backlog_checks.queues([facts], 0)[1].found
    assert await cluster.receive("q") == []
    assert (await facts_of(client, "q")).state == "working"
    await cluster.world.sleep_ms(RECEIVER_MS + 1_000)
    assert (await facts_of(client, "q")).state == "no-workers"


@scenario
async def test_each_amqp_consumer_is_counted(cluster, client):
    queue = await cluster.declare("q")
    await cluster.store(0, queue, [b"1"])
    assert (await facts_of(client, "q")).state == "no-workers"
    for _ in range(3):
        await cluster.consume(0, queue)
    facts = await facts_of(client, "q")
    assert (facts.state, facts.consumer_count) == ("working", 3)


@scenario
async def test_amqp_dead_letters_return_to_their_own_queue_as_they_were_published(cluster, client):
    routing = client.admin.routing
    await declare(client, dead={}, other=TO_DEAD, **{AUDIT: TO_DEAD})
    await routing.declare_exchange(Exchange(name="events", type="topic"))
    for name in (AUDIT, "other"):
        await routing.bind(Binding(source="events", destination=name, routing_key="#"))
    properties = {"correlation_id": "c-1", "headers": {"attempt": 7}}
    await routing.publish("events", "eu.login", b"event", properties=properties)
    await routing.publish("", "dead", b"not a dead letter")
    for name in (AUDIT, "other"):
        await routing.get(name, outcome="reject")
    await asyncio.sleep(1)
    assert await listed(client) == {AUDIT: 1, "other": 1}
    for count in (1, 2):
        (letter,) = [letter async for letter in client.dead_letters.read(AUDIT_GROUP, where={"key": "eu.login"})]
        assert (letter.history.reason, letter.redrive_count) == ("rejected", count - 1)
        assert (await client.dead_letters.redrive(AUDIT_GROUP)).count == 1
        assert await listed(client) == {"other": 1}
        (message,) = await routing.get(AUDIT, count=9, outcome="reject")
        assert (message.exchange, message.routing_key, message.body) == ("events", "eu.login", b"event")
        assert message.properties == {"correlation_id": "c-1", "headers": {"attempt": 7, "dlq.redrive-count": count}}
        await asyncio.sleep(1)
    assert await bodies(client, "other") == []
    assert (await client.dead_letters.purge("amqp.dead", topic="amqp.dead")).count == 2
    assert await bodies(client, "dead") == [b"not a dead letter"]


@scenario
async def test_messages_that_a_delay_queue_has_passed_on_are_not_purged_as_dead_letters(cluster, client):
    await declare(client, dead={}, wait={"x-message-ttl": 10, **TO_DEAD})
    await client.admin.routing.publish("", "wait", b"due")
    await asyncio.sleep(2)
    assert await listed(client) == {"wait": 1}
    for settle in (client.dead_letters.purge, client.dead_letters.redrive):
        for group in ("amqp.wait", "amqp.dead"):
            receipt = await settle(group)
            assert (receipt.count, list(receipt.left.values())) == (0, [1])
    assert (await client.dead_letters.purge("amqp.wait", where={"reason": "expired"}, dry_run=True)).count == 1
    await cluster.consume(0, cluster.catalog(0).view.queue("/", "dead"), credit=0)
    assert (await listed(client), [letter async for letter in client.dead_letters.read("amqp.wait")]) == ({}, [])
    assert await bodies(client, "dead") == [b"due"]


@scenario
async def test_the_messages_of_a_queue_with_consumers_are_not_settled_as_dead_letters(cluster, client):
    await declare(client, dead={}, jobs=TO_DEAD)
    await reject(client, "jobs", [b"refund"])
    await cluster.consume(0, cluster.catalog(0).view.queue("/", "dead"), credit=0)
    for settle in (client.dead_letters.purge, client.dead_letters.redrive):
        for group in ("amqp.jobs", "amqp.dead"):
            receipt = await settle(group)
            assert receipt.count == 0 and "has consumers" in next(iter(receipt.left))
    assert (await bodies(client, "jobs"), await bodies(client, "dead")) == ([], [b"refund"])


@scenario
async def test_a_retry_that_waits_for_its_own_expiration_is_no_dead_letter(cluster, client):
    await declare(client, dead={}, jobs=TO_DEAD)
    death = {"queue": "jobs", "reason": "rejected", "exchange": "", "routing-keys": ["jobs"], "count": 1}
    for body, expiration in ((b"retry", {"expiration": "600000"}), (b"dead", {})):
        await client.admin.routing.publish("", "dead", body, properties={"headers": {"x-death": [death]}, **expiration})
    assert (await client.dead_letters.purge("amqp.jobs", topic="amqp.dead")).count == 1
    assert await bodies(client, "dead") == [b"retry"]


@scenario
async def test_a_purge_keeps_the_records_that_other_groups_have_yet_to_process(cluster, client):
    await client.admin.create_topic("jobs", partitions=1)
    await client.admin.create_topic("slow", partitions=1)
    await client.admin.alter_group_config("fast", {"queue.dead.letter.topic": "slow"})
    fast, slow = client.leases("jobs", group="fast"), client.leases("slow", group="slow")
    await fast.receive()
    await slow.receive()
    async with client.producer() as producer:
        for value in (b"1", b"2", b"3"):
            await producer.send("jobs", value)
    await client.admin.queues.decide("fast", "jobs", 0, 0, 1, 2, decision="dead-letter")
    await asyncio.sleep(2)
    await client.admin.queues.decide("slow", "slow", 0, 0, decision="drop")
    with mock.patch.object(client.admin, "check_acl", mock.AsyncMock(return_value=mock.Mock(is_allowed=False))):
        assert (await client.dead_letters.purge("fast")).count == 3
    assert await client.admin.list_offsets("slow", "earliest") == [0], "a reader may be hidden from the caller"
    await client.dead_letters.purge("fast")
    assert await client.admin.list_offsets("slow", "earliest") == [1]

    await client.admin.queues.purge("slow")
    await client.admin.groups.reset("audit", to=2, topics=["slow"])
    await client.dead_letters.purge("fast")
    assert await client.admin.list_offsets("slow", "earliest") == [2]


@scenario
async def test_the_copies_that_a_retry_sends_to_another_service_are_no_dead_letters(cluster, client):
    to_wait = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "wait"}
    await declare(client, audit={}, wait={"x-message-ttl": 10, "x-dead-letter-exchange": "amq.fanout"}, jobs=to_wait)
    for name in ("jobs", "audit"):
        await client.admin.routing.bind(Binding(source="amq.fanout", destination=name))
    await reject(client, "jobs", [b"1"])
    await asyncio.sleep(2)
    with pytest.raises(errors.InvalidRequest):
        await client.dead_letters.purge("amqp.jobs")
    assert (await client.dead_letters.purge("amqp.audit")).count == 0
    assert await bodies(client, "audit") == [b"1"]


@scenario
async def test_a_dead_letter_queue_that_a_policy_for_all_queues_matches_is_still_one(cluster, client):
    await declare(client, dead=TO_DEAD, jobs=TO_DEAD, timed={"x-message-ttl": 3_600_000, **TO_DEAD})
    await reject(client, "jobs", [b"1"])
    await reject(client, "timed", [b"2"])
    assert await listed(client) == {"jobs": 1, "timed": 1}


@scenario
async def test_a_dead_letter_queue_with_its_own_dead_letters_is_not_purged_by_guessing(cluster, client):
    await fail_in_sqs(cluster, "mid", [1])
    await cluster.create("front", redrive=Redrive("mid", 1))
    with pytest.raises(errors.InvalidRequest, match="also has dead letters"):
        await client.dead_letters.purge("sqs.mid")
    assert (await client.dead_letters.purge("sqs.mid", topic="sqs.dead")).count == 1


@scenario
async def test_a_message_that_was_sent_to_a_dead_letter_queue_directly_is_not_purged_with_them(cluster, client):
    await fail_in_sqs(cluster, "q", [1])
    await cluster.send("dead", [2])
    assert (await client.dead_letters.purge("sqs.dead")).count == 1
    assert await cluster.drain("dead") == [2]


@scenario
async def test_a_copy_that_would_lose_its_routing_key_is_not_written(cluster, client):
    await declare(client, dead={}, jobs=TO_DEAD)
    await client.admin.routing.bind(Binding(source="amq.direct", destination="jobs", routing_key="k"))
    await client.admin.routing.publish("amq.direct", "k", b"routed")
    await client.admin.routing.get("jobs", outcome="reject")
    await reject(client, "jobs", [b"direct"])

    async def check_acl(_operation, _kind, name):
        return mock.Mock(is_allowed=name != "amqp.amq.direct")

    client.admin.check_acl = check_acl
    await client.dead_letters.redrive("amqp.jobs")
    assert (await bodies(client, "jobs"), await bodies(client, "dead")) == ([b"direct"], [b"routed"])


@scenario
async def test_a_redrive_pushes_no_message_out_of_a_queue_with_a_length_limit(cluster, client):
    await declare(client, dead={}, jobs=TO_DEAD, small={"x-max-length": 2})
    await reject(client, "jobs", [b"1", b"2", b"3"])
    await client.admin.routing.publish("", "small", b"live")
    assert (await client.dead_letters.redrive("amqp.jobs", to="amqp.small")).count == 1
    assert (await bodies(client, "small"), await bodies(client, "dead")) == ([b"live", b"1"], [b"2", b"3"])


@scenario
async def test_a_redrive_pushes_no_message_out_of_a_queue_with_a_limit_in_bytes(cluster, client):
    await declare(client, dead={}, jobs=TO_DEAD, small={"x-max-length-bytes": 10})
    await reject(client, "jobs", [b"1111", b"2222", b"3333"])
    for count in (2, 0):
        assert (await client.dead_letters.redrive("amqp.jobs", to="amqp.small")).count == count
    assert (await bodies(client, "small"), await bodies(client, "dead")) == ([b"1111", b"2222"], [b"3333"])


@scenario
async def test_a_redrive_leaves_room_for_the_messages_that_consumers_hold(cluster, client):
    await declare(client, dead={}, jobs=TO_DEAD, small={"x-max-length": 1})
    await reject(client, "jobs", [b"1"])
    await client.admin.routing.publish("", "small", b"live")
    await cluster.consume(0, cluster.catalog(0).view.queue("/", "small"), credit=1)
    await asyncio.sleep(1)
    assert (await facts_of(client, "small")).in_flight_count == 1
    assert (await client.dead_letters.redrive("amqp.jobs", to="amqp.small")).count == 0


@scenario
async def test_a_redrive_to_one_group_respects_the_length_limit_of_that_group(cluster, client):
    await client.admin.create_topic("jobs", partitions=1, config={"queue.group": "limited", "queue.length.max": 1})
    async with client.producer() as producer:
        await producer.send("jobs", b"dead")
        for group in ("limited", "other"):
            await client.leases("jobs", group=group).receive()
            await asyncio.sleep(60)
            await client.admin.queues.decide(group, "jobs", 0, 0, decision="dead-letter")
        await asyncio.sleep(2)
        await producer.send("jobs", b"live")
    assert (await client.dead_letters.redrive("limited", only_group=True)).count == 0
    assert (await client.dead_letters.redrive("other", only_group=True)).count == 1


@scenario
async def test_a_redrive_does_not_assume_that_a_queue_with_hidden_settings_has_no_limit(cluster, client):
    await declare(client, dead={}, jobs=TO_DEAD)
    await reject(client, "jobs", [b"1"])
    client.admin.describe_config = mock.AsyncMock(side_effect=errors.TopicAuthorizationFailed("denied"))
    receipt = await client.dead_letters.redrive("amqp.jobs")
    assert receipt.count == 0 and "describe-configs" in next(iter(receipt.left))


@scenario
async def test_the_largest_message_is_counted_and_redriven(cluster, client):
    await declare(client, dead={}, jobs=TO_DEAD)
    await reject(client, "jobs", [body := bytes(BODY_SIZE_BYTES_MAX)])
    await asyncio.sleep(5)
    assert await listed(client) == {"jobs": 1}
    assert (await client.dead_letters.redrive("amqp.jobs")).count == 1
    assert await bodies(client, "jobs") == [body]


@scenario
async def test_a_queue_without_a_dead_letter_queue_says_so_and_keeps_its_messages(cluster, client):
    await cluster.create("plain")
    await cluster.send("plain", [1])
    loop = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "jobs"}
    await declare(
        client, plain={}, retry=loop | {"x-message-ttl": 1_000}, jobs=loop | {"x-dead-letter-routing-key": "retry"}
    )
    for group in ("sqs.plain", "amqp.plain", "amqp.jobs"):
        for settle in (client.dead_letters.redrive, client.dead_letters.purge):
            with pytest.raises(errors.InvalidRequest, match="neither has a dead-letter queue nor is one"):
                await settle(group)
        assert [letter async for letter in client.dead_letters.read(group)] == []
    assert await cluster.drain("plain") == [1]


@scenario
async def test_copies_in_several_dead_letter_queues_are_not_all_redriven(cluster, client):
    await declare(client, a={}, b={}, jobs={"x-dead-letter-exchange": "amq.fanout"})
    for name in "ab":
        await client.admin.routing.bind(Binding(source="amq.fanout", destination=name))
    await reject(client, "jobs", [b"1"])
    with pytest.raises(errors.InvalidRequest, match="several queues"):
        await client.dead_letters.redrive("amqp.jobs")
    assert (await client.dead_letters.redrive("amqp.jobs", topic="amqp.b")).count == 1
    assert [await bodies(client, name) for name in ("jobs", "a", "b")] == [[b"1"], [b"1"], []]


@scenario
async def test_a_made_up_history_does_not_reach_a_queue_that_has_other_dead_letters(cluster, client):
    await declare(client, dead={}, jobs=TO_DEAD, payments={})
    death = {"queue": "payments", "reason": "rejected", "exchange": "", "routing-keys": ["payments"]}
    await client.admin.routing.publish("", "dead", b"pay me", properties={"headers": {"x-death": [death]}})
    for broken in ("text", [1], [{"queue": 1}], [{**death, "routing-keys": []}]):
        await client.admin.routing.publish("", "dead", b"broken", properties={"headers": {"x-death": broken}})
    receipt = await client.dead_letters.redrive("amqp.dead")
    assert (receipt.count, list(receipt.left.values())) == (0, [1])
    assert await bodies(client, "payments") == []


@scenario
async def test_a_full_queue_leaves_its_dead_letters_where_they_are(cluster, client):
    await declare(client, dead={}, jobs={"x-max-length-bytes": 2, "x-overflow": "reject-publish", **TO_DEAD})
    await reject(client, "jobs", [b"1", b"2"])
    for body in (b"3", b"4"):
        await client.admin.routing.publish("", "jobs", body)
    with pytest.raises(errors.QueueFull):
        await client.dead_letters.redrive("amqp.jobs")
    assert await bodies(client, "dead") == [b"1", b"2"]


@scenario
async def test_sqs_dead_letters_are_redriven_by_source_or_all_at_once(cluster, client):
    attributes = [MessageAttribute("n", "Number", b"7")]
    await fail_in_sqs(cluster, "a", [1, 2], attributes=attributes)
    await fail_in_sqs(cluster, "b", [3])
    await fail_in_sqs(cluster, "c", [4])
    await cluster.send("dead", [9])
    assert (await client.dead_letters.redrive("sqs.a", dry_run=True)).other_groups == {}
    assert (await client.dead_letters.redrive("sqs.a", only_group=True)).count == 2
    received = await cluster.receive("a")
    assert [(one.body, one.receive_count, list(one.attributes)) for one in received] == [
        (body, 1, attributes) for body in (b"1", b"2")
    ]
    assert (await client.dead_letters.purge("sqs.b")).count == 1
    receipt = await client.dead_letters.redrive("sqs.dead")
    assert (receipt.topics, list(receipt.left.values())) == ({"sqs.c": 1}, [1])
    assert (await client.dead_letters.redrive("sqs.dead", to="sqs.b")).count == 1
    assert [await cluster.drain(name) for name in ("b", "c", "dead")] == [[9], [4], []]


@scenario
async def test_a_fifo_group_stays_in_order_behind_a_message_that_a_receiver_holds(cluster, client):
    await fail_in_sqs(cluster, "q.fifo", range(600), holder="dead.fifo", groups=2)
    (held,) = await cluster.receive("dead.fifo", count_max=1)
    receipt = await client.dead_letters.redrive("sqs.q.fifo")
    assert (receipt.count, receipt.left) == (300, {IN_FLIGHT: 300})
    assert await cluster.drain("q.fifo") == list(range(1 - int(held.body) % 2, 600, 2))


@scenario
async def test_an_interrupted_redrive_is_continued_without_loss_or_duplicates(cluster, client):
    await fail_in_sqs(cluster, "q", range(5))
    with mock.patch.object(QueueAdmin, "decide", side_effect=errors.RequestTimedOut("cut off")):  # noqa: SIM117
        with pytest.raises(errors.RequestTimedOut):
            await client.dead_letters.redrive("sqs.q")
    assert await cluster.counts("dead") == (5, 0, 0)
    await asyncio.gather(client.dead_letters.redrive("sqs.q"), client.dead_letters.redrive("sqs.q"))
    assert (await cluster.drain("q"), await cluster.drain("dead")) == (list(range(5)), [])


@scenario
async def test_a_dead_letter_queue_that_was_created_again_keeps_its_new_messages(cluster, client):
    await declare(client, dead={}, jobs=TO_DEAD)
    await reject(client, "jobs", [b"old"])
    peek = QueueAdmin.peek_once

    async def peek_and_replace(*arguments):
        found = await peek(*arguments)
        await client.admin.routing.delete_queue("dead")
        await declare(client, dead={})
        await client.admin.routing.publish("", "dead", b"new")
        return found

    with mock.patch.object(QueueAdmin, "peek_once", peek_and_replace), pytest.raises(errors.InvalidRequest):
        await client.dead_letters.purge("amqp.jobs")
    assert await bodies(client, "dead") == [b"new"]


@scenario
async def test_no_copy_is_written_by_a_user_who_may_not_remove_the_original(cluster, client):
    await fail_in_sqs(cluster, "q", [1])
    client.admin.check_acl = mock.AsyncMock(return_value=mock.Mock(is_allowed=False))
    with pytest.raises(errors.GroupAuthorizationFailed):
        await client.dead_letters.redrive("sqs.q")
    assert await cluster.drain("q") == []


@pytest.mark.parametrize("arguments", [{}, {"x-max-priority": 5}, {"x-max-length": 10_000}])
def test_dead_letters_behind_many_unread_messages_are_removed_and_stay_so_after_a_failover(arguments):
    async def script(cluster, client):
        await declare(client, dead=arguments, jobs=TO_DEAD)
        dead = cluster.catalog(0).view.queue("/", "dead")
        await cluster.store(0, dead, [b"x" * 1_000] * 600)
        await reject(client, "jobs", [b"1", b"2"])
        assert (await client.dead_letters.redrive("amqp.jobs")).count == 2
        assert (await facts_of(client, "dead")).depth == 600
        cluster.nodes[cluster.leader_of(dead)].crash()
        await asyncio.sleep(20)
        assert (await client.dead_letters.redrive("amqp.jobs")).count == 0
        assert await bodies(client, "jobs") == [b"1", b"2"]

    scenario(script, brokers=3)()


@scenario
async def test_a_dead_letter_that_cannot_be_removed_is_not_reported_as_settled(cluster, client):
    await fail_in_sqs(cluster, "q", [1])
    with mock.patch.object(QueueAdmin, "decide", side_effect=errors.InvalidRecordState("not reached")):  # noqa: SIM117
        with pytest.raises(errors.InvalidRecordState, match="could not be removed"):
            await client.dead_letters.purge("sqs.q")


@pytest.mark.parametrize(("victim", "after_ms"), [("sqs.q", 1_003), ("sqs.dead", 1_008), ("sqs.dead", 2_002)])
def test_a_redrive_loses_and_repeats_nothing_when_a_leader_crashes(victim, after_ms):
    async def script(cluster, client):
        await fail_in_sqs(cluster, "q", range(30))
        redriving = asyncio.ensure_future(client.dead_letters.redrive("sqs.q", rate=10))
        await cluster.world.sleep_ms(after_ms)
        leader_id = cluster.image().topic_by_name(victim).partitions[0].leader_id
        cluster.nodes[leader_id].crash()
        assert (await redriving).count == 30
        via = (leader_id + 1) % 3
        assert (await cluster.drain("q", via=via), await cluster.drain("dead", via=via)) == (list(range(30)), [])

    scenario(script, brokers=3)()
