"""What all pages share, in a browser: the login, the frame, live updates; and the command itself."""

from __future__ import annotations

import asyncio
import socket
import ssl
import sys

import pytest
from playwright.async_api import expect
from support.cluster.certificate_files import Files
from support.console import PATIENT, HttpVisitor, check_page, running_console, text_of

from logcluster.model.rights import Acl, AclOperation, ResourceType
from logcluster.testing import Cluster

pytestmark = [pytest.mark.cluster, pytest.mark.asyncio(loop_scope="module")]


@pytest.mark.long
async def test_the_frame_works_by_keyboard_and_remembers_the_theme(page):
    assert (await page.goto("/no/such/page")).status == 404
    await check_page(page)
    await page.keyboard.press("Tab")
    await expect(page.get_by_role("link", name="Skip to content")).to_be_focused()
    await page.keyboard.press("Enter")
    await page.keyboard.press("Tab")
    await expect(page.get_by_role("button", name="Go back")).to_be_focused()

    await page.get_by_role("button", name="Switch between light and dark").press("Enter")
    await page.get_by_role("navigation", name="Main").get_by_role("link", name="Topics").press("Enter")
    await expect(page.get_by_role("heading", name="Topics", exact=True)).to_be_visible()
    await expect(page.locator("html")).to_have_css("color-scheme", "dark")
    await page.wait_for_load_state()
    await page.keyboard.press("/")
    await page.keyboard.type("no-such-topic")
    await page.wait_for_url("**/topics?q=no-such-topic")
    await page.go_back()
    await expect(page.get_by_role("heading", name="Not found")).to_be_visible()


async def test_an_open_page_says_when_the_console_is_gone(open_page, cluster):
    async with running_console(cluster.bootstrap) as console:
        page = await open_page(console)
        await page.clock.install()
        await page.goto("/topics")
    assert console.process.returncode == 0
    await page.clock.fast_forward(5_000)
    await expect(page.get_by_text("This page is out of date")).to_be_visible()


async def test_people_get_their_own_rights_and_never_those_of_the_consoles_certificate(open_page, tmp_path):
    files = Files(tmp_path)
    cert_file, key_file = files.issue("node", "127.0.0.1", "localhost")
    section = {"cert_file": str(cert_file), "key_file": str(key_file), "ca_file": str(files.ca_file)}
    own = files.tls("console")
    arguments = ["--tls-ca", own.ca_file, "--tls-cert", own.cert_file, "--tls-key", own.key_file]
    arguments += ["--cert", cert_file, "--key", key_file]
    settings = {"tls": {**section, "client_auth": "required"}, "security": {"secret_file": str(tmp_path / "secret")}}
    (tmp_path / "secret").write_text("a-secret-of-the-nodes-that-is-long-enough")
    async with (
        Cluster(1, settings=settings, tls=own) as cluster,
        running_console(cluster.bootstrap, *PATIENT, *map(str, arguments)) as console,
        HttpVisitor(console.url, verify=ssl.create_default_context(cafile=files.ca_file)) as stranger,
    ):
        async with cluster.client() as client:
            for topic in ("public", "payroll"):
                await client.admin.create_topic(topic, partitions=1)
            assert "payroll" in text_of(await stranger.get("/topics/payroll"))
            await client.admin.create_user(owner := (await client.admin.who_am_i()).principal, superuser=True)
        async with cluster.client() as client:
            await client.admin.create_user("alice", "pass word é")
            rule = Acl.allow("User:alice", AclOperation.READ, ResourceType.TOPIC, "public")
            await client.admin.create_acls([rule])
            while (await stranger.get("/topics/payroll")).url.path != "/login":
                await asyncio.sleep(0.1)
            assert (await stranger.log_in(owner, "anything")).status_code == 403
            assert (await stranger.submit("/login", {"token": "anything"})).status_code == 403

            page = await open_page(console, ignore_https_errors=True)
            await page.goto("/topics?sort=-name")
            await page.get_by_label("User name").fill("alice")
            await page.get_by_label("Password").fill("wrong")
            await page.keyboard.press("Enter")
            await expect(page.get_by_role("alert")).to_contain_text("The user name or password is wrong")
            await check_page(page)
            await page.get_by_label("Password").fill("pass word é")
            await page.keyboard.press("Enter")
            await expect(page.get_by_role("link", name="public")).to_be_visible()
            assert page.url.endswith("/topics?sort=-name") and "payroll" not in await page.content()
            assert all(cookie["secure"] and cookie["httpOnly"] for cookie in await page.context.cookies())
            assert (await page.request.get("/topics/payroll")).status == 403

            await client.admin.set_password("alice", "another password")
            await expect(page.get_by_role("heading", name="Log in")).to_be_visible()
        assert "alice logged in" in console.log and "pass word" not in console.log


async def test_the_timeout_option_lets_a_login_wait_for_a_slow_broker():
    async with Cluster(1) as cluster:
        async with cluster.client() as client:
            await client.admin.create_user("root", "root password", superuser=True)
        async with running_console(cluster.bootstrap, *PATIENT) as console, HttpVisitor(console.url) as visitor:
            assert (await visitor.get("/topics")).url.path == "/login"
            await cluster.pause(0)
            login = asyncio.create_task(visitor.log_in("root", "wrong"))
            await asyncio.wait([login], timeout=4)
            await cluster.resume(0)
            assert "The user name or password is wrong" in text_of(await login)


async def test_a_cluster_without_users_is_not_shown_through_a_proxy_unless_allowed(cluster):
    for more, status in (({}, 403), ({"LOGCLUSTER_CONSOLE_ALLOW_ANONYMOUS": "true"}, 200)):
        environment = {"LOGCLUSTER_CONSOLE_ALLOW_HOST": "a.example, b.example", **more}
        async with (
            running_console(cluster.bootstrap, environment=environment) as console,
            HttpVisitor(console.url, headers={"Host": "b.example"}) as visitor,
        ):
            assert (await visitor.get("/topics")).status_code == status


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--port", "{taken}"], "Address already in use"),
        (["--port", "0", "--cert", __file__, "--key", __file__], "cannot use the certificate"),
        (["--port", "0", "--bootstrap", "localhost:port"], "localhost:port"),
    ],
)
async def test_a_console_that_cannot_start_says_why(arguments, message):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        arguments = [argument.format(taken=taken.getsockname()[1]) for argument in arguments]
        process = await asyncio.create_subprocess_exec(
            sys.executable, "-m", "logcluster", "console", *arguments, stderr=asyncio.subprocess.PIPE
        )
        _, error = await process.communicate()
    assert process.returncode in (1, 2) and message in error.decode() and b"Traceback" not in error
