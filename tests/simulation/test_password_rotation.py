"""An old password stays valid for the chosen period, at every broker, and then ends with its connections."""

from __future__ import annotations

import pytest

from logcluster.broker.authentication.failed_attempts import FAILURES_MAX
from logcluster.broker.authentication.identity import Peer
from logcluster.core.rights import scram
from logcluster.model.errors import AuthenticationFailed, InvalidRequest, Overloaded, UnsupportedVersion
from logcluster.rpc.credentials import PasswordCredentials
from logcluster_sim.workload.messaging.users import PASSWORD, SETTINGS, create_users, simulated_secrets
from tests.support.sim.relays import Relays

PEER = Peer("kafka", "10.0.0.9", is_encrypted=True)
NEW = "the-new-password"


class Scene(Relays):
    """The user `app`, whose password is at first `PASSWORD`."""

    async def change(self, password, **options):
        await self.client.admin.set_password("app", password, **options)
        await self.world.sleep_ms(600)

    def authenticator(self, number):
        return self.nodes[number].node.context.authentication.authenticator

    async def log_in(self, password, mechanism="PLAIN", *, number=0, user="app"):
        """The identity, or None if the password is refused."""
        exchange = self.authenticator(number).begin(mechanism, PEER)
        try:
            if mechanism == "PLAIN":
                return (await self.on(number, exchange.answer(f"\0{user}\0{password}".encode()))).identity
            client = scram.RememberingClient(user, password, mechanism=mechanism, nonce="n", known={})
            wanted = client.challenged((await exchange.answer(client.first())).message)
            client.derive(wanted)
            end = await exchange.answer(client.final(wanted))
        except AuthenticationFailed:
            return None
        assert client.is_proof(end.message)
        return end.identity

    async def accepts(self, password):
        ways = [(mechanism, number) for mechanism in ("PLAIN", *scram.MECHANISMS) for number in self.nodes]
        (is_accepted,) = {
            await self.log_in(password, mechanism, number=number) is not None for mechanism, number in ways
        }
        return is_accepted

    async def until_ms(self):
        return (await self.client.admin.users(["app"]))[0].old_password_until_ms


def scenario(**options):
    def decorate(function):
        async def run(scene):
            await create_users(scene.world)
            async with scene.world.connect(scene.world.driver) as scene.client:
                await function(scene)

        def test():
            with simulated_secrets(1):
                Scene(settings=SETTINGS, **options).run(run)

        return test

    return decorate


@scenario()
async def test_both_passwords_work_until_the_end_also_after_restarts(scene):
    before = await scene.log_in(PASSWORD)
    await scene.change(NEW, keep_old_ms=30_000)
    await scene.client.admin.alter_user("app", add_roles=["kept"])
    for node in scene.nodes.values():
        node.crash()
        node.start()
    await scene.world.sleep_ms(10_000)
    assert [await scene.accepts(password) for password in (PASSWORD, NEW, "wrong")] == [True, True, False]
    identities = [before, await scene.log_in(PASSWORD, scram.SHA_512), await scene.log_in(NEW)]
    authenticator, seen = scene.authenticator(0), []
    authenticator.on_change(lambda: seen.append([authenticator.is_current(one) for one in identities]))
    await scene.world.sleep_ms(await scene.until_ms() - scene.nodes[0].node.context.clock.now_ms() - 100)
    assert all(map(authenticator.is_current, identities))
    await scene.world.sleep_ms(2_000)
    assert seen == [[False, False, True]]
    assert (await scene.accepts(PASSWORD), await scene.accepts(NEW), await scene.until_ms()) == (False, True, None)


@scenario()
async def test_an_open_connection_ends_with_its_password(scene):
    scene.world.identity = PasswordCredentials("app", PASSWORD)
    async with scene.world.connect(scene.world.driver) as client:
        await scene.change(NEW, keep_old_ms=5_000)
        assert (await client.admin.who_am_i()).principal == "app"
        await scene.world.sleep_ms(10_000)
        with pytest.raises(AuthenticationFailed):
            await client.admin.who_am_i()


@scenario()
async def test_a_further_change_or_a_deletion_ends_the_period(scene):
    await scene.change(NEW, keep_old_ms=60_000)
    first_until_ms = await scene.until_ms()
    await scene.client.admin.set_password("app", NEW, keep_old_ms=600_000)
    assert await scene.until_ms() > first_until_ms + 500_000
    assert await scene.accepts(PASSWORD)
    await scene.change("third", keep_old_ms=60_000)
    assert (await scene.accepts(PASSWORD), await scene.accepts(NEW)) == (False, True)
    await scene.change("third")
    assert (await scene.accepts(NEW), await scene.accepts("third"), await scene.until_ms()) == (False, True, None)

    await scene.change(NEW, keep_old_ms=1_000)
    await scene.world.sleep_ms(1_000)
    await scene.change(NEW, keep_old_ms=60_000)
    assert not await scene.accepts("third")

    await scene.change("fourth", keep_old_ms=60_000)
    await scene.client.admin.delete_user("app")
    await scene.client.admin.create_user("app", "fifth")
    await scene.world.sleep_ms(600)
    assert not await scene.accepts(NEW)
    with pytest.raises(InvalidRequest):
        await scene.change(NEW, keep_old_ms=31 * 86_400_000)


@scenario()
async def test_clients_that_retry_a_refused_password_lock_nobody_out(scene):
    for _ in range(2 * FAILURES_MAX):  # its file was replaced too early
        assert await scene.log_in(NEW) is None
    await scene.change(NEW, keep_old_ms=100)
    for mechanism in ("PLAIN", scram.SHA_256) * (FAILURES_MAX + 10):
        assert await scene.log_in(PASSWORD, mechanism) is None
    assert await scene.log_in(NEW, scram.SHA_256)
    assert await scene.log_in(PASSWORD, user="guest")
    with pytest.raises(Overloaded):
        assert not [await scene.log_in(f"guess-{number}") for number in range(2 * FAILURES_MAX)]


@scenario(feature_level_max=4)
async def test_a_cluster_that_is_not_upgraded_refuses_and_changes_nothing(scene):
    with pytest.raises(UnsupportedVersion):
        await scene.change(NEW, keep_old_ms=60_000)
    with pytest.raises(UnsupportedVersion):
        await scene.client.admin.alter_group_config("g", {"queue.delivery.time.limit.ms": "1000"})
    assert await scene.accepts(PASSWORD)
