"""Pages stay small on a cluster with 10,000 topics. With `-s`, the test prints how long each takes."""

from __future__ import annotations

import statistics
import time

import pytest
from e2e_support import Raw
from playwright.async_api import expect
from support.console import HttpVisitor, running_console, text_of

from logcluster.testing import Cluster
from logcluster.wire.gen.logcluster.v1 import admin_pb2

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.asyncio(loop_scope="module")]

TOPIC_COUNT = 10_000
PAGE_BYTES_MAX = 100_000
PAGES = {
    "/": "Overview",
    "/topics": "1–50 of 10,001",
    "/topics?sort=-size": "wide",
    "/topics?q=topic-099": "1–50 of 100",
    "/topics?page=200": "topic-09999",
    "/topics/topic-04711": "All replicas are in sync",
    "/topics/topic-04711/settings": "retention.ms",
    "/topics/topic-04711/delete": "This deletes 0 records",
    "/topics/topic-04711/replication?factor=1": "already has 1 replica",
    "/topics/wide": "1–50 of 1,000",
    "/topics/wide/schedules": "1 delayed record",
    "/schedules": "Checked topics 1–200 of 10,001",
    "/schedules?after=topic-09999": "wide 1 ",
}


async def fill(cluster):
    raw = Raw(cluster.bootstrap)
    try:
        for first in range(0, TOPIC_COUNT, 1_000):
            topics = [admin_pb2.NewTopic(name=f"topic-{number:05}") for number in range(first, first + 1_000)]
            response = await raw.admin.CreateTopics(admin_pb2.CreateTopicsRequest(topics=topics), timeout=120)
            assert not any(result.error.code for result in response.topics)
    finally:
        await raw.close()
    async with cluster.client() as client, client.producer() as producer:
        await client.admin.create_topic("wide", partitions=1_000, timeout_ms=120_000)
        await producer.send("wide", b"now")
        await producer.send("wide", b"later", delay_ms=3_600_000)


async def test_ten_thousand_topics_are_listed_filtered_and_paged(open_page):
    async with Cluster(brokers=1, ready_timeout_ms=120_000) as cluster:
        await fill(cluster)
        async with running_console(cluster.bootstrap) as console, HttpVisitor(console.url) as visitor:
            page = await open_page(console)
            await page.goto("/topics?sort=-size")
            await expect(page.locator("tbody tr").first).to_contain_text("wide")
            for path, said in PAGES.items():
                took_ms = []
                for _ in range(3):
                    started = time.perf_counter()
                    response = await visitor.get(path)
                    took_ms.append(1000 * (time.perf_counter() - started))
                print(f"{path}: {statistics.median(took_ms):.0f} ms, {len(response.content):,} bytes")
                assert said in text_of(response), path
                assert len(response.content) < PAGE_BYTES_MAX, path
            await page.goto("/topics")
            await page.get_by_role("searchbox").fill("topic-099")
            await expect(page.get_by_text("1–50 of 100", exact=True)).to_be_visible()
            await page.get_by_role("link", name="Next").click()
            await expect(page.locator("tbody tr").last).to_contain_text("topic-09999")
