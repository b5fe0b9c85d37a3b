"""A revoked permission or a deleted user ends what rested on it, and nothing else."""

from contextlib import suppress
from types import SimpleNamespace

import pytest
from support.sim.backup_scene import MemoryStore
from support.sim.mqtt_sessions import PASSWORD as MQTT_PASSWORD, with_users
from support.sim.teams import ANN, BOB, PASSWORD, ROOT, with_teams

from logcluster.apps.backup import create_backup, restore_backup
from logcluster.broker.catalog.reaper import MARKER_CHECK_INTERVAL_MS
from logcluster.broker.relay.ports import ConsumerOptions
from logcluster.broker.requests.access import Operation
from logcluster.core.catalog.records import is_marker
from logcluster.core.mqtt import records
from logcluster.core.mqtt.reasons import MqttError
from logcluster.model.errors import BrokerNotAvailable, TopicAuthorizationFailed
from logcluster.model.rights import Acl, AclOperation, ResourceType
from logcluster.model.routing.entries import Binding, Exchange, NamedQueue, Policy
from logcluster.node.components.catalog import CatalogComponent
from logcluster.node.components.routing import Routing
from logcluster_sim.workload.routing.workload import Unlisted

READ, ALL, TOPIC = AclOperation.READ, AclOperation.ALL, ResourceType.TOPIC
PAYROLL = Exchange(name="payroll", type="fanout")


async def route(teams, caller=ROOT):
    session = await teams.on(0, teams.nodes[0].node.components.require(Routing).requests.session(caller, "/"))
    return sorted(queue.name for queue in session.route("payroll", ["key"], dict))


async def connect(teams, caller):
    return await teams.on(0, teams.nodes[0].node.components.require(Routing).requests.open(caller, "/", Unlisted()))


async def subscribe(client, queue, source="payroll", declarer=None):
    await (declarer or client).admin.routing.declare_queue(NamedQueue(name=queue))
    await client.admin.routing.bind(Binding(source=source, destination=queue))


async def replace_ann(teams, *topics):
    await teams.root.admin.delete_user("ann")
    await teams.root.admin.create_user("ann", PASSWORD)
    await teams.root.admin.create_acls([Acl.allow("User:ann", ALL, TOPIC, topic) for topic in topics])


async def readable(teams, *queues, caller=ANN):
    """Return those of the queues that a connection may consume."""
    await teams.world.sleep_ms(100)
    session, found = await connect(teams, caller), []
    for name in queues:
        with suppress(TopicAuthorizationFailed):
            found.append((await teams.on(0, session.readable_queue(name))).name)
    return found


def reading(queue):
    return [Acl.allow("User:ann", READ, kind, f"amqp.{queue}") for kind in (TOPIC, ResourceType.GROUP)]


async def read(client, topic):
    async with client.consumer(topic, start="earliest", until="end") as consumer:
        return [record.value async for record in consumer]


@with_teams()
async def test_the_author_of_a_binding_is_locked_out_of_its_queues_however_the_permission_ends(teams):
    admin, queues = teams.root.admin, ["bobs", "given", "own"]
    await admin.routing.declare_exchange(PAYROLL)
    await subscribe(teams.ann, "own")
    await subscribe(teams.ann, "given", declarer=teams.root)
    await subscribe(teams.ann, "bobs", declarer=teams.bob)
    await teams.ann.admin.routing.declare_queue(NamedQueue(name="unbound"))

    async def check(*, is_locked):
        assert await readable(teams, *queues, "unbound") == [*(() if is_locked else queues), "unbound"]
        assert await readable(teams, *queues, caller=BOB) == await route(teams) == queues

    await check(is_locked=False)
    async with teams.denied("amqp.payroll", READ):
        await check(is_locked=True)
    await check(is_locked=False)

    grants = [acl for name in (*queues, "unbound") for acl in reading(name)]
    await admin.delete_acls(principal="User:ann")
    await admin.create_acls([*grants, Acl.allow("Role:hr", ALL, TOPIC, "*")])
    await check(is_locked=True)
    await admin.alter_user("ann", add_roles=["hr"])
    await check(is_locked=False)
    await admin.alter_user("ann", remove_roles=["hr"])
    await check(is_locked=True)

    await admin.delete_user("ann")
    assert await route(teams) == queues
    await admin.create_user("ann", PASSWORD)
    await admin.create_acls(grants)
    await check(is_locked=True)
    await admin.create_acls(reading("payroll"))
    await check(is_locked=False)


@with_teams()
async def test_a_lockout_covers_every_way_to_read_and_loses_nothing(teams):
    await teams.root.admin.routing.declare_exchange(PAYROLL)
    await subscribe(teams.ann, "own")
    parking_topics = ("dlq.amqp.own", "dlq.dlq.amqp.own")
    async with teams.root.producer() as producer:
        for topic in parking_topics:
            await teams.root.admin.create_topic(topic)
            await producer.send(topic, b"parked")
    async with teams.denied("amqp.payroll", READ):
        await teams.root.admin.routing.publish("payroll", "key", b"salaries")
        for topic in ("amqp.own", *parking_topics):
            with pytest.raises(TopicAuthorizationFailed, match="brings messages there"):
                await read(teams.ann, topic)
        with pytest.raises(TopicAuthorizationFailed):
            async with teams.ann.queue("amqp.own", group="amqp.own") as queue:
                await queue.read(1, timeout_ms=5_000)
        answer = await teams.root.admin.check_acl(READ, TOPIC, "amqp.own", principal="User:ann")
        assert not answer.is_allowed and answer.has_other_cause and "amqp.payroll" in answer.reason
    await teams.world.sleep_ms(100)
    assert await read(teams.ann, "amqp.own") == [b"salaries"]


@with_teams()
async def test_a_lockout_follows_exchanges_and_dead_letters_including_later_bindings(teams):
    routing = teams.ann.admin.routing
    await routing.declare_exchange(Exchange(name="payroll", arguments={"alternate-exchange": "rest"}))
    for name in ("rest", "copy"):
        await routing.declare_exchange(Exchange(name=name, type="fanout"))
    await routing.bind(Binding(source="rest", destination="copy", destination_type="exchange"))
    await routing.declare_queue(NamedQueue(name="expired"))
    arguments = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "expired"}
    await teams.root.admin.routing.declare_queue(NamedQueue(name="own", arguments=arguments))
    await routing.bind(Binding(source="copy", destination="own"))
    for source in ("amqp.payroll", "amqp.rest"):
        async with teams.denied(source, READ):
            assert await readable(teams, "own", "expired") == []
            await subscribe(teams.bob, "bobs", "copy")
            assert await readable(teams, "bobs") == []
            assert await route(teams) == ["bobs", "own"]
            await teams.bob.admin.routing.delete_queue("bobs")
    assert await readable(teams, "own", "expired") == ["own", "expired"]


FIRST = Binding(source="payroll", destination="copy", destination_type="exchange")
SECOND = Binding(source="copy", destination="own")
LINK_REMOVALS = {
    "its binding": lambda routing: routing.unbind(FIRST),
    "a later binding": lambda routing: routing.unbind(SECOND),
    "the source": lambda routing: routing.delete_exchange("payroll"),
    "a later exchange": lambda routing: routing.delete_exchange("copy"),
}


@pytest.mark.parametrize("removed", LINK_REMOVALS)
def test_removing_a_link_does_not_release_what_it_has_delivered(removed, tmp_path):
    async def script(teams):
        routing = teams.root.admin.routing
        await routing.declare_exchange(PAYROLL)
        await routing.declare_exchange(Exchange(name="copy", type="fanout"))
        await teams.ann.admin.routing.bind(FIRST)
        await subscribe(teams.bob, "own", "copy")
        async with teams.denied("amqp.payroll", READ):
            await LINK_REMOVALS[removed](routing)
            assert await readable(teams, "own") == []
            assert await readable(teams, "own", caller=BOB) == ["own"]
            await routing.delete_queue("own")
            await routing.declare_queue(NamedQueue(name="own"))
            assert await readable(teams, "own") == ["own"]

    with_teams()(script)(tmp_path)


def dead_letter_policy(exchange="dead", **more):
    return Policy(name="p", pattern="^own$", definition={"message-ttl": 0, "dead-letter-exchange": exchange, **more})


async def subscribe_with_dead_letters(teams, *, exchange="dead", **flags):
    """Let `ann` bind a queue whose messages expire at once. Return her connection."""
    routing, session = teams.root.admin.routing, await connect(teams, ANN)
    await routing.declare_exchange(PAYROLL)
    await routing.declare_exchange(Exchange(name="dead", type="fanout"))
    await subscribe(teams.root, "letters", "dead")
    await routing.set_policy(dead_letter_policy(exchange))
    await teams.on(0, session.declare_queue("own", arguments={}, **flags))
    await teams.on(0, session.bind(Binding(source="payroll", destination="own")))
    return session


async def check_lockout_outlives(teams, topic, removal):
    """Send a dead letter to a topic while `ann` is denied. She must get it only when her permission has returned."""
    async with teams.denied("amqp.payroll", READ):
        await teams.root.admin.routing.publish("payroll", "key", b"salaries")
        assert await teams.values(topic, after_ms=2_000) == [b"salaries"]
        await removal()
        for wait_ms in (0, 3 * MARKER_CHECK_INTERVAL_MS):
            await teams.world.sleep_ms(wait_ms)
            with pytest.raises(TopicAuthorizationFailed, match=r"amqp\.payroll"):
                await read(teams.ann, topic)
        assert await read(teams.bob, topic) == [b"salaries"]
    await teams.world.sleep_ms(100)
    assert await read(teams.ann, topic) == [b"salaries"]


async def expire(teams, _):
    routing = teams.root.admin.routing
    (policy,) = (await routing.definitions()).policies
    await routing.set_policy(dead_letter_policy(policy.definition["dead-letter-exchange"], expires=1_000))


async def cancel_last_consumer(teams, _):
    session = await connect(teams, BOB)
    receiver = SimpleNamespace(receive=bool, cancelled=bool)
    _, consumer = await teams.on(0, session.consume("own", receiver, ConsumerOptions()))
    await teams.on(0, consumer.cancel())


def close(teams, session):
    return teams.on(0, teams.nodes[0].node.components.require(Routing).requests.close(session))


DELETIONS = {
    "queue.delete": ({}, lambda teams, session: teams.on(0, session.delete_queue("own"))),
    "if unused": ({}, lambda teams, session: teams.on(0, session.delete_queue("own", if_unused=True))),
    "admin API": ({}, lambda teams, _: teams.root.admin.routing.delete_queue("own")),
    "topic deletion": ({}, lambda teams, _: teams.ann.admin.delete_topic("amqp.own")),
    "virtual host deletion": ({}, lambda teams, _: teams.root.admin.routing.delete_virtual_host("/")),
    "expiry": ({}, expire),
    "auto-delete": ({"is_auto_delete": True}, cancel_last_consumer),
    "connection close": ({"is_exclusive": True}, close),
}


@pytest.mark.parametrize(
    ("deletion", "topic"),
    [
        *((name, "amqp.letters") for name in DELETIONS if name != "virtual host deletion"),
        *((name, "dlq.amqp.own") for name in DELETIONS if name != "connection close"),
    ],
)
def test_deleting_a_queue_does_not_release_its_dead_letters(deletion, topic, tmp_path):
    flags, delete = DELETIONS[deletion]

    async def script(teams):
        exchange = "dead" if topic == "amqp.letters" else "missing"
        session = await subscribe_with_dead_letters(teams, exchange=exchange, **flags)

        async def removal():
            await delete(teams, session)
            for _ in range(100):
                if "own" not in [queue.name for queue in (await teams.root.admin.routing.definitions()).queues]:
                    return
                await teams.world.sleep_ms(100)
            pytest.fail("the queue was not deleted")

        await check_lockout_outlives(teams, topic, removal)

    with_teams()(script)(tmp_path)


@with_teams()
async def test_dead_letters_for_the_default_exchange_are_locked_in_the_queue_of_their_key(teams):
    session = await subscribe_with_dead_letters(teams, exchange="")
    await teams.root.admin.routing.declare_queue(NamedQueue(name="key"))
    await check_lockout_outlives(teams, "amqp.key", lambda: teams.on(0, session.delete_queue("own")))


POLICY_CHANGES = {
    "replaced": lambda routing: routing.set_policy(dead_letter_policy("amq.fanout")),
    "deleted": lambda routing: routing.delete_policy("p"),
}


@pytest.mark.parametrize("change", POLICY_CHANGES)
def test_changing_a_policy_does_not_release_dead_letters(change, tmp_path):
    async def script(teams):
        await subscribe_with_dead_letters(teams)
        await check_lockout_outlives(teams, "amqp.letters", lambda: POLICY_CHANGES[change](teams.root.admin.routing))

    with_teams()(script)(tmp_path)


def markers(teams):
    view = teams.nodes[0].node.components.require(CatalogComponent).catalog.view
    return sorted(entry.destination for entry in view._entries.values() if is_marker(entry))


@with_teams()
async def test_a_lockout_survives_a_restart_and_is_forgotten_when_it_protects_nothing(teams):
    await subscribe_with_dead_letters(teams)
    async with teams.denied("amqp.payroll", READ):
        await teams.root.admin.routing.delete_queue("own")
        assert markers(teams) == ["amqp.letters", "amqp.own"]
        await teams.nodes[0].stop()
        teams.nodes[0].start()
        await teams.world.sleep_ms(10_000 + 3 * MARKER_CHECK_INTERVAL_MS)
        assert markers(teams) == ["amqp.letters"]
        assert await readable(teams, "letters") == []
        assert [one.source for one in (await teams.root.admin.routing.definitions()).bindings] == ["dead"]
    await teams.world.sleep_ms(3 * MARKER_CHECK_INTERVAL_MS)
    async with teams.denied("amqp.payroll", READ):
        assert await readable(teams, "letters") == ["letters"]


@with_teams()
async def test_only_an_administrator_releases_an_author_by_repeating_its_binding(teams):
    admin, binding = teams.root.admin, Binding(source="payroll", destination="shared")
    await admin.routing.declare_exchange(PAYROLL)
    await subscribe(teams.ann, "shared")
    async with teams.denied("amqp.payroll", READ):
        await teams.bob.admin.routing.bind(binding)
        assert await readable(teams, "shared") == []
        assert await readable(teams, "shared", caller=BOB) == ["shared"]
        await admin.routing.bind(binding)
        assert await readable(teams, "shared") == ["shared"]


@with_teams()
async def test_a_former_administrator_is_locked_out_of_an_exclusive_queue(teams):
    await teams.root.admin.alter_user("ann", superuser=True)
    await teams.root.admin.routing.declare_exchange(PAYROLL)
    session = await connect(teams, ANN)
    await teams.on(0, session.declare_queue("own", is_exclusive=True, arguments={}))
    await teams.on(0, session.bind(Binding(source="payroll", destination="own")))
    async with teams.denied("amqp.payroll", READ):
        await teams.on(0, session.readable_queue("own"))
        await teams.root.admin.alter_user("ann", superuser=False)
        await teams.world.sleep_ms(100)
        with pytest.raises(TopicAuthorizationFailed, match="payroll"):
            await teams.on(0, session.readable_queue("own"))


@with_teams()
async def test_a_restored_binding_keeps_its_author_which_other_users_cannot_see(teams):
    routing = teams.root.admin.routing
    await routing.declare_exchange(PAYROLL)
    await subscribe(teams.ann, "own")
    assert [one.author for one in (await teams.bob.admin.routing.definitions()).bindings] == [""]
    await create_backup(teams.root, store := MemoryStore())
    await routing.delete_queue("own")
    await restore_backup(teams.root, store, topics=["amqp.own"])
    assert await readable(teams, "own") == ["own"]
    async with teams.denied("amqp.payroll", READ):
        assert await readable(teams, "own") == []


@with_teams()
async def test_a_restarted_broker_serves_no_queue_before_it_has_the_bindings(teams):
    await teams.root.admin.routing.declare_exchange(PAYROLL)
    await subscribe(teams.ann, "own")
    async with teams.denied("amqp.payroll", READ):
        await teams.nodes[0].stop()
        teams.nodes[0].start()
        outcomes = set()
        while TopicAuthorizationFailed not in outcomes:
            await teams.world.sleep_ms(1)
            if (node := teams.nodes[0].node) is not None and node.context.access.rules is not None:
                with pytest.raises((BrokerNotAvailable, TopicAuthorizationFailed)) as refusal:
                    node.context.access.check(ANN, Operation.READ_TOPIC, "amqp.own")
                outcomes.add(refusal.type)
        assert BrokerNotAvailable in outcomes


@with_teams()
async def test_a_namesake_does_not_release_scheduled_records_but_a_restore_matches_users_by_name(teams):
    await teams.root.admin.create_topic("jobs", partitions=1)
    async with teams.ann.producer() as producer:
        await producer.send("jobs", b"old", delay_ms=5_000)
    await create_backup(teams.root, store := MemoryStore())
    await replace_ann(teams, "jobs")
    assert await teams.values("jobs", after_ms=8_000) == []
    await teams.root.admin.delete_topic("jobs")
    await restore_backup(teams.root, store, topics=["jobs"])
    assert await teams.values("jobs", after_ms=3_000) == [b"old"]


@with_users()
async def test_the_session_of_a_deleted_user_is_neither_resumed_nor_in_the_way(cluster):
    for client_id in ("resumed", "taken"):
        await cluster.sleeper(client_id, "t", user="bob")
    await cluster.sleeper("kept", "t")
    await (await cluster.connect("sender", expiry_s=0)).publish("t", b"secret")
    await cluster.root.admin.set_password("alice", MQTT_PASSWORD + "2")
    with pytest.raises(MqttError, match="another user"):
        await cluster.connect("taken")
    await cluster.root.admin.delete_user("bob")
    await cluster.restart()
    devices = [await cluster.connect("taken")]
    await cluster.root.admin.create_user("bob", MQTT_PASSWORD)
    await cluster.add_acls(Acl.allow("User:bob", ALL, ResourceType.MQTT_TOPIC, "*"))
    devices += [await cluster.connect("resumed", user="bob"), await cluster.connect("kept")]
    await cluster.world.sleep_ms(500)
    assert [(one.session.is_present, one.payloads) for one in devices] == [
        (False, []),
        (False, []),
        (True, [b"secret"]),
    ]
    for client_id, user in (("taken", "alice"), ("resumed", "bob"), ("kept", "alice")):
        await (await cluster.connect(client_id, user=user, clean=True, expiry_s=0)).close()
    await cluster.wait(lambda: records.WILL_AUTHOR not in cluster.stored_kinds())
