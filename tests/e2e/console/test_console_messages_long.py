"""Records under hard conditions: a huge topic, many partitions, few rights, and a broker that dies."""

from __future__ import annotations

import asyncio
import html
import re
from pathlib import Path

import httpx
import pytest
from playwright.async_api import expect
from support.console import PATIENT, HttpVisitor, check_page, log_in, running_console, text_of

from logcluster import Acl, AclOperation, QuotaKey, ResourceType
from logcluster.record.builder import build_batch
from logcluster.record.compression import Compression
from logcluster.record.header import HEADER_SIZE_BYTES, read_header, seal
from logcluster.testing import Cluster
from logcluster.wire.gen.logcluster.v1 import data_pb2

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.asyncio(loop_scope="module")]

START_MS = 1_767_225_600_000
"""2026-01-01T00:00:00Z."""
ROWS = "#record-rows tr"


def peak_memory_bytes(console):
    return 1024 * int(Path(f"/proc/{console.process.pid}/status").read_text().partition("VmHWM:")[2].split()[0])


async def write_repeatedly(client, topic, *, partitions, batch_count):
    """Send one compressed batch of 10,000 records again and again, each time a second later, to a single broker."""
    batch = build_batch([(0, None, b"same old", [])] * 10_000, compression=Compression.ZSTD)
    header, context = read_header(batch), client._open()
    await client.admin.create_topic(topic, partitions=partitions, config={"retention.ms": -1})
    await client.admin.list_offsets(topic)
    stub = context.connections.stubs(next(iter(context.cache.brokers))).data
    for first in range(0, batch_count, 100):
        request = data_pb2.ProduceRequest(acks=data_pb2.ACKS_ALL, timeout_ms=60_000)
        for number in range(first, first + 100):
            time_ms = START_MS + 1_000 * number
            stamped = header._replace(base_timestamp_ms=time_ms, max_timestamp_ms=time_ms)
            item = request.partitions.add(topic=topic, partition=number % partitions)
            item.batch = seal(stamped, batch[HEADER_SIZE_BYTES:])
        response = await stub.Produce(request, timeout=60)
        assert [ack.error for ack in response.partitions if ack.error.code] == []


async def test_a_topic_of_a_hundred_million_records(open_page):
    async with Cluster(1) as cluster, cluster.client() as client, running_console(cluster.bootstrap) as console:
        async with client.producer() as producer:
            await write_repeatedly(client, "huge", partitions=4, batch_count=10_000)
            assert sum(await client.admin.list_offsets("huge")) == 100_000_000
            await producer.send("huge", b"a needle", partition=0)
        page = await open_page(console)
        await page.goto("/topics/huge/messages")
        await expect(page.locator(ROWS)).to_have_count(50)
        await expect(page.locator(ROWS).first).to_contain_text("25000000")
        memory_bytes = peak_memory_bytes(console)
        await page.goto("/topics/huge/messages?partition=2&from=12345678")
        await expect(page.locator(f"{ROWS} th").first).to_contain_text("12345678")
        await page.goto("/topics/huge/messages?from=2026-01-01T01:00:00Z")
        await expect(page.locator(f"{ROWS} th").first).to_contain_text("9000000")

        steps = asyncio.Queue()
        await page.route("**/messages/more?*", steps.put)
        await page.goto("/topics/huge/messages?q=NEEDLE")
        for _ in range(2):
            await (await steps.get()).continue_()
        held = await steps.get()
        await page.get_by_role("button", name="Stop").click()
        await expect(page.locator("#record-status")).to_have_text("1 match · Stopped")
        assert 0 < await page.locator("progress").evaluate("bar => bar.position") < 1
        await check_page(page)
        assert steps.empty()
        await page.get_by_role("button", name="Continue").click()
        resumed = await steps.get()
        assert resumed.request.url == held.request.url
        await resumed.continue_()
        await page.unroute_all(behavior="ignoreErrors")
        await page.reload()
        await expect(page.locator("#record-status")).to_have_text("1 match · Search complete", timeout=300_000)
        await expect(page.locator("#record-progress")).to_have_text("100,000,001 records scanned")

        address = "/topics/huge/messages/download?format=csv"
        async with HttpVisitor(console.url) as visitor:
            downloads = [await visitor.send(visitor.build_request("GET", address), stream=True) for _ in range(4)]
            refused = await visitor.get(address)
            assert (refused.status_code, "already serves 4 downloads" in text_of(refused)) == (429, True)
            for download in downloads:
                await download.aclose()
            while (await visitor.head(address)).status_code != 200:
                await asyncio.sleep(0.1)
        assert peak_memory_bytes(console) - memory_bytes < 100_000_000


async def test_a_thousand_partitions_and_a_record_of_many_megabytes(open_page):
    async with Cluster(1) as cluster, cluster.client() as client, running_console(cluster.bootstrap) as console:
        await client.admin.create_topic("wide", partitions=1_000, config={"max.message.bytes": 8 * 1024 * 1024})
        large = b'["' + b"x" * 7_000_000 + b'","the end"]'
        async with client.producer(compression="none") as producer:
            for number in range(3_000):
                producer.send_nowait("wide", b"n-%d;" % number, None, None, number % 1_000)
            await producer.flush()
            await producer.send("wide", large, partition=7)
        page = await open_page(console)
        await page.goto("/topics/wide/messages")
        seen = await page.locator(f"{ROWS} .value").all_inner_texts()
        async with page.expect_navigation():
            await page.get_by_role("link", name="Older").click()
        assert len({*seen, *await page.locator(f"{ROWS} .value").all_inner_texts()}) == 100
        assert len(page.url) < 2_000
        await page.goto("/topics/wide/messages?q=the+end")
        await page.locator(f"{ROWS} a").click()
        await expect(page.locator("#record-value p:visible")).to_contain_text("only the beginning")
        assert len(await page.content()) < 1_000_000
        response = await page.request.get("/topics/wide/7/3/download")
        assert (await response.body(), response.headers["content-type"]) == (large, "application/octet-stream")
        assert "can copy at most" in await (await page.request.get("/topics/wide/produce?partition=7&offset=3")).text()


async def test_users_get_exactly_their_rights(open_page):
    async with Cluster(1) as cluster:
        async with cluster.client() as client:
            await client.admin.create_topic("pay", partitions=2)
            async with client.producer() as producer:
                await producer.send("pay", b"classified", partition=0)
            await client.admin.create_user("root", "root password")
        async with cluster.client(user="root", password="root password") as client:
            for user, operation in [("reader", AclOperation.READ), ("writer", AclOperation.WRITE)]:
                await client.admin.create_user(user, "user password")
                await client.admin.create_acls([Acl.allow(f"User:{user}", operation, ResourceType.TOPIC, "pay")])
            async with running_console(cluster.bootstrap, *PATIENT) as console, HttpVisitor(console.url) as visitor:
                page = await open_page(console)
                await log_in(page, "writer", "user password")
                lists = ["messages", "messages?partition=1", "messages/more?q=c", "messages/tail", "messages/download"]
                for path in [*lists, "0/0", "0/0/download", "produce?partition=0&offset=0"]:
                    response = await page.request.get(f"/topics/pay/{path}")
                    assert (response.status, "classified" in await response.text()) == (403, False), path
                await page.goto("/topics/pay/messages")
                await expect(page.get_by_text("You do not have permission to read")).to_be_visible()
                await check_page(page)
                await page.get_by_role("link", name="Produce a record").click()
                await page.get_by_role("button", name="Produce").click()
                await expect(page.get_by_text("The record was written")).to_be_visible()

                await visitor.log_in("reader", "user password")
                for path in ["messages", "0/0"]:
                    text = text_of(await visitor.get(f"/topics/pay/{path}"))
                    assert ("classified" in text, "Produce a" in text) == (True, False)
                assert "do not have permission to write" in text_of(await visitor.get("/topics/pay/produce"))
                assert (await visitor.submit("/topics/pay/produce", {"value": "x"})).status_code == 403
            assert sum(await client.admin.list_offsets("pay")) == 2
            assert await client.admin.groups.list() == []


async def test_a_broker_dies_during_a_download_and_a_live_tail(open_page):
    async with Cluster(3) as cluster, cluster.client() as client, running_console(cluster.bootstrap) as console:
        await client.admin.create_topic("frail", partitions=2, replication_factor=1)
        async with client.producer() as producer:
            # More than the buffers of a connection hold, so the download is still in the first partition.
            await producer.send_many("frail", [b"x" * 100_000] * 500, partition=0)
            await producer.send("frail", b"on the dead broker", partition=1)
        page = await open_page(console)
        await page.goto("/topics/frail/messages?live=1")
        address = "/topics/frail/messages/download"
        async with HttpVisitor(console.url) as visitor:
            async with visitor.stream("GET", address) as download:
                await cluster.kill(victim := await cluster.leader_of("frail", 1))
                with pytest.raises(httpx.RemoteProtocolError):
                    async for line in download.aiter_lines():
                        last_line = line
            assert last_line == "ERROR: this download is incomplete"
            assert re.search("incomplete, because partition 1", text_of(await visitor.get(address)))
            assert "Partition 1 could not be read" in text_of(await visitor.get("/topics/frail/messages"))
        await expect(page.get_by_text("Partition 1 could not be read")).to_be_visible()
        await check_page(page)
        await cluster.start(victim)
        async with client.producer() as producer:
            await producer.send("frail", b"back again", partition=1)
        await expect(page.locator(ROWS).first).to_contain_text("back again")
        await expect(page.get_by_text("could not be read")).to_have_count(0)


async def test_pages_cross_the_gaps_and_segments_of_a_compacted_topic_under_a_quota():
    settings = {"broker": {"compaction_check_interval_ms": 200}, "data": {"segment_bytes_max": 20_000}}
    async with (
        Cluster(1, settings=settings) as cluster,
        cluster.client() as client,
        running_console(cluster.bootstrap) as console,
        HttpVisitor(console.url) as visitor,
    ):
        config = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0.01"}
        await client.admin.create_topic("profiles", partitions=1, config=config)
        async with client.producer(compression="none") as producer:
            for offset in range(700):
                is_kept = offset % 10 == 5 or offset >= 600
                await producer.send("profiles", b"." * 300, b"%d" % (offset if is_kept else 600))
        while "removed by compaction" not in text_of(await visitor.get("/topics/profiles/0/599")):
            await asyncio.sleep(0.1)
        await client.admin.set_quotas({QuotaKey(user=""): {"consumer_byte_rate": 30_000}})
        kept = [*range(5, 600, 10), *range(600, 700)]
        for start, expected in [("newest", kept[::-1]), ("oldest", kept)]:
            address, offsets = f"/topics/profiles/messages?from={start}", []
            while address:
                page = (await visitor.get(address)).raise_for_status().text
                offsets += map(int, re.findall(r'href="/topics/profiles/0/(\d+)"', page))
                following = re.search(r'rel="next" href="([^"]+)"', page)
                address = following and html.unescape(following[1])
            assert offsets == expected
        assert 'rel="next" href="/topics/profiles/0/15"' in (await visitor.get("/topics/profiles/0/5")).text
