"""The wire clients of the tests on real sockets. Unlike libraries, they can stop reading, and they report refusals."""

from __future__ import annotations

import asyncio
import itertools
import secrets
import socket
import time
from collections.abc import Callable, Iterable
from operator import attrgetter
from typing import Any, Self

from kafka.errors import for_code
from kafka.protocol.consumer import FetchRequest
from kafka.protocol.producer import ProduceRequest
from support.sim.port_clients import SERVED, AmqpClient, KafkaClient, MqttClient, PortClient

from bench.pools.broker import HOST, PASSWORD, Broker
from logcluster.core.mqtt.codec import packets
from logcluster.core.mqtt.requests import Subscription
from logcluster.core.rights.scram import RememberingClient
from logcluster.protocols.amqp.methods import Basic, Channel, Connection
from logcluster.protocols.mqtt.core.decoding import decode
from logcluster.protocols.mqtt.core.encoding import encode
from logcluster.record.builder import build_batch
from logcluster_sim.workload.kafka.connection import response_of
from logcluster_sim.workload.mqtt.packets import SESSION_EXPIRY

KAFKA_ATTEMPTS = 15
_scram_keys = {}


class Refused(Exception):
    """The broker responded with an error."""


class Wire(PortClient):
    @classmethod
    async def open(cls, broker: Broker, user: str = "a", **options: int) -> Self:
        # With the defaults of the loopback interface, the kernel would take megabytes of output off the broker.
        connection = socket.socket(proto=socket.IPPROTO_TCP)
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65_536)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1_400)
        connection.connect((HOST, getattr(broker.ports, cls.__name__.lower())))
        transport, client = await asyncio.get_running_loop().create_connection(lambda: cls(broker), sock=connection)
        broker.transports.append(transport)
        if await client._log_in(user, PASSWORD, **options) not in (None, SERVED):
            raise Refused("the login failed")
        return client

    @classmethod
    async def many(cls, broker: Broker, count: int, **options: int) -> list[Self]:
        return [await cls.open(broker, **options) for _ in range(count)]

    def stall(self, request: bytes) -> None:
        """Send a last request, and read nothing more."""
        self.transport.pause_reading()
        self.send(request)


class Kafka(Wire, KafkaClient):
    async def _log_in(self, user: str, password: str) -> None:
        async def authenticate(token: bytes) -> bytes:
            return await self.call(36, 0, len(token).to_bytes(4) + token)

        scram = RememberingClient(
            user, password, mechanism="SCRAM-SHA-256", nonce=secrets.token_hex(), known=_scram_keys
        )
        await self.call(17, 1, b"\0\x0dSCRAM-SHA-256")
        challenge = await authenticate(scram.first())
        wanted = scram.challenged(challenge[challenge.index(b"r=") :])
        scram.derive(wanted)
        await authenticate(scram.final(wanted))

    async def ask(self, request: Any, version: int, error_code: Callable[[Any], int] = attrgetter("error_code")) -> Any:
        """Return the response. A full pool looks like a loading coordinator, so retries are limited."""
        for _ in range(KAFKA_ATTEMPTS):
            self.send(framed(request, version))
            response = response_of(request).decode(await self.response(), version=version, header=True)
            if not (code := error_code(response)):
                return response
            await asyncio.sleep(0.2)
        raise Refused(for_code(code).__name__)

    async def response(self) -> bytes:
        return await self.read(int.from_bytes(await self.read(4)))

    async def produce(self, topic: str, records: bytes, *, partitions: int = 1, count: int = 1) -> None:
        data = ProduceRequest.TopicProduceData
        parts = [data.PartitionProduceData(index=index, records=records) for index in range(partitions)]
        topics = [data(name=topic, partition_data=parts)]
        request = ProduceRequest(transactional_id=None, acks=-1, timeout_ms=60_000, topic_data=topics)
        for _ in range(count):
            await self.ask(request, 3, lambda response: response.responses[0].partition_responses[-1].error_code)


def framed(request: Any, version: int) -> bytes:
    request.API_VERSION = version
    request.with_header(correlation_id=1, client_id="bench")
    return bytes(request.encode(header=True, framed=True))


def fetch(topic: str, size: int, *, partitions: int = 1, wait_ms: int = 0) -> bytes:
    part = FetchRequest.FetchTopic.FetchPartition
    parts = [part(partition=index, fetch_offset=0, partition_max_bytes=size) for index in range(partitions)]
    topics = [FetchRequest.FetchTopic(topic=topic, partitions=parts)]
    return framed(FetchRequest(replica_id=-1, max_wait_ms=wait_ms, min_bytes=1, max_bytes=size, topics=topics), 4)


def batch(value: bytes, headers: Iterable[list[tuple[str, bytes]]] = ([],), **options: Any) -> bytes:
    """Build a batch with one record for each list of headers."""
    now_ms = int(time.time() * 1000)
    return build_batch([(now_ms, None, value, one) for one in headers], **options)


class Amqp(Wire, AmqpClient):
    async def method(self) -> Any:
        method = await super().method()
        if isinstance(method, (Connection.Close, Channel.Close, Basic.Nack)):
            raise Refused(getattr(method, "reply_text", method.name))
        return method


class Mqtt(Wire, MqttClient):
    async def _log_in(self, user: str, password: str, expiry_s: int = 0) -> None:
        self.name, self._ids = f"{user}-{next(self._numbers)}", itertools.count(1)
        properties = {SESSION_EXPIRY: expiry_s}
        await self.ask(packets.Connect(self.name, user_name=user, password=password.encode(), properties=properties))

    async def receive(self) -> packets.Packet:
        data = await self.packet()
        packet = decode(data[0], data, 1, len(data), packets.V5)
        if (reason := max(getattr(packet, "reasons", [getattr(packet, "reason", 0)]))) >= packets.FAILURE:
            raise Refused(f"MQTT reason {reason:#x}")
        return packet

    async def ask(self, *requests: packets.Packet) -> None:
        self.send(b"".join(encode(request, packets.V5) for request in requests))
        for _ in requests:
            await self.receive()

    async def subscribe(self, *filters: str) -> None:
        await self.ask(packets.Subscribe(next(self._ids), tuple(Subscription(one.encode(), 1) for one in filters)))

    async def publish(self, topic: str, body: bytes, *, count: int = 1, qos: int = 1, retain: bool = False) -> None:
        await self.ask(*(packets.Publish(topic.encode(), body, qos, next(self._ids), retain) for _ in range(count)))

    async def delete_session(self) -> None:
        await self.broker.admin.mqtt.delete_session(self.name)
