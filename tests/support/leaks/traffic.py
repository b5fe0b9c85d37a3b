"""Visits of clients of every protocol, on a simulated or a real network.

Each visit uses what it creates, and checks the responses, so that a broken visit cannot pass as one without leaks. All
names contain `name`. A visit with `drops` ends in the middle of its work, without a goodbye.
"""

from __future__ import annotations

import asyncio
import random
from dataclasses import dataclass
from types import SimpleNamespace
from typing import Any

from logcluster.core.amqp.frames import METHOD, PROTOCOL_HEADER, FrameReader, content_frames
from logcluster.core.mqtt.codec import packets as p
from logcluster.core.mqtt.codec.fields import locate
from logcluster.core.mqtt.requests import Subscription
from logcluster.protocols.amqp import methods
from logcluster.protocols.amqp.methods import Basic, Channel, Confirm, Connection, Exchange, Queue
from logcluster.protocols.mqtt.core.decoding import decode
from logcluster.protocols.mqtt.core.encoding import encode
from logcluster.rpc.lane.network import LaneProtocol
from logcluster_sim.workload.kafka.cluster import Cluster
from logcluster_sim.workload.kafka.fetcher import Fetcher
from logcluster_sim.workload.kafka.member import Member
from logcluster_sim.workload.kafka.transactions import TransactionalProducer
from logcluster_sim.workload.sqs.connection import Connection as SqsConnection

TOPIC = "orders"
"""Exists throughout, with one partition."""
FRAME_BYTES = 131_072
SESSION_EXPIRY_INTERVAL = 0x11
TIMEOUT_S = 120


@dataclass
class Site:
    """A broker as its clients see it. `endpoints` has its address for each protocol."""

    network: Any
    clock: Any
    endpoints: dict
    tls: Any = None

    async def connect(self, factory, endpoint, *, ssl_context=None):
        return await self.network.connect(factory, endpoint, ssl_context=self.tls)


class Stream(LaneProtocol):
    def __init__(self):
        self.data = b""
        self.is_open = True
        self._space = memoryview(bytearray(16_384))
        self._changed = asyncio.Event()

    def connection_made(self, transport):
        self.transport = transport

    def connection_lost(self, exc):
        self.is_open = False
        self._changed.set()

    def get_buffer(self, sizehint):
        return self._space

    def buffer_updated(self, nbytes):
        self.data += self._space[:nbytes]
        self._changed.set()

    async def more(self):
        assert self.is_open, "the broker has closed the connection"
        self._changed.clear()
        async with asyncio.timeout(TIMEOUT_S):
            await self._changed.wait()

    async def closed(self):
        while self.is_open:
            await self.more()


class Amqp(Stream):
    def __init__(self):
        super().__init__()
        self._reader = FrameReader(FRAME_BYTES)
        self._early = []

    @classmethod
    async def open(cls, site):
        self = await site.connect(cls, site.endpoints["amqp"])
        self.transport.write(PROTOCOL_HEADER)
        await self.expect(Connection.Start)
        self.send(Connection.StartOk, 0, mechanism="PLAIN", response=b"\0guest\0guest")
        await self.expect(Connection.Tune)
        self.send(Connection.TuneOk, 0)
        await self.call(Connection.Open, 0, virtual_host="/")
        return self

    def send(self, kind, channel=1, **fields):
        self.transport.write(methods.encode(channel, kind, **fields))

    async def expect(self, name):
        name = getattr(name, "name", name)
        while not (found := [method for method in self._early if method.name == name]):
            if (frame := self._reader.next_frame()) is None:
                if not self.data:
                    await self.more()
                self._reader.feed(self.data)
                self.data = b""
            elif frame[0] == METHOD:
                self._early.append(method := methods.decode(frame[2]))
                assert not method.name.endswith((".Close", ".Nack")), dict(method)
        self._early.remove(found[0])
        return found[0]

    async def call(self, kind, channel=1, **fields):
        self.send(kind, channel, **fields)
        return await self.expect(f"{kind.name}Ok")

    async def use_queues(self, name, *, finishes):
        """Open a channel, and pass messages through a durable and an exclusive queue."""
        await self.call(Channel.Open)
        await self.call(Confirm.Select)
        await self.call(Exchange.Declare, exchange=name, exchange_type="topic", auto_delete=True)
        await self.call(Queue.Declare, queue=name, durable=True, auto_delete=not finishes)
        await self.call(Queue.Declare, queue=f"{name}-own", exclusive=True)
        for queue in (name, f"{name}-own"):
            await self.call(Queue.Bind, queue=queue, exchange=name, routing_key=f"{name}.#")
            await self.call(Basic.Consume, queue=queue, consumer_tag=queue)
        self.send(Basic.Publish, exchange=name, routing_key=f"{name}.key")
        self.transport.write(content_frames(1, b"\0\0", b"message", FRAME_BYTES))
        await self.expect(Basic.Ack)
        first, second = await self.expect(Basic.Deliver), await self.expect(Basic.Deliver)
        self.send(Basic.Ack, delivery_tag=first.delivery_tag)
        if finishes:
            self.send(Basic.Reject, delivery_tag=second.delivery_tag, requeue=True)
            self.send(Basic.Ack, delivery_tag=(await self.expect(Basic.Deliver)).delivery_tag)
            for queue in (name, f"{name}-own"):
                await self.call(Basic.Cancel, consumer_tag=queue)
                await self.call(Queue.Delete, queue=queue)
            await self.call(Channel.Close)

    async def close(self):
        await self.call(Connection.Close, 0)
        self.transport.close()


class Mqtt(Stream):
    @classmethod
    async def open(cls, site, client_id, *, expiry_s, will=None):
        self = await site.connect(cls, site.endpoints["mqtt"])
        self.send(p.Connect(client_id, will=will, properties={SESSION_EXPIRY_INTERVAL: expiry_s}))
        assert (await self.receive()).reason == 0
        return self

    def send(self, packet):
        self.transport.write(encode(packet, p.V5))

    async def receive(self):
        while (bounds := locate(self.data, 0))[1] > len(self.data):
            await self.more()
        data, self.data = self.data, self.data[bounds[1] :]
        return decode(data[0], data, *bounds, p.V5)

    async def _settle(self, packet, count):
        """Send a packet, and complete the exchanges of the next `count` packets."""
        self.send(packet)
        for _ in range(count):
            packet = await self.receive()
            if isinstance(packet, p.Publish):
                self.send(p.Ack(p.PUBACK, packet.packet_id))
            elif packet.kind == p.PUBREC:
                self.send(p.Ack(p.PUBREL, packet.packet_id))
            else:
                assert max(getattr(packet, "reasons", None) or [packet.reason]) < p.FAILURE, packet

    async def use_topics(self, name, *, finishes):
        """Subscribe, alone and in a group, and receive a retained message, which is then cleared."""
        topic = f"devices/{name}/state".encode()
        filters = (f"devices/{name}/+".encode(), f"$share/{name}/devices/{name}/#".encode())
        await self._settle(p.Subscribe(1, tuple(Subscription(one, 1) for one in filters)), 1)
        await self._settle(p.Publish(topic, b"on", 1, 2, retain=True), 3)
        await self._settle(p.Publish(topic, b"", 2, 3, retain=True), 4)
        if finishes:
            await self._settle(p.Unsubscribe(4, filters), 1)
        else:
            self.send(p.Publish(topic, b"unacknowledged", 2, 5))
            await self.receive()

    async def close(self):
        self.send(p.Notice(p.DISCONNECT))
        await self.closed()


async def visit_amqp(site, name, *, drops):
    client = await Amqp.open(site)
    await client.use_queues(name, finishes=not drops)
    if drops:
        client.transport.abort()
    else:
        await client.close()


async def visit_mqtt(site, name, *, drops, expiry_s=5):
    client = await Mqtt.open(site, name, expiry_s=expiry_s, will=p.Publish(f"wills/{name}".encode(), b"gone", 1))
    await client.use_topics(name, finishes=not drops)
    if drops:
        client.transport.abort()
    else:
        await client.close()


async def sqs_call(client, action, **parameters):
    status, document = await client.request(action, parameters)
    assert status == 200, (action, document)
    return document


async def open_sqs(site):
    return await site.connect(lambda: SqsConnection("localhost"), site.endpoints["sqs"])


async def create_sqs_queue(client, name):
    attributes = {"VisibilityTimeout": "2"} | ({"FifoQueue": "true"} if name.endswith(".fifo") else {})
    return (await sqs_call(client, "CreateQueue", QueueName=name, Attributes=attributes))["QueueUrl"]


async def use_sqs_queue(client, url, name):
    sending, receiving = {}, {}
    if url.endswith(".fifo"):
        sending, receiving = {"MessageGroupId": name, "MessageDeduplicationId": name}, {"ReceiveRequestAttemptId": name}
    await sqs_call(client, "SendMessage", QueueUrl=url, MessageBody=name, **sending)
    (message,) = (await sqs_call(client, "ReceiveMessage", QueueUrl=url, WaitTimeSeconds=20, **receiving))["Messages"]
    await sqs_call(client, "DeleteMessage", QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])


async def visit_sqs(site, name, *, drops):
    """Use a queue that stays and one that is deleted. With `drops`, they are FIFO queues."""
    client, suffix = await open_sqs(site), ".fifo" if drops else ""
    lasting, own = [await create_sqs_queue(client, queue + suffix) for queue in ("lasting", name)]
    for url in (lasting, own):
        await use_sqs_queue(client, url, name)
    await sqs_call(client, "DeleteQueue", QueueUrl=own)
    if drops:
        await drop_long_poll(site, client, lasting)
    client.hang_up()


async def drop_long_poll(site, client, url):
    poll = asyncio.ensure_future(client.request("ReceiveMessage", {"QueueUrl": url, "WaitTimeSeconds": 20}))
    await site.clock.sleep_ms(20)
    assert poll.cancel(), "the long poll did not wait"
    client._transport.abort()


async def visit_kafka(site, name, *, drops):
    """Abort and commit a transaction, and read it in a group. With `drops`, another transaction stays open."""
    faults, partition = [], (TOPIC, 0)
    cluster = Cluster(
        SimpleNamespace(network=site, clock=site.clock),
        [site.endpoints["kafka"]],
        client_id=name,
        age="old" if drops else "new",
        rng=random.Random(0),
        on_fault=faults.append,
    )
    producer = TransactionalProducer(cluster, name, timeout_ms=5_000)
    await producer.start()

    async def write():
        await producer.add([partition])
        return await producer.send_nowait(TOPIC, 0, b"kafka", timestamp_ms=site.clock.now_ms())

    for commits in (False, True):
        offset = await write()
        await producer.end(commits=commits)
    timeouts = {"session_timeout_ms": 6_000, "rebalance_timeout_ms": 6_000}
    member = Member(cluster, name, [TOPIC], instance_id=None, protocols=["range"], **timeouts)
    await member.join(lambda: True)
    fetcher = Fetcher(cluster, {partition: offset}, isolation=0, max_wait_ms=100, partition_size_bytes_max=1_000)
    while not await fetcher.poll():
        pass
    assert not await member.commit({partition: offset + 1})
    if drops:
        await write()
    else:
        assert await member.leave()
    await producer.close()
    for connection in () if drops else cluster._connections.values():
        connection._transport.close()
    cluster.close()
    assert not faults


async def visit_native(client, name, *, interrupt=None, timeout_ms=60_000):
    """Produce, transact, consume and work, on `TOPIC` and on a topic that is deleted.

    `interrupt` is awaited while a member, a worker with a record, and a transaction are active. `timeout_ms` is that of
    the transactions.
    """
    await client.admin.create_topic(name, partitions=1)
    async with client.producer() as producer:
        offset = (await producer.send(TOPIC, b"native", key=name.encode())).offset
        await producer.send(name, b"first")
        await producer.send(name, b"second", delay_ms=50)
    async with (
        client.consumer(TOPIC, group=name, start=offset) as member,
        client.queue(name, group=f"{name}-workers") as worker,
        client.producer(transactional_id=name, transaction_timeout_ms=timeout_ms) as producer,
    ):
        assert await member.read(1)
        await member.commit()
        await worker.ack(await worker.read(1))
        held = await worker.read(1)
        try:
            async with producer.transaction() as transaction:
                await transaction.send(TOPIC, b"aborted")
                raise InterruptedError
        except InterruptedError:
            pass
        async with producer.transaction(member) as transaction:
            await transaction.send(TOPIC, b"committed")
            await transaction.ack(held)
            if interrupt is not None:
                await interrupt()
    await client.admin.delete_topic(name)
