"""Leader changes neither leak bytes of a pool nor release them twice."""

from collections import Counter

from support.amqp_socket import publish_frames
from support.sim.port_clients import SERVED, AmqpClient, MqttClient
from support.sim.teams import ANN, PASSWORD, SETTINGS, Teams

from logcluster.core.mqtt.codec import packets
from logcluster.core.mqtt.requests import Subscription
from logcluster.protocols.amqp.methods import Basic, Queue
from logcluster.protocols.mqtt.core.encoding import encode
from logcluster.rpc.cluster_secret import make_secret_file

LEADER_CHANGES = 6  # the totals must be exactly equal, so a few changes show a leak
HOUR_MS = 3_600_000
POOLS_OF_LEADERS = {
    *("groups", "transactions", "prepared_transactions", "recurring_schedules", "definitions"),
    *("queue_records", "queue_workers", "message_ids", "mqtt_sessions", "mqtt_qos2", "mqtt_queued", "mqtt_windows"),
}


async def connect(teams, kind, endpoint):
    client = await teams.world.driver.network.connect(lambda: kind(None), endpoint, ssl_context=None)
    assert await client.log_in("root", PASSWORD) == SERVED
    return client


async def hold_deliveries(teams):
    amqp = await connect(teams, AmqpClient, teams.nodes[0].amqp_endpoint)
    await amqp.call(Queue.Declare, queue="held")
    await amqp.call(Basic.Consume, queue="held")
    amqp.send(publish_frames("held", b"x"))
    mqtt = await connect(teams, MqttClient, teams.nodes[0].mqtt_endpoint)
    for packet in (
        packets.Subscribe(1, (Subscription(b"t", 1),)),
        packets.Publish(b"t", bytes(2_000), qos=2, packet_id=2),
    ):
        mqtt.send(encode(packet, packets.V5))
        await mqtt.packet()
    for packet_id in range(3, 23):
        mqtt.send(encode(packets.Publish(b"t", b"x", qos=1, packet_id=packet_id), packets.V5))
    return amqp, mqtt


async def move_leaders(teams, producer, target):
    """Make one broker the leader of everything, and load the state that is read on demand."""
    await teams.root.admin.drain_broker(target, drain=False)
    while await teams.root.admin.drain_broker(1 - target):
        await teams.world.sleep_ms(50)
    await producer.send("jobs", b"x", message_id="once")
    await teams.ann.leases("jobs", group="workers").receive(visibility_timeout_ms=HOUR_MS, wait_ms=100)
    await teams.ann.admin.schedules.create("yearly", cron=f"{target} 0 1 6 *", topic="orders", replace=True)
    assert teams.coordinator_id(target) == target


async def totals(teams):
    await teams.world.sleep_ms(11_000)  # a sweep charges transactional producers
    return Counter(
        {
            (name, broker): pool.used_bytes
            for broker, machine in teams.nodes.items()
            for name, pool in machine.node.context.pools.items()
            if pool.used_bytes
        }
    )


async def change_leaders(teams):
    ann = teams.ann
    await ann.admin.create_topic("jobs", partitions=1, config={"message.deduplication.ms": str(HOUR_MS)})
    await ann.admin.create_topic("orders", partitions=1)
    await ann.admin.schedules.create("yearly", cron="0 0 1 6 *", topic="orders")
    await teams.ask("create", "defined", {}, {}, caller=ANN)
    async with ann.producer(transactional_id="prepared") as producer, producer.transaction(prepare=True) as prepared:
        await prepared.send("orders", b"x")
        await prepared.prepare("shop")
    clients = await hold_deliveries(teams)
    async with (
        ann.consumer("jobs", group="readers") as consumer,
        ann.producer() as producer,
        ann.producer(transactional_id="open", transaction_timeout_ms=900_000) as transactional,
        transactional.transaction() as transaction,
    ):
        await transaction.send("orders", b"x")
        for target in (0, 1):
            await move_leaders(teams, producer, target)
        await consumer.read(1)
        base = await totals(teams)
        assert {name for name, _ in base} >= POOLS_OF_LEADERS
        for number in range(LEADER_CHANGES):
            await move_leaders(teams, producer, number % 2)
        assert await totals(teams) == base
    for client in clients:
        client.transport.abort()
    await teams.world.sleep_ms(500)


def test_pools_return_to_their_base_after_leader_changes(tmp_path, monkeypatch):
    monkeypatch.setattr("logcluster.broker.authentication.authenticator.may_send_passwords", lambda _: True)
    make_secret_file(tmp_path / "secret")
    settings = {**SETTINGS, "security.secret_file": str(tmp_path / "secret"), "mqtt.partitions": 1}
    Teams(brokers=2, settings=settings, serves_amqp=True, serves_mqtt=True).run(lambda one: one.play(change_leaders))
