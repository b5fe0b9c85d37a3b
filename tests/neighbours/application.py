"""The tests of an application with older libraries. scripts/test-neighbours runs them against the installed wheel."""

import asyncio
import datetime
import subprocess
import sys
from dataclasses import dataclass

import aiokafka
import pytest

import logcluster
import logcluster.sync
from logcluster.record.batch import decode_records
from logcluster.record.builder import build_batch
from logcluster.record.compression import Compression

CODECS = ["gzip", "snappy", "lz4", "zstd"]
VALUE = b"value" * 1000


def command(*arguments):
    done = subprocess.run([sys.executable, "-m", "logcluster", *arguments], capture_output=True, text=True)
    return done.stdout + done.stderr


def test_batches_and_commands_without_a_broker():
    for compression in Compression:
        batch = build_batch([(1, b"key", VALUE, [("a", b"b")])], compression=compression)
        assert [(one.value, one.headers) for one in decode_records(batch)] == [(VALUE, [("a", b"b")])]
    assert "--around-job" in command("worker", "--help")
    assert "pip install 'logcluster[server]'" in command("sim", "run", "--seed", "1")


@pytest.mark.logcluster(kafka=True)
def test_aiokafka_and_the_client_read_each_other(logcluster_cluster):
    servers = logcluster_cluster.kafka_bootstrap
    logcluster_cluster.create_topic("events", partitions=1)

    async def exchange():
        async with logcluster.connect() as client:
            for codec in CODECS:
                async with client.producer(compression=codec) as ours:
                    await ours.send("events", VALUE)
                async with aiokafka.AIOKafkaProducer(bootstrap_servers=servers, compression_type=codec) as theirs:
                    await theirs.send_and_wait("events", VALUE)
        async with aiokafka.AIOKafkaConsumer("events", bootstrap_servers=servers, auto_offset_reset="earliest") as one:
            return [(await one.getone()).value for _ in range(8)]

    assert asyncio.run(asyncio.wait_for(exchange(), 120)) == [VALUE] * 8
    assert [record.value for record in logcluster_cluster.records("events")] == [VALUE] * 8


@pytest.mark.logcluster(kafka=True)
def test_kafka_python(logcluster_cluster):
    import kafka

    servers = {"bootstrap_servers": logcluster_cluster.kafka_bootstrap}
    admin, producer = kafka.KafkaAdminClient(**servers), kafka.KafkaProducer(**servers, acks="all", retries=5)
    admin.create_topics([kafka.admin.NewTopic("events", 1, 3)])
    producer.send("events", VALUE).get(120)
    consumer = kafka.KafkaConsumer(
        "events", group_id="shop", auto_offset_reset="earliest", consumer_timeout_ms=120_000, **servers
    )
    assert next(consumer).value == VALUE
    consumer.commit()
    assert [one.offset for one in admin.list_consumer_group_offsets("shop").values()] == [1]
    for client in (admin, producer, consumer):
        client.close()


@pytest.mark.logcluster(registry=True)
def test_fastapi_with_typed_values(logcluster_cluster):
    import fastapi.testclient
    import pydantic

    from logcluster.schemas import Avro, JsonSchema

    class Order(pydantic.BaseModel):
        number: int = pydantic.Field(alias="id")
        day: datetime.date | None = None

    class Gift(Order):
        note: str = ""

    @dataclass
    class Mail:
        lines: list[str]

    app = fastapi.FastAPI()

    @app.post("/orders")
    def place(order: Order):
        for value in (order, Mail(["thanks"])):
            for index, form in enumerate([type(value), Avro(type(value)), JsonSchema(type(value))]):
                logcluster_cluster.create_topic(topic := f"{type(value).__name__}-{index}", partitions=1)
                with logcluster.sync.connect() as client, client.producer(value_type=form) as producer:
                    producer.send(topic, value)
                    with pytest.raises(logcluster.InvalidRecord):
                        producer.send(topic, Gift(id=1))
                assert [record.value for record in logcluster_cluster.records(topic, value_type=form)] == [value]

    assert fastapi.testclient.TestClient(app).post("/orders", json={"id": 1, "day": "2030-01-02"}).is_success
    assert len(logcluster_cluster.run_jobs(print, topic="Order-0", group="mailers").succeeded) == 1


@pytest.mark.logcluster(amqp=True, grpc=True, mqtt=True, sqs=True)
def test_the_other_ports(logcluster_cluster):
    import aio_pika
    import httpx

    async def exchange():
        async with logcluster.connect(transport="grpc") as client, client.producer() as producer:
            await client.admin.create_topic("events", partitions=1)
            await producer.send("events", VALUE)
            with pytest.raises(logcluster.TopicAlreadyExists):
                await client.admin.create_topic("events", partitions=1)
        async with await aio_pika.connect(logcluster_cluster.amqp_url) as connection:
            channel = await connection.channel()
            queue = await channel.declare_queue("jobs", durable=True)
            await channel.default_exchange.publish(aio_pika.Message(VALUE), "jobs")
            async with queue.iterator() as messages:
                return (await anext(messages)).body

    assert asyncio.run(asyncio.wait_for(exchange(), 120)) == VALUE
    assert "events" in command("topic", "ls")
    request = {"Action": "CreateQueue", "QueueName": "mails"}
    assert "QueueUrl" in httpx.post(logcluster_cluster.sqs_url, data=request, timeout=120, trust_env=False).text
