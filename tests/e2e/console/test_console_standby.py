"""A standby in a browser, and in `doctor` and `topic describe`."""

from __future__ import annotations

import asyncio
import subprocess
import sys

import pytest
from playwright.async_api import expect
from support.console import check_page

import logcluster
from logcluster.apps.standby import ClusterSource, FollowOptions, follow, promote
from logcluster.testing import Cluster

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.asyncio(loop_scope="module")]


@pytest.fixture(scope="module")
def cluster():
    with Cluster.sync(brokers=1) as running:
        yield running


@pytest.fixture(scope="module")
def primary():
    with Cluster.sync(brokers=1) as running:
        yield running


async def output_of(cluster, *arguments):
    command = [sys.executable, "-m", "logcluster", *arguments, "--bootstrap", cluster.bootstrap]
    return (await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True, timeout=120)).stdout


async def test_a_standby_is_shown_from_its_first_copy_to_its_promotion(cluster, primary, page):
    main = page.get_by_role("main")

    async def visit(path, text):
        await page.goto(path)
        await expect(main).to_contain_text(text)
        await check_page(page)

    await visit("/standby", "This cluster is not a standby")
    async with logcluster.connect(cluster.bootstrap) as client, logcluster.connect(primary.bootstrap) as source:
        for topic in ("orders", "payments"):
            await source.admin.create_topic(topic, partitions=3)
        options = FollowOptions(address=primary.bootstrap)
        follower = asyncio.create_task(follow(client, ClusterSource(source), options))
        try:
            await visit("/standby", "Following")
            await expect(main.get_by_role("link", name="payments")).to_be_visible()
            await visit("/", "s behind cluster")
            await visit("/topics", "Read-only")
            await visit("/topics/orders", "This topic is read-only")
            await expect(main.get_by_role("link", name="Produce a record")).to_have_count(0)
            assert "s behind cluster" in await output_of(cluster, "doctor")
            assert "read-only: the topic belongs to a standby" in await output_of(
                cluster, "topic", "describe", "orders"
            )
        finally:
            follower.cancel()
            await asyncio.wait([follower])
        await visit("/standby", "No follower is running")
        await visit("/", "The standby is not up to date")
        assert "no follower is running" in await output_of(cluster, "doctor")
        await promote(client, ClusterSource(source))
    await visit("/standby", "This cluster was promoted")
    assert "no follower updates 2 read-only topics" in await output_of(primary, "doctor")
