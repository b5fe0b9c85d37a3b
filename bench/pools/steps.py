"""What the first user does. Each step is named after the pool that it fills, and most end with a refusal.

They run in the order of this file. Those that use up sessions, channels and replicas follow those that need them.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack
from functools import partial
from os import urandom
from typing import Any, NamedTuple

from kafka.protocol.consumer import JoinGroupRequest, LeaveGroupRequest, SyncGroupRequest
from kafka.protocol.producer import AddPartitionsToTxnRequest, InitProducerIdRequest
from support.amqp_socket import publish_frames

from bench.pools.broker import Broker
from bench.pools.wire import Amqp, Kafka, Mqtt, Refused, batch, fetch
from logcluster.core.mqtt.codec.packets import Unsubscribe
from logcluster.model.limits import MIB
from logcluster.protocols.amqp.methods import Basic, Channel, Confirm, Exchange, Queue, encode
from logcluster.record.compression import Compression

Action = Callable[[Broker], Awaitable[None]]


class Step(NamedTuple):
    """A workload, and how to tell that it has reached its limit.

    Attributes:
        limit: the setting that must refuse something, if the step is not about a pool.
        slack: a pool that slows clients down instead of refusing is full when less than this is left of the share.
    """

    action: Action
    limit: str = ""
    slack: int = 0
    is_optional: bool = False


STEPS: dict[str, Step] = {}


def step(**options: Any) -> Callable[[Action], Action]:
    def register(action: Action) -> Action:
        STEPS[action.__name__] = Step(action, **options)
        return action

    return register


async def repeat(action: Callable[[Any, int], Awaitable[object]], clients: Sequence[Any], count: int = 10**6) -> None:
    """Let the clients concurrently call `action(client, number)`. After an error, pending calls still finish."""
    numbers, errors = iter(range(count)), []

    async def work(client: Any) -> None:
        try:
            while not errors and (number := next(numbers, None)) is not None:
                await action(client, number)
        except Exception as error:  # noqa: BLE001 - raised below
            errors.append(error)

    await asyncio.gather(*map(work, clients))
    if errors:
        raise errors[0]


async def filled_topic(broker: Broker, name: str, records: bytes, count: int) -> str:
    await (await Kafka.open(broker)).produce(await broker.topic(name), records, count=count)
    return name


async def offline_session(broker: Broker, *filters: str) -> None:
    client = await Mqtt.open(broker, expiry_s=3_600)
    broker.cleanups.append(client.delete_session)
    await client.subscribe(*filters)
    client.transport.abort()


@step()
async def groups(broker: Broker) -> None:
    """Groups whose member has 300 KB of metadata."""

    async def leave(member: dict[str, str]) -> None:
        await (await Kafka.open(broker)).ask(LeaveGroupRequest(**member), 0)

    async def join(client: Kafka, number: int) -> None:
        group, timeouts = f"a.g{number}", {"session_timeout_ms": 1_800_000, "rebalance_timeout_ms": 1_800_000}
        protocols = [JoinGroupRequest.JoinGroupRequestProtocol(name="p", metadata=urandom(300_000))]
        request = JoinGroupRequest(group_id=group, member_id="", protocol_type="x", protocols=protocols, **timeouts)
        joined = await client.ask(request, 1)
        member = {"group_id": group, "member_id": joined.member_id}
        broker.cleanups.append(partial(leave, member))
        await client.ask(SyncGroupRequest(**member, generation_id=joined.generation_id, assignments=[]), 0)

    await repeat(join, await Kafka.many(broker, 40))


@step()
async def transactions(broker: Broker) -> None:
    """Open transactions of 100 partitions."""
    topic = await broker.topic("a.txn", 100)
    topics = [AddPartitionsToTxnRequest.AddPartitionsToTxnTopic(name=topic, partitions=list(range(100)))]

    async def begin(client: Kafka, number: int) -> None:
        name = f"a.t{number}"
        producer = await client.ask(InitProducerIdRequest(transactional_id=name, transaction_timeout_ms=900_000), 0)
        request = AddPartitionsToTxnRequest(
            v3_and_below_transactional_id=name,
            v3_and_below_producer_id=producer.producer_id,
            v3_and_below_producer_epoch=producer.producer_epoch,
            v3_and_below_topics=topics,
        )
        await client.ask(
            request,
            0,
            lambda added: added.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code,
        )
        broker.cleanups.append(partial(broker.admin.transactions.abort, name))

    await repeat(begin, await Kafka.many(broker, 16))


@step()
async def prepared_transactions(broker: Broker) -> None:
    """Undecided transactions of 30 topics with long names."""
    topics = await asyncio.gather(*(broker.topic(f"a.p{number}".ljust(200, "p")) for number in range(30)))

    async def prepare(producer: Any, _: int) -> None:
        async with producer.transaction(prepare=True) as transaction:
            for topic in topics:
                transaction.send_nowait(topic, b"x")
            token = await transaction.prepare("a.shop")
        broker.cleanups.append(broker.client.resume(token).abort)

    async with AsyncExitStack() as stack:
        producers = [broker.client.producer(transactional_id=f"a.p{n}", compression="none") for n in range(16)]
        await repeat(prepare, [await stack.enter_async_context(producer) for producer in producers])


@step()
async def recurring_schedules(broker: Broker) -> None:
    """Schedules with records of 15 KB."""
    topics = [await broker.topic(f"a.cron{number}") for number in range(4)]
    create = partial(broker.client.admin.schedules.create, cron="0 0 1 1 *")
    await repeat(lambda topic, number: create(f"a.{number}", topic=topic, value=urandom(15_000)), topics * 4)


@step(slack=MIB)
async def queue_records(broker: Broker) -> None:
    """Groups that lease 10,000 records each."""
    topic = await filled_topic(broker, "a.jobs", batch(b"x", [[]] * 1_000), 10)
    for number in itertools.count():
        count, leases = 0, broker.client.leases(topic, group=f"a.r{number}")
        while count < 10_000:
            if not (received := await leases.receive(1_000, visibility_timeout_ms=3_600_000, wait_ms=3_000)):
                raise Refused("no more leases")
            count += len(received)


@step()
async def message_ids(broker: Broker) -> None:
    """900,000 message IDs in the logs, which is faster than sending each, and then new ones."""
    kafka, topic = await Kafka.open(broker), await broker.topic("a.ids", 9, {"message.deduplication.ms": "3600000"})
    for first in range(0, 100_000, 10_000):
        headers = [[("logcluster.message_id", b"%d" % (first + number))] for number in range(10_000)]
        await kafka.produce(topic, batch(b"", headers), partitions=9)
    async with broker.client.producer() as producer:
        await repeat(lambda _, index: producer.send(topic, b"", partition=index, message_id="load"), range(9), 9)
    async with broker.client.producer(delivery_timeout_ms=4_000) as producer:
        for number in itertools.count():
            await [producer.send_nowait(topic, b"", partition=0, message_id=f"{number}-{n}") for n in range(1_000)][-1]


@step()
async def producers(broker: Broker) -> None:
    """Idempotent producers that write once to 100 partitions."""
    client, topic = await Kafka.open(broker), await broker.topic("a.producers", 100, {"flush.mode": "async"})
    while True:
        producer = await client.ask(InitProducerIdRequest(transactional_id=None, transaction_timeout_ms=0), 0)
        records = batch(b"", producer_id=producer.producer_id, producer_epoch=0, base_sequence=0)
        await client.produce(topic, records, partitions=100)


@step()
async def amqp_messages(broker: Broker) -> None:
    """Messages of 100 KB in exclusive queues."""
    client = await Amqp.open(broker)
    await client.call(Confirm.Select)
    for number in itertools.count():
        await client.call(Queue.Declare, queue=f"a.x{number % 100}", exclusive=True)
        client.send(publish_frames(f"a.x{number % 100}", bytes(100_000)))
        await client.method()


@step()
async def mqtt_retained(broker: Broker) -> None:
    """Retained messages of 250 KB."""
    client = await Mqtt.open(broker)
    for number in itertools.count():
        await client.publish(f"a/r/{number}", urandom(250_000), retain=True)
        broker.cleanups.append(partial(broker.admin.mqtt.delete_retained, [f"a/r/{number}"]))
        await asyncio.sleep(0.03)  # the pool lags behind the writes


@step(slack=24 * MIB)
async def mqtt_windows(broker: Broker) -> None:
    """100 subscribers that acknowledge none of 1,000 messages. Their windows shrink at half of the share."""
    for client in await Mqtt.many(broker, 100):
        await client.subscribe("a/w")
    await (await Mqtt.open(broker)).publish("a/w", b"x", count=1_000)
    await asyncio.sleep(3)


@step(slack=4 * MIB)
async def mqtt_deliveries(broker: Broker) -> None:
    """150 subscribers that do not read messages of 500 KB."""
    for client in await Mqtt.many(broker, 150):
        await client.subscribe("a/d")
        client.transport.pause_reading()
    await (await Mqtt.open(broker)).publish("a/d", urandom(500_000), count=2)
    await asyncio.sleep(3)


@step()
async def mqtt_queued(broker: Broker) -> None:
    """Messages of 250 KB for 20 offline sessions. They are then deleted, because later steps need to subscribe."""
    publisher = await Mqtt.open(broker)
    async with AsyncExitStack() as stack:
        for _ in range(20):
            await offline_session(broker, "a/q")
            stack.push_async_callback(broker.cleanups.pop())
        for number in range(100):
            await publisher.publish("a/q", urandom(250_000), count=2)
            await asyncio.sleep(0.1)
            await publisher.subscribe(f"a/q/{number}")


@step()
async def mqtt_qos2(broker: Broker) -> None:
    """Clients with 1,000 packet IDs that they do not release."""
    while True:
        await (await Mqtt.open(broker)).publish("a/2", b"", count=1_000, qos=2)


@step()
async def mqtt_requests(broker: Broker) -> None:
    """40 UNSUBSCRIBE packets of 800 KB at once."""
    request = Unsubscribe(1, tuple((b"a/%d" % number).ljust(4_000, b"f") for number in range(200)))
    await repeat(lambda client, _: client.ask(request), await Mqtt.many(broker, 40), 200)


@step()
async def unconfirmed_messages(broker: Broker) -> None:
    """100 MQTT clients that publish 2 MB at once."""
    body = urandom(500_000)
    await repeat(lambda client, n: client.publish(f"a/u/{n}", body, count=4), await Mqtt.many(broker, 100), 500)


@step()
async def amqp_commands(broker: Broker) -> None:
    """Eight connections that pipeline 3 MB of declarations."""
    clients = await Amqp.many(broker, 8)
    for number, client in enumerate(clients):
        declare = encode(
            1, Exchange.Declare, exchange=f"a.c{number}", exchange_type="direct", arguments={"x": "x" * 8_000}
        )
        client.send((declare + encode(1, Exchange.Delete, exchange=f"a.c{number}")) * 400)
    await asyncio.sleep(2)


@step()
async def definitions(broker: Broker) -> None:
    """Bindings of 32 words."""
    clients, names = await Amqp.many(broker, 16), {"queue": "a.bound", "exchange": "a.e"}
    await clients[0].call(Exchange.Declare, exchange="a.e", exchange_type="topic")
    await clients[0].call(Queue.Declare, queue="a.bound")
    broker.cleanups.append(partial(broker.admin.routing.delete_queue, "a.bound"))
    await repeat(lambda client, n: client.call(Queue.Bind, **names, routing_key=f"{n}.*" + ".ab" * 30), clients)


@step()
async def mqtt_sessions(broker: Broker) -> None:
    """Offline sessions with 1,000 filters of 500 bytes."""
    for number in itertools.count():
        await offline_session(broker, *(f"a/{number}-{n}/+/".ljust(500, "s") for n in range(1_000)))


@step(limit="broker.replicas_per_user_max")
async def replicas(broker: Broker) -> None:
    """Topics of 100 partitions, each with a record."""
    client = await Kafka.open(broker)
    for number in itertools.count():
        await client.produce(await broker.topic(f"a.many{number}", 100), batch(b"x"), partitions=100)


@step(slack=12 * MIB)
async def queue_bodies(broker: Broker) -> None:
    """100 groups that lease 10 MB at once."""
    topic = await filled_topic(broker, "a.bodies", batch(urandom(1_000_000)), 14)
    groups = [broker.client.leases(topic, group=f"a.l{number}") for number in range(100)]
    await repeat(lambda leases, _: leases.receive(10, wait_ms=10_000), groups, 100)


@step(slack=4 * MIB)
async def connection_buffers(broker: Broker) -> None:
    """140 Kafka consumers that do not read their fetches of 4 MB."""
    topic = await filled_topic(broker, "a.unread", batch(urandom(1_000_000)), 4)
    for client in await Kafka.many(broker, 140):
        client.stall(fetch(topic, 4 * MIB) * 4)
        await asyncio.sleep(0.05)


async def stall_consumers(broker: Broker, queue: str, count: int) -> None:
    clients, records = await Amqp.many(broker, count), batch(bytes(7_000_000), compression=Compression.ZSTD)
    await clients[0].call(Queue.Declare, queue=queue)
    broker.cleanups.append(partial(broker.admin.routing.delete_queue, queue))
    await (await Kafka.open(broker)).produce(f"amqp.{queue}", records, count=count + 10)
    for client in clients:
        client.stall(encode(1, Basic.Consume, queue=queue))
    await asyncio.sleep(10)


@step(slack=17 * MIB)
async def delivery_buffers(broker: Broker) -> None:
    """150 AMQP consumers that do not read messages of 7 MB. Beyond 3/4 of the share, these are spooled."""
    await stall_consumers(broker, "a.buffered", 150)


@step()
async def delivery_spool(broker: Broker) -> None:
    """50 more such consumers, after the spool has been reduced so that 64 MiB of the share are left."""
    share = (await broker.metrics()).used["delivery_spool"] + 64 * MIB
    await broker.admin.alter_settings({"pools.delivery_spool_bytes_max": str(2 * share)})
    await stall_consumers(broker, "a.spooled", 50)


@step()
async def amqp_channels(broker: Broker) -> None:
    """Connections with 200 channels."""
    while True:
        client = await Amqp.open(broker)
        for channel in range(2, 201):
            await client.call(Channel.Open, channel)


@step()
async def queue_workers(broker: Broker) -> None:
    """Groups that poll 100 partitions each. Idle ones are unloaded after a minute, so this comes last."""
    topic = await broker.topic("a.txn", 100)  # it is empty, and a new one would exceed the share of replicas
    await repeat(lambda client, n: client.leases(topic, group=f"a.w{n}").receive(wait_ms=300), [broker.client] * 4, 100)


# Optional steps look for memory that no pool counts.


@step(is_optional=True)
async def large_fetches(broker: Broker) -> None:
    """40 Kafka consumers that fetch 50 MB at once."""
    topic = await filled_topic(broker, "a.large", batch(urandom(1_000_000)), 50)
    clients = await Kafka.many(broker, 40)
    for client in clients:
        client.send(fetch(topic, 50 * MIB))
    await repeat(lambda client, _: client.response(), clients, 40)


@step(is_optional=True)
async def grpc_responses(broker: Broker) -> None:
    """100 groups that lease 10 MB at once over gRPC."""
    topic = await filled_topic(broker, "a.grpc", batch(urandom(1_000_000)), 14)
    async with broker.connect("a", transport="grpc") as client:
        await repeat(lambda _, n: client.leases(topic, group=f"a.h{n}").receive(10, wait_ms=20_000), range(100), 100)


@step(is_optional=True)
async def waiting_fetches(broker: Broker) -> None:
    """1,000 long polls of 500 partitions."""
    request = fetch(await broker.topic("a.wait", 500), MIB, partitions=500, wait_ms=300_000)
    for _ in range(1_000):
        (await Kafka.open(broker)).send(request)


@step(is_optional=True)
async def incomplete_messages(broker: Broker) -> None:
    """3,600 AMQP connections that stop within a message of 250 KB."""
    for _ in range(3_600):
        (await Amqp.open(broker)).send(publish_frames("a.none", bytes(250_000))[:-100])


@step(is_optional=True)
async def mqtt_fan_out(broker: Broker) -> None:
    """Five messages of 1 MB for 1,000 offline sessions."""
    await repeat(lambda *_: offline_session(broker, "a/f"), range(8), 1_000)
    await (await Mqtt.open(broker)).publish("a/f", urandom(1_000_000), count=5)
