"""The catalog in simulated clusters: topics, the barrier, failover and fencing."""

import asyncio

import pytest
from support.sim.firewall import reject_peers
from support.sim.relays import message

from logcluster.broker.catalog import feed, reaper, topics
from logcluster.core.catalog.leases import FENCED_LEASE_MS, LEASE_MS
from logcluster.core.controller import topics as controller_topics
from logcluster.core.controller.requests import AlterGroupConfig
from logcluster.core.metadata import named_queues
from logcluster.core.metadata.group_config import GROUP_CONFIG_KEYS
from logcluster.model import errors
from logcluster.model.errors import QueueLocked
from logcluster.model.internal_topics import CATALOG_TOPIC
from logcluster.model.routing.entries import Binding, Definitions, Exchange, NamedQueue, Owner
from logcluster.node.components.catalog import CatalogComponent
from logcluster.node.components.relay import RelayComponent
from logcluster_sim.world import World, WorldOptions

EMPTY = Definitions(virtual_hosts=("/",))


class Broker:
    """Calls the catalog within its node's process, and records what the node's watchers hear."""

    def __init__(self, machine):
        self.machine, self.context = machine, machine.node.context
        self.catalog = self.context.components.require(CatalogComponent).catalog
        self.view, self.events = self.catalog.view, []
        self.catalog.watch(self)

    def queue_added(self, queue):
        self.events.append(f"+{queue.name}")

    def queue_removed(self, queue):
        self.events.append(f"-{queue.name}")

    def __getattr__(self, method):
        return lambda *args: self.machine.process.spawn(getattr(self.catalog, method)(*args), name=method)

    def owner(self, number=1):
        return Owner(broker_id=self.context.node_id, incarnation_id=self.context.incarnation_id, connection_id=number)

    def declare(self, name, owner=None, **fields):
        return self.declare_queue(NamedQueue(name=name, owner=owner, **fields), owner)

    @property
    def log_end(self):
        topic_id = self.context.image().topic_ids[CATALOG_TOPIC]
        return self.context.replicas.partition_by_id(topic_id, 0).log.log_end_offset


def play(script, *, seed=1, **options):
    """Run `script(world, admin, coordinator, second, third)`."""
    world = World(seed, WorldOptions(settings={"broker.leader_rebalance_interval_ms": 600_000}, **options))

    async def main():
        await world.start()
        brokers = [Broker(machine) for machine in world.nodes.values()]
        assert CATALOG_TOPIC not in brokers[0].context.image().topic_ids
        await asyncio.gather(*(broker.ready() for broker in brokers))
        leader_id = brokers[0].context.image().topic_by_name(CATALOG_TOPIC).partitions[0].leader_id
        brokers.sort(key=lambda broker: broker.context.node_id != leader_id)
        async with world.connect(world.driver) as client:
            await script(world, client.admin, *brokers)
        assert [machine.last_failure for machine in world.nodes.values()] == [None] * 3

    world.run(main)


def cut_polls(broker):
    """Make the coordinator unreachable for one broker's follower. Return a function that undoes it."""
    follower = broker.catalog.follower
    poll = follower._poll

    async def fail(request, timeout_ms):
        raise errors.Disconnected("cut")

    follower._poll = fail
    broker.machine.process.call(follower._polling.cancel)
    return lambda: setattr(follower, "_poll", poll)


def test_the_life_of_a_queue():
    async def script(world, admin, *brokers):
        first, second, third = brokers
        queue = await second.declare("q", arguments={"x-max-length": 5})
        for broker in brokers:
            assert broker.view.queue_of_topic(queue.topic_id) == queue
            assert broker.context.image().topics[queue.topic_id].config["queue.length.max"] == "5"
            assert broker.context.image().group_config("amqp.q")["queue.redelivery"] == "plain"
        await third.bind(Binding(source="amq.topic", destination="q", routing_key="a.#"), None)
        assert all(one.view.route(one.view.exchange("/", "amq.topic"), ["a"], dict) == (queue,) for one in brokers)

        await first.delete_queue(queue, None)
        assert all(broker.view.definitions() == EMPTY for broker in brokers)
        assert "amqp.q" not in first.context.image().topic_ids
        again = await third.declare("q")
        assert again.id > queue.id
        assert again.topic_id != queue.topic_id

        await admin.delete_topic("amqp.q")
        await world.wait(lambda: not second.context.image().group_configs, timeout_ms=1_000, what="no settings")
        assert second.events == ["+q", "-q", "+q", "-q"]

        await second.declare("q", virtual_host="v")
        await first.delete_virtual_host("v")
        assert not third.view.has_virtual_host("v")
        assert list(first.context.image().topic_ids) == [CATALOG_TOPIC]

    play(script)


def test_only_topics_of_queues_are_adopted_or_deleted(monkeypatch):
    async def script(world, admin, first, second, third):
        await admin.create_topic("amqp.foreign", partitions=1)
        with pytest.raises(errors.PreconditionFailed, match="already exists"):
            await second.declare("foreign")
        with monkeypatch.context() as patch:
            patch.setattr(controller_topics, "PARTITIONS_PER_CLUSTER_MAX", 2)
            with pytest.raises(errors.PreconditionFailed, match=r"cannot create queue 'full'.*the limit is 2"):
                await second.declare("full")
        await world.sleep_ms(100)
        assert not first.context.image().group_configs

        config = {"queue.group": "amqp.kept", "queue.length.max": "1", "restore.id": "r"}
        await admin.create_topic("amqp.kept", partitions=1, config=config)
        queue = await second.declare("kept")
        await world.sleep_ms(100)
        adopted = first.context.image().topics[queue.topic_id].config
        assert (adopted["restore.id"], adopted["retention.ms"], adopted.get("queue.length.max")) == ("r", "-1", None)
        await admin.alter_topic("amqp.kept", {"queue.group": "mine"})  # allowed while it is being restored
        await world.sleep_ms(100)
        await second.delete_queue(queue, None)
        assert sorted(first.context.image().topic_ids) == [CATALOG_TOPIC, "amqp.foreign", "amqp.kept"]

    play(script)


def test_concurrent_changes_are_batched_and_a_restarted_broker_loads_parts(monkeypatch):
    monkeypatch.setattr(feed, "PART_RECORDS_MAX", 50)

    async def script(world, admin, first, second, third):
        began_ms = world.now_ms
        await asyncio.gather(*(second.declare(f"q{number % 10}") for number in range(20)))
        bindings = [Binding(source="amq.direct", destination="q0", routing_key=str(number)) for number in range(300)]
        await asyncio.gather(*(second.bind(binding, None) for binding in bindings))
        assert world.now_ms - began_ms < 200
        await third.machine.stop()
        await second.unbind(bindings[0], None)
        assert world.now_ms - began_ms < LEASE_MS / 2
        third.machine.start()
        await world.wait(lambda: third.machine.is_active, timeout_ms=10_000, what="restart")
        third = Broker(third.machine)
        await third.ready()
        assert set(map(repr, third.view.definitions().bindings)) == set(map(repr, bindings[1:]))

    play(script)


def test_a_broker_that_is_passed_over_stops_trusting_its_view(monkeypatch):
    monkeypatch.setattr(feed, "HISTORY_RECORDS_MAX", 1)

    async def script(world, admin, first, second, third):
        await second.declare("stays")
        old = await second.declare("old")
        heal = cut_polls(third)
        declaring = first.declare_exchange(Exchange(name="x"))
        await world.wait(lambda: second.view.exchange("/", "x"), timeout_ms=1_000, what="x")
        repeating = second.declare_exchange(Exchange(name="x"))
        await world.sleep_ms(LEASE_MS // 2)
        assert (declaring.done(), repeating.done(), third.catalog.is_current) == (False, False, True)
        await asyncio.gather(declaring, repeating)
        assert not third.catalog.is_current
        await second.delete_queue(old, None)
        waiting = third.ready()
        await world.sleep_ms(1_000)
        assert not waiting.done()
        heal()
        await waiting
        assert third.view.definitions() == second.view.definitions()
        assert third.events == ["+stays", "+old", "-old"]

    play(script)


def test_a_change_waits_until_a_rejected_broker_distrusts_its_view():
    """The controller fences that broker at once, before it can suspect so itself."""

    async def script(world, admin, first, second, third):
        await first.declare("q")
        controller_id = (await admin.describe_cluster()).controller_id
        victim = third if second.context.node_id == controller_id else second
        await reject_peers(world, victim.context.node_id)
        await first.bind(Binding(source="amq.fanout", destination="q"), None)
        assert not victim.catalog.is_current

    play(script)


def test_a_broker_that_has_closed_its_session_stops_trusting_its_view():
    """A failing node closes its lane first. It then counts as gone, while its other listeners still drain."""

    async def script(world, admin, first, second, third):
        cut_polls(third)
        await third.machine.process.spawn(third.context.lifecycle.__aexit__(), name="close")
        await world.sleep_ms(FENCED_LEASE_MS)
        assert (second.catalog.is_current, third.catalog.is_current) == (True, False)

    play(script)


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 8))])
@pytest.mark.parametrize("fault", ["crash", "pause"])
def test_a_failover_keeps_views_and_finishes_changes(fault, seed):
    async def script(world, admin, first, second, third):
        queue, binding = await second.declare("q"), Binding(source="amq.direct", destination="q")
        await second.bind(binding, None)
        log_end, began_ms = second.log_end, world.now_ms
        getattr(first.machine, fault)()
        assert await second.declare("q") == queue
        await second.bind(binding, None)
        assert (world.now_ms, second.log_end) == (pytest.approx(began_ms, abs=5), log_end)
        declaring = third.declare("new")
        while not declaring.done():
            assert second.catalog.is_current or second.catalog.follower._may_be_fenced()
            await world.sleep_ms(20)
        assert (await declaring).id > queue.id
        assert world.now_ms - began_ms < LEASE_MS
        assert second.events == ["+q", "+new"]
        if fault == "pause":
            assert not first.catalog.is_current
            first.machine.resume()
            await first.ready()
            assert first.view.queue("/", "new") is not None

    play(script, seed=seed)


@pytest.mark.parametrize("step", ["before_create", "after_create", "after_delete"])
def test_the_next_coordinator_finishes_work_on_topics(monkeypatch, step):
    async def script(world, admin, first, second, third):
        old = await second.declare("old")
        hits = []

        def fail_once(name):
            if name == f"catalog.topic.{step}" and not hits:
                hits.append(name)
                raise asyncio.CancelledError

        monkeypatch.setattr(topics, "failpoint", fail_once)
        requests = [first.delete_queue(old, None), first.declare("new")]
        await world.wait(lambda: hits, timeout_ms=1_000, what=step)
        await world.sleep_ms(50)
        assert not all(request.done() for request in requests)
        first.machine.crash()
        await world.wait(lambda: second.view.queue("/", "new"), timeout_ms=LEASE_MS, what="the queue")
        image = second.context.image()
        assert (sorted(image.topic_ids), list(image.group_configs)) == ([CATALOG_TOPIC, "amqp.new"], ["amqp.new"])

    play(script)


def test_light_queues_end_with_their_connection():
    async def script(world, admin, first, second, third):
        offset, owner = first.context.image().offset, second.owner()
        await second.declare("a", owner)
        await second.bind(Binding(source="amq.fanout", destination="a"), owner)
        with pytest.raises(errors.QueueLocked):
            await third.declare("a", third.owner())
        await second.release(owner)
        assert third.view.definitions() == EMPTY
        assert first.context.image().offset == offset
        # The connection closes while its declaration is under way.
        await asyncio.gather(second.declare("late", second.owner(2)), second.release(second.owner(2)))
        await world.sleep_ms(100)
        assert third.events == ["+a", "-a", "+late", "-late"]
        # The release is cancelled while it is under way.
        await second.declare("b", owner)
        releasing = second.release(owner)
        second.machine.process.call(asyncio.get_running_loop().call_soon, releasing.cancel)
        await world.wait(lambda: third.view.definitions() == EMPTY, timeout_ms=1_000, what="the retry")
        assert releasing.cancelled()

    play(script)


def test_light_queues_end_with_their_broker(monkeypatch):
    monkeypatch.setattr(reaper, "FENCED_GRACE_MS", 10_000)

    async def script(world, admin, first, second, third):
        await third.declare("left", third.owner())
        third.machine.pause()
        third_id = third.context.node_id
        await world.wait(lambda: first.context.image().brokers[third_id].is_fenced, timeout_ms=8_000, what="fencing")
        with pytest.raises(QueueLocked):
            await second.declare("left", second.owner())
        await second.declare("other", second.owner())
        assert not third.catalog.is_current
        assert second.view.queue("/", "left") is not None
        await world.sleep_ms(11_500)
        await second.declare("left", second.owner())
        third.machine.resume()
        await third.ready()
        assert third.events[1:] == ["+other", "-left", "+left"]

        second.machine.crash()
        second.machine.start()
        await world.wait(lambda: first.view.definitions() == EMPTY, timeout_ms=9_000, what="removal")

    play(script)


def test_the_name_of_a_light_queue_is_free_once_its_broker_has_exited():
    async def script(world, admin, first, second, third):
        await third.declare("taken", third.owner())
        third_id = third.context.node_id
        third.machine.crash()
        await world.wait(lambda: first.context.image().brokers[third_id].is_fenced, timeout_ms=8_000, what="fencing")
        assert (await second.declare("taken", second.owner())).owner == second.owner()

    play(script)


def test_views_stay_current_while_the_catalog_has_no_leader():
    async def script(world, admin, first, second, third):
        await admin.move_partitions({(CATALOG_TOPIC, 0): [first.context.node_id]})
        await world.sleep_ms(3_000)
        first.machine.crash()
        await world.sleep_ms(2 * LEASE_MS)
        assert second.catalog.is_current
        first.machine.start()
        await third.declare_exchange(Exchange(name="x"))
        assert second.view.exchange("/", "x") is not None

    play(script)


def test_changes_that_would_break_a_queue_are_refused():
    async def script(world, admin, first, second, third):
        queue, relay = await second.declare("q"), second.context.components.require(RelayComponent).relay
        await second.machine.process.call(relay.publish, queue, message(1))
        await world.sleep_ms(500)
        for change in (
            lambda: admin.alter_topic("amqp.q", {"queue.length.max": "1"}),
            lambda: admin.alter_topic("amqp.q", {"queue.group": "other"}),
            lambda: admin.alter_group_config("amqp.q", {"queue.delivery.count.limit": "1"}),
            lambda: admin.create_partitions("amqp.q", 2),
            lambda: admin.queues.delete("amqp.q"),
            # The late request of a coordinator that was deleting an earlier queue of this name.
            lambda: first.machine.process.spawn(
                first.context.components.require(CatalogComponent).change_metadata(
                    AlterGroupConfig(group="amqp.q", set_values={}, unset_keys=tuple(GROUP_CONFIG_KEYS))
                ),
                name="late",
            ),
        ):
            with pytest.raises(errors.LogClusterError, match="belongs to an AMQP queue"):
                await change()
        with pytest.raises(errors.InvalidPartitions) as refused:
            await admin.create_partitions("amqp.q", 2)
        assert "one partition" in refused.value.hint and "delete" not in refused.value.hint
        for key in ("queue.end.action", "queue.expired.action"):
            with pytest.raises(errors.InvalidConfig, match="only for AMQP queues"):
                await admin.alter_group_config("workers", {key: "route"})
        await admin.alter_topic("amqp.q", {"min.insync.replicas": "3"})
        await admin.alter_group_config("amqp.q", {"queue.paused": "true"})

    play(script)


def test_a_new_coordinator_restores_lost_settings(monkeypatch):
    async def script(world, admin, first, second, third):
        queue, image = await second.declare("q"), second.context.image
        await admin.alter_topic("amqp.q", {"queue.delete.finished": "false", **(chosen := {"retention.ms": "60000"})})
        await admin.alter_topic("amqp.q", {"queue.delete.finished": "true"})
        await world.sleep_ms(500)
        settings = image().topics[queue.topic_id].config, image().group_config("amqp.q")
        with monkeypatch.context() as patch:
            patch.setattr(named_queues, "is_named_queue", lambda *_: False)
            await admin.alter_topic("amqp.q", unset=list(settings[0]))
            await admin.alter_group_config("amqp.q", unset=list(settings[1]))
        await admin.alter_topic("amqp.q", chosen)
        await first.machine.stop()
        await world.wait(lambda: image().group_config("amqp.q") == settings[1], timeout_ms=5_000, what="the settings")
        assert image().topics[queue.topic_id].config == settings[0]

    play(script)


def test_letters_of_light_queues_wait_for_a_current_view():
    async def script(world, admin, first, second, third):
        source = await third.declare("source", third.owner(), arguments={"x-dead-letter-exchange": "amq.fanout"})
        heal = cut_polls(third)
        target = await second.declare("target", second.owner())
        await second.bind(Binding(source="amq.fanout", destination="target"), second.owner())
        sender, receiver = (one.context.components.require(RelayComponent).relay for one in (third, second))
        third.machine.process.call(sender.dead_letters.send, source, [(message(1), "rejected")])
        await world.sleep_ms(100)
        heal()
        await world.sleep_ms(1_000)
        assert (await second.machine.process.spawn(receiver.count(target), name="count")).ready_count == 1

    play(script)
