"""The properties that pika, paho-mqtt and boto3 send, in the Python client and in a browser."""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime
from decimal import Decimal
from urllib.parse import urlsplit

import boto3
import pika
import pytest
from paho.mqtt import publish
from paho.mqtt.client import MQTTv5
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from playwright.async_api import expect
from support.console import MARKUP, check_page

import logcluster
from logcluster.testing import Cluster

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long,
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.filterwarnings("ignore:BlockingConnection is deprecated"),
]

ROWS = "#record-rows tr"
TIME = datetime(2023, 11, 14, 22, 13, 20, tzinfo=UTC)
TABLE = {"attempt": 48213, "price": Decimal("1.5"), "at": TIME, MARKUP: [MARKUP + "\x1b[2J", {"raw": b"\xff"}]}


@pytest.fixture(scope="module")
def cluster():
    with Cluster.sync(brokers=1) as running:
        yield running


async def first_record(cluster, topic):
    async with (
        asyncio.timeout(60),
        logcluster.connect(cluster.bootstrap) as client,
        client.consumer(topic, start="earliest") as consumer,
    ):
        return await anext(aiter(consumer))


async def shown(page):
    """The names and values of the decoded properties and headers on a page."""
    names, values = (page.locator(f".record-properties {tag}").all_inner_texts() for tag in ("dt", "dd"))
    return dict(zip(await names, await values, strict=True))


async def test_amqp_properties_reach_a_native_worker_and_its_dead_letter(cluster, page):
    with pika.BlockingConnection(pika.URLParameters(cluster.amqp_urls[0])) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare("dead", durable=True)
        arguments = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
        channel.queue_declare("jobs", durable=True, arguments=arguments)
        properties = pika.BasicProperties(
            content_type="application/json", correlation_id="c-1", timestamp=1_700_000_000, headers=TABLE
        )
        channel.basic_publish("", "jobs", b'{"order": 7}', properties)
        channel.basic_reject(next(channel.consume("jobs"))[0].delivery_tag, requeue=False)
        channel.cancel()
        received = next(channel.consume("dead"))[1]

    def work():
        with logcluster.sync.connect(cluster.bootstrap) as client, client.queue("amqp.dead", group="native") as queue:
            delivery = next(iter(queue))
            delivery.reject(reason="no such order")
            return delivery.properties

    found = await asyncio.to_thread(work)
    assert (found.correlation_id, found.timestamp, found.routing_key) == ("c-1", TIME, "dead")
    assert found.headers == received.headers and found.headers.items() >= TABLE.items()
    assert (await first_record(cluster, "dlq.native")).properties == found

    await page.goto("/topics/amqp.dead/messages")
    await expect(page.locator(ROWS)).to_contain_text("AMQP · attempt=48213 price=1.5 at=2023-11-14T22:13:20Z")
    await check_page(page)
    await page.goto("/topics/amqp.dead/messages?q=48213")
    await expect(page.locator("mark")).to_have_text("48213")
    await page.goto("/topics/amqp.dead/0/0")
    facts = await shown(page)
    assert (facts["attempt"], facts["x-death.0.count"]) == ("48213 integer", "1 integer")
    assert (facts[f"{MARKUP}.0"], facts[f"{MARKUP}.1.raw"]) == (MARKUP + "\\x1b[2J", "\\xff bytes")
    await page.get_by_text("Headers as they are stored").click()
    await expect(page.locator(".stored-headers dt", has_text="amqp.properties")).to_be_visible()
    await check_page(page)
    await page.goto("/topics/dlq.native/0/0")
    assert await shown(page) == facts
    await expect(page.get_by_text("no such order").first).to_be_visible()
    await page.goto("/queues/native/dead-letters")
    await expect(page.get_by_role("main")).to_contain_text("AMQP · attempt=48213")
    await check_page(page)


async def test_mqtt_properties_are_shown_in_the_log_and_on_the_retained_message(cluster, page):
    properties = Properties(PacketTypes.PUBLISH)
    properties.ContentType, properties.ResponseTopic, properties.CorrelationData = "text/plain", "replies/7", b"\xff"
    properties.MessageExpiryInterval, properties.UserProperty = 3_600, [("unit", "C"), ("unit", MARKUP)]
    message = {"topic": "plant/7", "payload": "21.5", "qos": 1, "retain": True, "properties": properties}
    port = urlsplit(cluster.mqtt_urls[0]).port
    publish.multiple([message], "127.0.0.1", port, client_id="sensor-7", protocol=MQTTv5)

    record = await first_record(cluster, "mqtt")
    found = record.properties
    assert (found.topic, found.qos, found.retain, found.client_id) == ("plant/7", 1, True, "sensor-7")
    assert (found.reply_to, found.correlation_id, found.expiration_ms) == ("replies/7", b"\xff", 3_600_000)
    assert found.user_properties == (("unit", "C"), ("unit", MARKUP))

    await page.goto(f"/topics/mqtt/{record.partition}/{record.offset}")
    assert (await shown(page))["client_id"] == "sensor-7"
    await check_page(page)
    await page.goto("/mqtt-retained")
    await expect(page.get_by_role("main")).to_contain_text(f"unit=C unit={MARKUP}")
    await check_page(page)
    await page.get_by_role("link", name="plant/7").click()
    await expect(page.locator(".record-properties dd")).to_have_text(["\\xff", "replies/7", "text/plain", "C", MARKUP])
    await check_page(page)


async def test_an_sqs_message_is_found_by_the_id_that_its_sender_was_given(cluster, page, monkeypatch):
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    keys = {"aws_access_key_id": "test", "aws_secret_access_key": "test"}
    sqs = boto3.client("sqs", endpoint_url=cluster.sqs_urls[0], region_name="us-east-1", **keys)
    url = sqs.create_queue(QueueName="jobs.fifo", Attributes={"FifoQueue": "true"})["QueueUrl"]
    attributes = {
        "price": {"DataType": "Number.euro", "StringValue": "1.25"},
        "note": {"DataType": "String", "StringValue": MARKUP},
        "icon": {"DataType": "Binary", "BinaryValue": b"\x89PNG"},
    }
    message_id = sqs.send_message(
        QueueUrl=url, MessageBody="work", MessageGroupId="g", MessageDeduplicationId="d", MessageAttributes=attributes
    )["MessageId"]
    sqs.close()

    found = (await first_record(cluster, "sqs.jobs.fifo")).properties
    assert (found.message_id, found.group_id, found.deduplication_id) == (message_id, "g", "d")
    assert found.headers == {"price": Decimal("1.25"), "note": MARKUP, "icon": b"\x89PNG"}

    await page.goto(f"/topics/sqs.jobs.fifo/messages?q={message_id}")
    await page.locator("mark", has_text=message_id).click()
    await page.wait_for_url("**/0/0")
    assert (await shown(page))["price"] == "1.25 Number.euro"
    await check_page(page)
