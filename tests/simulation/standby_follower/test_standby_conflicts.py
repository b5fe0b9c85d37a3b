"""A standby that has state of its own which conflicts with its source's."""

import pytest
from support.sim.backups import EAGER, send, values_of
from support.sim.mqtt_sessions import MqttCluster
from support.sim.standby_pair import play, with_standby

from logcluster.apps.standby import ClusterSource
from logcluster.model.errors import NotReady, StandbyRefused
from logcluster.model.routing.entries import Binding, Exchange, NamedQueue
from logcluster.protocols.mqtt.sessions.component import MqttSessions


async def declare(side, exchange_type, queue=None):
    await side.admin.routing.declare_exchange(Exchange(name="dlx", type=exchange_type))
    if queue:
        await side.admin.routing.declare_queue(NamedQueue(name=queue))
        await side.admin.routing.bind(Binding(source="dlx", destination=queue, routing_key="job.*"))


@pytest.mark.parametrize(("own_queue", "expected"), [(None, "topic"), ("own", "direct")])
def test_a_promotion_replaces_an_outdated_exchange_that_no_other_queue_uses(own_queue, expected):
    async def script(primary, standby):
        await declare(primary, "topic", "dead")
        await declare(standby, "direct", own_queue)
        await standby.admin.routing.bind(Binding(source="dlx", destination="amq.fanout", destination_type="exchange"))
        await standby.follow_once(primary)
        promotion = await standby.promote(primary, allow_loss=own_queue is not None)
        definitions = await standby.admin.routing.definitions()
        assert [exchange.type for exchange in definitions.exchanges] == [expected]
        assert {binding.destination for binding in definitions.bindings} - {"amq.fanout"} == {"dead", own_queue} - {
            None
        }
        assert bool(promotion.warnings) == bool(own_queue)

    play(script)


def test_a_binding_that_the_new_primary_has_removed_stays_removed_after_the_way_back():
    async def script(primary, standby):
        await declare(primary, "topic", "dead")
        kept = Binding(source="dlx", destination="dead", routing_key="kept")
        await primary.admin.routing.bind(kept)
        await standby.follow_once(primary)
        await standby.promote(primary)
        await standby.admin.routing.unbind(Binding(source="dlx", destination="dead", routing_key="job.*"))
        await primary.follow_once(standby)
        await primary.promote(standby)
        assert [one.routing_key for one in (await primary.admin.routing.definitions()).bindings] == ["kept"]

    play(script)


def test_a_planned_promotion_does_not_leave_the_mqtt_sessions_behind():
    async def script(primary, standby):
        await standby.follow_once(primary)
        node = standby.world.nodes[0]
        await node.process.spawn(node.node.components.require(MqttSessions).requests.topics.ensure(), name="probe")
        with pytest.raises(StandbyRefused, match="MQTT sessions"):
            await standby.promote(primary)
        await send(primary.client, "mqtt", [b"still writable"], key=b"t")
        assert "were not copied" in str((await standby.promote()).warnings)

    async def main(cluster):
        await (await cluster.connect("device")).subscribe("t")
        await with_standby(cluster.world, script, settings={"mqtt.partitions": 1})

    MqttCluster(brokers=1).run(main)


def test_a_standby_of_some_queues_has_every_route_to_them():
    async def script(primary, standby):
        routing = primary.admin.routing
        await declare(primary, "topic", "dead")
        for name, arguments in {"unrelated": {}, "middle": {"alternate-exchange": "dlx"}, "front": {}}.items():
            await routing.declare_exchange(Exchange(name=name, type="fanout", arguments=arguments))
        await routing.bind(Binding(source="front", destination="middle", destination_type="exchange"))
        await standby.follow_once(primary, topics=("amqp.*",))
        await standby.promote(primary)
        definitions = await standby.admin.routing.definitions()
        assert {exchange.name for exchange in definitions.exchanges} == {"front", "middle", "dlx"}
        assert {binding.source for binding in definitions.bindings} == {"front", "dlx"}

    play(script)


def test_mqtt_sessions_stay_with_their_excluded_topic():
    async def main(cluster):
        async def script(primary, standby):
            await primary.admin.create_topic("orders")
            await standby.follow_once(primary, exclude=("mqtt",))
            await standby.promote(primary)
            await (await cluster.connect("later")).subscribe("t")
            await primary.follow_once(standby, exclude=("mqtt",))
            await primary.promote(standby)
            await cluster.world.sleep_ms(2_000)
            assert cluster.session("later") is not None

        await (await cluster.connect("device")).subscribe("t")
        await with_standby(cluster.world, script)

    MqttCluster(brokers=1).run(main)


def test_records_are_not_compacted_by_settings_that_the_source_no_longer_has(monkeypatch):
    async def no_cut(*_):
        raise NotReady("another partition has no leader")

    async def script(primary, standby):
        config = {"cleanup.policy": "compact", "segment.ms": 500, "min.cleanable.dirty.ratio": 0.01}
        await primary.admin.create_topic("a", partitions=1, config=config)
        values = [b"%d" % number for number in range(12)]
        async with standby.following(primary):
            with monkeypatch.context() as patch:
                patch.setattr(ClusterSource, "cut", no_cut)
                await primary.world.sleep_ms(500)
                await primary.admin.alter_topic("a", {"cleanup.policy": "delete"})
                for value in values:
                    await send(primary.client, "a", [value], key=b"k")
                    await primary.world.sleep_ms(1_000)
        await standby.promote(primary)
        assert await values_of(standby.client, "a") == values

    play(script, settings={**EAGER, "data.checkpoint_interval_ms": 200})
