"""What AMQP consumers receive, whatever the relay's credit and delays. The expected results are RabbitMQ 4's."""

import pytest
from pamqp.body import ContentBody
from pamqp.commands import Basic, Channel, Confirm, Connection, Queue
from pamqp.header import ContentHeader, ProtocolHeader
from support.sim.relays import Relays

from logcluster.apps.overview import backlog_checks
from logcluster.broker.queues.expiry import MessageExpiry
from logcluster.broker.queues.partition_driver import QueuePartitionDriver
from logcluster.broker.queues.supervision import deletion
from logcluster.broker.relay.carriers import LaneCarrier
from logcluster.broker.relay.consuming.served_queue import ServedQueue
from logcluster.model.errors import Disconnected
from logcluster.model.routing.entries import Policy
from logcluster.protocols.amqp.consumers import Consumers
from logcluster.protocols.amqp.link import Link
from logcluster_sim.lasting.amqp import _Connection, _take


class Client(_Connection):
    async def declare(self, name="q", *, exclusive=False, **arguments):
        declare = Queue.Declare(queue=name, durable=not exclusive, exclusive=exclusive, arguments=table(arguments))
        await self.call(Queue.DeclareOk, declare)

    async def consume(self, name="q", prefetch=0, **arguments):
        await self.call(Basic.QosOk, Basic.Qos(prefetch_count=prefetch))
        await self.call(Basic.ConsumeOk, Basic.Consume(queue=name, arguments=table(arguments)))

    def publish(self, count, name="q", size=1, **properties):
        frames = []
        for number in range(count):
            body = b"%*d" % (size, number)
            header = ContentHeader(0, len(body), Basic.Properties(**properties))
            frames += Basic.Publish(routing_key=name), header, ContentBody(body)
        self.send(*frames)

    async def arrived(self, kind, wait_ms=500):
        await self.world.sleep_ms(wait_ms)
        return [one for one in iter(lambda: _take(self._received), None) if isinstance(one, kind)]

    async def numbers(self, wait_ms=500):
        return [int(one.value) for one in await self.arrived(ContentBody, wait_ms)]


def table(arguments):
    return {"x-" + key.replace("_", "-"): value for key, value in arguments.items()}


class Scene(Relays):
    async def connect(self, via=0, product="test"):
        client = await self.world.driver.network.connect(Client, self.nodes[via].amqp_endpoint, ssl_context=None)
        client.world = self.world
        self.clients.append(client)
        await client.call(Connection.Start, ProtocolHeader(), channel=0)
        await client.call(Connection.Tune, Connection.StartOk({"product": product}, response="\0a\0a"), channel=0)
        await client.call(Connection.OpenOk, Connection.TuneOk(9, 131_072, 0), Connection.Open(), channel=0)
        await client.call(Channel.OpenOk, Channel.Open())
        return client

    @property
    def leader(self):
        return self.leader_of(self.catalog(0).view.queue("/", "q"))


def play(script, brokers=1):
    async def run(scene):
        scene.clients = []
        try:
            await script(scene, await scene.connect())
        finally:
            for client in scene.clients:
                client.close()
            await scene.world.sleep_ms(500)

    Scene(brokers=brokers, serves_amqp=True, settings={"queues.partitions": 1}).run(run)


@pytest.mark.parametrize(
    ("count", "arguments", "properties"),
    [
        (1_200, {"message_ttl": 0}, {}),
        (1_200, {"message_ttl": 0, "exclusive": True}, {}),
        (1_200, {"max_length": 10}, {}),
        (100, {"message_ttl": 20}, {}),
        (100, {}, {"expiration": "0"}),
        (700, {"message_ttl": 0, "max_priority": 5}, {"priority": 3, "size": 2_000}),
        (10, {"max_length": 2, "overflow": "reject-publish"}, {}),
    ],
)
def test_an_idle_consumer_gets_a_whole_burst_from_a_slow_disk(count, arguments, properties):
    async def script(scene, client):
        await client.declare(**arguments)
        await client.consume()
        await scene.world.sleep_ms(500)
        scene.nodes[0].disk_latency_ms = (220, 220)
        client.publish(count, **properties)
        client.send(Queue.Declare(queue="q", passive=True))
        assert await client.numbers(5_000) == list(range(count))

    play(script)


def test_large_messages_do_not_make_an_exclusive_queue_drop_the_next_burst():
    async def script(scene, client):
        await client.declare(exclusive=True, max_length=1)
        await client.consume()
        client.publish(1, size=130_000)
        assert await client.numbers() == [0]
        client.publish(100)
        assert await client.numbers() == list(range(100))

    play(script)


@pytest.mark.parametrize(("arguments", "kept"), [({"message_ttl": 0}, []), ({"max_length": 2}, [98, 99])])
def test_a_burst_beyond_the_prefetch_count_is_discarded(arguments, kept):
    async def script(scene, client):
        await client.declare(**arguments)
        await client.consume(prefetch=40)
        client.publish(100)
        assert await client.numbers() == list(range(40))
        client.send(Basic.Nack(1), Basic.Ack(40, multiple=True))
        assert [number for number in await client.numbers() if number or not kept] == kept

    play(script)


@pytest.mark.parametrize(("priority", "counts"), [(0, [100, 100]), (5, [0, 200])])
def test_a_new_consumer_on_another_broker_keeps_its_turn(priority, counts):
    async def script(scene, client):
        await client.declare()
        near, far = await scene.connect(scene.leader), await scene.connect((scene.leader + 1) % 3)
        await near.consume()
        client.publish(1)
        assert await near.numbers() == [0]
        await far.consume(priority=priority)
        await scene.world.sleep_ms(100)
        client.publish(200)
        assert [len(await one.numbers()) for one in (near, far)] == counts

    play(script, brokers=3)


def test_a_consumer_whose_credit_stops_holds_up_neither_others_nor_expiry(monkeypatch):
    async def script(scene, client):
        other = await scene.connect()
        await client.declare()
        await client.declare("brief", message_ttl=0)
        await client.consume(priority=5)
        await client.consume("brief")
        await other.consume(prefetch=4)
        monkeypatch.setattr(Consumers, "refill", lambda _: None)
        client.publish(20)
        client.publish(20, "brief")
        assert await other.numbers(2_500) == [16, 17, 18, 19]
        await other.call(Basic.GetEmpty, Basic.Get(queue="brief"))

    play(script)


def test_a_count_leaves_out_what_a_new_consumer_has_asked_for():
    async def script(scene, client):
        await client.declare()
        client.publish(150)
        client.send(Basic.Qos(prefetch_count=100), Basic.Consume(queue="q"), Queue.Declare(queue="q", passive=True))
        assert [one.message_count for one in await client.arrived(Queue.DeclareOk)] == [50]

    play(script)


@pytest.mark.parametrize(("kind", "counts"), [("classic", [2, 0]), ("quorum", [0, 2])])
def test_a_higher_priority_takes_over_a_quorum_queue_once_its_messages_are_settled(kind, counts):
    async def script(scene, client):
        await client.declare(single_active_consumer=True, queue_type=kind)
        await client.consume()
        client.publish(1)
        assert await client.numbers() == [0]
        other = await scene.connect()
        await other.consume(priority=1)
        client.publish(2)
        assert not await other.numbers()
        client.send(Basic.Ack(1))
        assert [len(await one.numbers()) for one in (client, other)] == counts

    play(script)


@pytest.mark.parametrize(("product", "later"), [("Pika", []), ("py-amqp", [1, 2])])
def test_a_prefetch_count_reaches_a_running_consumer_only_for_celery(product, later):
    async def script(scene, client):
        client = await scene.connect(product=product)
        await client.declare()
        await client.declare("other")
        client.publish(9)
        await client.consume(prefetch=1)
        client.send(Basic.Qos(prefetch_count=50))
        assert await client.numbers() == [0]
        client.send(Basic.Consume(queue="other"))
        assert not await client.numbers(4_000)
        client.send(Basic.Qos(prefetch_count=3))
        assert await client.numbers(4_000) == later

    play(script)


def test_deliveries_on_their_way_do_not_overtake_those_beyond_a_shared_prefetch(monkeypatch):
    receive = Consumers.receive

    def lack_room_for_the_second(consumers, one, deliveries):
        monkeypatch.setattr(Consumers, "receive", receive)
        consumers._prefetch.shared_limit = 1
        receive(consumers, one, deliveries[:2])
        consumers._prefetch.shared_limit = 9
        receive(consumers, one, deliveries[2:])

    async def script(scene, client):
        await client.declare()
        client.publish(4)
        monkeypatch.setattr(Consumers, "receive", lack_room_for_the_second)
        await client.consume()
        assert await client.numbers() == [0, 1, 2, 3]

    play(script)


@pytest.mark.parametrize("source", ["queue", "exclusive", "get", "consumer", "setting", "policy"])
def test_a_consumer_timeout_closes_the_channel_and_requeues(source):
    async def script(scene, client):
        timeout = {"consumer_timeout": 3_000}
        await client.declare("patient", consumer_timeout=60_000)
        arguments = timeout if source in ("queue", "exclusive", "get") else {}
        await client.declare(exclusive=source == "exclusive", **arguments)
        client.publish(1, "patient")
        client.publish(1)
        consume = Basic.Consume(queue="q", arguments=table(timeout if source == "consumer" else {}))
        client.send(Basic.Get(queue="patient"), Basic.Get(queue="q") if source == "get" else consume)
        assert not await client.arrived(Channel.Close, 3_000)
        if source in ("setting", "policy"):
            assert not await client.arrived(Channel.Close, 3_000)
            async with scene.world.connect(scene.world.driver) as native:
                if source == "policy":
                    policy = Policy(name="strict", pattern="^q$", definition={"consumer-timeout": 3_000})
                    await native.admin.routing.set_policy(policy)
                else:
                    await native.admin.alter_settings(set={"amqp.consumer_timeout_ms": "3000"})
        (close,) = await client.arrived(Channel.Close, 3_000)
        assert close.reply_code == 406 and "timed out. Timeout value used: 3000 ms" in close.reply_text
        await client.call(Channel.OpenOk, Channel.CloseOk(), Channel.Open())
        assert (await client.call(Basic.GetOk, Basic.Get(queue="q"))).redelivered

    play(script)


@pytest.mark.parametrize("fault", ["pause", "confirm", "command"])
def test_waiting_for_the_cluster_does_not_time_a_consumer_out(fault, monkeypatch):
    async def script(scene, client):
        await client.declare(consumer_timeout=3_000)
        await client.call(Confirm.SelectOk, Confirm.Select())
        await client.consume(prefetch=1)
        client.publish(1)
        assert await client.numbers() == [0]
        if fault == "pause":
            scene.nodes[0].pause()
        elif fault == "confirm":
            monkeypatch.setattr(LaneCarrier, "send", lambda _, __, parcels, done: done([Disconnected()] * len(parcels)))
            client.publish(1)
        else:
            count = scene.relay(0).count

            async def count_late(*arguments, **options):
                await scene.nodes[0].node.context.clock.sleep_ms(8_000)
                return await count(*arguments, **options)

            monkeypatch.setattr(scene.relay(0), "count", count_late)
            client.send(Queue.Declare(queue="q", passive=True))
        await scene.world.sleep_ms(8_000)
        monkeypatch.undo()
        if fault == "pause":
            scene.nodes[0].resume()
        assert not await client.arrived((Channel.Close, Connection.Close), 1_500)
        assert await client.arrived(Channel.Close, 5_000)

    play(script)


@pytest.mark.parametrize("method", [Basic.Get, Basic.Consume])
def test_doctor_names_the_connection_that_pins_a_log_and_its_step_works(method, monkeypatch):
    monkeypatch.setattr(deletion, "PINNED_SIZE_BYTES_MIN", 10_000)
    question = next(one for one in backlog_checks.QUESTIONS if one.name == "queues")

    async def script(scene, client):
        async def warnings():
            await scene.world.sleep_ms(7_000)
            return [one for one in question.judge(await question.ask(native), 0) if one.next_step]

        await client.declare()
        stuck = await scene.connect()
        stuck.publish(21, size=1_000)
        stuck.send(Basic.Qos(prefetch_count=1), method(queue="q"))
        assert await stuck.numbers() == [0]
        client.send(Basic.Consume(queue="q", no_ack=True))
        async with scene.world.connect(scene.world.driver) as native:
            (check,) = await warnings()
            assert (check.name, check.subject) == ("queues-log-pinned", "amqp.q")
            assert "KiB of finished records" in check.found and "AMQP connection 0:2 " in check.found
            assert "`logcluster amqp disconnect 0:2`" in check.next_step
            await native.admin.routing.close_connection(0, 2)
            assert not await warnings()

    play(script)


def test_arguments_without_their_effect_are_refused():
    async def script(scene, client):
        await client.declare()
        for method in (
            Queue.Declare(queue="retried", arguments={"x-delayed-retry-type": "all"}),
            Basic.Consume(queue="q", arguments={"x-credit": {}}),
            Basic.Consume(queue="q", arguments={"x-consumer-timeout": "soon"}),
        ):
            assert (await client.call(Channel.Close, method)).reply_code == 406
            await client.call(Channel.OpenOk, Channel.CloseOk(), Channel.Open())

    play(script)


def calls_of(monkeypatch, owner, name):
    calls, function = [], getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda *arguments: calls.append(None) or function(*arguments))
    return calls


def test_the_confirms_of_many_queues_share_one_write(monkeypatch):
    async def script(scene, client):
        frames = []
        for name in "abcd":
            await client.declare(name)
            frames += Basic.Publish(routing_key=name), ContentHeader(0, 1), ContentBody(b"1")
        await client.call(Confirm.SelectOk, Confirm.Select())
        await scene.world.sleep_ms(500)
        writes = calls_of(monkeypatch, Link, "transmit")
        client.send(*frames)
        assert (await client.arrived(Basic.Ack))[-1].delivery_tag == 4
        assert len(writes) == 1

        deferred = calls_of(monkeypatch, Link, "_flush_soon")
        await client.call(Basic.Ack, *frames[:3])
        assert not deferred, "a lone confirm does not wait for another turn"

    play(script)


def test_a_message_for_a_waiting_consumer_takes_one_round_of_its_queue(monkeypatch):
    async def script(scene, client):
        await client.declare()
        await client.consume(prefetch=10)
        client.publish(1)
        await client.numbers()  # the first delivery stores a reservation
        rounds = calls_of(monkeypatch, QueuePartitionDriver, "_after_change")
        waits = calls_of(monkeypatch, ServedQueue, "wait")
        client.publish(1)
        assert await client.numbers(30) == [0]
        assert (len(rounds), len(waits)) == (1, 1)

    play(script)


def test_a_message_for_a_waiting_consumer_does_not_expire_by_a_time_that_is_in_doubt(monkeypatch):
    async def script(scene, client):
        await client.declare()
        await client.consume()
        await scene.world.sleep_ms(500)
        monkeypatch.setattr(MessageExpiry, "gap", range(1, 2**60))
        client.publish(1, expiration="1")
        scene.nodes[0].disk_latency_ms = (20, 20)
        assert await client.numbers() == [0]

    play(script)
