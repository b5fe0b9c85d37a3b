"""A visitor who only clicks finds and resolves the problems of the example that the guide suggests."""

from __future__ import annotations

import asyncio
import re
import sys

import pytest
from e2e_support import ROOT
from playwright.async_api import expect
from support.console import running_console

from logcluster.testing import Cluster

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.asyncio(loop_scope="module")]


async def test_the_overview_leads_to_the_stuck_record_and_to_the_dead_letters(open_page):
    async with Cluster(3) as cluster, running_console(cluster.bootstrap) as console:
        shop = await asyncio.create_subprocess_exec(
            sys.executable, "-m", "examples.troubled_shop", cluster.bootstrap, cwd=ROOT
        )
        try:
            page = await open_page(console)
            await page.goto("/")
            await page.get_by_role("link", name="See why").click(timeout=240_000)
            await page.get_by_role("link", name="Open the record it is stuck at").click()
            await page.wait_for_url(re.compile(r"/topics/orders/\d+/\d+$"))
            await expect(page.locator("main")).to_contain_text("12,50 EUR")

            await page.get_by_role("link", name="Overview").first.click()
            await page.get_by_role("link", name="Review dead letters").click()
            await page.get_by_role("link", name="Send all back").click()
            await page.get_by_role("button", name=re.compile("Send .*back")).click()
            await page.wait_for_url("**/dead-letters/jobs/*")
            async with cluster.client() as client:
                while True:
                    left = [letter.history.error async for letter in client.dead_letters.read("mailers")]
                    if len(left) == 1 and "has no email address" in left[0]:
                        break
                    await asyncio.sleep(0.5)
        finally:
            shop.terminate()
            await shop.wait()
