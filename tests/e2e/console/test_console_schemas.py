"""Schemas, and records with schemas, in the console."""

import json
from dataclasses import dataclass

import pytest
from playwright.async_api import expect
from support.console import MARKUP, HttpVisitor, check_page, running_console, text_of
from support.schema_registry import running_registry

import logcluster
from logcluster.schemas import Avro
from logcluster.testing import Cluster

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.asyncio(loop_scope="module")]


@dataclass
class Order:
    id: int
    email: str


@pytest.fixture(scope="module")
def cluster():
    with Cluster.sync(brokers=1) as running:
        yield running


async def shown(page, path, text):
    """A page waits only briefly for a schema, so a slow machine may need to load it again."""
    for _ in range(60):
        await page.goto(path)
        if text in await page.locator("main").inner_text():
            return
        await page.wait_for_timeout(500)
    raise AssertionError(await page.locator("main").inner_text())


async def test_the_delete_page_says_what_the_registrys_topic_holds(cluster):
    async with (
        logcluster.connect(cluster.bootstrap) as client,
        running_console(cluster.bootstrap) as console,
        HttpVisitor(console.url) as visitor,
    ):
        await client.admin.create_topic("_schemas", partitions=1, config={"cleanup.policy": "compact"}, exist_ok=True)
        assert "cannot be decoded" in text_of(await visitor.get("/topics/_schemas/delete"))


async def test_lists_records_and_dead_letters_are_decoded(cluster, open_page):
    with running_registry(cluster.bootstrap) as registry:
        async with logcluster.connect(cluster.bootstrap, registry_url=registry.url) as client:
            await client.admin.create_topic("orders", partitions=1)
            async with client.producer(value_type=Avro(Order), key_type=Avro('"long"')) as producer:
                await producer.send("orders", Order(41, MARKUP + "x" * 2_000), key=7)
                await producer.send("orders", Order(42, "ann@example.com"), key=8)
            async with client.queue("orders", group="mailers") as queue:
                await (await anext(aiter(queue))).reject(error="no such customer")
        async with running_console(cluster.bootstrap, "--registry-url", registry.url) as console:
            page = await open_page(console)
            await shown(page, "/topics/orders/messages", '{"id":42,"email":"ann@example.com"}')
            await expect(page.locator("#record-rows tr").last).to_contain_text('{"id":41,"email":"<img src=x')
            await expect(page.locator("#record-rows tr").first.locator(".key")).to_contain_text("8 Avro, id")
            await shown(page, "/topics/orders/messages?q=ann@", "but not field names")
            await expect(page.locator("#record-rows mark")).to_have_text("ann@")
            await check_page(page)
            await shown(page, "/topics/orders/0/1", '"id": 42')
            await expect(page.locator("#record-value")).to_contain_text("Avro, id")
            await check_page(page)
            await page.locator("#record-value").get_by_role("link", name="Avro, id").click()
            await expect(page.get_by_role("heading", level=1)).to_have_text("orders-value")
            await shown(page, "/queues/mailers/dead-letters", '{"id":41')
            await check_page(page)
            await page.get_by_role("link", name="orders-0 @ 0").click()
            await expect(page.locator('[data-view="Decoded"]').last).to_contain_text('"id": 41')
    async with (
        running_console(cluster.bootstrap, "--registry-url", registry.url) as console,
        HttpVisitor(console.url) as visitor,
    ):
        for path in ("/topics/orders/messages", "/topics/orders/0/1"):
            response = await visitor.get(path)
            assert response.status_code == 200
            assert "shown undecoded" in text_of(response)
            assert "ann@example.com" in text_of(response)
        assert "Could not load the schemas" in text_of(await visitor.get("/schemas"))
        response = await visitor.get("/schemas/orders-value")
        assert (response.status_code, "The schema registry is not available" in text_of(response)) == (503, True)


def register(registry, subject, name, *fields, references=()):
    schema = {"type": "record", "name": name, "doc": MARKUP, "fields": fields}
    body = {"schema": json.dumps(schema), "references": references}
    return registry.request("POST", f"/subjects/{subject}/versions", body).raise_for_status().json()["id"]


async def test_from_a_topic_to_the_changes_of_its_schema_and_a_reference(cluster, open_page):
    total, note = {"name": "total", "type": "Money"}, {"name": "note", "type": "string", "default": ""}
    references = [{"name": "Money", "subject": "common/money é", "version": 1}]
    with running_registry(cluster.bootstrap) as registry:
        async with logcluster.connect(cluster.bootstrap) as client:
            await client.admin.create_topic("bills", partitions=1)
        shared_id = register(registry, "common%2Fmoney é", "Money")
        register(registry, "refunds-value", "Money")
        first_id = register(registry, "bills-value", "Bill", total, references=references)
        register(registry, "bills-value", "Bill", total, note, references=references)
        registry.request("PUT", "/config/bills-value", {"compatibility": "FULL"})
        async with running_console(cluster.bootstrap, "--registry-url", registry.url) as console:
            page = await open_page(console)
            main = page.get_by_role("main")
            await shown(page, "/topics/bills/schemas", "Avro")
            await expect(main.get_by_role("rowheader")).to_have_text(["bills-value"])
            await check_page(page)
            await main.get_by_role("link", name="bills-value").click()
            await expect(main).to_contain_text("FULL (set for this subject)")
            await main.get_by_role("link", name="Changes since version 1").click()
            await expect(main.locator("ins", has_text='"name": "note"')).to_be_visible()
            await check_page(page)
            await main.get_by_role("link", name="common/money é, version 1").click()
            await expect(main).to_contain_text("BACKWARD (the registry's default)")
            await page.goto(f"/schema-ids/{first_id}")
            assert page.url.endswith("/schemas/bills-value/1")
            await page.goto(f"/schema-ids/{shared_id}")
            await expect(main).to_contain_text("refunds-value, version 1")
            await check_page(page)
            for path in ("/schemas/absent", "/schemas/bills-value/3", "/schema-ids/999"):
                assert (await page.goto(path)).status == 404
