"""Runs `logcluster console` as a process, and visits it with a browser or a plain HTTP client."""

from __future__ import annotations

import asyncio
import html
import json
import os
import re
import shutil
import sys
import tempfile
from contextlib import asynccontextmanager
from dataclasses import dataclass
from importlib.resources import files
from pathlib import Path

import httpx

CHROMIUM = shutil.which("chromium") or shutil.which("chromium-browser") or shutil.which("google-chrome")
MARKUP = "<img src=x onerror=alert(1)><script>alert(2)</script>\"'{{7*7}}&amp;"
"""Text that shows up as something else, or opens a dialog, wherever it is not escaped."""
PATIENT = ("--timeout", "60s")
"""Arguments for tests that log in. Each login makes a new connection, which by default gets two seconds."""
PHONE = {"width": 360, "height": 740}
DESKTOP = {"width": 1360, "height": 850}


@dataclass
class Console:
    url: str
    process: asyncio.subprocess.Process
    log_file: Path

    @property
    def log(self):
        return self.log_file.read_text()


@asynccontextmanager
async def running_console(bootstrap, *arguments, port=0, environment=None):
    """A console on a free port. Leaving the block fails if the console has logged a traceback."""
    clean = {name: value for name, value in os.environ.items() if not name.startswith("LOGCLUSTER_")} | {
        "LOGCLUSTER_PROFILES_FILE": os.devnull
    }
    command = ["-m", "logcluster", "console", "--bootstrap", bootstrap, "--port", str(port), "-o", "json", *arguments]
    with tempfile.NamedTemporaryFile() as log:
        process = await asyncio.create_subprocess_exec(
            sys.executable, *command, stdout=asyncio.subprocess.PIPE, stderr=log, env={**clean, **(environment or {})}
        )
        console = Console("", process, Path(log.name))
        try:
            console.url = json.loads(await process.stdout.readuntil(b"}"))["url"]
            yield console
        finally:
            if process.returncode is None:
                process.terminate()
            await process.communicate()
            print(console.log)
        assert "Traceback" not in console.log


class HttpVisitor(httpx.AsyncClient):
    """A browser without JavaScript: it keeps cookies and follows redirects."""

    def __init__(self, url, **options):
        super().__init__(base_url=url, follow_redirects=True, trust_env=False, timeout=90, **options)

    async def submit(self, path, fields=None, *, form_page=None):
        """Post to `path` with the CSRF token of `form_page`, which by default has the same address."""
        page = await self.get(form_page or path)
        token = re.search(r'name="csrf" value="(\w+)"', page.text)
        assert token, text_of(page)
        return await self.post(path, data={"csrf": token[1], **(fields or {})})

    async def log_in(self, user, password):
        return await self.submit("/login", {"user": user, "password": password})


def text_of(response):
    """The words of a page."""
    return " ".join(html.unescape(re.sub(r"<[^>]*>", " ", response.text)).split())


async def log_in(page, user, password):
    await page.goto("/login")
    await page.get_by_label("User name").fill(user)
    await page.get_by_label("Password").fill(password)
    await page.get_by_role("button", name="Log in").click()
    await page.get_by_role("button", name="Log out").wait_for()


async def check_page(page):
    """Assert that the page has no accessibility violations, also in the dark on a phone, where it must fit the width.

    If CONSOLE_SCREENSHOTS names a folder, both forms of the page are saved there.
    """
    await page.wait_for_load_state()
    await page.evaluate(files("axe_playwright_python").joinpath("axe.min.js").read_text(encoding="utf-8"))
    # Structure does not depend on the theme or the width, so the second pass runs only the rules that do.
    varying = {"runOnly": ["color-contrast", "link-in-text-block", "scrollable-region-focusable", "empty-table-header"]}
    try:
        for scheme, viewport, rules in (("light", DESKTOP, {}), ("dark", PHONE, varying)):
            await page.emulate_media(color_scheme=scheme)
            await page.set_viewport_size(viewport)
            if folder := os.environ.get("CONSOLE_SCREENSHOTS"):
                name = re.sub(r"\W+", "-", page.url.split("/", 3)[3])[:80] or "overview"
                await page.screenshot(path=f"{folder}/{name}-{scheme}.png", full_page=True, caret="initial")
            violations = await page.evaluate(
                """async rules => (await axe.run({...rules, preload: false, resultTypes: ["violations"]})).violations
                    .map(found => [found.id, found.nodes.slice(0, 3).map(node => [node.html, node.failureSummary])])""",
                rules,
            )
            assert violations == [], f"{page.url} ({scheme}): {violations}"
            excess = await page.evaluate("document.documentElement.scrollWidth - innerWidth")
            assert excess <= 0, f"{page.url} is {excess} pixels wider than {viewport['width']}"
    finally:
        await page.emulate_media(color_scheme="light")
        await page.set_viewport_size(DESKTOP)
