"""Redrive and purge on whole nodes: who receives the records, where they may go, and what may be deleted."""

from __future__ import annotations

from unittest import mock

import pytest
from judged_broker import JudgedBroker

from logcluster.client.admin.queues import QueueAdmin
from logcluster.client.dead_letters import DeadLetterSelection
from logcluster.client.redrive.survey import Survey
from logcluster.client.redrive.targets import DENIED
from logcluster.core.metadata.records import AclRecord, UserRecord
from logcluster.model.errors import (
    CoordinatorNotAvailable,
    GroupAuthorizationFailed,
    InvalidRequest,
    TopicAuthorizationFailed,
    UnknownTopicOrPartition,
)
from logcluster.model.rights import Acl, AclOperation, PatternType, Permission, ResourceType, User
from logcluster.record.dead_letters import LetterHistory, letter_headers
from logcluster_sim.world import World, WorldOptions

SETTINGS = {f"{name}.partitions": 1 for name in ("groups", "queues", "transactions", "schedules")}
ALL, GROUP, TOPIC = AclOperation.ALL, ResourceType.GROUP, ResourceType.TOPIC


def simulated(script):
    """Run the test on one simulated broker that has the topic `jobs`."""

    def test():
        world = World(1, WorldOptions(brokers=1, settings=SETTINGS))

        async def main():
            await world.start()
            async with world.connect(world.driver) as client:
                await client.admin.create_topic("jobs", partitions=1)
                await script(world, client)

        world.run(main)

    return test


async def send(client, topic, *values, key=None):
    async with client.producer() as producer:
        for value in values:
            await producer.send(topic, value, key)


async def forge(client, topic, *, offset=0, value=b"forged", into="dlq.g"):
    await client.admin.create_topic(into, partitions=1, exist_ok=True)
    history = LetterHistory(topic, 0, offset, 1, "g", "failed", "x", 1, 1, 1, 1)
    async with client.producer() as producer:
        await producer.send(into, value, headers=letter_headers([], history))


async def work(world, client, group, *, rejects=()):
    """Settle everything that the group's queue has; return the values."""
    values = []
    async with client.queue("jobs", group=group) as queue:
        while deliveries := await queue.read(100, timeout_ms=2_000):
            for delivery in deliveries:
                values.append(delivery.value)
                await (delivery.reject() if delivery.value in rejects else delivery.ack())
    return values


async def read(client, topic):
    async with client.consumer(topic, start="earliest", until="end", isolation="read_committed") as consumer:
        return [record.value async for record in consumer]


def grant(world, *rules):
    """Give the cluster a user, and all callers these rights alone."""
    acls = [Acl("User:anonymous", "*", Permission.ALLOW, *rule[:2], PatternType.LITERAL, rule[2]) for rule in rules]
    root = UserRecord(user=User(name="root", is_super=True))
    JudgedBroker(world.nodes[0].node).publish([root, *(AclRecord(acl=acl) for acl in acls)])


async def undecided(client):
    return [letter.record.value async for letter in client.dead_letters.read("g")]


@simulated
async def test_only_the_group_that_failed_receives_the_record_again(world, client):
    await send(client, "jobs", b"a", b"b", b"c")
    await work(world, client, "g", rejects=[b"b"])
    await work(world, client, "other")
    receipt = await client.dead_letters.redrive("g", only_group=True)
    assert (receipt.count, receipt.topics, receipt.left) == (1, {"jobs": 1}, {})
    assert await undecided(client) == []
    world.nodes[0].crash()
    world.nodes[0].start()
    assert await work(world, client, "g", rejects=[b"b"]) == [b"b"]
    assert await work(world, client, "other") == []
    assert await read(client, "jobs") == [b"a", b"b", b"c"]
    assert await undecided(client) == [b"b"], "a second failure makes a second letter"


@simulated
async def test_a_letter_stays_when_its_original_is_deleted_or_different(world, client):
    await send(client, "jobs", b"a", b"b")
    await work(world, client, "g", rejects=[b"a"])
    await forge(client, "jobs", offset=1)
    await forge(client, "jobs", offset=99)
    await client.admin.delete_records({("jobs", 0): 1})
    receipt = await client.dead_letters.redrive("g", only_group=True)
    assert (receipt.count, sum(receipt.left.values())) == (0, 3)
    assert any("`--to TOPIC`" in reason for reason in receipt.left)
    assert await work(world, client, "g") == []
    assert len(await undecided(client)) == 3


@simulated
async def test_a_letter_from_a_hidden_topic_stays(world, client):
    await send(client, "jobs", b"a")
    await work(world, client, "g", rejects=[b"a"])
    grant(world, (ALL, GROUP, "g"), (ALL, TOPIC, "dlq.g"))
    receipt = await client.dead_letters.redrive("g", only_group=True, dry_run=True)
    assert (receipt.count, receipt.left) == (0, {f"{DENIED} 'jobs'": 1})


@simulated
async def test_a_dry_run_names_the_other_groups_of_the_topic(world, client):
    await send(client, "jobs", b"a")
    await work(world, client, "g", rejects=[b"a"])
    assert (await client.dead_letters.redrive("g", dry_run=True)).other_groups == {}
    await work(world, client, "workers")
    await client.admin.groups.alter_offsets("billing", {("jobs", 0): 1})
    receipt = await client.dead_letters.redrive("g", dry_run=True)
    assert receipt.other_groups == {"jobs": ("billing", "workers")}
    assert (await client.dead_letters.redrive("g", only_group=True, dry_run=True)).other_groups == {}


@simulated
async def test_letters_go_to_a_named_topic_instead(world, client):
    await send(client, "jobs", b"a")
    await work(world, client, "g", rejects=[b"a"])
    with pytest.raises(UnknownTopicOrPartition):
        await client.dead_letters.redrive("g", to="retries")
    with pytest.raises(InvalidRequest):
        await client.dead_letters.redrive("g", to="dlq.g")
    await client.admin.create_topic("retries", partitions=2)
    assert (await client.dead_letters.redrive("g", to="retries")).topics == {"retries": 1}
    assert (await read(client, "jobs"), await read(client, "retries")) == ([b"a"], [b"a"])


@simulated
async def test_a_header_cannot_name_a_topic_that_the_group_does_not_read(world, client):
    await client.admin.create_topic("payments", partitions=1)
    await work(world, client, "g")
    for topic in ("payments", "__consumer_offsets", "no such/topic"):
        await forge(client, topic)
    for options in ({"dry_run": True}, {"only_group": True}, {}):
        receipt = await client.dead_letters.redrive("g", **options)
        assert (receipt.count, sum(receipt.left.values())) == (0, 3)
    assert await read(client, "payments") == []
    assert any("`--where topic=payments`" in reason for reason in receipt.left)
    assert (await client.dead_letters.redrive("g", where={"topic": "payments"})).topics == {"payments": 1}


@simulated
async def test_a_purge_deletes_no_record_of_another_program(world, client):
    await client.admin.alter_group_config("g", {"queue.dead.letter.topic": "errors"})
    await forge(client, "jobs", value=b"first", into="errors")
    await send(client, "errors", b"foreign")
    await forge(client, "jobs", value=b"second", into="errors")
    assert (await client.dead_letters.purge("g", where={"error": "matches nothing"})).count == 0
    assert await read(client, "errors") == [b"first", b"foreign", b"second"]
    assert (await client.dead_letters.purge("g")).count == 2
    assert (await read(client, "errors"))[:2] == [b"foreign", b"second"]
    assert await undecided(client) == []


@simulated
async def test_hidden_letters_are_an_error_and_not_an_empty_result(world, client):
    await send(client, "jobs", b"a")
    await work(world, client, "g", rejects=[b"a"])

    grant(world, (ALL, GROUP, "g"), (ALL, TOPIC, "jobs"))
    letters = client.dead_letters
    for call in (letters.groups, lambda: undecided(client), lambda: letters.redrive("g"), lambda: letters.purge("g")):
        with pytest.raises(TopicAuthorizationFailed):
            await call()


@simulated
async def test_a_caller_who_cannot_settle_a_letter_requeues_nothing(world, client):
    await send(client, "jobs", b"a")
    await work(world, client, "g", rejects=[b"a"])
    writes_marks = (ALL, ResourceType.TRANSACTIONAL_ID, "*")
    grant(world, (ALL, GROUP, "g"), (ALL, TOPIC, "jobs"), (AclOperation.READ, TOPIC, "dlq.g"), writes_marks)
    for only_group in (True, False):
        with pytest.raises(TopicAuthorizationFailed, match=r"dlq\.g"):
            await client.dead_letters.redrive("g", only_group=only_group)
    assert await work(world, client, "g") == []


@simulated
async def test_a_hidden_queue_is_an_error_and_not_a_missing_one(world, client):
    await send(client, "jobs", b"a")
    await work(world, client, "g", rejects=[b"a"])
    grant(world, (AclOperation.ALTER_CONFIGS, GROUP, "g"), (ALL, TOPIC, "*"))
    with pytest.raises(GroupAuthorizationFailed):
        await client.dead_letters.redrive("g", only_group=True, dry_run=True)


@simulated
async def test_a_selection_limits_a_redrive_and_a_purge(world, client):
    values = [b"a", b"b", b"c", b"d", b"e"]
    await send(client, "jobs", *values)
    await work(world, client, "g")
    for offset, value in enumerate(values):
        await forge(client, "jobs", offset=offset, value=value)
    letters = client.dead_letters
    chosen = DeadLetterSelection(offsets={0: range(1, 4), 7: range(9)}, matches=lambda one: one.record.value != b"c")
    assert (await letters.redrive("g", select=chosen)).count == 2
    assert (await letters.redrive("g", select=chosen)).count == 0, "the marks come after the selected offsets"
    assert (await letters.purge("g", select=DeadLetterSelection(offsets={}))).count == 0
    assert (await letters.purge("g", select=DeadLetterSelection(offsets={0: range(4, 5)}))).count == 1
    assert await undecided(client) == [b"a", b"c"]
    with pytest.raises(InvalidRequest, match="step"):
        await letters.purge("g", select=DeadLetterSelection(offsets={0: range(0, 4, 2)}))


@simulated
async def test_a_stopped_redrive_returns_an_exact_receipt(world, client):
    values = [b"%d" % number for number in range(7)]
    await send(client, "jobs", *values)
    await work(world, client, "g", rejects=values)
    receipts = []
    receipt = await client.dead_letters.redrive(
        "g", rate=2, on_progress=receipts.append, should_stop=lambda: len(receipts) == 2
    )
    assert (receipt.count, receipt.is_stopped) == (4, True)
    assert (len(await read(client, "jobs")), len(await undecided(client))) == (11, 3)
    receipt = await client.dead_letters.purge("g", should_stop=lambda: True)
    assert (receipt.count, receipt.is_stopped, len(await undecided(client))) == (0, True, 3)


async def counted(client, **options):
    listings = await client.dead_letters.groups(**options)
    return [(one.undecided_count, one.settled_count, one.oldest_ms) for one in listings]


@simulated
async def test_counting_again_reads_only_what_is_new_and_notices_every_change(world, client):
    await work(world, client, "g")
    for value in (b"a", b"b", b"c"):
        await forge(client, "jobs", value=value)
    assert await counted(client) == [(3, 0, 1)]
    await client.dead_letters.redrive("g", select=DeadLetterSelection(offsets={0: range(1)}))
    with mock.patch.object(Survey, "add", autospec=True, side_effect=Survey.add) as add:
        assert await counted(client) == await counted(client, topics=["dlq.g", "absent"]) == [(2, 1, 1)]
    assert add.call_count == 1, "only the mark is new"
    await client.admin.delete_records({("dlq.g", 0): 2})
    assert await counted(client) == [(1, 0, 1)]
    await client.admin.delete_topic("dlq.g")
    await forge(client, "jobs")
    assert await counted(client) == [(1, 0, 1)]
    await client.admin.delete_topic("dlq.g")
    for _ in range(2):
        await forge(client, "jobs")
    await client.dead_letters.redrive("g", select=DeadLetterSelection(offsets={0: range(1)}))
    assert await counted(client) == [(1, 1, 1)]
    grant(world, (ALL, GROUP, "g"), (AclOperation.DESCRIBE, TOPIC, "*"))
    with pytest.raises(TopicAuthorizationFailed):
        await counted(client)


@simulated
async def test_a_preview_that_cannot_list_the_other_groups_names_the_alternative(world, client):
    await send(client, "jobs", b"bad")
    await work(world, client, "g", rejects=[b"bad"])
    with mock.patch.object(QueueAdmin, "list", side_effect=CoordinatorNotAvailable("cannot list all queues")):
        with pytest.raises(CoordinatorNotAvailable, match=r"(?s)which other groups.*--only-group"):
            await client.dead_letters.redrive("g", dry_run=True)
        assert (await client.dead_letters.redrive("g", only_group=True)).count == 1


@simulated
async def test_a_redrive_replaces_no_newer_value_in_a_compacted_topic_unless_that_is_allowed(world, client):
    await client.admin.alter_topic("jobs", {"cleanup.policy": "compact"})
    await send(client, "jobs", b"old", b"new", key=b"k")
    await work(world, client, "g", rejects=[b"old"])
    for options in ({"dry_run": True}, {}, {"to": "jobs"}):
        receipt = await client.dead_letters.redrive("g", **options)
        assert receipt.count == 0 and "is compacted" in str(receipt.left)
    with mock.patch.object(type(client.admin), "describe_config", side_effect=TopicAuthorizationFailed()):
        assert "is compacted" in str((await client.dead_letters.redrive("g")).left)
    assert await read(client, "jobs") == [b"old", b"new"]
    assert (await client.dead_letters.redrive("g", only_group=True, dry_run=True)).count == 1
    assert (await client.dead_letters.redrive("g", allow_loss=True)).count == 1
    assert await read(client, "jobs") == [b"old", b"new", b"old"]


@simulated
async def test_a_redrive_needs_no_right_to_read_the_settings(world, client):
    await send(client, "jobs", b"bad", key=b"k")
    await work(world, client, "g", rejects=[b"bad"])
    with mock.patch.object(type(client.admin), "describe_config", side_effect=TopicAuthorizationFailed()):
        assert (await client.dead_letters.redrive("g")).count == 1


@simulated
async def test_a_preview_names_compacted_destinations(world, client):
    await client.admin.create_topic("table", partitions=1, config={"cleanup.policy": "compact"})
    await send(client, "jobs", b"bad", key=b"k")
    await work(world, client, "g", rejects=[b"bad"])
    assert (await client.dead_letters.redrive("g", dry_run=True)).compacted_topics == ()
    assert (await client.dead_letters.redrive("g", to="table", dry_run=True, allow_loss=True)).compacted_topics == (
        "table",
    )
    with mock.patch.object(type(client.admin), "describe_config", side_effect=TopicAuthorizationFailed()):
        receipt = await client.dead_letters.redrive("g", to="table", dry_run=True, allow_loss=True)
    assert (receipt.compacted_topics, receipt.unchecked_topics) == ((), ("table",))


@simulated
async def test_a_redrive_that_fails_in_one_partition_settles_what_it_has_requeued(world, client):
    await client.admin.create_partitions("jobs", 2)
    async with client.producer() as producer:
        for partition in range(2):
            await producer.send("jobs", b"bad", partition=partition)
    await work(world, client, "g", rejects=[b"bad"])
    requeue, calls = QueueAdmin.requeue, []

    async def fail_second(*arguments):
        calls.append(arguments)
        if len(calls) == 2:
            raise CoordinatorNotAvailable
        return await requeue(*arguments)

    receipts = []
    with mock.patch.object(QueueAdmin, "requeue", fail_second), pytest.raises(CoordinatorNotAvailable):
        await client.dead_letters.redrive("g", only_group=True, on_progress=receipts.append)
    assert [receipt.count for receipt in receipts] == [1]
    assert await work(world, client, "g") == [b"bad"]
    assert (await client.dead_letters.redrive("g", only_group=True)).count == 1
    assert await work(world, client, "g") == [b"bad"]
