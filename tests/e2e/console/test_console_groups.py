"""The pages of consumer groups in a browser, with real consumers that hang and crash."""

from __future__ import annotations

import asyncio
import re
from contextlib import asynccontextmanager
from urllib.parse import quote

import pytest
import pytest_asyncio
from playwright.async_api import expect
from support.console import MARKUP, PATIENT, HttpVisitor, check_page, log_in, running_console, text_of

import logcluster
from logcluster.model.rights import Acl, AclOperation, ResourceType
from logcluster.testing import Cluster

pytestmark = [pytest.mark.cluster, pytest.mark.asyncio(loop_scope="module"), pytest.mark.timeout(240)]

POISON = f"poison {MARKUP}".encode() + b"\xff\x1b"
FIRST_MS = 1_700_000_000_000  # 2023-11-15 07:13:20 in Tokyo


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def client(cluster):
    async with logcluster.connect(cluster.bootstrap) as connected:
        await fill(connected, "parcels-in")
        yield connected


async def fill(client, topic):
    """Two partitions of ten records, a second apart. Offset 4 of partition 1 is poison."""
    await client.admin.create_topic(topic, partitions=2)
    async with client.producer() as producer:
        for offset in range(10):
            for partition in range(2):
                value = POISON if (partition, offset) == (1, 4) else b"fine"
                await producer.send(topic, value, partition=partition, timestamp_ms=FIRST_MS + 1000 * offset)


async def offsets(client, group):
    return [item.offset for item in (await client.admin.groups.offsets(group)).values()]


async def stopped_group(client, group, *committed, topic="parcels-in"):
    await client.admin.groups.alter_offsets(group, {(topic, number): at for number, at in enumerate(committed)})
    return f"/groups/{quote(group, safe='')}"


@asynccontextmanager
async def hanging_consumer(client, group):
    async def run():
        async with client.consumer(
            "parcels-in", group=group, stuck_after_ms=300, auto_commit_interval_ms=50
        ) as records:
            async for record in records:
                if record.value == POISON:
                    await asyncio.Event().wait()

    task = asyncio.create_task(run())
    try:
        yield
    finally:
        task.cancel()
        await asyncio.wait([task])


async def test_a_newcomer_finds_the_record_that_a_group_is_stuck_at_and_skips_it(client, page):
    await stopped_group(client, "labeling", 10, 0)
    async with hanging_consumer(client, "labeling"):
        await page.goto("/groups?q=LABELING")
        link = page.get_by_role("link", name="labeling")
        await expect(link).to_be_visible()
        await check_page(page)
        await link.click()
        diagnosis = page.get_by_role("region", name="Diagnosis")
        await expect(diagnosis.get_by_role("heading")).to_have_text("Stuck at offset 4 of parcels-in-1")
        await expect(diagnosis).to_contain_text(f"poison {MARKUP}")
        await expect(page.locator("#events")).to_contain_text(re.compile(r"Last rebalance, .*: member \w{8} joined"))
        await check_page(page)
        await page.get_by_role("link", name="Open the record it is stuck at").click()
        await expect(page).to_have_url(re.compile("/topics/parcels-in/1/4$"))
        await expect(page.locator("main")).to_contain_text("poison <img")
        await page.go_back()
        await page.get_by_role("link", name="Skip this record").click()
        await expect(page.get_by_text("Stop the group's members first")).to_be_visible()
        await expect(page.get_by_role("button", name="Skip 1 record")).to_be_disabled()
        await check_page(page)
    await page.get_by_role("button", name="Skip 1 record").click()
    await expect(page.locator("#notice")).to_contain_text("continue at offset 5 of parcels-in-1")
    assert await offsets(client, "labeling") == [10, 5]


async def test_a_crash_loop_points_at_its_record(client, page):
    for _ in range(5):
        with pytest.raises(UnicodeDecodeError):
            async with client.consumer("parcels-in", group="decoding") as records:
                await records.process(lambda record: record.value.decode())

    await page.goto("/groups/decoding")
    await expect(page.locator("#diagnosis h2")).to_have_text("Members keep failing at offset 4 of parcels-in-1")


async def test_a_reset_to_a_local_time_applies_its_preview_or_nothing(client, page):
    await page.goto(await stopped_group(client, "routing", 8, 1))
    await page.get_by_role("link", name="Reset offsets").click()
    await page.get_by_label("A time").check()
    await page.get_by_label("First record at or after").fill("2023-11-15T07:13:23")
    await page.get_by_role("button", name="Preview").click()
    preview = page.locator("#preview")
    await expect(preview.get_by_role("row", name="parcels-in-0")).to_contain_text("Reads 5 again")
    await expect(preview.get_by_role("row", name="parcels-in-1")).to_contain_text("Skips 2")
    await check_page(page)

    await stopped_group(client, "routing", 8, 2)
    await page.get_by_role("button", name="Reset 2 partitions").click()
    await expect(page.get_by_role("alert")).to_contain_text("parcels-in-1 has changed from 1 to 2; nothing was changed")
    assert await offsets(client, "routing") == [8, 2]

    await page.get_by_role("button", name="Reset 2 partitions").click()
    await expect(page.locator("#notice")).to_contain_text("Reset the offsets of 2 partitions")
    assert await offsets(client, "routing") == [3, 3]


async def test_editing_the_form_withdraws_the_preview(client, page):
    await page.goto(await stopped_group(client, "packing", 10))
    await expect(page.locator("#diagnosis h2")).to_have_text("Nothing is committed in parcels-in-1")
    await page.goto("/groups/packing/reset?to=end")
    await expect(page.locator("#preview")).to_contain_text(
        "1 partition without a committed offset, where the group starts after 10 records"
    )
    confirm = page.locator("#confirm button")
    await expect(confirm).to_have_text("Reset 1 partition to the end")
    await page.get_by_label("Beginning").check()
    await expect(confirm).to_be_hidden()
    await page.get_by_role("button", name="Preview").click()
    await expect(confirm).to_have_text("Reset 2 partitions to the beginning")
    await page.go_back()
    await expect(confirm).to_have_text("Reset 1 partition to the end")
    assert await confirm.is_visible() == await page.get_by_label("Skip all waiting").is_checked()


async def test_a_group_that_never_committed_is_reset_in_a_named_topic(client, page):
    async with client.consumer("parcels-in", group="peeking", auto_commit_interval_ms=None) as records:
        await anext(aiter(records))
    await page.goto("/groups/peeking/reset")
    await page.get_by_label("Topic", exact=True).fill("parcels-in")
    await page.get_by_role("button", name="Preview").click()
    await page.get_by_role("button", name="Reset 2 partitions to the beginning").click()
    await expect(page.locator("#notice")).to_be_visible()
    assert await offsets(client, "peeking") == [0, 0]


async def test_each_target_of_a_reset_and_its_mistakes(client, console):
    address = await stopped_group(client, "weighing", 4, 6)
    async with HttpVisitor(console.url) as visitor:
        for query, status, text in [
            ("reset?to=beginning", 200, "reads 10 records again"),
            ("reset?to=end&partitions=1", 200, "skips 4 records"),
            ("reset?to=offset&offset=99", 200, "Nearest valid offset"),
            ("reset?to=shift&shift=-1", 200, "reads 2 records again"),
            ("reset?to=shift&shift=0", 200, "Nothing would change"),
            ("reset?to=time&time=soon", 400, "Time must be a time after 1970"),
            ("reset?to=end&partitions=7", 404, "partition 7 does not exist"),
            ("skip?topic=parcels-in&partition=1&offset=4", 409, "already past this record"),
            ("skip?topic=parcels-in&partition=1&offset=10", 404, "has no offset 10"),
            ("skip?topic=parcels-in&partition=1&offset=8", 200, "and the 2 offsets before it"),
        ]:
            response = await visitor.get(f"{address}/{query}")
            assert (response.status_code, text in text_of(response)) == (status, True), text_of(response)
        assert await offsets(client, "weighing") == [4, 6]

        gone = await visitor.submit("/groups/gone/reset", {"plan": "parcels-in: 0::1"}, form_page=f"{address}/delete")
        assert (gone.status_code, await offsets(client, "gone")) == (404, [])


async def test_a_group_with_a_hostile_name_is_deleted_only_as_confirmed(client, page):
    group = f"../%2F?#{MARKUP}{'w' * 150}"
    await page.goto(await stopped_group(client, group, 2, 2))
    await expect(page.get_by_role("heading", level=1)).to_have_text(group)
    await expect(page.locator("#diagnosis h2")).to_have_text("No consumer is running")
    await page.get_by_role("link", name="Delete", exact=True).click()
    await expect(page.locator("main")).to_contain_text("It has not yet processed 16 records")
    await check_page(page)

    async def confirm(name):
        await page.get_by_label("Type the group's name").fill(name)
        await page.get_by_role("button", name="Delete group").click()

    await confirm("other")
    await expect(page.get_by_role("alert")).to_contain_text("The name does not match")
    await stopped_group(client, group, 3)
    await confirm(group)
    await expect(page.get_by_role("alert")).to_contain_text("offsets have changed")
    assert await offsets(client, group) == [3, 2]
    await confirm(group)
    await expect(page.locator("#notice")).to_contain_text("Deleted the group ../%2F?#<img")
    assert await offsets(client, group) == []


async def test_a_read_only_console_diagnoses_but_changes_nothing(cluster, client, open_page):
    address = await stopped_group(client, "auditing", 1, 1)
    async with running_console(cluster.bootstrap, "--read-only") as console:
        page = await open_page(console)
        await page.goto(address)
        await expect(page.get_by_role("link", name="Open the next record")).to_be_visible()
        await expect(page.get_by_role("link", name=re.compile("Reset|Skip this|Delete"))).to_have_count(0)
        await page.goto(f"{address}/reset?to=end")
        await expect(page.locator("#confirm")).to_contain_text("This console is read-only")
        async with HttpVisitor(console.url) as visitor:
            refused = await visitor.submit(f"{address}/reset?to=end", {"plan": "parcels-in: 0:1:10"})
    assert (refused.status_code, await offsets(client, "auditing")) == (403, [1, 1])


@pytest.mark.long
async def test_the_list_filters_sorts_and_pages_and_links_to_queues(client, page):
    for number in range(52):
        await stopped_group(client, f"fleet-{number:02}", number % 10)
    await page.goto("/groups?sort=name")
    await page.get_by_role("searchbox").fill("fleet-")
    await expect(page.get_by_text("1–50 of 52")).to_be_visible()
    await page.get_by_role("link", name="Next").click()
    await expect(page.locator("tbody th a")).to_have_text(["fleet-50", "fleet-51"])
    await page.get_by_role("link", name="Group", exact=True).click()
    await expect(page.locator("tbody th a").first).to_have_text("fleet-51")
    await page.get_by_role("combobox", name="State").select_option("stable")
    await expect(page.get_by_text("No group matches")).to_be_visible()

    async with client.consumer("parcels-in", group="sorting-out") as records:
        seen = []

        async def handle(record):
            seen.append(record)
            if len(seen) == 20:
                records.stop()
            record.value.decode()

        await records.process(handle, on_error="dead-letter")
    async with client.queue("parcels-in", group="sorting-out"):
        while True:
            await page.goto("/groups/sorting-out")
            if await page.get_by_role("link", name=re.compile("^1 dead letter|Open its queue")).count() == 2:
                break
            await asyncio.sleep(1)


@pytest.mark.long
async def test_a_kafka_client_with_a_hostile_id_that_commits_before_processing(cluster, client, page):
    aiokafka = pytest.importorskip("aiokafka")
    address = await stopped_group(client, "kafka-labeling", 10, 0)
    options = {"group_id": "kafka-labeling", "client_id": f"{MARKUP}\u202e\x1b", "auto_commit_interval_ms": 500}
    async with aiokafka.AIOKafkaConsumer("parcels-in", bootstrap_servers=cluster.kafka_bootstrap, **options) as records:
        while (await records.getone()).value != POISON:
            pass
        await page.goto(address)
        title = page.locator("#diagnosis h2")
        await expect(title).to_have_text("Stuck at offset 4 or 5 of parcels-in-1", timeout=120_000)
        await expect(page.locator(".suspect", has_text="Last committed record")).to_contain_text("poison")
        await expect(page.locator("#members")).to_contain_text(MARKUP + r"\u202e\x1b")
        await check_page(page)


@pytest.mark.long
async def test_a_user_who_may_see_only_some_topics_of_a_group(open_page):
    async with Cluster(1) as cluster:
        async with cluster.client() as client:
            for topic in ("open", "listed", "secret"):
                await fill(client, topic)
                await stopped_group(client, "mixed", 2, 2, topic=topic)
            await stopped_group(client, "other", 2, topic="secret")
            await client.admin.create_user("root", "a long password")
        async with cluster.client(user="root", password="a long password") as root:
            await root.admin.create_user("ann", "another password")
            await root.admin.create_acls(
                [
                    Acl.allow("User:ann", AclOperation.READ, ResourceType.GROUP, "mixed"),
                    Acl.allow("User:ann", AclOperation.READ, ResourceType.TOPIC, "open"),
                    Acl.allow("User:ann", AclOperation.DESCRIBE, ResourceType.TOPIC, "listed"),
                ]
            )
            async with running_console(cluster.bootstrap, *PATIENT) as console, HttpVisitor(console.url) as visitor:
                page = await open_page(console)
                await log_in(page, "ann", "another password")
                for address, text in [
                    ("/groups", "1 hidden topic"),
                    ("/groups/other", "Not allowed"),
                    ("/groups/mixed/delete", "You do not have permission to delete"),
                    ("/groups/mixed/reset?to=end", "requires the permission to read topic 'listed'"),
                    ("/groups/mixed", "also reads 1 topic that you may not see"),
                ]:
                    await page.goto(address)
                    await expect(page.locator("main")).to_contain_text(text)
                    assert "secret" not in await page.content()
                await check_page(page)

                await visitor.log_in("ann", "another password")
                plan = {"plan": ["listed: 0:2:9", "open: 0:2:9"]}
                assert (await visitor.submit("/groups/mixed/reset", plan)).status_code == 403
                assert await offsets(root, "mixed") == [2] * 6, "not even the permitted part"

                await page.goto("/groups/mixed/reset?to=end&topic=open")
                await page.get_by_role("button", name="Reset 2 partitions").click()
                await expect(page.locator("#notice")).to_be_visible()
                assert await offsets(root, "mixed") == [2, 2, 10, 10, 2, 2]


@pytest.mark.long
async def test_an_open_page_says_that_a_partition_went_offline(open_page):
    async with Cluster(3) as cluster, cluster.client() as client, running_console(cluster.bootstrap) as console:
        await client.admin.create_topic("single", partitions=3, replication_factor=1)
        page = await open_page(console)
        await page.goto(await stopped_group(client, "reader", 0, 0, 0, topic="single"))
        await expect(page.locator("#diagnosis h2")).to_have_text("Caught up, with no members")
        await cluster.kill(await cluster.leader_of("single", 2))
        await expect(page.locator("#diagnosis h2")).to_have_text("1 partition cannot be read")
        await expect(page.get_by_role("row", name="single-2")).to_contain_text("Offline")
