"""What a broker writes later on a user's behalf needs that user's permission then, and waits without it."""

from unittest import mock

import pytest
from support.sim.teams import ANN, BOB, with_teams

from logcluster.apps.backup.state.export import is_exported
from logcluster.broker.coordinators.schedules import dispatcher
from logcluster.broker.requests import audit
from logcluster.broker.requests.access import Operation
from logcluster.client.records import RecordsLost
from logcluster.core.metadata.group_config import DEAD_LETTER_AUTHOR_KEY, DEAD_LETTER_TOPIC_KEY
from logcluster.core.metadata.records import GroupConfigRecord
from logcluster.model.cloud.queues import Redrive
from logcluster.model.errors import LimitExceeded, TopicAuthorizationFailed
from logcluster.model.rights import Acl, AclOperation, ResourceType
from logcluster.model.routing.entries import Binding, Exchange, NamedQueue
from logcluster.node.components.routing import Routing


async def send(client, topic, *values, **options):
    async with client.producer() as producer:
        for value in values:
            producer.send_nowait(topic, value, **options)


async def prepare(client):
    async with client.producer(transactional_id="t") as producer, producer.transaction(prepare=True) as transaction:
        transaction.send_nowait("jobs", b"prepared")
        return await transaction.prepare()


async def restart(teams, broker_id=0):
    teams.nodes[broker_id].crash()
    await teams.world.sleep_ms(100)
    teams.nodes[broker_id].start()
    await teams.world.sleep_ms(12_000)


@with_teams()
async def test_an_author_is_judged_by_its_address_its_roles_and_its_user(teams):
    access, admin = teams.nodes[0].node.context.access, teams.root.admin
    await admin.create_acls(
        [Acl.allow("Role:writer", AclOperation.WRITE, ResourceType.TOPIC, "jobs", host=ANN.address)]
    )
    token = ANN._replace(principal="service", roles=("writer",))
    access.check(token, Operation.WRITE_TOPIC, "jobs")
    callers = token, ANN, token._replace(address="10.0.0.8"), token._replace(roles=())
    authors = ["", *map(access.author_of, callers), "malformed"]

    def allowed():
        return [author for author in authors if access.author_may(author, Operation.WRITE_TOPIC, "jobs")]

    assert allowed() == authors[:3]
    await admin.delete_user("ann")
    assert allowed() == authors[:2]
    await admin.delete_acls(principal="Role:writer")
    assert allowed() == [""]


@with_teams()
async def test_denied_scheduled_records_wait_without_delaying_others(teams):
    await teams.root.admin.create_topic("jobs", partitions=1)
    held = [b"%1000d" % number for number in range(200)]
    with mock.patch.object(dispatcher, "MEMORY_SIZE_BYTES_MAX", 64_000), mock.patch.object(audit, "log") as log:
        await send(teams.ann, "jobs", b"cancelled", *held, delay_ms=2_000)
        await send(teams.bob, "jobs", b"bob", delay_ms=3_000)
        async with teams.denied("jobs"):
            assert await teams.values("jobs", after_ms=3_500) == [b"bob"]
            log.warning.assert_called_once_with(
                "deferred_write_denied", write="scheduled record", target="jobs", principal="ann"
            )
            await restart(teams)
            waiting = [one async for one in teams.root.admin.schedules.list("jobs")]
            assert len(waiting) == 201
            await teams.root.admin.schedules.cancel(waiting[0].schedule_id)
        assert await teams.values("jobs", after_ms=3_000) == [b"bob", *held]


@with_teams()
async def test_a_long_author_does_not_count_against_size_limits(teams):
    await teams.root.admin.create_topic("jobs", partitions=1, config={"max.message.bytes": 2_000})
    access = teams.nodes[0].node.context.access
    author = access.author_of(ANN._replace(roles=("r" * 100,) * 300))
    with mock.patch.object(access, "author_of", return_value=author):
        await send(teams.ann, "jobs", *[b"x"] * 50, delay_ms=100)
    assert await teams.values("jobs", after_ms=3_000) == [b"x"] * 50


@with_teams()
async def test_a_denied_recurring_schedule_says_why_until_another_user_takes_it_over(teams):
    await teams.root.admin.create_topic("jobs", partitions=1)
    definition = {"cron": "* * * * * *", "topic": "jobs"}
    for client in (teams.ann, teams.bob):  # the repetition changes nothing
        await client.admin.schedules.create("s", **definition)
    async with teams.denied("jobs"):
        before = await teams.values("jobs")
        assert await teams.values("jobs", after_ms=3_000) == before
        assert "belongs to 'ann'" in (await teams.root.admin.schedules.describe_recurring("s")).problem
        await teams.bob.admin.schedules.create("s", **definition)
        assert len(await teams.values("jobs", after_ms=6_000)) >= len(before) + 8


@with_teams()
async def test_a_prepared_transaction_is_written_by_whoever_commits_it(teams):
    await teams.root.admin.create_topic("jobs", partitions=1)
    token = await prepare(teams.ann)
    async with teams.denied("jobs"):
        with pytest.raises(RecordsLost, match="lacks the write permission"):
            await teams.ann.resume(token).commit()
        assert await teams.values("jobs") == []
        await teams.bob.resume(token).commit()
    assert await teams.values("jobs", after_ms=500) == [b"prepared"]


@with_teams(brokers=2)
async def test_dead_letters_wait_while_the_user_who_chose_their_topic_is_denied(teams):
    for topic in ("jobs", "dead"):
        await teams.root.admin.create_topic(topic, partitions=1)
    await teams.ann.admin.alter_group_config("g", {DEAD_LETTER_TOPIC_KEY: "dead", DEAD_LETTER_AUTHOR_KEY: ""})
    await teams.ann.admin.alter_group_config("g", {"queue.paused": False}, unset=[DEAD_LETTER_AUTHOR_KEY])
    async with teams.denied("dead"):
        for value in (b"1", b"2"):
            await send(teams.bob, "jobs", value)
            await teams.reject("jobs", "g")
        assert await teams.values("dead", after_ms=2_000) == []
        assert "belongs to 'ann'" in str(await teams.root.admin.queues.describe("g"))
        await teams.bob.admin.alter_group_config("g", {DEAD_LETTER_TOPIC_KEY: "dead"})
        assert await teams.values("dead", after_ms=2_000) == [b"1", b"2"]
    await teams.bob.admin.alter_group_config("g", unset=[DEAD_LETTER_TOPIC_KEY, "queue.paused"])
    await teams.wait(lambda: not teams.image().group_config("g"))
    assert not is_exported(GroupConfigRecord(group="g", key=DEAD_LETTER_AUTHOR_KEY, value="x"))


@with_teams(**{"pools.recurring_schedules_bytes_max": 10_000, "pools.prepared_transactions_bytes_max": 2_000})
async def test_each_user_has_a_share_of_the_schedules_and_prepared_transactions(teams):
    async def create(client, name, size_bytes):
        await client.admin.schedules.create(name, cron="@yearly", topic="jobs", value=bytes(size_bytes), replace=True)

    await teams.root.admin.create_topic("jobs", partitions=1)
    await create(teams.ann, "a", 2_000)
    token = await prepare(teams.ann)
    await restart(teams)
    for refused in (create(teams.ann, "b", 0), create(teams.ann, "a", 4_000), prepare(teams.ann)):
        with pytest.raises(LimitExceeded, match="share"):
            await refused
    await create(teams.bob, "c", 2_000)
    await prepare(teams.bob)
    await teams.ann.admin.schedules.delete("a")
    await create(teams.ann, "b", 0)
    await teams.ann.resume(token).commit()
    await prepare(teams.ann)


@with_teams()
async def test_a_redrive_policy_waits_for_its_author_or_for_an_administrator(teams):
    policy = {"redrive": Redrive("dead", 1)}
    await teams.create("dead")
    await teams.ask("create", "q", policy, {}, caller=ANN)
    await teams.alter("q", retention_s=600)
    for topic, operation in (("sqs.dead", AclOperation.WRITE), ("sqs.q", AclOperation.READ)):
        async with teams.denied(topic, operation):
            await teams.send("q", [1])
            await teams.receive("q", hidden_s=0)
            await teams.world.sleep_ms(2_000)
            assert await teams.drain("dead") == []
            await teams.alter("q", **policy)
            await teams.world.sleep_ms(2_000)
            assert await teams.drain("dead") == [1]
        await teams.ask("alter", "q", policy, caller=ANN)


@with_teams()
async def test_a_move_task_fails_when_its_user_is_denied_and_leaves_the_rest(teams):
    await teams.create("dead")
    await teams.create("q", redrive=Redrive("dead", 1))
    for topic, operation in (("sqs.q", AclOperation.WRITE), ("sqs.dead", AclOperation.READ)):
        await teams.send("dead", range(5))
        await teams.ask("start_move", "dead", "q", 1, caller=ANN)
        await teams.world.sleep_ms(500)
        async with teams.denied(topic, operation):
            task = await teams.ended_move("dead")
        assert (task.status, topic in task.failure_reason) == ("FAILED", True)
        assert (await teams.drain("q"), sorted(await teams.drain("dead"))) == ([0], [1, 2, 3, 4])


async def expiring_queue(client, exchange, **more):
    arguments = {"x-message-ttl": 100, "x-dead-letter-exchange": exchange, "x-dead-letter-routing-key": "dead"}
    return await client.admin.routing.declare_queue(NamedQueue(name="q", arguments=arguments | more))


@with_teams()
async def test_a_dead_letter_exchange_waits_until_a_permitted_user_declares_the_queue(teams):
    await teams.declare("dead")
    queue = await expiring_queue(teams.ann, "")
    _, inbox = await teams.consume(0, queue, credit=0)
    await teams.root.admin.delete_user("ann")
    await teams.store(0, queue, [b"1"])
    assert await teams.values("amqp.dead", after_ms=3_000) == []
    assert "has been deleted" in str(await teams.root.admin.queues.describe(queue.topic))
    await expiring_queue(teams.bob, "")
    assert (await teams.values("amqp.dead", after_ms=6_000), inbox.errors) == ([b"1"], [])


@with_teams()
async def test_dead_letters_pass_while_any_user_who_declared_the_queue_is_permitted(teams):
    await teams.declare("dead")
    for client in (teams.ann, teams.bob, teams.ann):
        queue = await expiring_queue(client, "")
    async with teams.denied("amqp.dead"):
        await teams.store(0, queue, [b"1"])
        assert await teams.values("amqp.dead", after_ms=2_000) == [b"1"]
    await teams.root.admin.delete_user("bob")
    await teams.store(0, queue, [b"2"])
    assert await teams.values("amqp.dead", after_ms=2_000) == [b"1", b"2"]


@with_teams()
async def test_dead_letters_do_not_pass_their_authors_denied_binding(teams):
    await teams.declare("dead")
    await teams.ann.admin.routing.bind(Binding(source="amq.fanout", destination="dead"))
    queue = await expiring_queue(teams.ann, "amq.fanout")
    async with teams.denied("amqp.dead"):
        await teams.store(0, queue, [b"1"])
        assert await teams.values("amqp.dead", after_ms=3_000) == []
    assert await teams.values("amqp.dead", after_ms=6_000) == [b"1"]


@with_teams()
async def test_a_full_queue_passes_nothing_on_for_a_denied_author(teams):
    await teams.declare("dead")
    full = await expiring_queue(teams.ann, "", **{"x-max-length": 0, "x-overflow": "reject-publish-dlx"})
    source = await teams.declare("source", message_ttl=100, dead_letter_exchange="", dead_letter_routing_key="q")
    async with teams.denied("amqp.dead"):
        await teams.store(0, source, [b"confirmed"])
        assert await teams.outcomes(teams.publish(0, full, [b"refused"])) != [None]
        assert await teams.values("amqp.dead", after_ms=3_000) == []
    assert await teams.values("amqp.dead", after_ms=6_000) == [b"confirmed"]


@with_teams()
async def test_a_letter_that_was_passed_on_waits_while_the_full_queues_author_is_denied(teams):
    dead = await teams.declare("dead", max_length=1, overflow="reject-publish")
    await teams.store(0, dead, [b"first"])
    await expiring_queue(teams.ann, "", **{"x-max-length": 0, "x-overflow": "reject-publish-dlx"})
    source = await teams.declare("source", message_ttl=100, dead_letter_exchange="", dead_letter_routing_key="q")
    await teams.store(0, source, [b"passed"])
    await teams.world.sleep_ms(1_000)
    async with teams.denied("amqp.dead"):
        await teams.root.admin.routing.purge_queue("dead")
        assert b"passed" not in await teams.values("amqp.dead", after_ms=3_000)
    assert b"passed" in await teams.values("amqp.dead", after_ms=6_000)


@with_teams()
async def test_a_denied_binding_or_alternate_exchange_stops_serving_only_its_author(teams):
    async def route(caller):
        session = await teams.on(0, teams.nodes[0].node.components.require(Routing).requests.session(caller, "/"))
        return [queue.name for queue in session.route("first", ["key"], dict)]

    async def declare(client):
        await client.admin.routing.declare_exchange(
            Exchange(name="first", arguments={"alternate-exchange": "amq.fanout"})
        )
        await client.admin.routing.bind(Binding(source="amq.fanout", destination="q"))

    await teams.declare("q")
    await declare(teams.ann)
    for source, destination in (("amqp.first", "amqp.amq.fanout"), ("amqp.amq.fanout", "amqp.q")):
        assert await route(ANN) == ["q"]
        async with teams.denied(destination):
            assert await route(BOB) == ["q"]
            with pytest.raises(TopicAuthorizationFailed, match=destination):
                await route(ANN)
        async with teams.denied(source, AclOperation.READ):
            assert await route(BOB) == ["q"]
    async with teams.denied("amqp.q"):
        await declare(teams.bob)
        assert await route(ANN) == ["q"]
    await teams.root.admin.delete_user("ann")
    assert await route(BOB) == ["q"]
