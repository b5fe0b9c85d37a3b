"""Dead letters in the console when things are unusual: few rights, rivals, stale previews, failures, large numbers."""

from __future__ import annotations

import asyncio
import re
import time
from typing import NamedTuple

import pytest
import pytest_asyncio
from playwright.async_api import expect
from support.console import MARKUP, PATIENT, HttpVisitor, check_page, log_in, running_console, text_of
from support.failing_workers import (
    dead_count,
    fail_with_value,
    make_dead_letters,
    process,
    submit,
    wait_for_dead,
    worker,
    write_letters,
)

import logcluster
from logcluster.model.rights import Acl, AclOperation, ResourceType
from logcluster.testing import Cluster

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.asyncio(loop_scope="module"), pytest.mark.timeout(300)]

TOPIC, GROUP = ResourceType.TOPIC, ResourceType.GROUP
PASSWORD = "a-long-enough-password"


@pytest_asyncio.fixture(loop_scope="module")
async def client(cluster):
    async with logcluster.connect(cluster.bootstrap) as connected:
        yield connected


@pytest_asyncio.fixture(loop_scope="module")
async def visitor(console):
    async with HttpVisitor(console.url) as opened:
        yield opened


async def page_with(visitor, address, text):
    """Reload a page until it has the text."""
    deadline = time.monotonic() + 120
    while text not in text_of(page := await visitor.get(address)):
        assert time.monotonic() < deadline, text_of(page)
        await asyncio.sleep(0.1)
    return page


class Preview(NamedTuple):
    text: str
    job: str
    token: str

    async def confirm(self, visitor, **fields):
        return await visitor.post(self.job, data={"csrf": self.token, **fields})


async def preview(visitor, group, query="", action="send-back"):
    page = await page_with(visitor, f"/queues/{group}/dead-letters/{action}{query}", "after this preview")
    job, token = re.search(r"/dead-letters/jobs/\w+", page.text), re.search(r'name="csrf" value="(\w+)"', page.text)
    return Preview(text_of(page), job[0], token[1])


async def receipt(visitor, shown):
    return text_of(await page_with(visitor, shown.job, "Receipt"))


async def carry_out(visitor, shown, **fields):
    assert (await shown.confirm(visitor, **fields)).status_code == 200
    return await receipt(visitor, shown)


async def test_a_form_that_is_sent_again_and_a_rival_preview_send_nothing_twice(client, visitor):
    await make_dead_letters(client, "twice", "twice", ["a", "b", "c"])
    first, second = await preview(visitor, "twice"), await preview(visitor, "twice")
    answers = await asyncio.gather(*(first.confirm(visitor, way="everyone") for _ in range(4)))
    assert {(answer.status_code, answer.url.path) for answer in answers} == {(200, first.job)}
    assert "3 dead letters sent back" in await receipt(visitor, first)
    async with worker(client, "twice", "twice"):
        await wait_for_dead(client, "twice", 3)
    assert "3 dead letters sent back" in text_of(await first.confirm(visitor, way="everyone"))
    text = await carry_out(visitor, second, way="everyone")
    assert "0 dead letters sent back" in text
    assert "Skipped 3" in text
    assert (await dead_count(client, "twice"), await client.admin.queues.peek("twice", "twice")) == (3, [])
    page = await visitor.get("/queues/twice/dead-letters")
    letter = await visitor.get(re.search(r"/queues/twice/dead-letters/\d+/\d+", page.text)[0])
    assert "Sent back 1 time before" in text_of(letter)
    assert "Traceback (most recent call last)" in text_of(letter)


async def test_a_second_job_is_refused_and_the_command_line_takes_over(client, visitor):
    await make_dead_letters(client, "rivals", "rivals", [f"job {number}" for number in range(200)])
    slow, rival = await preview(visitor, "rivals"), await preview(visitor, "rivals", action="discard")
    await slow.confirm(visitor, way="everyone", rate="1")
    await page_with(visitor, slow.job, "to go")
    refusal = await rival.confirm(visitor, way="purge")
    assert (refusal.status_code, "Another job is working on dlq.rivals" in text_of(refusal)) == (409, True)
    assert "See the progress, or stop it" in text_of(await visitor.get("/queues/rivals/dead-letters"))
    taken = await client.dead_letters.redrive("rivals")
    text = await receipt(visitor, slow)
    assert 200 - taken.count - int(re.search(r"Someone else took over after (\d+)", text)[1]) in (0, 1)
    assert "none is sent back twice" in text
    assert len(set(await process(client, "rivals", "rivals", 200))) == 200


async def test_letters_that_cannot_go_back_are_counted_and_explained(client, visitor):
    await make_dead_letters(client, "partly", "partly", ["a", "b", "c", "d"])
    await client.admin.delete_records({("partly", 0): 1})
    await client.admin.create_topic("payments", partitions=1)
    await write_letters(client, "partly", ["forged"], origin="payments")
    await write_letters(client, "partly", ["orphan"] * 2, origin="later")
    shown = await preview(visitor, "partly")
    for sentence in (
        "get 3 records of partly again",
        "1 cannot be sent this way: the original record is no longer in the log.",
        "2 cannot be sent this way: later-0 does not exist.",
        "1 cannot be sent this way: group 'partly' does not read topic 'payments'.",
    ):
        assert sentence in shown.text
    text = await carry_out(visitor, shown, way="group")
    assert "3 dead letters sent back" in text
    assert "1: the original record is no longer in the log" in text
    assert "Skipped" not in text

    shown = await preview(visitor, "partly")
    await client.admin.create_topic("later", partitions=1)
    await process(client, "partly", "partly", 3)
    await client.admin.groups.alter_offsets("partly", {("later", 0): 0})
    assert "1 dead letter sent back" in await carry_out(visitor, shown, way="everyone"), "no more than was previewed"
    assert await client.admin.list_offsets("payments") == await client.admin.list_offsets("later") == [0]

    for topic, problem in (("nowhere", "does not exist"), ("dlq.partly", "holds these"), ("a b", "Topic name")):
        page = await visitor.get("/queues/partly/dead-letters/send-back", params={"to": topic})
        assert (page.status_code in (400, 404), problem.lower() in text_of(page).lower()) == (True, True), text_of(page)
    await client.admin.create_topic("table", partitions=1, config={"cleanup.policy": "compact"})
    shown = await preview(visitor, "partly", "?to=table")
    assert "in compacted topics: table" in shown.text and "Allow copies to replace newer values" in shown.text
    shown = await preview(visitor, "partly", "?to=later")
    assert "compacted" not in shown.text
    assert (await shown.confirm(visitor, way="everyone")).status_code == 400
    assert "3 dead letters sent back" in await carry_out(visitor, shown, way="topic")


async def test_a_preview_does_not_apply_to_a_recreated_topic(client, visitor):
    await write_letters(client, "reborn", ["old"] * 3, origin="jobs")
    shown = await preview(visitor, "reborn", action="discard")
    await client.admin.delete_topic("dlq.reborn")
    await write_letters(client, "reborn", ["new"] * 4, origin="jobs")
    assert "deleted and created again" in await carry_out(visitor, shown, way="purge")
    assert await dead_count(client, "reborn") == 4
    assert " old " not in text_of(await page_with(visitor, "/queues/reborn/dead-letters", "Dead letters 4"))


async def test_a_consumer_groups_letters_are_listed_and_sent_back(client, visitor):
    await submit(client, "clicks", [b"bad click"])
    async with client.consumer("clicks", group="counters", max_records=1) as consumer:
        await consumer.process(fail_with_value, on_error="dead-letter")
    await page_with(visitor, "/dead-letters?q=counters", "counters Consumer group 1")
    assert (await visitor.get("/queues/counters", follow_redirects=False)).headers["location"] == "/groups/counters"
    shown = await preview(visitor, "counters")
    assert "Only this queue" not in shown.text
    assert "1 dead letter sent back" in await carry_out(visitor, shown, way="everyone")


async def test_bad_addresses_and_forms_get_a_clear_answer(client, visitor):
    await make_dead_letters(client, "odd", "odd", ["a"])
    base, huge = "/queues/odd/dead-letters", 2**62
    for address, status in {
        "/queues/nobody": 404,
        f"{base}/0/{huge}": 404,
        f"{base}/{huge}/0": 404,
        f"{base}?page=0": 400,
        f"{base}?page={huge}&errors={huge}": 200,
        f"{base}?error=unknown": 200,
        f"{base}?topic=a/b": 400,
        f"{base}?topic=odd": 200,
        f"{base}/discard?partition=0": 400,
        f"{base}/discard?offset=0": 400,
        f"/queues/odd/records/odd/{huge}/0": 404,
        f"/queues/odd/records/odd/0/{huge}": 200,
        "/queues/odd/records/odd/0/0?decision=burn": 400,
        "/dead-letters/jobs/unknown": 404,
    }.items():
        assert (await visitor.get(address)).status_code == status, address
    assert "nothing to discard" in text_of(await visitor.get(f"{base}/discard?error=unknown"))
    shown = await preview(visitor, "odd")
    for fields in ({}, {"way": "purge"}, {"way": "group", "rate": "0"}, {"way": "group", "rate": "nan"}):
        assert (await shown.confirm(visitor, **fields)).status_code == 400
    assert "expired" in text_of(await shown._replace(job="/dead-letters/jobs/old").confirm(visitor, way="group"))
    finished = shown._replace(job="/queues/odd/records/odd/0/0?decision=drop")
    assert "Nothing was changed" in text_of(await finished.confirm(visitor))
    assert await dead_count(client, "odd") == 1


async def test_many_letters_and_errors_are_paged_and_the_rest_is_one_group(client, visitor):
    words = ["".join(chr(ord("a") + int(digit)) for digit in str(number)) for number in range(230)]
    await write_letters(client, "many", [f"{words[number % 230]} {number}" for number in range(23_000)], origin="gone")
    page = await page_with(visitor, "/queues/many/dead-letters?errors=99&page=999", "Dead letters 23,000 Different")
    for text in ("Different errors 200+", "Other errors", "4,981–5,000 of 5,000"):
        assert text in text_of(page)
    shown = await preview(visitor, "many", "?error=other", "discard")
    assert "Discard 3,000 dead letters?" in shown.text
    assert "3,000 dead letters discarded" in await carry_out(visitor, shown, way="purge")
    await page_with(visitor, "/queues/many/dead-letters", "Dead letters 20,000 Different errors 200 ")


async def test_a_preview_appears_by_itself_when_the_letters_are_counted(client, page):
    await write_letters(client, "counted", [f"order {number}" for number in range(60_000)], origin=MARKUP)
    await page.goto("/queues/counted/dead-letters/discard")
    await expect(page.get_by_role("heading", name="Discard 60,000 dead letters?")).to_be_visible()
    await check_page(page)


async def test_a_read_only_console_offers_and_does_nothing(client, cluster, open_page):
    await make_dead_letters(client, "frozen", "frozen", ["a"])
    async with running_console(cluster.bootstrap, "--read-only") as console, HttpVisitor(console.url) as visitor:
        page = await open_page(console)
        await page.goto("/queues/frozen")
        await page.get_by_role("link", name="Review dead letters").wait_for()
        await expect(page.get_by_role("button", name="Pause")).to_have_count(0)
        await page.get_by_role("link", name="Review dead letters").click()
        await expect(page.get_by_text("This console is read-only")).to_be_visible()
        await expect(page.get_by_role("link", name=re.compile("back…|Discard"))).to_have_count(0)
        assert (await visitor.get("/queues/frozen/dead-letters/send-back")).status_code == 403
        for address in ("/queues/frozen/pause", "/dead-letters/jobs/any", "/queues/frozen/records/frozen/0/0"):
            assert "read-only" in text_of(await visitor.post(address))


async def test_people_see_and_do_only_what_their_rights_allow(open_page):
    async with Cluster(1) as cluster, running_console(cluster.bootstrap, *PATIENT) as console:
        async with cluster.client() as client:
            await make_dead_letters(client, "jobs", "open", ["visible error"])
            await make_dead_letters(client, "salaries", "closed", ["secret error"])
            await client.admin.create_user("root", PASSWORD)
        async with cluster.client(user="root", password=PASSWORD) as root, HttpVisitor(console.url) as visitor:

            async def allow(*rules):
                await root.admin.create_acls([Acl.allow("User:ann", *rule) for rule in rules])

            await root.admin.create_user("ann", PASSWORD)
            await allow(
                (AclOperation.DESCRIBE, GROUP, "*"),
                (AclOperation.DESCRIBE_CONFIGS, GROUP, "*"),
                (AclOperation.DESCRIBE, TOPIC, "*"),
                (AclOperation.READ, TOPIC, "dlq.open"),
            )
            page = await open_page(console)
            await log_in(page, "ann", PASSWORD)
            await page.goto("/queues")
            await expect(page.get_by_role("row", name="closed").get_by_role("cell").last).to_have_text("Hidden")
            await expect(page.get_by_role("row", name="open").get_by_role("cell").last).to_have_text("1")
            await page.goto("/queues/closed")
            await expect(page.get_by_role("button", name="Pause")).to_have_count(0)
            await page.get_by_role("link", name="Hidden").click()
            await expect(page.get_by_text("You do not have permission to see the dead letters")).to_be_visible()
            await check_page(page)
            await page.goto("/dead-letters")
            await expect(page.get_by_text("Some dead letters may be hidden from you")).to_be_visible()
            await page.get_by_role("link", name="Review").click()
            await expect(page.get_by_text("You may read these dead letters, but not send")).to_be_visible()
            await expect(page.get_by_role("link", name=re.compile("back…|Discard"))).to_have_count(0)

            await visitor.log_in("ann", PASSWORD)
            refusal = await visitor.get("/queues/open/dead-letters/send-back")
            assert (refusal.status_code, "dlq.settled:dlq.open" in text_of(refusal)) == (403, True)
            assert (await visitor.submit("/queues/open/pause", form_page="/queues")).status_code == 403
            await allow(
                (AclOperation.WRITE, TOPIC, "dlq.open"),
                (AclOperation.WRITE, ResourceType.TRANSACTIONAL_ID, "dlq.settled:dlq.open"),
                (AclOperation.WRITE, TOPIC, "jobs"),
            )
            shown = await preview(visitor, "open")
            assert "you lack the alter-configs permission" in shown.text
            assert (await shown.confirm(visitor, way="group")).status_code == 400
            assert (await visitor.get("/queues/open/dead-letters/discard")).status_code == 403

            await root.admin.create_acls([Acl.deny("User:ann", AclOperation.READ, TOPIC, "dlq.open")])
            hidden = await page_with(visitor, "/queues/open/dead-letters", "You do not have permission")
            assert "visible error" not in hidden.text
            assert "Failed after 0 dead letters" in await carry_out(visitor, shown, way="everyone")
            assert await dead_count(root, "open") == 1
            async with HttpVisitor(console.url) as other:
                await other.log_in("root", PASSWORD)
                assert (await other.get(shown.job)).status_code == 404


async def test_a_queue_page_shows_what_it_can_while_a_broker_is_down():
    async with Cluster(3) as cluster, running_console(cluster.bootstrap) as console, cluster.client() as client:
        await client.admin.create_topic(
            "fragile", partitions=3, replication_factor=1, config={"min.insync.replicas": 1}
        )
        await make_dead_letters(client, "fragile", "fragile", [f"job {number}" for number in range(30)])
        await cluster.kill(await cluster.leader_of("fragile", 0))
        async with HttpVisitor(console.url) as visitor:
            page = await page_with(visitor, "/queues/fragile", "The state of 1 partition is unknown")
            assert "fragile-1" in text_of(page)
            await page_with(visitor, "/queues/fragile/dead-letters", "Dead letters 30 Different")
