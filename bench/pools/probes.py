"""The second user. On each port, it connects, creates new state in the pools, and passes a message."""

from __future__ import annotations

import asyncio
import secrets
import time
from contextlib import closing
from functools import partial

import boto3
import confluent_kafka
import pika
from botocore.config import Config

from bench.pools.broker import HOST, PASSWORD, Broker
from bench.pools.wire import Mqtt

WAIT_S = 20


async def native(broker: Broker, name: str, body: bytes, *, transport: str) -> bytes:
    async with broker.connect("b", transport=transport) as client:
        await client.admin.create_topic(name, partitions=1)
        async with client.producer() as producer:
            await producer.send(name, body, message_id=name)
        async with client.producer(transactional_id=name) as producer, producer.transaction(prepare=True) as prepared:
            await prepared.send(name, body)
            token = await prepared.prepare(name)
        await client.resume(token).commit()
        await client.admin.schedules.create(name, cron="0 0 1 1 *", topic=name)
        await client.admin.schedules.delete(name)
        leases = await client.leases(name, group=name).receive(wait_ms=WAIT_S * 1000)
        await client.admin.delete_topic(name)
        return leases[0].value


async def kafka(broker: Broker, name: str, body: bytes) -> bytes:
    login = {
        "bootstrap.servers": f"{HOST}:{broker.ports.kafka}",
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": "SCRAM-SHA-256",
        "sasl.username": "b",
        "sasl.password": PASSWORD,
        "log_level": 0,
    }
    group = {"group.id": name, "group.protocol": "consumer", "auto.offset.reset": "earliest", "fetch.wait.max.ms": 50}

    def round_trip() -> bytes:
        producer = confluent_kafka.Producer(login)
        producer.produce(name, body)
        producer.flush(WAIT_S)
        with closing(confluent_kafka.Consumer(login | group)) as consumer:
            consumer.subscribe([name])
            return b"".join(message.value() for message in consumer.consume(1, WAIT_S))

    await broker.admin.create_topic(name, partitions=1)
    return await asyncio.to_thread(round_trip)


def amqp(broker: Broker, name: str, body: bytes, *, exclusive: bool) -> bytes:
    parameters = pika.ConnectionParameters(HOST, broker.ports.amqp, credentials=pika.PlainCredentials("b", PASSWORD))
    with pika.BlockingConnection(parameters) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare(name, exclusive=exclusive)
        channel.basic_publish("", name, body)
        _, _, received = next(channel.consume(name, auto_ack=True, inactivity_timeout=WAIT_S))
        channel.queue_delete(name)
        return received


async def mqtt(broker: Broker, name: str, body: bytes) -> bytes:
    subscriber, publisher = await Mqtt.open(broker, "b"), await Mqtt.open(broker, "b")
    with closing(subscriber.transport), closing(publisher.transport):
        await subscriber.subscribe(f"b/{name}")
        await publisher.publish(f"b/{name}", body, qos=2, retain=True)
        received = await subscriber.receive()
        await publisher.publish(f"b/{name}", b"", retain=True)
        return received.payload


def sqs(broker: Broker, name: str, body: bytes) -> bytes:
    client = boto3.client(
        "sqs",
        endpoint_url=f"http://{HOST}:{broker.ports.sqs}",
        region_name="us-east-1",
        aws_access_key_id=broker.access_key.key_id,
        aws_secret_access_key=broker.access_key.secret,
        config=Config(retries={"total_max_attempts": 1}, proxies={}, defaults_mode="legacy"),
    )
    with closing(client):
        url = client.create_queue(QueueName=name.replace(".", "-"))["QueueUrl"]
        client.send_message(QueueUrl=url, MessageBody=body.decode())
        (message,) = client.receive_message(QueueUrl=url, WaitTimeSeconds=WAIT_S)["Messages"]
        client.delete_queue(QueueUrl=url)
        return message["Body"].encode()


PROBES = {
    "lane": partial(native, transport="lane"),
    "gRPC": partial(native, transport="grpc"),
    "Kafka": kafka,
    "AMQP": partial(asyncio.to_thread, amqp, exclusive=False),
    "exclusive AMQP": partial(asyncio.to_thread, amqp, exclusive=True),
    "MQTT": mqtt,
    "SQS": partial(asyncio.to_thread, sqs),
}


async def probe_all(broker: Broker) -> dict[str, float | BaseException]:
    """Run all probes at once, and return the seconds or the error of each."""

    async def timed(port: str) -> float:
        started, body = time.monotonic(), secrets.token_hex(2_000).encode()
        if await asyncio.wait_for(PROBES[port](broker, f"b.{secrets.token_hex(6)}", body), 2 * WAIT_S) != body:
            raise ValueError("the message did not arrive")
        return time.monotonic() - started

    return dict(zip(PROBES, await asyncio.gather(*map(timed, PROBES), return_exceptions=True), strict=True))
