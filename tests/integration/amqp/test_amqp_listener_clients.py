"""The AMQP listener of an in-process cluster, with aio-pika and pika."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from uuid import uuid4

import aio_pika
import pika
import pytest

from logcluster import sync
from logcluster.model.header_names import EXPIRES_AT_HEADER
from logcluster.testing import InProcessCluster

pytestmark = [pytest.mark.small, pytest.mark.filterwarnings("ignore:BlockingConnection is deprecated")]
REPLY_TO = "amq.rabbitmq.reply-to"


@pytest.fixture(scope="module")
def urls() -> Iterator[list[str]]:
    with InProcessCluster(amqp=True) as cluster:
        yield cluster.amqp_urls


def connect(url: str) -> pika.BlockingConnection:
    return pika.BlockingConnection(pika.URLParameters(url))


@pytest.mark.parametrize("size_bytes", [0, 10, 1_000_000])
async def test_confirmed_messages_arrive_in_order_through_another_broker(urls: list[str], size_bytes: int) -> None:
    name, count = f"ordered-{size_bytes}", 5 if size_bytes > 10 else 300
    async with asyncio.timeout(60), await aio_pika.connect(urls[0]) as one, await aio_pika.connect(urls[1]) as other:
        sending, receiving = await one.channel(), await other.channel()
        await sending.declare_queue(name, durable=True)
        messages = [aio_pika.Message(b"x" * size_bytes, headers={"n": n}) for n in range(count)]
        await asyncio.gather(*(sending.default_exchange.publish(message, name) for message in messages))
        await receiving.set_qos(prefetch_count=20)
        received: asyncio.Queue[aio_pika.abc.AbstractIncomingMessage] = asyncio.Queue()
        await (await receiving.get_queue(name)).consume(received.put)
        for n in range(count):
            message = await received.get()
            assert (message.headers["n"], len(message.body)) == (n, size_bytes)
            await message.ack()
        await receiving.close()
        assert (await sending.declare_queue(name, passive=True)).declaration_result.message_count == 0


def test_a_transaction_applies_at_commit_and_a_closed_channel_requeues(urls: list[str]) -> None:
    with connect(urls[2]) as connection:
        channel = connection.channel()
        channel.queue_declare("tx")
        channel.tx_select()
        channel.basic_publish("", "tx", b"dropped")
        channel.tx_rollback()
        channel.basic_publish("", "tx", b"kept")
        assert channel.basic_get("tx")[0] is None
        channel.tx_commit()
        assert channel.basic_get("")[2] == b"kept"
        channel.basic_ack(1)
        channel.tx_rollback()
        channel.basic_ack(1)
        channel.close()
        method, _, body = connection.channel().basic_get("tx")
        assert (method.redelivered, body) == (True, b"kept")


def test_a_commit_reaches_a_queue_that_was_declared_again(urls: list[str]) -> None:
    with connect(urls[2]) as connection:
        channel = connection.channel()
        channel.queue_declare("tx-again")
        channel.tx_select()
        channel.basic_publish("", "tx-again", b"kept")
        channel.queue_delete("tx-again", if_empty=True)
        channel.queue_declare("tx-again")
        channel.tx_commit()
        assert channel.basic_get("tx-again")[2] == b"kept"


def test_an_expiration_counts_from_the_commit(urls: list[str], monkeypatch) -> None:
    with connect(urls[2]) as connection:
        channel = connection.channel()
        channel.tx_select()
        channel.queue_declare("tx-slow")
        with monkeypatch.context() as patch:
            patch.setattr("logcluster.protocols.amqp.publisher.stamp_ms", lambda clock: clock.now_ms() - 3_600_000)
            channel.basic_publish("", "tx-slow", b"kept", pika.BasicProperties(expiration="600000"))
            channel.basic_qos()
        channel.tx_commit()
        assert channel.basic_get("tx-slow")[2] == b"kept"


@pytest.mark.parametrize("is_transactional", [False, True])
def test_an_expiration_counts_from_the_latest_clock(urls, monkeypatch, is_transactional):
    name = f"latest-clock-{uuid4()}"  # ablations repeat this test on one cluster
    monkeypatch.setattr("logcluster.protocols.amqp.publisher.stamp_ms", lambda clock: clock.now_ms() + 3_600_000)
    with connect(urls[2]) as connection:
        channel = connection.channel()
        channel.queue_declare(name)
        (channel.tx_select if is_transactional else channel.confirm_delivery)()
        channel.basic_publish("", name, b"kept", pika.BasicProperties(expiration="600000"))
        if is_transactional:
            channel.tx_commit()
    with sync.connect() as client, client.consumer(f"amqp.{name}", start="earliest") as consumer:
        (record,) = consumer.read(1)
    assert int(dict(record.headers)[EXPIRES_AT_HEADER]) > record.timestamp_ms + 3_600_000


def test_a_mandatory_message_is_returned_before_its_confirm(urls: list[str]) -> None:
    with connect(urls[0]) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        with pytest.raises(pika.exceptions.UnroutableError):
            channel.basic_publish("amq.direct", "nowhere", b"x", mandatory=True)


def test_a_reply_reaches_the_direct_reply_consumer(urls: list[str]) -> None:
    with connect(urls[0]) as client, connect(urls[1]) as server:
        asking, answering = client.channel(), server.channel()
        answering.queue_declare("rpc", exclusive=True)
        replies = []
        asking.basic_consume(REPLY_TO, lambda *delivery: replies.append(delivery[3]), auto_ack=True)
        asking.basic_publish("", "rpc", b"ping", pika.BasicProperties(reply_to=REPLY_TO))
        _, properties, _ = next(answering.consume("rpc", auto_ack=True, inactivity_timeout=60))
        answering.basic_publish("", properties.reply_to, b"pong")
        client.process_data_events(60)
        assert replies == [b"pong"]


@pytest.mark.parametrize("arguments", [{"x-message-ttl": 0}, {"x-max-length": 10}])
def test_a_new_consumer_of_an_exclusive_queue_gets_a_whole_burst(urls: list[str], arguments: dict[str, int]) -> None:
    with connect(urls[0]) as connection:
        channel, received = connection.channel(), list[bytes]()
        name = channel.queue_declare("", exclusive=True, arguments=arguments).method.queue
        channel.basic_consume(name, lambda *delivery: received.append(delivery[3]), auto_ack=True)
        channel.tx_select()
        bodies = [b"%d" % number for number in range(100)]
        for body in bodies:
            channel.basic_publish("", name, body)
        channel.tx_commit()
        channel.queue_declare(name, passive=True)  # its response follows the deliveries
        connection.process_data_events(0)
        assert received == bodies
