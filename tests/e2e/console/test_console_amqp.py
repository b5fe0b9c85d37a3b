"""The AMQP pages in a browser."""

from __future__ import annotations

import asyncio

import aio_pika
import pytest
from playwright.async_api import expect
from support.console import MARKUP, HttpVisitor, check_page

from logcluster.testing import Cluster

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.asyncio(loop_scope="module")]


@pytest.fixture(scope="module")
def cluster():
    with Cluster.sync(brokers=1) as running:
        yield running


async def test_from_empty_pages_to_a_queue_and_its_consumer(cluster, page):
    main = page.get_by_role("main")

    async def follow(name, within=main):
        await within.get_by_role("link", name=name, exact=True).first.click()

    await page.goto("/")
    for name in ("Exchanges", "Connections"):
        await follow(name, page.get_by_role("navigation", name="Main"))
        await expect(main).to_contain_text("listeners.amqp_port")
        await check_page(page)

    async with await aio_pika.connect(
        cluster.amqp_urls[0], client_properties={"connection_name": MARKUP}
    ) as connection:
        channel = await connection.channel()
        await channel.set_qos(prefetch_count=1)
        exchange = await channel.declare_exchange("orders", "topic", durable=True)
        queue = await channel.declare_queue("jobs", durable=True, arguments={"x-dead-letter-exchange": "amq.fanout"})
        await queue.bind(exchange, "eu.#")
        await queue.bind("amq.headers", "", arguments={"format": MARKUP})
        await (await channel.declare_queue("a/../b", exclusive=True)).bind(exchange, MARKUP)
        for _ in range(3):
            await exchange.publish(aio_pika.Message(b"job"), "eu.new")

        async def hold(_message):
            pass

        await queue.consume(hold)
        await page.goto("/exchanges")
        await expect(main.get_by_role("row", name="amq.headers")).to_be_visible()
        await check_page(page)
        await follow("orders")
        await expect(main).to_contain_text(MARKUP)
        await check_page(page)
        await follow("a/../b")
        await expect(main).to_contain_text("The memory of broker")
        await check_page(page)
        await page.goto("/amqp-queues")
        await expect(main.get_by_role("row", name="jobs")).to_contain_text("Working")
        await check_page(page)
        await follow("jobs")
        await expect(main.get_by_role("heading", level=1)).to_have_text("jobs")
        await expect(main).to_contain_text("eu.#")
        await check_page(page)
        await follow("See the connections")
        await expect(main).to_contain_text(MARKUP)
        await check_page(page)
    assert (await page.goto("/amqp-queues/%2F/nothing")).status == 404


async def test_the_management_api_lists_and_closes_connections(cluster, console):
    async with HttpVisitor(console.url) as api, await aio_pika.connect(cluster.amqp_urls[0]) as connection:
        closed = asyncio.Queue()
        connection.close_callbacks.add(lambda _, error: closed.put_nowait(error))
        queue = await (await connection.channel()).declare_queue("watched", exclusive=True)
        await queue.consume(asyncio.Queue().put)
        (consumer,) = (one for one in (await api.get("/api/consumers/%2F")).json() if one["queue"]["name"] == "watched")
        path = f"/api/connections/{consumer['channel_details']['connection_name']}"
        assert (await api.get(path)).json()["channels"] == 1
        assert (await api.delete(path, headers={"X-Reason": "maintenance"})).status_code == 204
        assert "maintenance" in str(await closed.get())
