"""Browsing, searching, tailing, downloading and producing records, in a browser."""

from __future__ import annotations

import asyncio
import csv
import io
import json
import re

import pytest
import pytest_asyncio
from playwright.async_api import expect
from support.console import MARKUP, HttpVisitor, check_page, text_of

import logcluster
from logcluster.record.json_lines import json_line

pytestmark = [pytest.mark.cluster, pytest.mark.asyncio(loop_scope="module")]

NOON_MS = 4_102_488_000_000
"""2100-01-01T12:00:00Z."""
ROWS = "#record-rows tr"


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def client(cluster):
    async with logcluster.connect(cluster.bootstrap) as connected:
        yield connected


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def orders(client):
    """120 records, a second apart, that alternate between two partitions."""
    configs = {"message.timestamp.after.max.ms": str(2**62)}
    await client.admin.create_topic("shop.orders", partitions=2, config=configs)
    async with client.producer() as producer:
        for number in range(120):
            order = {"order": number, "customer": f"customer-{number % 7}", "total": 19.5, "items": [{"sku": "A-17"}]}
            headers = [("trace-id", b"trace-%04d" % number)]
            value, key = json.dumps(order).encode(), order["customer"].encode()
            producer.send_nowait("shop.orders", value, key, headers, number % 2, NOON_MS + 1_000 * number)
    return "/topics/shop.orders"


async def order_numbers(page):
    await page.wait_for_load_state()
    return [int(re.search(r'"order": (\d+)', text)[1]) for text in await page.locator(ROWS).all_inner_texts()]


async def follow(page, role, name):
    async with page.expect_navigation():
        await page.get_by_role(role, name=name, exact=True).click()


async def download(page, name):
    await page.locator("summary", has_text="Download").click()
    async with page.expect_download() as started:
        await page.get_by_role("link", name=name).click()
    file = await started.value
    return file.suggested_filename, (await file.path()).read_bytes()


async def stored(client, topic):
    async with client.consumer(topic, start="earliest", until="end") as consumer:
        return sorted([record async for record in consumer], key=lambda record: (record.partition, record.offset))


async def test_paging_jumping_and_downloading(page, client, orders):
    await page.goto(f"{orders}/messages")
    assert await order_numbers(page) == list(range(119, 69, -1))
    await follow(page, "link", "Older")
    assert await order_numbers(page) == list(range(69, 19, -1))
    name, data = await download(page, "This page as CSV")
    rows = list(csv.DictReader(io.StringIO(data.decode("utf-8-sig"))))
    assert (name, sorted(json.loads(row["value"])["order"] for row in rows)) == ("shop_orders.csv", [*range(20, 70)])
    _, data = await download(page, "All records as JSON lines")
    assert data == b"".join(map(json_line, await stored(client, "shop.orders")))
    await follow(page, "link", "Newer")
    assert await order_numbers(page) == list(range(119, 69, -1))

    await page.get_by_label("Start at").select_option("time")
    await page.get_by_label("Time", exact=True).fill("2100-01-01T21:01:55")
    await follow(page, "button", "Apply")
    assert page.url.endswith("/messages?from=2100-01-01T12%3A01%3A55.000Z")
    assert await order_numbers(page) == list(range(115, 120))
    await expect(page.locator(ROWS).first).to_contain_text("21:01:55.000")
    await check_page(page)

    await page.get_by_label("Start at").select_option("offset")
    await page.get_by_label("Offset", exact=True).fill("58")
    await page.get_by_label("Partition", exact=True).fill("1")
    await follow(page, "button", "Apply")
    assert (page.url.partition("?")[2], await order_numbers(page)) == ("partition=1&from=58", [117, 119])


async def test_searching_and_opening_a_record(page, orders):
    await page.goto(f"{orders}/messages?q=TRACE-0033")
    await expect(page.locator("#record-status")).to_have_text("1 match · Search complete")
    await expect(page.locator("mark")).to_have_text("trace-0033")
    await page.locator("mark").click()
    await page.wait_for_url("**/1/16")
    await expect(page.locator("#record-value pre:visible")).to_contain_text('"order": 33')
    await page.locator("#record-value").get_by_text("Hex").click()
    await expect(page.locator("#record-value pre:visible")).to_contain_text("00000000  7b 22")
    await follow(page, "link", "Next")
    assert page.url.endswith("/1/17")
    await follow(page, "link", "Records with this key")
    await expect(page.locator("#record-status")).to_have_text("18 matches · Search complete")
    assert await order_numbers(page) == list(range(119, -1, -7))


async def test_markup_stays_text_and_a_copy_keeps_every_byte(page, client):
    await client.admin.create_topic("hostile", partitions=1)
    value = f'\r\n{{"id":9007199254740993,"id":1.10,\r\n"html":{json.dumps("</textarea></pre>" + MARKUP)}}}'.encode()
    headers = [(MARKUP, MARKUP.encode()), ("twice", None), ("twice", b""), ("raw", b"\xff\r")]
    async with client.producer() as producer:
        await producer.send("hostile", value, MARKUP.encode(), headers)
    await page.goto("/topics/hostile/messages?q=<SCRIPT>")
    await expect(page.locator(f"{ROWS} .key")).to_have_text(MARKUP)
    await follow(page, "link", "0")
    await expect(page.locator("#record-value pre:visible")).to_contain_text('"id": 9007199254740993, "id": 1.10,')
    await expect(page.locator(".record-headers dd")).to_have_text([MARKUP, "null", "empty", "\\xff\\r"])
    await check_page(page)
    assert await download(page, "Value as raw bytes") == ("hostile-0-0-value.bin", value)
    await follow(page, "link", "Produce a copy")
    await check_page(page)
    await follow(page, "button", "Produce")
    assert page.url.endswith("/topics/hostile/0/1")
    original, copy = await stored(client, "hostile")
    assert copy[4:] == original[4:]


@pytest.mark.long
async def test_the_live_tail_pauses_samples_and_stays_bounded(page, client):
    await client.admin.create_topic("live", partitions=1)
    await page.clock.install()
    await page.goto("/topics/live/messages")
    await expect(page.get_by_text("This topic has no records")).to_be_visible()
    await follow(page, "link", "Live tail")
    requests = []
    page.on("request", requests.append)

    async def see(text):
        while text not in await page.locator("#record-rows").inner_text():
            await page.clock.fast_forward(1_000)

    async with client.producer() as producer:
        await producer.send("live", MARKUP.encode())
        await see(MARKUP)
        for round_ in range(9):
            await producer.send_many("live", [b"round-%d" % round_] * 100)
            await see(f"round-{round_}")
        await expect(page.locator(ROWS)).to_have_count(200)
        await expect(page.get_by_text("Showing a sample")).to_be_visible()
        hide = "hidden => { Object.defineProperty(document, 'hidden', {value: hidden, configurable: true});"
        hide += " document.dispatchEvent(new Event('visibilitychange')) }"
        for text, stop, resume in [
            ("paused", page.get_by_role("button", name="Pause").click, page.get_by_role("button", name="Resume").click),
            ("hidden", lambda: page.evaluate(hide, True), lambda: page.evaluate(hide, False)),
        ]:
            await stop()
            await producer.send("live", text.encode())
            requests.clear()
            await page.clock.fast_forward(10_000)
            await expect(page.locator(ROWS).first).not_to_contain_text(text)
            assert requests == []
            await resume()
            await see(text)


async def test_a_live_search_has_its_rows_again_after_the_back_button(page, client):
    await client.admin.create_topic("watched", partitions=1)
    await page.goto("/topics/watched/messages?q=x/y&live=1")
    async with client.producer() as producer:
        await producer.send("watched", rb'["x\/y"]')
    await page.locator(f"{ROWS} a").click()
    await expect(page.locator("#record-value pre:visible")).to_contain_text('"x/y"')
    await expect(page.get_by_text("Time zone: Asia/Tokyo")).to_be_visible()
    await page.go_back()
    await expect(page.locator(ROWS)).to_have_count(1)
    relative = """async () => {
        const root = document.createElement("p");
        root.innerHTML = `<time data-style="relative" datetime="${new Date(Date.now() + 7019e3).toISOString()}">`;
        (await import("/static/times.js")).localize(root);
        return root.textContent;
    }"""
    await page.clock.set_fixed_time(1_700_000_000)
    assert await page.evaluate(relative) == "in 1 h 56 min"


async def test_transactions_and_missing_records_are_explained(console, client):
    await client.admin.create_topic("payments", partitions=1)
    async with HttpVisitor(console.url) as visitor:

        async def read(path, status=200):
            response = await visitor.get(f"/topics/payments/{path}")
            assert response.status_code == status
            return text_of(response)

        async with client.producer() as plain, client.producer(transactional_id="console-payments") as producer:
            await plain.send_many("payments", [b"deleted-value"])
            await client.admin.delete_records({("payments", 0): 1})
            with pytest.raises(ZeroDivisionError):
                async with producer.transaction() as transaction:
                    await transaction.send("payments", b"aborted-value")
                    raise ZeroDivisionError
            async with producer.transaction() as transaction:
                await transaction.send("payments", b"open-value")
                await plain.send("payments", b"newest-value")
                text = await read("messages")
                assert "has an open transaction" in text
                assert "are hidden" in text
                assert "-value" not in text
                text = await read("messages?aborted=1")
                assert "open-value Transaction pending" in text
                assert "newest-value" in text
        assert "aborted-value Aborted" in await read("messages?aborted=1")
        assert "have been deleted" in await read("messages?from=0")
        assert "has been deleted" in await read("0/0", 404)
        assert "was aborted" in await read("0/1")
        assert "transaction marker" in await read("0/2", 404)
        assert "not been written yet" in await read("0/99", 404)
        assert "no partition 7" in await read("messages?partition=7", 404)
        assert "damaged" in await read("messages?before=x", 400)
        assert "an offset or a time" in await read("messages?from=soon", 400)
        assert (await visitor.get("/topics/no-such-topic/messages")).status_code == 404


async def test_the_form_writes_exactly_what_was_asked(console, client):
    await client.admin.create_topic("by-hand", partitions=2)
    async with HttpVisitor(console.url) as visitor:
        for fields, words in [
            ({"value": "kept?", "value_format": "base64"}, "not valid base64"),
            ({"headers": "a: b"}, "Line 1"),
            ({"partition": "2"}, "from 0 to 1"),
            ({"delay": "soon"}, "is not a duration"),
            ({"delay": "6M"}, "minutes, months or millions"),
            ({"key": "k", "key_format": "empty"}, "not empty"),
        ]:
            response = await visitor.submit("/topics/by-hand/produce", {"value": "kept?", **fields})
            assert (response.status_code, words in text_of(response), "kept?" in response.text) == (400, True, True)
        pages = await asyncio.gather(
            visitor.submit("/topics/by-hand/produce", {"key": "k", "value": "x", "tombstone": "1", "partition": "0"}),
            visitor.submit("/topics/by-hand/produce", {"key_format": "empty", "partition": "1"}),
        )
        assert ["is a tombstone" in text_of(page) for page in pages] == [True, False]
        await visitor.submit("/topics/by-hand/produce", {"value": "later", "delay": "1h"})
    assert [(one.key, one.value) for one in await stored(client, "by-hand")] == [(b"k", None), (b"", b"")]
    assert sum((await client.admin.schedules.count("by-hand")).values()) == 1
