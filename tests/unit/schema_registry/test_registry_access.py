"""Logins and cached rights, against a cluster that the test controls, in virtual time."""

import base64
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from logcluster import CallerFacts
from logcluster.apps.schema_registry import access as module
from logcluster.apps.schema_registry.access import Access, credentials_in, topic_of
from logcluster.apps.schema_registry.account import Account
from logcluster.apps.schema_registry.errors import RegistryError
from logcluster.model.errors import AuthenticationFailed, BrokerNotAvailable
from logcluster.model.rights import AclOperation
from logcluster.runtime.clock import SystemClock
from logcluster.runtime.fan_out import together
from logcluster_sim.world import World, WorldOptions

DESCRIBE, WRITE = AclOperation.DESCRIBE, AclOperation.WRITE


def basic(text):
    return f"Basic {base64.b64encode(text.encode()).decode()}"


class FakeClient:
    def __init__(self, cluster, credentials):
        self.cluster, self.admin = cluster, self
        self.user, self.password = (
            credentials.get("user", "bearer"),
            credentials.get("token") or credentials["password"],
        )

    async def __aenter__(self):
        self.cluster.login_count += 1
        await self.who_am_i()
        self.cluster.clients.add(self)
        return self

    async def close(self):
        self.cluster.clients.discard(self)

    async def who_am_i(self):
        await self.cluster.answer()
        if self.cluster.users and self.password != self.cluster.password:
            raise AuthenticationFailed
        return SimpleNamespace(principal=self.user, is_super=self.user == "root", rights_apply=self.cluster.users)

    async def check_acl(self, *_):
        await self.who_am_i()
        return SimpleNamespace(is_allowed=self.cluster.allows)


class FakeCluster:
    def __init__(self, world):
        self.sleep_ms = world.sleep_ms
        self.users = self.allows = self.is_up = True
        self.password, self.login_count, self.clients = "right", 0, set()
        self.access = Access(
            self, lambda given: FakeClient(self, given), world.driver.clock, allows_anonymous=True, secret=b"key"
        )

    async def answer(self):
        await self.sleep_ms(1 if self.is_up else 10_000)
        if not self.is_up:
            raise BrokerNotAvailable("broker-0.internal is down")

    async def requires_login(self):
        await self.answer()
        return self.users

    async def code(self, login="ann:right", operation=DESCRIBE, address="a"):
        try:
            await (await self.access.caller(basic(login), address)).require(operation, "orders-value")
        except RegistryError as error:
            assert "internal" not in error.message
            return error.code
        return 200


def play(script):
    world = World(1, WorldOptions(brokers=1))

    async def main():
        cluster = FakeCluster(world)
        await script(cluster)
        await cluster.access.close()
        assert not cluster.clients

    world.run(main, time_ms_max=2_000_000)


@pytest.mark.parametrize(
    ("subject", "topic"), [("a-b-value", "a-b"), ("a-key", "a"), ("a-values", "a-values"), ("-key", "-key"), ("a", "a")]
)
def test_the_topic_of_a_subject(subject, topic):
    assert topic_of(subject) == topic


@pytest.mark.parametrize("header", ["", "Bearer ", "Basic !", "Basic é", basic("ann:"), basic(":x"), "Digest YTpi"])
def test_incomplete_credentials_never_reach_the_cluster(header):
    with pytest.raises(RegistryError, match="Log in"):
        credentials_in(header)


def test_concurrent_requests_share_a_login_and_see_changes_within_a_second():
    async def script(cluster):
        assert set(await together(*[cluster.code] * 100)) == {200} and cluster.login_count == 1
        assert await cluster.code("ann:wrong") == 401
        cluster.allows = False
        await cluster.sleep_ms(1_000)
        assert [await cluster.code(), await cluster.code("root:right")] == [40301, 200]
        cluster.password = "new"
        await cluster.sleep_ms(1_000)
        assert await cluster.code("root:right") == 401

    play(script)


def test_an_outage_keeps_recent_rights_to_read_and_no_others():
    async def script(cluster):
        assert {await cluster.code(login, WRITE) for login in ("ann:right", "root:right")} == {await cluster.code()}
        cluster.is_up = False
        await cluster.sleep_ms(1_000)
        assert await cluster.code() == await cluster.code("root:right") == 200
        assert {await cluster.code(login, WRITE) for login in ("ann:right", "root:right", "bob:right")} == {50001}
        cluster.is_up, cluster.allows = True, False
        await cluster.sleep_ms(20_000)
        assert await cluster.code() == 40301
        cluster.is_up = False
        for _ in range(7):
            await cluster.sleep_ms(100_000)
            await cluster.code()
        assert await cluster.code("root:right") == 50001

    play(script)


def test_failed_logins_are_limited_but_do_not_lock_out_a_known_login():
    async def script(cluster):
        await cluster.code()
        assert [await cluster.code(f"ann:{number}") for number in range(12)] == [401] * 10 + [429] * 2
        assert await cluster.code() == 200 and cluster.login_count == 11

    play(script)


def test_a_client_that_repeats_an_expired_token_does_not_lock_out_other_tokens():
    async def script(cluster):
        for attempt in range(50):
            with pytest.raises(RegistryError) as caught:
                await cluster.access.caller("Bearer expired", "proxy")
            assert caught.value.code == (401 if attempt < 10 else 429)
        assert (await cluster.access.caller("Bearer right", "proxy")).name == "bearer"

    play(script)


def test_the_number_of_connections_is_limited(monkeypatch):
    monkeypatch.setattr(module, "LOGINS_MAX", 3)
    monkeypatch.setattr(module, "PENDING_LOGINS_MAX", 2)

    async def script(cluster):
        assert {await cluster.code(f"user{number}:right") for number in range(9)} == {200}
        assert len(cluster.clients) == 3
        codes = await together(*(lambda name=name: cluster.code(f"{name}:wrong", address=name) for name in "xyz"))
        assert sorted(codes) == [401, 401, 429]

    play(script)


def test_credentials_that_a_cluster_without_users_accepted_are_not_kept():
    async def script(cluster):
        await cluster.code()
        cluster.users = False
        assert await cluster.code("root:anything") == 50001
        assert len(cluster.clients) == 1

    play(script)


def test_only_a_valid_login_is_told_that_it_lacks_a_permission():
    """Readers reject a record on error 40301."""

    async def script(cluster):
        caller = await cluster.access.caller(basic("ann:right"), "a")
        cluster.password = "new"
        with pytest.raises(RegistryError) as caught:
            await caller.require(DESCRIBE, "orders-value")
        assert caught.value.code == 50001
        cluster.users = cluster.access.allows_anonymous = False
        await cluster.sleep_ms(1_000)
        assert await cluster.code() == 403

    play(script)


@pytest.mark.parametrize("is_closed", [False, True])
async def test_the_account_of_a_closed_cluster_without_users_is_not_lent_to_anonymous_callers(is_closed):
    facts = CallerFacts(
        principal="__node", roles=(), is_super=True, address="", rights_apply=False, requires_authentication=is_closed
    )
    client = AsyncMock()
    client.__aenter__.return_value.admin.who_am_i.return_value = facts
    assert await Account(lambda: client, SystemClock()).requires_login() == is_closed
