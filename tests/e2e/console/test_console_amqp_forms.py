"""The forms for AMQP entries and policies in a browser. `test_console_forms.py` has their refusals."""

from __future__ import annotations

import asyncio
from urllib.parse import urlsplit

import aio_pika
import pytest
from playwright.async_api import expect
from support.console import MARKUP, check_page

from logcluster.testing import Cluster

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.asyncio(loop_scope="module")]


@pytest.fixture(scope="module")
def cluster():
    with Cluster.sync(brokers=1) as running:
        yield running


async def test_from_a_new_exchange_to_a_consumer_whose_connection_is_closed(cluster, page):
    main, queue = page.get_by_role("main"), "audit log/EU"

    async def follow(name):
        await main.get_by_role("link", name=name, exact=True).click()

    async def submit(button, result, **fields):
        for label, text in fields.items():
            await main.get_by_label(label.replace("_", " "), exact=True).fill(text)
        await check_page(page)
        await main.get_by_role("button", name=button, exact=True).click()
        await expect(main).to_contain_text(result)

    await page.goto("/declare-queue")
    await submit("Declare queue", "Declared queue", Name=queue)
    await page.goto("/topics?q=log/EU")
    await expect(main).to_contain_text(f"AMQP queue {queue}")
    await page.goto("/exchanges")
    await follow("Declare exchange")
    await submit("Declare exchange", "Declared exchange", Name=MARKUP)
    exchange_url = page.url
    await follow("Bind…")
    await submit("Bind", "Bound queue", Destination=queue, Routing_key="eu")
    await follow("Publish…")
    await submit("Publish", "was not routed", Routing_key="us", Body=MARKUP, Headers="attempt=2")
    await submit("Publish", "It was routed", Routing_key="eu")

    async with await aio_pika.connect(cluster.amqp_urls[0]) as connection:
        closed = asyncio.Queue()
        connection.close_callbacks.add(lambda _, error: closed.put_nowait(error))
        message = await (await (await connection.channel()).get_queue(queue)).get(timeout=60)
        assert (message.body, message.headers) == (MARKUP.encode(), {"attempt": 2})
        await page.goto("/connections")
        await follow("Close…")
        await submit("Close connection", "Closed connection", Reason="maintenance")
        assert "maintenance" in str(await closed.get())

    await page.goto("/create-policy")
    await submit("Preview", queue, Name="short", Pattern="^audit", Definition="max-length=10")
    await main.get_by_label("Pattern").fill("")
    await expect(main.get_by_role("button", name="Create policy")).to_be_hidden()
    await main.get_by_label("Pattern").fill("^audit")
    await submit("Create policy", "In effect")
    await check_page(page)

    await page.goto(exchange_url)
    await follow("Unbind…")
    await submit("Unbind", "No bindings")
    await follow("Delete…")
    await submit("Delete exchange", "Deleted exchange")

    await page.goto("/queues/mailers/policy")
    await submit("Save policy", "Changed queue.retry.backoff.ms.", First_delay="90s")
    await expect(main.get_by_label("First delay")).to_have_value("1 minute 30 seconds")


async def test_a_broker_shows_its_amqp_address_and_the_menu_fits_a_low_window(cluster, page):
    await page.set_viewport_size({"width": 1280, "height": 600})
    await page.goto("/brokers/0")
    await expect(page.get_by_role("main")).to_contain_text(f":{urlsplit(cluster.amqp_urls[0]).port}")
    await page.goto("/quotas")
    await expect(page.get_by_role("link", name="Quotas")).to_be_in_viewport()
    await expect(page.get_by_role("button", name="Switch between light and dark")).to_be_in_viewport()
