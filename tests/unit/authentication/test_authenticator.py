"""Passwords, by SCRAM and as they are: who comes in, who does not, and what a stranger can learn."""

import asyncio

import pytest
from scramp import ScramClient
from support.authentication.authentication_world import AWAY, AWAY_TLS, HERE, SECRET, World, user

from logcluster.broker.authentication.identity import Identity
from logcluster.core.rights import scram
from logcluster.model import errors
from logcluster.model.caller import NODE_USER, Caller


@pytest.mark.parametrize("mechanism", scram.MECHANISMS)
async def test_the_right_password_opens(mechanism):
    world = World(user("alice", "secret", epoch=7))
    identity = await world.come_in("alice", "secret", mechanism=mechanism)
    assert identity == Identity("alice", credentials_epoch=7, is_user=True)
    assert world.judge.caller(identity, HERE, "app") == Caller("alice", "lane", "127.0.0.1", "app")


async def test_a_client_of_another_make_comes_in():
    exchange = World(user("alice", "secret")).judge.begin(scram.SHA_512, AWAY)
    client = ScramClient([scram.SHA_512], "alice", "secret")
    client.set_server_first((await exchange.answer(client.get_client_first().encode())).message.decode())
    end = await exchange.answer(client.get_client_final().encode())
    client.set_server_final(end.message.decode())
    assert end.identity.principal == "alice"


async def test_the_key_is_derived_once():
    world, known = World(user("alice", "secret")), {}
    await world.come_in("alice", "secret", known=known)
    (keys,) = known.values()
    await world.come_in("alice", "secret", known=known)
    assert list(known.values()) == [keys]
    assert "client_key" not in repr(keys)


async def test_a_wrong_password_and_an_unknown_user_are_told_the_same():
    world = World(user("alice", "secret"))
    told = []
    for name in ("alice", "nobody"):
        with pytest.raises(errors.AuthenticationFailed) as caught:
            await world.come_in(name, "wrong")
        told.append((caught.value.message, caught.value.hint, caught.value.facts))
    assert told[0] == told[1]
    assert world.judge.failures() == {"lane": 2}


async def test_an_unknown_user_has_the_same_salt_on_every_node_and_each_time():
    first = []
    for world in (World(user("alice", "secret")), World(user("alice", "secret"))):
        for name in ("nobody", "nobody", "somebody"):
            exchange = world.judge.begin(scram.SHA_256, AWAY)
            message = (await exchange.answer(f"n,,n={name},r=abc".encode())).message.decode()
            first.append(message.partition(",")[2])
    assert first[0] == first[1] == first[3] == first[4]
    assert first[2] == first[5] != first[0]
    assert first[0].endswith(f"i={scram.ITERATIONS}")


async def test_a_message_that_is_none_is_a_failure():
    world = World(user("alice", "secret"))
    for message in (b"", b"\xff", b"n,,", b"n,,n=alice", b"p=tls-unique,,n=alice,r=abc", b"n,,n=" + b"a" * 3_000):
        with pytest.raises(errors.AuthenticationFailed):
            await world.judge.begin(scram.SHA_256, AWAY).answer(message)


async def test_an_exchange_is_good_once():
    world = World(user("alice", "secret"))
    exchange = world.judge.begin(scram.SHA_256, HERE)
    client = scram.RememberingClient("alice", "secret", mechanism=scram.SHA_256, nonce="abc", known={})
    wanted = client.challenged((await exchange.answer(client.first())).message)
    client.derive(wanted)
    final = client.final(wanted)
    await exchange.answer(final)
    with pytest.raises(errors.IllegalSaslState):
        await exchange.answer(final)


async def test_who_knows_a_secret_of_the_cluster_is_a_node():
    world = World(secrets=(SECRET, "t" * 32))  # and no users at all
    for secret in (SECRET, "t" * 32):
        assert await world.come_in(NODE_USER, secret) == Identity(NODE_USER, is_node=True)
    with pytest.raises(errors.AuthenticationFailed, match="cluster secret does not match"):
        await world.come_in(NODE_USER, "u" * 32)
    with pytest.raises(errors.AuthenticationFailed):
        await world.judge.verify_password(NODE_USER, SECRET, HERE)
    with pytest.raises(errors.AuthenticationFailed):
        await World(user("alice", "secret"), secrets=()).come_in(NODE_USER, "")


async def test_who_has_a_password_for_a_cluster_without_users_is_told():
    with pytest.raises(errors.AuthenticationFailed, match="no users"):
        await World().come_in("alice", "secret")


async def test_before_the_metadata_are_known_nobody_is_judged():
    world = World()
    world.rights = None
    with pytest.raises(errors.BrokerNotAvailable):
        await world.come_in("alice", "secret")
    assert (await world.come_in(NODE_USER, SECRET)).is_node


async def test_passwords_as_they_are_need_tls_or_the_same_machine():
    world = World(user("alice", "secret", epoch=3))
    for peer in (AWAY_TLS, HERE, HERE._replace(address="::1"), HERE._replace(address="::ffff:127.0.0.1")):
        assert "PLAIN" in world.judge.mechanisms(peer)
        end = await world.judge.begin("PLAIN", peer).answer(b"\0alice\0secret")
        assert end.identity == Identity("alice", credentials_epoch=3, is_user=True)
    assert "PLAIN" not in world.judge.mechanisms(AWAY)
    with pytest.raises(errors.UnsupportedSaslMechanism, match="PLAIN"):
        world.judge.begin("PLAIN", AWAY)
    with pytest.raises(errors.AuthenticationFailed, match="TLS"):
        await world.judge.verify_password("alice", "secret", AWAY)


async def test_a_password_as_it_is_costs_once_until_it_changes():
    world = World(user("alice", "secret"))
    for _ in range(3):
        await world.judge.verify_password("alice", "secret", HERE)
    assert world.worker.works == 1
    world.set_users(user("alice", "other", epoch=2))
    with pytest.raises(errors.AuthenticationFailed):
        await world.judge.verify_password("alice", "secret", HERE)


async def test_an_unknown_user_costs_a_plain_password_as_well():
    world = World(user("alice", "secret"))
    for name in ("alice", "nobody"):
        with pytest.raises(errors.AuthenticationFailed):
            await world.judge.verify_password(name, "wrong", HERE)
    assert world.worker.works == 2


async def test_who_came_in_stays_until_the_password_changes_or_the_credential_ends():
    world = World(user("alice", "secret"))
    identity = await world.come_in("alice", "secret")
    token = Identity("CN=app", expires_ms=world.clock.ms + 1)
    assert world.judge.is_current(identity) and world.judge.is_current(token)
    world.clock.ms += 1
    assert not world.judge.is_current(token)
    world.set_users(user("alice", "secret", epoch=2))
    assert not world.judge.is_current(identity)
    world.set_users(user("bob", "secret"))
    assert not world.judge.is_current(identity)


async def test_a_token_is_judged_by_whom_the_node_has_for_it():
    class Tokens:
        async def verify(self, token):
            if token == "bad":
                raise errors.AuthenticationFailed("expired")
            if token != "good":
                return Identity(token)
            return Identity("CN=app", roles=("ops",))

    world = World(user("alice", "secret"), tokens=Tokens())
    end = await world.judge.begin("OAUTHBEARER", AWAY).answer(b"n,,\x01auth=Bearer good\x01\x01")
    assert end.identity == Identity("CN=app", roles=("ops",))
    with pytest.raises(errors.AuthenticationFailed, match="expired"):
        await world.judge.verify_token("bad", AWAY)
    for name in ("__node", "anonymous", "*"):
        with pytest.raises(errors.AuthenticationFailed, match="reserved"):
            await world.judge.verify_token(name, AWAY)
    with pytest.raises(errors.UnsupportedSaslMechanism):
        World(user("alice", "secret")).judge.begin("OAUTHBEARER", AWAY)


async def test_a_session_is_good_as_long_as_the_credential_and_an_hour_at_most():
    world = World(user("alice", "secret"))
    identity = await world.come_in("alice", "secret")
    token, said = world.judge.session_of(identity)
    assert world.judge.identity_of_session(token) == said == identity._replace(expires_ms=world.clock.ms + 3_600_000)
    # Another node of the cluster takes it, and one of another cluster does not.
    assert World(user("alice", "secret")).judge.identity_of_session(token) == said
    for stranger in (World(user("alice", "secret"), secrets=("t" * 32,)), World(user("alice", "secret"), secrets=())):
        with pytest.raises(errors.AuthenticationFailed, match="session is no longer valid"):
            stranger.judge.identity_of_session(token)
    for broken in ("", "x", token[:-4], "AAAA" + token[4:], "é"):
        with pytest.raises(errors.AuthenticationFailed):
            world.judge.identity_of_session(broken)
    world.clock.ms += 3_600_000
    with pytest.raises(errors.AuthenticationFailed):
        world.judge.identity_of_session(token)


async def test_passwords_of_one_address_wait_for_one_another_and_not_those_of_others():
    world = World(user("alice", "secret"), user("bob", "secret"))
    begun, gate = [], asyncio.Event()

    class Worker:
        async def run(self, work):
            begun.append(work)
            await gate.wait()
            return work()

    world.judge._worker = Worker()
    attempts = [world.judge.verify_password("alice", f"wrong {number}", AWAY_TLS) for number in range(5)]
    attempts.append(world.judge.verify_password("bob", "secret", AWAY_TLS._replace(address="10.0.0.8")))
    running = [asyncio.ensure_future(attempt) for attempt in attempts]
    await asyncio.sleep(0)
    assert len(begun) == 2
    gate.set()
    outcomes = await asyncio.gather(*running, return_exceptions=True)
    assert [type(outcome) for outcome in outcomes] == [errors.AuthenticationFailed] * 5 + [Identity]
    assert world.judge._lines == {}
