"""A promotion leaves nothing behind without saying so, and the old primary takes nothing new."""

from unittest.mock import AsyncMock, Mock

import pytest
from support.sim.backups import send, values_of
from support.sim.mqtt_sessions import MqttCluster
from support.sim.standby_pair import play, with_standby

from logcluster.apps.standby import ClusterSource, promoting
from logcluster.apps.standby.plans import Existing
from logcluster.apps.standby.topics import _kept_settings
from logcluster.core.metadata.named_queues import check_not_standby
from logcluster.core.metadata.topic_config import TTL_START_KEY
from logcluster.model.errors import NotReady, StandbyDiverged, StandbyRefused, TopicReadOnly
from logcluster.model.routing.entries import Binding, Exchange, NamedQueue

TTL_MS = 5_000
QUEUE = {"queue.group": "workers", "queue.message.ttl.ms": TTL_MS}


async def create(side, *names, **options):
    for name in names:
        await side.admin.create_topic(name, partitions=1, **options)


async def switch(old, new, **options):
    await new.follow_once(old, **options)
    return await new.promote(old)


async def prepare(side, *topics):
    async with side.client.producer(transactional_id="t") as producer, producer.transaction(prepare=True) as txn:
        for topic in topics:
            txn.send_nowait(topic, b"prepared")
        return await txn.prepare("shop")


@pytest.mark.parametrize(("client_id", "is_forced"), [("new", False), ("moved", True)])
def test_subscriptions_that_only_the_standby_has_are_not_replaced_unasked(client_id, is_forced):
    async def main(cluster):
        async def script(east, west):
            await switch(east, west)
            await west.admin.mqtt.delete_session("ended")
            await east.follow_once(west)
            await (await cluster.connect(client_id)).subscribe("other")
            with pytest.raises(StandbyRefused, match=f"MQTT sessions .*: '{client_id}'(?!,)"):
                await east.promote(west)
            await send(west.client, "mqtt", [b"still writable"], key=b"t")
            promotion = await (east.promote() if is_forced else east.promote(west, allow_loss=True))
            assert any(repr(client_id) in warning for warning in promotion.warnings)

        await (await cluster.connect("moved")).subscribe("t")
        await (ended := await cluster.connect("ended")).subscribe("t")
        await ended.close()
        await with_standby(cluster.world, script)

    MqttCluster(brokers=1).run(main)


def test_mqtt_messages_of_a_topic_that_stayed_are_not_replaced_on_the_way_back():
    async def main(cluster):
        async def script(east, west):
            await switch(east, west, exclude=("local",))
            await device.publish("local/state", b"on", retain=True)
            with pytest.raises(StandbyRefused, match=r"'device'.*retained .*'local/state'"):
                await switch(west, east, exclude=("local",))

        await (device := await cluster.connect("device")).subscribe("#")
        await with_standby(cluster.world, script)

    MqttCluster(brokers=1, topics="local/#=local").run(main)


@pytest.mark.parametrize("options", [{"topics": ("a",)}, {"exclude": ("b",)}])
def test_prepared_transactions_go_with_their_topics(options):
    async def script(east, west):
        await create(east, "a", "b")
        moved, kept, divided = await prepare(east, "a"), await prepare(east, "b"), await prepare(east, "a", "b")
        with pytest.raises(StandbyRefused, match=divided):
            await switch(east, west, **options)
        await east.client.resume(divided).commit()
        await west.promote(east)
        assert [one.token for one in await west.admin.transactions.prepared()] == [moved]
        await west.client.resume(moved).commit()
        await switch(west, east, **options)
        assert [one.token for one in await east.admin.transactions.prepared()] == [kept]
        assert await east.committed("a") == [b"prepared"] * 2

    play(script)


def test_the_way_back_does_not_discard_a_prepared_transaction_that_was_never_copied(monkeypatch):
    async def script(east, west):
        await create(east, "a")
        token = await prepare(east, "a")
        with monkeypatch.context() as patch:  # as release 0.13.0 switched
            patch.setattr(promoting.StateRestore, "_import_prepared", AsyncMock(return_value=0))
            patch.setattr(ClusterSource, "hand_over", AsyncMock(return_value=[]))
            await switch(east, west, topics=("a",))
        with pytest.raises(StandbyRefused, match=token):
            await switch(west, east, topics=("a",))

    play(script)


def test_a_selected_mqtt_topic_does_not_leave_its_sessions_unasked():
    async def script(east, west):
        with pytest.raises(StandbyRefused, match="stay in the source"):
            await switch(east, west, topics=("mqtt",))

    async def main(cluster):
        await (await cluster.connect("device")).subscribe("t")
        await with_standby(cluster.world, script)

    MqttCluster(brokers=1).run(main)


def test_a_promotion_does_not_leave_out_a_topic_that_the_source_is_restoring():
    async def script(east, west):
        await create(east, "a")
        await create(east, "b", config={"restore.id": "1"})
        with pytest.raises(StandbyRefused, match="'b' is being restored"):
            await switch(east, west)
        await send(east.client, "a", [b"still writable"])
        promotion = await west.promote(east, allow_loss=True)
        assert sum("'b' is being restored" in warning for warning in promotion.warnings) == 1

    play(script)


def test_a_source_with_a_broker_down_is_handed_over():
    async def script(east, west):
        await create(east, "a")
        await west.follow_once(east)
        east.world.nodes[2].process.kill()
        await east.world.sleep_ms(12_000)
        assert (await west.promote(east)).warnings == ()

    play(script, brokers=3)


def test_a_loss_that_arises_during_the_switch_is_refused_too(monkeypatch):
    async def script(east, west):
        async def prepare_and_freeze(*arguments, **options):
            await prepare(east, "a", "b")
            await freeze(*arguments, **options)

        freeze = ClusterSource.freeze
        monkeypatch.setattr(ClusterSource, "freeze", prepare_and_freeze)
        await create(east, "a", "b")
        with pytest.raises(StandbyRefused, match="prepared transactions"):
            await switch(east, west, topics=("a",))
        await east.admin.alter_topic("a", unset=["standby.source"])
        await east.admin.delete_topic("a")
        await create(east, "a")  # reopening the topics has ended the handover

    play(script)


def test_a_queue_is_not_promoted_without_a_receiver_of_its_dead_letters():
    async def script(east, west):
        routing = east.admin.routing
        await routing.declare_exchange(Exchange(name="dlx", type="fanout"))
        await routing.declare_queue(NamedQueue(name="retry", arguments={"x-dead-letter-exchange": "dlx"}))
        for name in ("dead", "audit"):
            await routing.declare_queue(NamedQueue(name=name))
            await routing.bind(Binding(source="dlx", destination=name))
        with pytest.raises(StandbyRefused, match=r"amqp\.retry to amqp\.dead"):
            await switch(east, west, exclude=("amqp.dead",))
        assert (await switch(east, west)).warnings == ()

    play(script)


def test_a_queue_is_not_promoted_behind_an_exchange_that_routes_differently():
    async def script(east, west):
        for side, kind, queue in ((east, "fanout", "q"), (west, "direct", "own")):
            await side.admin.routing.declare_exchange(Exchange(name="orders", type=kind))
            await side.admin.routing.declare_queue(NamedQueue(name=queue))
            await side.admin.routing.bind(Binding(source="orders", destination=queue))
        with pytest.raises(StandbyRefused, match="exchange 'orders'"):
            await switch(east, west, topics=("amqp.q",))

    play(script)


def test_a_recurring_schedule_is_not_dropped_for_its_name():
    async def script(east, west):
        for side, topic in ((east, "a"), (west, "own")):
            await create(side, topic)
            await side.admin.schedules.create("report", cron="@yearly", topic=topic, value=b"tick")
        with pytest.raises(StandbyRefused, match="'report'"):
            await switch(east, west)

    play(script)


def test_a_selected_queue_keeps_the_settings_of_its_group():
    async def script(east, west):
        key = "queue.delivery.count.limit"
        await create(east, "jobs", config=QUEUE)
        for group in ("workers", "other"):
            await east.admin.alter_group_config(group, {key: 77})
        await switch(east, west, topics=("jobs",))
        assert (await west.admin.describe_group_config("workers"))[key].value == "77"
        assert (await west.admin.describe_group_config("other"))[key].is_default
        await west.admin.alter_group_config("workers", {key: 78})
        assert "group 'workers' keeps" in str((await switch(west, east, topics=("jobs",))).warnings)

    play(script)


def test_a_demoted_cluster_creates_nothing_that_it_has_handed_over():
    async def script(east, west):
        def check_applications():
            image = east.world.nodes[0].node.context.image()
            check_not_standby(image, "amqp.local2")
            for name in ("amqp.new", "sqs.first", "automatic"):
                with pytest.raises(TopicReadOnly, match="cluster west"):
                    check_not_standby(image, name)

        await create(east, "orders", "amqp.local")
        await switch(east, west, exclude=("*local*",))
        check_applications()
        with pytest.raises(TopicReadOnly, match="cluster west"):
            await create(east, "new")
        await create(east, "local", "dlq.workers")

        await east.follow_once(west, exclude=("*local*",))
        check_applications()
        await create(east, "own")
        await send(east.client, "own", [b"kept"])
        await create(west, "own")
        with pytest.raises(StandbyDiverged):
            await east.promote(west)
        await west.admin.delete_topic("own")
        await east.promote(west)
        assert await east.committed("own") == [b"kept"]
        assert "standby.handover" not in await east.overrides("__standby_journal")

    play(script)


@pytest.mark.parametrize("way", ["forced", "reopened", "frozen", "interrupted"])
def test_a_late_promotion_does_not_expire_the_backlog(way, monkeypatch):
    async def script(east, west):
        await create(east, "jobs", config=QUEUE)
        await create(east, "brief", config={"retention.ms": TTL_MS})
        await send(east.client, "brief", [b"0"])
        await send(east.client, "jobs", [b"0", b"1"])
        if way in ("forced", "interrupted"):
            async with east.client.queue("jobs", group="workers", prefetch=1) as queue:
                await queue.nack(await queue.read(1), delay_ms=1_000)
        await west.follow_once(east)
        if way == "reopened":
            await west.promote(east)
            assert TTL_START_KEY not in await west.overrides("jobs")
            west = east
        elif way == "frozen":
            await east.admin.alter_topic("jobs", {"standby.source": "west"})
        elif way == "interrupted":
            with monkeypatch.context() as patch:
                patch.setattr(promoting._Promoter, "_clear_state", AsyncMock(side_effect=NotReady("down")))
                with pytest.raises(NotReady):
                    await west.promote(east)
        await west.world.sleep_ms(TTL_MS + 1_000)
        await west.promote(east if way == "frozen" else None)
        async with west.client.queue("jobs", group="workers") as queue:
            jobs = [job for _ in range(2) for job in await queue.read(1, timeout_ms=1_500)]
            assert sorted(job.value for job in jobs) == [b"0", b"1"]
        assert way != "forced" or "retention.start.ms" in await west.overrides("brief")

    play(script)


@pytest.mark.parametrize("recopy", [(), ("*",)])
def test_the_way_back_keeps_a_topic_that_was_frozen_and_then_left_out(recopy):
    async def script(east, west):
        await create(east, "orders", "left")
        await west.follow_once(east)
        await send(east.client, "left", [b"only here"])
        await east.admin.alter_topic("left", {"standby.source": "west"})  # as an abandoned switch leaves it
        await switch(east, west, exclude=("left",))
        assert "'left' is kept" in str((await east.follow_once(west, recopy=recopy)).warnings)
        await east.promote(west)
        assert "left" in await east.admin.list_topics()
        assert await values_of(east.client, "left") == [b"only here"]

    play(script)


async def interrupt_switch(east, west, monkeypatch, step):
    await create(east, "a")
    await send(east.client, "a", [b"1"])
    original = getattr(promoting._Promoter, step)

    async def fail_afterwards(*arguments):
        await original(*arguments)
        raise NotReady("down")

    with monkeypatch.context() as patch, pytest.raises(NotReady, match="promotion was interrupted"):
        patch.setattr(promoting._Promoter, step, fail_afterwards)
        await switch(east, west)


@pytest.mark.parametrize("way", ["prepared", "closed again", "opening"])
def test_a_resumed_promotion_takes_what_a_reopened_source_has_accepted(way, monkeypatch):
    async def script(east, west):
        await interrupt_switch(east, west, monkeypatch, "_open" if way == "opening" else "_complete")
        await east.promote()
        token = await prepare(east, "a")
        if way == "closed again":
            await send(east.client, "a", [b"2"])
            await east.admin.alter_topic("a", {"standby.source": "west"})
        elif way == "opening":
            with pytest.raises(StandbyRefused, match="begun to open"):
                await west.promote(east)
            await west.promote()
            await west.follow_once(east, recopy=["*"])
        assert (await west.promote(east)).is_planned
        assert [one.token for one in await west.admin.transactions.prepared()] == [token]
        assert await west.committed("a") == await east.committed("a")
        with pytest.raises(TopicReadOnly):
            await send(east.client, "a", [b"3"])

    play(script)


def test_a_promotion_that_resumes_without_its_source_counts_as_forced(monkeypatch):
    async def script(east, west):
        await interrupt_switch(east, west, monkeypatch, "_fence")
        monkeypatch.setattr(ClusterSource, "cluster_id", AsyncMock(side_effect=NotReady("down")))
        with pytest.raises(StandbyRefused, match="cannot be reached"):
            await west.promote(east)
        promotion = await west.promote()
        assert not promotion.is_planned and "not contacted" in str(promotion.warnings)

    play(script)


@pytest.mark.parametrize("is_forced", [False, True])
def test_the_limits_of_a_small_standby_do_not_reach_the_original(is_forced):
    async def script(east, west):
        await create(east, "a", replication_factor=3, config={"min.insync.replicas": 2})
        await west.follow_once(east)
        await west.promote(None if is_forced else east)
        await east.follow_once(west, recopy=["*"])
        await east.promote(west)
        assert await east.overrides("a") == {"min.insync.replicas": "2"}
        assert len((await east.admin.list_topics())["a"].partitions[0].replicas) == 3

    play(script, brokers=3)


def test_a_topic_stays_tiered_unless_the_source_turns_that_off():
    tiered = {"remote.storage.enable": "true", "local.retention.ms": "500"}
    own = Existing("", 1, {**tiered, "retention.ms": "900"}, 1)
    for config, kept in (({}, tiered), ({"remote.storage.enable": "false"}, {})):
        assert _kept_settings(Mock(config=config, replication_factor=1), own) == kept


def test_a_resumed_promotion_imports_the_mqtt_sessions_again(monkeypatch):
    async def main(cluster):
        async def script(east, west):
            await interrupt_switch(east, west, monkeypatch, "_complete")
            await east.promote()
            await (await cluster.connect("late")).subscribe("t")
            assert (await west.promote(east)).counts["mqtt_sessions"] == 2
            await west.admin.mqtt.describe_session("late")

        await (await cluster.connect("early")).subscribe("t")
        await with_standby(cluster.world, script)

    MqttCluster(brokers=1).run(main)
