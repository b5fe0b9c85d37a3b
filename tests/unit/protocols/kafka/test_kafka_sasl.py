"""Kafka's clients say who they are: what goes well, what is refused and how, and what ends a session."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

import pytest
from support.kafka.kafka_wire import DIRECT, Client, Wire, frame, until

from logcluster.broker.authentication.identity import FAILURE_DELAY_MS, Challenge, Identity, Peer
from logcluster.broker.requests.access import Access
from logcluster.core.metadata.rights_image import RightsImage
from logcluster.model.caller import Caller
from logcluster.model.errors import AuthenticationFailed, BrokerNotAvailable
from logcluster.model.limits import UNAUTHENTICATED_REQUEST_BYTES_MAX
from logcluster.model.rights import User
from logcluster.protocols.kafka.codec.messages import MessageApi
from logcluster.protocols.kafka.sasl import SASL_AUTHENTICATE, SASL_HANDSHAKE
from logcluster.runtime.clock import SystemClock

MECHANISMS = ("SCRAM-SHA-256", "SCRAM-SHA-512")
WITH_USERS = RightsImage(users={"root": User(name="root", is_super=True)})


class Clock(SystemClock):
    """Whose wall clock the test sets, and which does not wait."""

    def __init__(self) -> None:
        self.time_ms = 1_000_000
        self.waits_ms: list[int] = []

    def now_ms(self) -> int:
        return self.time_ms

    async def sleep_ms(self, delay_ms: int) -> None:
        self.waits_ms.append(delay_ms)
        await super().sleep_ms(0)


class Authentication:
    """Takes `name`, and then `secret`; whoever is `early` comes before anything is known."""

    def __init__(self) -> None:
        self.expires_ms: int | None = None
        self.shut_out: set[str] = set()
        self.tell: Callable[[], None] = lambda: None
        self.peers: list[Peer] = []

    def mechanisms(self, peer: Peer) -> tuple[str, ...]:
        return MECHANISMS

    def begin(self, mechanism: str, peer: Peer) -> Exchange:
        self.peers.append(peer)
        return Exchange(self)

    def is_current(self, identity: Identity) -> bool:
        return identity.principal not in self.shut_out

    def caller(self, identity: Identity, peer: Peer, client_id: str) -> Caller:
        return Caller(identity.principal, peer.listener, peer.address, client_id, roles=identity.roles)

    def on_change(self, callback: Callable[[], None]) -> None:
        self.tell = callback


class Exchange:
    def __init__(self, owner: Authentication) -> None:
        self.owner = owner
        self.name = ""

    async def answer(self, message: bytes) -> Challenge:
        if message == b"early":
            raise BrokerNotAvailable("this node knows nobody yet")
        if not self.name:
            self.name = message.decode()
            return Challenge(b"and?", None)
        if message != b"secret":
            raise AuthenticationFailed("that proves nothing")
        return Challenge(b"welcome", Identity(self.name, roles=("seller",), expires_ms=self.owner.expires_ms))


class Sasl(Wire):
    """A listener that wants to know who asks."""

    def __init__(self, **options: Any) -> None:
        self.authentication, self.clock = Authentication(), Clock()
        super().__init__(clock=self.clock, authentication=self.authentication, **options)

    async def sign_in(self, client: Client, name: str = "alice") -> Any:
        """Returns the last answer."""
        assert (await ask(client, SASL_HANDSHAKE, 1, mechanism=MECHANISMS[0])).error_code == 0
        assert (await authenticate(client, name.encode())).auth_bytes == b"and?"
        return await authenticate(client, b"secret")


async def ask(client: Client, api: MessageApi, version: int, **fields: Any) -> Any:
    body = api.request(**fields).encode(version=version)
    is_flexible = version >= api.api.flexible_from
    client.send(frame(api.api.key, version, 5, b"\x00" * is_flexible + bytes(body)))
    number, content = await client.answer()
    assert number == 5
    return api.response.decode(content[is_flexible:], version=version)


async def authenticate(client: Client, message: bytes, version: int = 2) -> Any:
    return await ask(client, SASL_AUTHENTICATE, version, auth_bytes=message)


async def test_a_client_becomes_who_it_proves_to_be() -> None:
    async with Sasl() as wire:
        client = await wire.connect()
        assert await client.is_served()
        answer = await wire.sign_in(client)
        assert (answer.error_code, answer.error_message, answer.auth_bytes) == (0, None, b"welcome")
        assert answer.session_lifetime_ms == 0
        (end,) = wire.connections
        assert end.caller == Caller("alice", "kafka", "127.0.0.1", "shop", roles=("seller",))
        assert wire.authentication.peers == [Peer("kafka", "127.0.0.1", is_encrypted=False)]
        client.send(frame(DIRECT.key, 0, 1, b"x"))
        assert await client.answer() == (1, b"x")


@pytest.mark.parametrize("version", range(3))
async def test_a_wrong_password_is_told_after_a_while_and_ends_the_connection(version: int) -> None:
    async with Sasl() as wire:
        client = await wire.connect()
        await ask(client, SASL_HANDSHAKE, 1, mechanism=MECHANISMS[1])
        await authenticate(client, b"alice", version)
        answer = await authenticate(client, b"guess", version)
        assert (answer.error_code, answer.error_message, answer.auth_bytes) == (58, "that proves nothing", b"")
        assert wire.clock.waits_ms == [FAILURE_DELAY_MS]
        assert await client.is_closed()


async def test_an_unknown_mechanism_is_answered_with_those_that_there_are() -> None:
    async with Sasl() as wire:
        client = await wire.connect()
        answer = await ask(client, SASL_HANDSHAKE, 1, mechanism="GSSAPI")
        assert (answer.error_code, tuple(answer.mechanisms)) == (33, MECHANISMS)
        assert await client.is_closed()


async def bare(client: Client, token: bytes) -> bytes:
    client.send(len(token).to_bytes(4, "big") + token)
    async with asyncio.timeout(30):
        return await client.reader.readexactly(int.from_bytes(await client.reader.readexactly(4), "big"))


async def test_tokens_have_no_header_after_handshake_0() -> None:
    async with Sasl() as wire:
        client = await wire.connect()
        assert (await ask(client, SASL_HANDSHAKE, 0, mechanism=MECHANISMS[0])).error_code == 0
        assert await bare(client, b"alice") == b"and?"
        assert await bare(client, b"secret") == b"welcome"
        client.send(frame(DIRECT.key, 0, 1, b"x"))
        assert await client.answer() == (1, b"x")
        assert [end.caller.principal for end in wire.connections] == ["alice"]


async def test_a_wrong_password_after_handshake_0_closes_the_connection() -> None:
    async with Sasl() as wire:
        client = await wire.connect()
        await ask(client, SASL_HANDSHAKE, 0, mechanism=MECHANISMS[0])
        await bare(client, b"alice")
        client.send(b"\x00\x00\x00\x05guess")
        assert await client.is_closed()
        assert wire.clock.waits_ms == [FAILURE_DELAY_MS]


async def test_steps_in_the_wrong_order_are_refused() -> None:
    async with Sasl() as wire:
        first, second = await wire.connect(), await wire.connect()
        assert (await authenticate(first, b"alice")).error_code == 34
        assert await first.is_closed()
        await ask(second, SASL_HANDSHAKE, 1, mechanism=MECHANISMS[0])
        assert (await ask(second, SASL_HANDSHAKE, 1, mechanism=MECHANISMS[0])).error_code == 34
        assert await second.is_closed()


async def test_a_broker_that_knows_nobody_yet_ends_the_connection_without_a_verdict() -> None:
    """Any number would be final to clients; so they try again, perhaps elsewhere."""
    async with Sasl() as wire:
        client = await wire.connect()
        await ask(client, SASL_HANDSHAKE, 1, mechanism=MECHANISMS[0])
        client.send(
            frame(SASL_AUTHENTICATE.api.key, 0, 1, SASL_AUTHENTICATE.request(auth_bytes=b"early").encode(version=0))
        )
        assert await client.is_closed()


async def test_a_session_ends_with_its_credential_unless_the_client_authenticates_again() -> None:
    async with Sasl() as wire:
        wire.authentication.expires_ms = wire.clock.time_ms + 5_000
        kept, lost = await wire.connect(), await wire.connect()
        for client in (kept, lost):
            assert (await wire.sign_in(client)).session_lifetime_ms == 5_000
        wire.clock.time_ms += 4_000
        wire.authentication.expires_ms += 5_000
        assert (await wire.sign_in(kept)).session_lifetime_ms == 6_000
        wire.clock.time_ms += 1_000
        for client in (kept, lost):
            client.send(frame(DIRECT.key, 0, 1, b"x"))
        assert await kept.answer() == (1, b"x")
        assert await lost.is_closed()
        wire.clock.time_ms += 5_000
        assert (await wire.sign_in(kept)).error_code == 0, "also when it is late"
        assert wire.handlers.begun == [b"x"]


async def test_a_connection_stays_with_its_user() -> None:
    async with Sasl() as wire:
        client = await wire.connect()
        await wire.sign_in(client, "alice")
        assert (await wire.sign_in(client, "bob")).error_code == 58
        assert await client.is_closed()


async def test_who_is_shut_out_loses_the_connection() -> None:
    async with Sasl() as wire:
        alice, bob, nobody = [await wire.connect() for _ in range(3)]
        await wire.sign_in(alice, "alice")
        await wire.sign_in(bob, "bob")
        assert await nobody.is_served()
        wire.authentication.shut_out.add("alice")
        wire.authentication.tell()
        assert await alice.is_closed()
        assert await bob.is_served()
        assert await nobody.is_served()
        await until(lambda: len(wire.connections) == 2)


async def test_a_stranger_cannot_make_the_broker_keep_much() -> None:
    async with Sasl(access=Access(rights=lambda: WITH_USERS)) as wire:
        stranger, alice = await wire.connect(), await wire.connect()
        await wire.sign_in(alice)
        large = frame(DIRECT.key, 0, 1, bytes(UNAUTHENTICATED_REQUEST_BYTES_MAX))
        alice.send(large)
        assert (await alice.answer())[0] == 1
        stranger.send(large[:100])
        assert await stranger.is_closed()
