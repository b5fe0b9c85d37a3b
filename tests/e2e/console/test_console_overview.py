"""The overview and the pages of brokers, in a browser."""

from __future__ import annotations

import asyncio
import os

import pytest
from playwright.async_api import expect
from support.console import MARKUP, PATIENT, check_page, log_in, running_console

from logcluster.model.rights import Acl, AclOperation, PatternType, Permission, ResourceType
from logcluster.testing import Cluster

pytestmark = [pytest.mark.cluster, pytest.mark.asyncio(loop_scope="module")]
READY_MS = 120_000


async def reject_one(client, topic, group):
    async with client.producer() as producer:
        await producer.send(topic, b"job")
    async with client.queue(topic, group=group) as queue:
        async for job in queue:
            await job.reject(reason="invalid")
            return


@pytest.mark.long
async def test_a_newcomer_goes_from_an_empty_cluster_to_its_findings_and_brokers(open_page):
    async with (
        Cluster(brokers=1, ready_timeout_ms=READY_MS) as cluster,
        running_console(cluster.bootstrap) as console,
        cluster.client() as client,
    ):
        page = await open_page(console)
        await page.goto("/")
        await expect(page.get_by_role("link", name="Create a topic")).to_have_attribute("href", "/create-topic")
        await client.admin.create_topic("orders")
        await client.admin.alter_settings({"log.level": "warning"})
        await reject_one(client, "orders", MARKUP)
        await client.admin.groups.alter_offsets("billing", {("orders", 0): 0})

        review = page.get_by_role("link", name="Review dead letters")
        await expect(review).to_be_visible()  # without a reload
        await expect(page.get_by_role("row", name="billing")).to_contain_text("1")
        await expect(page.get_by_role("link", name=MARKUP, exact=True)).to_be_visible()
        await expect(page.get_by_text("Get started")).to_be_hidden()
        await check_page(page)

        await page.get_by_role("link", name="All brokers").click()
        await expect(page.get_by_role("row", name="Node 0")).to_contain_text("Active controller")
        await check_page(page)
        await page.get_by_role("link", name="Broker 0").click()
        await expect(page.get_by_text("Broker, active controller")).to_be_visible()
        await check_page(page)

        typed = asyncio.Event()

        async def after_typing(route):
            await typed.wait()
            await route.continue_()

        await page.route("**/console.js*", after_typing, times=1)
        await page.get_by_role("link", name="Partitions", exact=True).click()
        await page.get_by_role("searchbox").fill("ORDERS")
        typed.set()
        await expect(page.locator("tbody tr")).to_have_count(1)
        await expect(page.locator("tbody tr")).to_contain_text("Leader")
        await check_page(page)

        await page.get_by_role("link", name="Settings").click()
        await page.get_by_role("searchbox").fill("log.")
        await page.get_by_label("Hide defaults").check()
        await expect(page.get_by_role("row", name="log.format")).to_be_hidden()
        await expect(page.get_by_role("row", name="log.level")).to_contain_text("Set for the cluster")
        await check_page(page)

        assert (await page.goto("/brokers/7")).status == 404
        await expect(page.get_by_text("The brokers are 0.")).to_be_visible()


@pytest.mark.long
async def test_open_pages_follow_a_killed_broker_and_a_whole_outage_without_a_reload(open_page):
    async with Cluster(brokers=3, ready_timeout_ms=READY_MS) as cluster, running_console(cluster.bootstrap) as console:
        async with cluster.client() as client:
            await client.admin.create_topic("orders", partitions=3)
        overview, broker = await open_page(console), await open_page(console)
        await overview.goto("/")
        await broker.goto("/brokers/1")
        await overview.evaluate("window.isSameDocument = true")
        await expect(overview.get_by_text("3 of 3", exact=True)).to_be_visible()

        await cluster.kill(1)
        await expect(overview.get_by_role("heading", name="The cluster is unhealthy")).to_be_visible()
        await expect(overview.get_by_text("Broker 1 is fenced and is not responding")).to_be_visible()
        await expect(overview.get_by_role("link", name="View broker 1")).to_have_attribute("href", "/brokers/1")
        await expect(broker.locator("#page-badges")).to_contain_text("Not responding")
        await check_page(overview)
        await check_page(broker)
        await cluster.start(1)
        await expect(overview.get_by_text("3 of 3", exact=True)).to_be_visible()
        await expect(broker.locator("#page-badges")).to_contain_text("Active")

        for broker_id in cluster.broker_ids:
            await cluster.kill(broker_id)
        await expect(overview.get_by_text("The cluster is not responding")).to_be_visible()
        await expect(overview.get_by_text("The cluster is healthy")).to_be_hidden()
        await expect(broker.locator("#page-badges")).to_have_text("Unknown")
        await check_page(overview)
        for broker_id in cluster.broker_ids:
            await cluster.start(broker_id, wait=False)
        await cluster.wait_ready()
        await expect(overview.get_by_text("3 of 3", exact=True)).to_be_visible()
        await expect(overview.get_by_text("The cluster is not responding")).to_be_hidden()
        assert await overview.evaluate("window.isSameDocument")


@pytest.mark.long
async def test_a_decommission_and_its_moves_have_progress_bars(open_page):
    async with (
        Cluster(brokers=4, ready_timeout_ms=READY_MS) as cluster,
        running_console(cluster.bootstrap) as console,
        cluster.client() as client,
    ):
        await client.admin.create_topic("orders", assignments=[[0, 3]])
        async with client.producer(compression="none") as producer:
            for _ in range(200):
                await producer.send("orders", os.urandom(20_000))
        await client.admin.decommission_broker(3, throttle_bytes_per_second=20_000)
        page = await open_page(console)
        await page.goto("/brokers")
        await expect(page.get_by_role("row", name="Broker 3").first).to_contain_text("Decommissioning")
        await expect(page.get_by_text("is leaving the cluster")).to_be_visible()
        await expect(page.get_by_role("progressbar", name="Progress of orders-0")).to_be_visible()
        await check_page(page)

        await client.admin.throttle_moves(0)
        await expect(page.get_by_text("No replicas are moving")).to_be_visible()


@pytest.mark.long
async def test_a_user_with_few_rights_is_told_what_is_hidden_without_being_denied(open_page, tmp_path):
    (secret := tmp_path / "secret").write_text("0123456789abcdef" * 2)
    password = "a long enough password"
    async with Cluster(1, settings={"security": {"secret_file": str(secret)}}, ready_timeout_ms=READY_MS) as cluster:
        async with cluster.client() as client:
            for topic in ("orders", "payroll"):
                await client.admin.create_topic(topic)
            await reject_one(client, "orders", "workers")
            await client.admin.create_user("root", password)
        async with cluster.client(user="root", password=password) as client:
            await client.admin.create_user("ann", password)
            await client.admin.create_acls(
                Acl("User:ann", "*", Permission.ALLOW, AclOperation.READ, kind, PatternType.LITERAL, name)
                for kind, name in ((ResourceType.TOPIC, "orders"), (ResourceType.GROUP, "workers"))
            )
        async with running_console(cluster.bootstrap, *PATIENT) as console:
            page = await open_page(console)
            await log_in(page, "ann", password)
            await expect(page.get_by_role("row", name="orders")).to_contain_text("0/s")
            await expect(page.get_by_text("covers only the topics and groups that you may describe")).to_be_visible()
            await expect(page.get_by_text("You lack the read permission on dlq.workers")).to_be_visible()
            assert "payroll" not in await page.content()
            await check_page(page)
            denials = cluster.logs(0).count("access_refused")
            assert denials

            for path, text in (
                ("/brokers", "You do not have permission to see the quorum"),
                ("/brokers/0", "they require the describe permission on the cluster"),
                ("/brokers/0/partitions", "orders"),
                ("/brokers/0/settings", "You do not have permission to see the settings"),
            ):
                await page.goto(path)
                await expect(page.get_by_text(text)).to_be_visible()
                assert "payroll" not in await page.content()
                await check_page(page)
            assert cluster.logs(0).count("access_refused") == denials
