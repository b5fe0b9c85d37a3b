"""The admin calls and the metrics of MQTT sessions, in a simulated cluster."""

import asyncio
from types import SimpleNamespace

import pytest
from judged_broker import CODES, JudgedBroker, user
from support.sim.mqtt_sessions import MqttCluster

from logcluster.broker.requests import audit
from logcluster.core.cluster_time import ClusterTime
from logcluster.core.metadata.records import AclRecord, UserRecord
from logcluster.core.mqtt.descriptions import MqttSubscription
from logcluster.core.mqtt.messages import Properties, Publication
from logcluster.core.mqtt.reasons import Reason
from logcluster.core.mqtt.requests import Will
from logcluster.model.caller import THIS_NODE
from logcluster.model.errors import CoordinatorNotAvailable, Disconnected, InvalidRequest, NotFound, RequestTimedOut
from logcluster.model.rights import Acl, AclOperation, ResourceType, User
from logcluster.protocols.mqtt.admin import administration as administration, requests as mqtt_admin
from logcluster.protocols.mqtt.sessions.metrics import SAMPLE_INTERVAL_MS, MqttSessionSource


def administer(script, **settings):
    async def main(cluster):
        async with cluster.world.connect(cluster.world.driver) as client:
            await script(cluster, client.admin)

    MqttCluster(**settings).run(main)


async def all_names(admin, **options):
    names, after = [], None
    while True:
        page = await admin.mqtt.sessions(after=after, **options)
        names += [one.name for one in page.sessions]
        if (after := page.next_after) is None:
            return names, page.count


def test_mqtt_lists_are_empty_and_create_no_topic_before_the_first_client():
    async def script(cluster, admin):
        assert await all_names(admin) == ([], 0)
        assert not (await admin.mqtt.retained()).messages
        assert not await admin.mqtt.delete_session("nobody")
        await admin.mqtt.delete_retained(["a"])
        with pytest.raises(NotFound):
            await admin.mqtt.describe_session("nobody")
        for call in (admin.mqtt.retained("a/#/b"), admin.mqtt.delete_retained(["a/#"]), admin.mqtt.sessions(limit=0)):
            with pytest.raises(InvalidRequest):
                await call
        assert not [name for name in await admin.list_topics(include_internal=True) if "mqtt" in name]

    administer(script)


def test_pages_of_mqtt_sessions_skip_nothing_and_name_a_missing_shard(monkeypatch):
    monkeypatch.setattr(administration, "NAMES_PER_STEP", 3)
    names = [f"{kind}-{number}" for kind in ("lamp", "pump") for number in range(9)]

    async def script(cluster, admin):
        for name in reversed(names):
            device = await cluster.connect(name)
            if name.startswith("pump"):
                await device.close()
        assert await all_names(admin, limit=4) == (names, 18)
        assert await all_names(admin, prefix="lamp") == await all_names(admin, state="connected") == (names[:9], 9)
        monkeypatch.setattr(administration, "PAGE_BYTES", 100)  # each shard returns two
        assert len((await admin.mqtt.sessions()).sessions) <= 4
        assert await all_names(admin) == (names, 18)

        lost_id, index = cluster.coordinator_of("lamp-0"), cluster.shard_index("lamp-0")
        others = [name for name in names if cluster.shard_index(name) != index]
        cluster.nodes[lost_id].pause()
        page = await admin.mqtt.sessions()
        assert (list(page.unavailable), page.count) == ([index], len(others))

    administer(script, replication_factor=1)


def test_listing_many_mqtt_sessions_takes_many_turns_and_survives_their_deletion():
    async def script(cluster, admin):
        await cluster.connect("d")
        leader_id, index = cluster.coordinator_of("d"), cluster.shard_index("d")
        host = cluster.component(leader_id).host
        by_name = host.served[index].shard.sessions.by_client_id

        async def list_while_deleting():
            by_name.update({f"{number:05}": by_name["d"] for number in range(20_000)})
            options = {"prefix": "", "state": None, "after": "", "limit": 2}
            listing = asyncio.ensure_future(administration.MqttAdministration(host).sessions(index, **options))
            for _ in range(2):
                await asyncio.sleep(0)
            assert not listing.done()
            for number in range(20_000):
                del by_name[f"{number:05}"]
            return await listing

        page = await cluster.on(leader_id, list_while_deleting())
        assert ([one.name for one in page.sessions], page.has_more) == (["d"], False)

    administer(script)


def test_a_deleted_mqtt_session_is_disconnected_audited_and_stays_deleted(monkeypatch):
    events = []
    monkeypatch.setattr(audit, "log_change", lambda _caller, record, *_: events.append(record[:2]))

    async def script(cluster, admin):
        publisher = await cluster.connect("publisher")
        device = await cluster.connect("d", 1, expiry_s=60, receive_max=1, will=Will(Publication(b"gone", b"x", 1)))
        device.acknowledges = False
        await device.subscribe("t/#", 2, no_local=True, identifier=5)
        await publisher.publish("t/1", b"1", b"2", b"3")
        await publisher.publish("t/1", b"4", qos=0)
        await device.wait_for(1)
        found = await admin.mqtt.describe_session("d")
        assert (found.state, found.principal, found.broker_id, found.expiry_s) == ("connected", "alice", 1, 60)
        assert (found.queued_count, found.unacknowledged_count, found.dropped_count) == (3, 1, 1)
        assert (found.will_topic, found.expires_ms, found.queued_bytes > 0) == ("gone", None, True)
        assert found.subscriptions == (MqttSubscription(topic_filter="t/#", qos=2, no_local=True, identifier=5),)

        assert await admin.mqtt.delete_session("d")
        await cluster.wait(lambda: device.error is not None)
        assert device.error.reason == Reason.ADMINISTRATIVE_ACTION
        assert ("delete_mqtt_session", ("d",)) in events
        cluster.nodes[cluster.coordinator_of("d")].crash()
        assert not await admin.mqtt.delete_session("d")

    administer(script, queued_messages_max=3)


def test_the_deletion_of_an_mqtt_session_is_not_confirmed_without_its_commit():
    async def script(cluster, admin):
        await (await cluster.connect("d")).close()
        leader_id = cluster.coordinator_of("d")
        host = cluster.component(leader_id).host
        for broker_id in set(cluster.nodes) - {leader_id}:
            cluster.nodes[broker_id].pause()
        deletion = asyncio.ensure_future(cluster.on(leader_id, administration.MqttAdministration(host).delete("d")))
        await cluster.world.sleep_ms(500)
        assert not deletion.done()
        cluster.call(leader_id, host.stop)
        with pytest.raises(Disconnected):
            await deletion

    administer(script)


def test_deleting_a_shared_subscription_disconnects_its_members():
    async def script(cluster, admin):
        member = await cluster.connect("member", 1)
        await member.subscribe("$share/g/t")
        assert await all_names(admin, state="shared") == (["$share/g/t"], 1)
        assert await admin.mqtt.delete_session("$share/g/t")
        await cluster.wait(lambda: member.error is not None)
        assert member.error.reason == Reason.ADMINISTRATIVE_ACTION
        member = await cluster.connect("member", 2)
        await cluster.world.sleep_ms(500)
        await member.publish("t", b"again")
        assert await member.wait_for(1) == [b"again"]

    administer(script)


def test_retained_messages_are_paged_and_deleted_through_the_log(monkeypatch):
    async def script(cluster, admin):
        device = await cluster.connect("d")
        await device.publish("old", b"x", retain=True, properties=Properties(expiry_s=1))
        await cluster.world.sleep_ms(2_500)
        for topic in ("b/2", "a", "b/1", "b/3"):
            await device.publish(topic, b"value of " + topic.encode(), retain=True)
        first = await admin.mqtt.retained(limit=3, payload_bytes_max=5)
        assert [(one.topic, one.payload, one.size_bytes) for one in first.messages[:2]] == [
            ("a", b"value", 10),
            ("b/1", b"value", 12),
        ]
        rest = await admin.mqtt.retained(after=first.next_after)
        assert ([one.topic for one in rest.messages], rest.next_after) == (["b/3"], None)
        monkeypatch.setattr(mqtt_admin, "PAGE_BYTES", 1)
        assert (await admin.mqtt.retained("b/+")).next_after == "b/1"

        await device.subscribe("b/1")
        await admin.mqtt.delete_retained(["b/1", "b/2"])
        assert [one.topic for one in (await admin.mqtt.retained("b/+")).messages] == ["b/3"]
        assert await device.wait_for(2) == [b"value of b/1", b""]

    administer(script)


def test_retained_messages_have_their_properties_which_count_against_the_page(monkeypatch):
    async def script(cluster, admin):
        device = await cluster.connect("d")
        user = (("note", "x" * 2_000), ("dlq.note", "1"))
        for topic in ("a", "b"):
            await device.publish(topic, b"x", retain=True, properties=Properties(content_type="text/csv", user=user))
        monkeypatch.setattr(mqtt_admin, "PAGE_BYTES", 2_000)
        (message,) = (await admin.mqtt.retained()).messages
        found = message.properties
        assert (found.topic, found.retain, found.content_type, found.user_properties) == ("a", True, "text/csv", user)

    administer(script)


def test_retained_messages_follow_the_acls_and_a_claimed_client_id_grants_nothing():
    async def script(cluster, admin):
        device = await cluster.connect("d")
        for topic in ("ann/1", "ann/2", "devices/d", "secret"):
            await device.publish(topic, b"x", retain=True)
        broker = JudgedBroker(cluster.nodes[0].node)
        rules = [
            (AclOperation.READ, "ann/#"),
            (AclOperation.WRITE, "ann/1"),
            (AclOperation.ALL, "devices/${client_id}"),
        ]
        acls = [Acl.allow("User:ann", operation, ResourceType.MQTT_TOPIC, name) for operation, name in rules]
        broker.publish([UserRecord(user=User(name="root", is_super=True)), *(AclRecord(acl=acl) for acl in acls)])

        async def call(method, caller=user("ann")._replace(client_id="d"), **fields):  # noqa: B008
            return await cluster.on(0, broker.call(f"/logcluster.v1.MqttService/{method}", caller, **fields))

        _, page = await call("ListRetainedMessages", limit=2)
        assert ([one.topic for one in page.messages], page.has_more) == (["ann/1", "ann/2"], False)
        for topics in (["ann/1", "ann/2"], ["devices/d"]):
            assert (await call("DeleteRetainedMessages", topics=topics))[0] & CODES
        assert len((await call("ListRetainedMessages", user("root")))[1].messages) == 4
        assert not (await call("DeleteRetainedMessages", topics=["ann/1"]))[0]
        assert [one.topic for one in (await call("ListRetainedMessages"))[1].messages] == ["ann/2"]

    administer(script)


def test_the_metrics_of_mqtt_shards_add_up_and_drops_outlast_a_leadership():
    async def script(cluster, admin):
        sources = {broker_id: MqttSessionSource(cluster.component(broker_id).host) for broker_id in cluster.nodes}
        for broker_id, source in sources.items():
            cluster.nodes[broker_id].process.spawn(source.run(), name="metrics")

        def total(name, *labels):
            found = []
            sink = SimpleNamespace(put=lambda *sample: found.append(sample))
            for source in sources.values():
                source.collect(sink)
                source.collect_samples(sink)
            return sum(value for one, value, *rest in found if (one, *rest) == (f"logcluster_mqtt_{name}", *labels))

        publisher, sleeper = await cluster.connect("publisher"), await cluster.connect("sleeper")
        await publisher.subscribe("$share/g/other")
        await sleeper.subscribe("t")
        await sleeper.close()
        await publisher.publish("t", b"1", b"2", b"3", retain=True)
        sleeper = await cluster.connect("sleeper", receive_max=1)
        sleeper.acknowledges = False
        await publisher.publish("t", b"4", qos=0)
        await cluster.world.sleep_ms(100)
        await sleeper.close()
        await cluster.world.sleep_ms(SAMPLE_INTERVAL_MS + 1_000)
        assert [total("sessions", state) for state in ("connected", "disconnected", "shared")] == [1, 1, 1]
        names = ("subscriptions", "queued_messages", "retained_messages", "dispatch_lag_records")
        assert [total(name) for name in names] == [2, 2, 1, 0]
        assert total("queued_bytes") == (await admin.mqtt.describe_session("sleeper")).queued_bytes

        leader_id = cluster.coordinator_of("sleeper")
        host = cluster.component(leader_id).host
        following = host.served[cluster.shard_index("sleeper")].shard.following
        cluster.call(leader_id, following.follower.follow, {})
        await publisher.publish("u", b"1", b"2", b"3", b"4", retain=True)
        await cluster.world.sleep_ms(SAMPLE_INTERVAL_MS + 1_000)
        assert (total("dispatch_lag_records"), total("retained_messages")) == (4, 2)
        cluster.call(leader_id, host.stop)
        assert (total("dropped_messages_total", "queue_full"), total("queued_messages")) == (1, 0)

    administer(script, queued_messages_max=2)


def test_mqtt_deletions_that_waited_out_a_pause_are_dropped(monkeypatch):
    async def script(cluster, admin):
        device = await cluster.connect("d")
        await device.publish("t", b"kept", retain=True)
        device.on_ended = lambda _: None  # the deletion has to wait for the connection
        leader_id = cluster.coordinator_of("d")
        component, context = cluster.component(leader_id), cluster.nodes[leader_id].node.context
        requests = mqtt_admin.MqttAdminRequests(
            administration.MqttAdministration(component.host), component.requests, access=context.access
        )

        def delete_both():
            deletions = requests.delete(THIS_NODE, "d"), requests.delete_retained(THIS_NODE, ["t"])
            return asyncio.gather(*(cluster.on(leader_id, one) for one in deletions), return_exceptions=True)

        monkeypatch.setattr(component.requests.topics, "create_missing", lambda: context.clock.sleep_ms(200))
        begun = delete_both()
        await cluster.world.sleep_ms(100)
        for node in cluster.nodes.values():  # all, so that the shard keeps its leader
            node.pause()
        await cluster.world.sleep_ms(6_000)
        for node in cluster.nodes.values():
            node.resume()
        received = delete_both()
        for errors, kind in ((await received, CoordinatorNotAvailable), (await begun, RequestTimedOut)):
            assert [(type(error), "paused" in str(error)) for error in errors] == [(kind, True)] * 2
        assert len((await admin.mqtt.retained()).messages) == 1

        existed, _ = await asyncio.gather(admin.mqtt.delete_session("d"), admin.mqtt.delete_retained(["t"]))
        assert existed, "a client that still waits repeats its request"
        assert not (await admin.mqtt.retained()).messages

    administer(script, partitions=1)


def test_a_retained_message_is_listed_while_its_expiry_is_postponed(monkeypatch):
    async def script(cluster, admin):
        device = await cluster.connect("d")
        await device.publish("t", b"kept", retain=True, properties=Properties(expiry_s=0))
        now_ms = cluster.nodes[0].clock.now_ms()
        await cluster.world.sleep_ms(1_500)
        with monkeypatch.context() as patch:
            gap = property(lambda _: range(now_ms, now_ms + 1_500), lambda *_: None)
            patch.setattr(ClusterTime, "gap", gap, raising=False)
            assert [one.payload for one in (await admin.mqtt.retained()).messages] == [b"kept"]
        assert not (await admin.mqtt.retained()).messages

    administer(script, partitions=1)
