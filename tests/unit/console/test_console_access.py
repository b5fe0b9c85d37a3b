"""The checks that every request of the console passes, against a cluster that only knows who its callers are."""

from __future__ import annotations

import asyncio
import re
from contextlib import asynccontextmanager
from types import SimpleNamespace

import httpx
import pytest
from starlette.responses import JSONResponse
from support.console import MARKUP, HttpVisitor, text_of

from logcluster.apps.console import app as console_app
from logcluster.apps.console.access import logins, sessions, viewer
from logcluster.apps.console.management import server as management
from logcluster.apps.console.options import ConsoleOptions
from logcluster.apps.console.pages import ROUTES
from logcluster.apps.console.routing import Routes
from logcluster.apps.web.throttle import THROTTLED_KEYS_MAX, Throttle
from logcluster.client.admin.rights import CallerFacts
from logcluster.model.errors import AuthenticationFailed, BrokerNotAvailable, InvalidConfig
from logcluster.model.rights import Acl, AclOperation, ResourceType

routes = Routes()


@routes.get("/probe/{name}")
async def probe(ctx, name):
    return JSONResponse({"name": name, "user": ctx.client.user, "history": ctx.history, "url": ctx.url("probe", name)})


@routes.get("/form")
async def form(ctx):
    return ctx.render("login.html", error=None)


@routes.post("/form")
async def act(ctx):
    ctx.client.world.actions.append(ctx.client.user)
    return ctx.redirect(ctx.url("form"), notice=ctx.form.raw("notice"))


@routes.post("/job")
async def job(ctx):
    ctx.jobs.spawn(ctx.client.world.job_end.wait(), name="job")
    return ctx.redirect(ctx.url("form"))


@routes.get("/slow")
@routes.post("/slow")
async def slow(ctx):
    ctx.client.world.calls.put_nowait(None)
    await ctx.client.unanswered


@routes.get("/fault")
async def fault(ctx):
    raise RuntimeError("an internal detail")


class World:
    """The cluster and the clock."""

    def __init__(self, users):
        self.users = dict(users)
        self.lacking = {"alice": ResourceType.TOPIC}
        self.denials = []
        self.is_up = True
        self.clients, self.actions = [], []
        self.attempts = 0
        self.time_ms = 0
        self.job_end = asyncio.Event()
        self.calls = asyncio.Queue()
        self._tick = asyncio.Event()

    def connect(self, credentials):
        return FakeClient(self, credentials), None

    def now_ms(self):
        return self.time_ms

    monotonic_ms = now_ms

    async def sleep_ms(self, delay_ms):
        await (self._tick.wait() if delay_ms >= 1000 else asyncio.Event().wait())

    async def advance(self, span_ms):
        """Let the time pass, and the upkeep run once."""
        self.time_ms += span_ms
        tick, self._tick = self._tick, asyncio.Event()
        tick.set()
        for _ in range(100):
            await asyncio.sleep(0)

    @property
    def connected(self):
        return sorted(client.user for client in self.clients)


class FakeClient:
    def __init__(self, world, credentials):
        self.world, self.admin, self.credentials = world, self, credentials
        self.user = credentials.get("user", "anonymous")
        self.routing = None
        self.unanswered = asyncio.get_running_loop().create_future()

    async def __aenter__(self):
        self.world.attempts += 1
        await asyncio.sleep(0)
        await self.who_am_i()
        self.world.clients.append(self)

    async def close(self):
        self.world.clients.remove(self)
        self.unanswered.cancel()

    async def who_am_i(self):
        users = self.world.users
        if not self.world.is_up:
            raise BrokerNotAvailable("no broker is reachable")
        if users and self.credentials and users.get(self.user) != self.credentials.get("password", ""):
            raise AuthenticationFailed(f"{self.user} is unknown")
        return CallerFacts(principal=self.user, roles=(), is_super=False, address="", rights_apply=bool(users))

    async def check_acl(self, operation, resource_type, name):
        return SimpleNamespace(is_allowed=self.world.lacking.get(self.user) is not resource_type)

    async def acls(self, permission):
        return self.world.denials


class FakeMonitor:
    def __init__(self, client, clock, pages):
        self.history = f"of {client.user}"

    async def run(self):
        await asyncio.Event().wait()

    def invalidate(self):
        pass


@pytest.fixture
def start(monkeypatch):
    monkeypatch.setattr(viewer, "Monitor", FakeMonitor)
    monkeypatch.setattr(console_app, "ROUTES", [*routes, *ROUTES])

    @asynccontextmanager
    async def start_(users=(), *, recorder=None, **options):
        world = World(users)
        app = console_app.create_app(world.connect, ConsoleOptions(**options), recorder=recorder, clock=world)

        def visitor(url="http://localhost:7078", address="192.0.2.1"):
            return HttpVisitor(url, transport=httpx.ASGITransport(app, client=(address, 1)))

        inbox, outbox = asyncio.Queue(), asyncio.Queue()
        lifespan = asyncio.create_task(app({"type": "lifespan"}, inbox.get, outbox.put))
        await inbox.put({"type": "lifespan.startup"})
        await outbox.get()
        await world.advance(0)
        try:
            yield world, visitor
        finally:
            await inbox.put({"type": "lifespan.shutdown"})
            await lifespan
        assert world.clients == []

    return start_


USERS = {"alice": "secret", "bob": "other", "root": "top"}


def addresses(method):
    return [re.sub(r"{[^}]*}", "1", route.path) for route in [*routes, *ROUTES] if route.method == method]


async def user_of(visitor):
    response = await visitor.get("/probe/x")
    return None if response.url.path == "/login" else response.json()["user"]


async def test_every_page_and_action_requires_a_login_once_there_are_users(start):
    async with start(USERS) as (_, visitor):
        for method in ("GET", "POST"):
            for path in addresses(method):
                response = await visitor().request(method, path, follow_redirects=False)
                assert (response.status_code, response.headers["location"][:6]) == (303, "/login"), path


async def test_every_action_requires_the_token_of_its_own_browser(start):
    async with start() as (world, visitor):
        own = visitor()
        await own.get("/form")
        foreign = re.search(r'name="csrf" value="(\w+)"', (await visitor().get("/form")).text)[1]
        for path in (*addresses("POST"), "/login", "/logout"):
            for token in ("", foreign, "é"):
                response = await own.post(path, data={"csrf": token, "user": "a", "password": "b"})
                assert response.status_code == 403 and "form has expired" in response.text, path
        assert world.actions == []
        await own.submit("/form")
        assert world.actions == ["anonymous"]


async def test_a_read_only_console_refuses_every_action_but_allows_a_login(start):
    async with start(USERS, is_read_only=True) as (world, visitor):
        root = visitor()
        await root.log_in("root", "top")
        for path in addresses("POST"):
            response = await root.submit(path, form_page="/form")
            assert response.status_code == 403 and "read-only, so nothing was changed" in response.text, path
        assert world.actions == []


@pytest.mark.parametrize(
    ("headers", "is_accepted"),
    [
        ({"Sec-Fetch-Site": "same-origin"}, True),
        ({"Sec-Fetch-Site": "same-site"}, False),
        ({"Sec-Fetch-Site": "cross-site"}, False),
        ({"Origin": "http://localhost:7078"}, True),
        ({"Origin": "http://localhost:3000"}, False),
        ({"Origin": "null"}, False),
    ],
)
async def test_a_form_from_another_origin_is_refused_even_with_a_token(start, headers, is_accepted):
    async with start() as (world, visitor):
        own = visitor()
        own.headers.update(headers)
        await own.submit("/form")
        assert bool(world.actions) == is_accepted


async def test_only_known_host_names_are_answered(start):
    async with start(allowed_hosts=("Console.Example",), public_url="https://public.example") as (_, visitor):
        for host in ("localhost", "127.0.0.1:1", "[::1]:2", "console.example.", "PUBLIC.example:443"):
            assert (await visitor().get("/form", headers={"Host": host})).status_code == 200, host
        for host in ("other.example", "localhost.other.example", "127.0.0.1.other.example", "a@localhost", ""):
            for path in ("/form", "/static/console.css"):
                assert (await visitor().get(path, headers={"Host": host})).status_code == 421, host
        assert (await visitor().get("/healthz", headers={"Host": "other.example"})).status_code == 200


@pytest.mark.parametrize("path", ["/form", "/fault", "/nothing", "/static/icon.svg", "/static/nothing", "/healthz"])
async def test_every_response_has_the_security_headers(start, path):
    async with start() as (_, visitor):
        response = await visitor().get(path)
    policy = response.headers["content-security-policy"]
    assert "default-src 'none'" in policy and "frame-ancestors 'none'" in policy and "unsafe" not in policy
    assert response.headers["x-content-type-options"] == "nosniff"
    assert response.headers["cache-control"] == ("no-cache" if "icon" in path else "no-store")
    assert "internal detail" not in response.text


async def test_a_login_changes_the_session_id_and_a_logout_ends_it_on_the_server(start):
    async with start(USERS) as (world, visitor):
        alice, planted, copied = visitor(), visitor(), visitor()
        await alice.get("/login")
        planted.cookies.update(alice.cookies)
        response = await alice.submit("/login?next=/probe/x", {"user": "alice", "password": "secret"})
        assert response.json()["user"] == "alice"
        cookie = response.history[0].headers["set-cookie"]
        assert "HttpOnly" in cookie and "SameSite=lax" in cookie and "Secure" not in cookie
        assert await user_of(planted) is None
        copied.cookies.update(alice.cookies)
        await alice.submit("/logout", form_page="/form")
        assert await user_of(copied) is None
        await world.advance(logins.UPKEEP_INTERVAL_MS)
        assert world.connected == []


async def test_a_known_user_must_present_the_password_again(start):
    async with start(USERS) as (_, visitor):
        await visitor().log_in("alice", "secret")
        other = visitor()
        wrong, unknown = await other.log_in("alice", "guess"), await other.log_in("nobody", "guess")
        assert wrong.status_code == unknown.status_code == 403
        assert text_of(wrong) == text_of(unknown) and "guess" not in wrong.text
        assert await user_of(other) is None


@pytest.mark.parametrize(
    "target", ["https://other.example/", "//other.example", "/\\other.example", "/\t/other.example"]
)
async def test_a_login_never_leads_to_another_site(start, target):
    async with start() as (_, visitor):
        response = await visitor().get("/login", params={"next": target}, follow_redirects=False)
        assert response.headers["location"] == "/"


async def test_a_changed_password_ends_all_sessions_of_that_user_only(start):
    async with start(USERS) as (world, visitor):
        first, second, bob = visitor(), visitor(), visitor()
        for one, name in ((first, "alice"), (second, "alice"), (bob, "bob")):
            await one.submit("/login?next=/form", {"user": name, "password": USERS[name]})
        assert world.connected == ["alice", "bob"]
        world.users["alice"] = "new"
        world.time_ms += viewer.VERIFY_INTERVAL_MS
        assert [await user_of(one) for one in (first, second, bob)] == [None, None, "bob"]


async def test_the_first_user_ends_anonymous_access_and_an_earlier_login_is_worthless(start):
    async with start() as (world, visitor):
        early = visitor()
        response = await early.submit("/login", {"user": "alice", "password": "secret"}, form_page="/form")
        assert "has no users" in response.text and await user_of(early) == "anonymous"
        world.users = dict(USERS)
        world.time_ms += viewer.VERIFY_INTERVAL_MS
        assert await user_of(early) is None and world.connected == []


@pytest.mark.parametrize("is_action", [False, True])
async def test_a_request_in_progress_leads_to_the_login_when_its_access_ends(start, is_action):
    async with start() as (world, visitor):
        request = asyncio.create_task(
            visitor().submit("/slow", form_page="/form") if is_action else visitor().get("/slow")
        )
        await world.calls.get()
        world.users = USERS
        await world.advance(viewer.VERIFY_INTERVAL_MS)
        await asyncio.wait([request])
        assert not request.cancelled()
        assert request.result().url.path == "/login"
        assert ("may have been made" in text_of(request.result())) == is_action


async def test_a_request_that_the_server_cancels_is_not_answered(start):
    async with start() as (world, visitor):
        request = asyncio.create_task(visitor().get("/slow"))
        await world.calls.get()
        request.cancel()
        await asyncio.wait([request])
        assert request.cancelled()


async def test_deleting_the_last_user_opens_the_console_at_once(start):
    async with start(USERS) as (world, visitor):
        root = visitor()
        await root.submit("/login?next=/form", {"user": "root", "password": "top"})
        world.users = {}
        world.time_ms += viewer.VERIFY_INTERVAL_MS
        assert await user_of(root) == "anonymous"


async def test_a_cluster_without_users_can_be_withheld(start):
    async with start(allows_anonymous=False) as (_, visitor):
        response = await visitor().get("/probe/x")
        assert response.status_code == 403 and "--allow-anonymous" in response.text


async def test_sessions_survive_an_outage_and_end_when_idle_or_old(start):
    async with start(USERS) as (world, visitor):
        idle, busy = visitor(), visitor()
        for one in (idle, busy):
            await one.submit("/login?next=/form", {"user": "alice", "password": "secret"})
        world.is_up = False
        for _ in range(sessions.SESSION_AGE_MS_MAX // sessions.SESSION_IDLE_MS):
            world.time_ms += sessions.SESSION_IDLE_MS
            assert await user_of(busy) == "alice"
        world.is_up = True
        assert await user_of(idle) is None
        world.time_ms += 1
        assert await user_of(busy) is None


async def test_a_job_outlives_the_logout_but_not_the_user(start):
    async with start(USERS) as (world, visitor):
        for name in ("alice", "bob"):
            one = visitor()
            await one.submit("/login?next=/form", {"user": name, "password": USERS[name]})
            await one.submit("/job", form_page="/form")
            await one.submit("/logout", form_page="/form")
        del world.users["bob"]
        await world.advance(logins.UPKEEP_INTERVAL_MS)
        assert world.connected == ["alice"]
        world.job_end.set()
        for _ in range(2):
            await world.advance(logins.UPKEEP_INTERVAL_MS)
        assert world.connected == []


async def test_failed_logins_are_limited_without_locking_out_others(start):
    async with start(USERS) as (world, visitor):
        guesser = visitor()
        statuses = [(await guesser.log_in("alice", "guess")).status_code for _ in range(12)]
        assert statuses == [403] * 10 + [429] * 2
        for one, name in ((visitor(address="192.0.2.2"), "alice"), (visitor(), "bob")):
            await one.submit("/login?next=/form", {"user": name, "password": USERS[name]})
            assert await user_of(one) == name
        statuses = [(await guesser.log_in(f"user-{number}", "guess")).status_code for number in range(22)]
        assert statuses == [403] * 20 + [429] * 2
        world.time_ms += 10_000
        await guesser.submit("/login?next=/form", {"user": "alice", "password": "secret"})
        assert await user_of(guesser) == "alice"


async def test_strangers_cause_no_connections_and_cannot_send_large_forms(start):
    async with start(USERS) as (world, visitor):
        before = world.attempts
        for _ in range(20):
            await visitor().get("/probe/x")
        assert (await visitor().log_in("alice", "x" * 40_000)).status_code == 413
        assert world.attempts == before


async def test_the_number_of_connected_users_is_limited(start, monkeypatch):
    monkeypatch.setattr(logins, "LOGINS_MAX", 1)
    async with start(USERS) as (world, visitor):
        await visitor().submit("/login?next=/form", {"user": "alice", "password": "secret"})
        assert (await visitor().log_in("bob", "other")).status_code == 503
        assert world.connected == ["alice"]


async def test_recorded_history_is_only_for_those_from_whom_nothing_is_hidden(start):
    async with start({**USERS, "recorder": "r"}, recorder={"user": "recorder", "password": "r"}) as (world, visitor):
        assert await user_of(visitor()) is None
        world.denials = [Acl.deny("User:bob", AclOperation.ALL, ResourceType.TOPIC, "payroll")]
        for name, history in (("root", "of recorder"), ("alice", "of alice"), ("bob", "of bob")):
            response = await visitor().submit("/login?next=/probe/x", {"user": name, "password": USERS[name]})
            assert (response.json()["user"], response.json()["history"]) == (name, history)


async def test_strangers_do_not_learn_why_the_cluster_is_unreachable(start, caplog):
    async with start(USERS, allows_anonymous=False) as (world, visitor):
        stranger = visitor()
        token = re.search(r'name="csrf" value="(\w+)"', (await stranger.get("/login")).text)[1]
        world.is_up = False
        world.time_ms += logins.RECHECK_USERS_MS
        login = {"csrf": token, "user": "a", "password": "b"}
        for response in (await stranger.get("/"), await stranger.post("/login", data=login)):
            assert response.status_code == 503 and "broker is reachable" not in response.text
        assert caplog.text.count("no broker is reachable") == 1


async def test_the_console_starts_before_the_cluster(start):
    async with start(USERS) as (world, visitor):
        world.is_up = False
        world.time_ms += logins.RECHECK_USERS_MS
        response = await visitor().get("/probe/x")
        assert response.status_code == 503 and "data-retry" in response.text
        world.is_up, world.users = True, {}
        await world.advance(logins.UPKEEP_INTERVAL_MS)
        assert world.connected == ["anonymous"]


@pytest.mark.parametrize("name", ["a/b", "..", ".", "@.", "100%", "%2F", "a b?c#d", "é\n", MARKUP])
async def test_any_name_survives_its_address(start, name):
    from logcluster.apps.console.addresses import address

    async with start() as (_, visitor):
        assert (await visitor().get(address("", ["probe", name]))).json()["name"] == name


async def test_behind_a_proxy_with_a_path_links_and_cookies_have_it(start):
    async with start(public_url="https://public.example/tools/lc/") as (_, visitor):
        for path in ("/tools/lc/probe/x", "/probe/x"):
            response = await visitor("http://public.example").get(path)
            assert response.json()["url"] == "/tools/lc/probe/x"
            assert "Secure" in response.headers["set-cookie"] and "Path=/tools/lc;" in response.headers["set-cookie"]
        assert (await visitor().get("/tools/lc/static/console.css")).status_code == 200
        assert "Secure" not in (await visitor().get("/form")).headers["set-cookie"], "a forwarded port has no TLS"


async def test_a_notice_is_text_is_shown_once_and_cannot_be_forged(start):
    async with start() as (_, visitor):
        own = visitor()
        response = await own.submit("/form", {"notice": MARKUP})
        assert MARKUP in text_of(response) and "<img src=x" not in response.text
        assert MARKUP not in text_of(await own.get("/form"))
        forged = await own.get("/form", headers={"Cookie": "logcluster-notice-7078=Zm9yZ2Vk.00"})
        assert "forged" not in forged.text


@pytest.mark.parametrize(
    "path", ["/form?q=%ff", "/static/..%2f..%2f__init__.py", "/static/%00", "/topics/a/1/" + "9" * 5000]
)
async def test_a_malformed_address_is_the_visitors_error(start, path):
    async with start() as (_, visitor):
        assert (await visitor().get(path)).status_code in (400, 404, 414)


@pytest.mark.parametrize(
    "options",
    [
        {"public_url": "console.example"},
        {"public_url": "https://console.example//other"},
        {"public_url": "https://console.example/a;b"},
        {"public_url": "https://[:::]"},
        {"allowed_hosts": ("*",)},
        {"allowed_hosts": ("https://console.example",)},
    ],
)
def test_malformed_options_are_refused(options):
    with pytest.raises(InvalidConfig):
        ConsoleOptions(**options)


def test_sessions_and_throttled_addresses_are_bounded():
    store, throttle = sessions.Sessions(), Throttle(burst=1, interval_ms=10)
    for number in range(sessions.SESSIONS_PER_LOGIN_MAX + 1):
        store.start(str(number), "alice", number)
    assert (store.use("0", 100), store.use("1", 100)) == (None, "alice")
    for number in range(THROTTLED_KEYS_MAX + 1):
        throttle.charge(number, 0)
    assert (throttle.wait_ms(0, 0), throttle.wait_ms(1, 0)) == (0, 10)


API = [(route.method, "/api" + re.sub(r"{[^}]*}", "1", route.path)) for route in management.ROUTES]
API_CHANGES = [(method, path) for method, path in API if method != "GET"]
ALICE = ("alice", "secret")


async def test_the_api_needs_credentials_and_a_session_can_only_read(start):
    async with start(USERS) as (_, visitor):
        browser = visitor()
        for method, path in API:
            response = await browser.request(method, path)
            assert (response.status_code, response.headers["www-authenticate"][:5]) == (401, "Basic")
        await browser.submit("/login?next=/form", {"user": "alice", "password": "secret"})
        assert (await browser.get("/api/whoami")).json()["name"] == "alice"
        for method, path in API_CHANGES:
            assert (await browser.request(method, path)).status_code == 401


@pytest.mark.parametrize(("is_read_only", "headers"), [(True, {}), (False, {"origin": "https://other.example"})])
async def test_the_api_changes_nothing_in_read_only_mode_or_for_another_site(start, is_read_only, headers):
    async with start(is_read_only=is_read_only) as (_, visitor):
        for method, path in API_CHANGES:
            assert (await visitor().request(method, path, headers=headers, auth=ALICE)).status_code == 403


@pytest.mark.parametrize(("allows_anonymous", "status"), [(True, 200), (False, 403)])
async def test_any_name_is_accepted_only_while_the_cluster_has_no_users(start, allows_anonymous, status):
    async with start(allows_anonymous=allows_anonymous) as (world, visitor):
        assert (await visitor().get("/api/whoami", auth=("guest", "guest"))).status_code == status
        world.users = USERS
        await world.advance(2_000)
        assert (await visitor().get("/api/whoami", auth=("guest", "guest"))).status_code == 401


async def test_a_tool_logs_in_once_until_it_is_idle_or_revoked(start):
    async with start(USERS) as (world, visitor):
        tool, attempts = visitor(), world.attempts
        responses = await asyncio.gather(*(tool.get("/api/whoami", auth=ALICE) for _ in range(40)))
        assert ({response.status_code for response in responses}, world.attempts) == ({200}, attempts + 1)
        await world.advance(logins.TOOL_IDLE_MS + 1)
        assert world.connected == []
        body = bytes(management.BODY_BYTES_MAX + 1)
        assert (await tool.post("/api/definitions", content=body, auth=ALICE)).status_code == 413
        world.users["alice"] = "changed"
        await world.advance(2_000)
        assert (await tool.get("/api/whoami", auth=ALICE)).status_code == 401


async def test_the_limit_on_failed_logins_also_covers_credentials_that_are_in_use(start):
    async with start(USERS) as (_, visitor):
        tool, other = visitor(), visitor(address="192.0.2.2")
        await tool.get("/api/whoami", auth=ALICE)
        for _ in range(10):
            assert (await other.get("/api/whoami", auth=("alice", "wrong"))).status_code == 401
        assert (await other.get("/api/whoami", auth=ALICE)).status_code == 429
        assert (await tool.get("/api/whoami", auth=ALICE)).status_code == 200
