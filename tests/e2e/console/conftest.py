"""A browser for each module. Its tests share one event loop: `pytestmark = pytest.mark.asyncio(loop_scope="module")`.

Tests that create users or kill brokers start a `Cluster` of their own.
"""

from __future__ import annotations

import pytest
import pytest_asyncio
from playwright.async_api import async_playwright, expect
from support.console import CHROMIUM, DESKTOP, running_console

from logcluster.testing import Cluster

PATIENCE_MS = 60_000


@pytest.fixture(scope="module")
def cluster():
    """Not the session's cluster: pages show everything in it, and these tests leave dead letters and stuck groups."""
    with Cluster.sync(brokers=3) as running:
        yield running


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def browser():
    if CHROMIUM is None:
        pytest.skip("Chromium is not installed")
    expect.set_options(timeout=PATIENCE_MS)
    async with async_playwright() as playwright:
        # No name resolves, so the browser cannot reach anything but the loopback address.
        rules = "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost"
        launched = await playwright.chromium.launch(executable_path=CHROMIUM, args=[rules, "--no-proxy-server"])
        yield launched
        await launched.close()


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def console(cluster):
    async with running_console(cluster.bootstrap) as running:
        yield running


@pytest_asyncio.fixture(loop_scope="module")
async def open_page(browser):
    """Opens a page with its own cookies, in Tokyo (UTC+9), whose addresses are relative to the given console.

    The test fails after a script error, a dialog, a violation of the content security policy or a foreign request.
    """
    contexts, problems = [], []

    async def open_(console, **options):
        options = {"viewport": DESKTOP, "timezone_id": "Asia/Tokyo", **options}
        contexts.append(context := await browser.new_context(base_url=console.url, **options))
        context.set_default_timeout(PATIENCE_MS)

        async def on_dialog(dialog):
            problems.append(f"dialog: {dialog.message}")
            await dialog.dismiss()

        def on_message(message):
            if message.type == "error" and "Failed to load resource" not in message.text:
                problems.append(message.text)

        def on_request(request):
            if not request.url.startswith((console.url, "blob:", "data:")):
                problems.append(f"request: {request.url}")

        context.on("dialog", on_dialog)
        context.on("console", on_message)
        context.on("request", on_request)
        context.on("weberror", lambda failure: problems.append(f"script: {failure.error}"))
        return await context.new_page()

    yield open_
    for context in contexts:
        await context.close()
    assert problems == []


@pytest_asyncio.fixture(loop_scope="module")
async def page(open_page, console):
    return await open_page(console)
