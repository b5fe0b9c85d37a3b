"""What the listener makes of CONNECT: terms, refusals, logins and deadlines."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Any

import pytest

from chaos.fuzz.mqtt_rig import Rig, mqtt_rig
from logcluster.broker.authentication import authenticator
from logcluster.broker.authentication.identity import Identity
from logcluster.core.metadata.rights_image import RightsImage
from logcluster.core.mqtt.codec import packets as p
from logcluster.core.mqtt.codec.packets import V3, V5, V31
from logcluster.core.mqtt.codec.properties import Property
from logcluster.core.mqtt.messages import Properties, Publication
from logcluster.core.mqtt.reasons import MqttError, Reason
from logcluster.core.mqtt.requests import NEVER_EXPIRES, SessionRequest, Will
from logcluster.core.rights import scram
from logcluster.model.errors import Overloaded
from logcluster.model.rights import User
from logcluster.protocols.connections.connection import LINGER_TIMEOUT_MS
from logcluster.protocols.mqtt.core.encoding import encode
from logcluster.protocols.mqtt.listener.connection import CONNECT_TIMEOUT_MS, OPEN_TIMEOUT_MS
from logcluster.protocols.mqtt.listener.terms import CONNECT_BYTES_MAX, TOPIC_ALIASES_MAX
from logcluster.rpc.request_budget import RequestBudget

PING = p.Notice(p.PINGREQ)
VERIFIER = scram.verifier_of("secret", scram.SHA_256, salt=b"salt" * 4, iterations=1)


@pytest.fixture
async def rig() -> AsyncIterator[Rig]:
    async with mqtt_rig() as made:
        yield made


def with_users(*names: str) -> RightsImage:
    return RightsImage(users={name: User(name=name, verifiers=(VERIFIER,), is_super=True) for name in names})


async def test_connack_states_the_limits_the_assigned_id_and_a_lowered_expiry() -> None:
    async with mqtt_rig(receive_max=7, packet_bytes_max=2_000) as rig:
        rig.sessions.expiry_s_max = 5
        (connack,) = await rig.wire().send(p.Connect("", False, properties={Property.SESSION_EXPIRY: 9}))
        assigned = rig.sessions.opened[0].caller.client_id
        assert assigned.startswith("auto-")
        assert connack.is_present
        assert connack.properties == {
            Property.RECEIVE_MAXIMUM: 7,
            Property.MAXIMUM_PACKET_SIZE: 2_000,
            Property.TOPIC_ALIAS_MAXIMUM: TOPIC_ALIASES_MAX,
            Property.SESSION_EXPIRY: 5,
            Property.ASSIGNED_CLIENT_IDENTIFIER: assigned,
        }


async def test_connect_becomes_a_session_request_in_both_versions(rig: Rig) -> None:
    will = p.Publish(b"gone", b"!", 2, retain=True, properties={Property.WILL_DELAY: 3, Property.CONTENT_TYPE: "t"})
    connect = p.Connect("a", False, will=will, properties={Property.RECEIVE_MAXIMUM: 20})
    old, new = (await rig.open(V3, connect))[1], (await rig.open(V5, connect))[1]
    publication = Publication(b"gone", b"!", 2, True)
    assert old.request == SessionRequest(False, NEVER_EXPIRES, 65_535, Will(publication))
    publication = publication._replace(properties=Properties(content_type="t"))
    assert new.request == SessionRequest(False, 0, 20, Will(publication, 3))
    assert (new.caller.client_id, new.caller.listener) == ("a", "mqtt")


@pytest.mark.parametrize(
    ("version", "first", "codes"),
    [
        (V3, b"\x10\x0f\x00\x06MQIsdp\x04\x02\x00\x00\x00\x01a", [1]),
        (V3, b"\x10\x0d\x00\x04MQTT\x06\x02\x00\x00\x00\x01a", [1]),
        (V3, b"\x10\x0d\x00\x04MQTX\x04\x02\x00\x00\x00\x01a", []),
        (V3, b"\x10\x0d\x00\x04MQTT\x04\x03\x00\x00\x00\x01a", []),
        (V5, b"\x10\x0e\x00\x04MQTT\x05\x03\x00\x00\x00\x00\x01a", [0x81]),
        (V3, b"\x16\x03\x01", []),
        (V5, PING, []),
        (V3, p.Connect("", False), [2]),
        (V3, p.Connect("x" * 257), [2]),
        (V5, p.Connect("é" * 129), [0x85]),
        (V5, p.Connect(properties={Property.AUTHENTICATION_METHOD: "SCRAM-SHA-256"}), [0x8C]),
        (V5, p.Connect(will=p.Publish(b"a/#")), [0x90]),
        (V5, p.Connect(password=bytes(CONNECT_BYTES_MAX)), [0x95]),
        (V5, p.Connect(properties={Property.MAXIMUM_PACKET_SIZE: 20}), [0x83]),
        (V5, p.Connect(properties={Property.MAXIMUM_PACKET_SIZE: 4}), []),
    ],
    ids=lambda value: "" if isinstance(value, bytes) else None,
)
async def test_a_bad_first_packet_is_refused_and_opens_no_session(
    rig: Rig, version: int, first: Any, codes: list[int]
) -> None:
    wire = rig.wire(version)
    assert [connack.reason for connack in await wire.send(first, p.Publish(b"a"))] == codes
    assert wire.has_ended
    assert not rig.sessions.opened


@pytest.mark.parametrize(
    ("reason", "old_code", "new_code"),
    [
        (Reason.NOT_AUTHORIZED, 5, 0x87),
        (Reason.QUOTA_EXCEEDED, 3, 0x97),
        (Reason.SERVER_SHUTTING_DOWN, 3, 0x88),
        (Reason.SESSION_TAKEN_OVER, 3, 0x80),
    ],
)
async def test_a_refused_session_gets_a_code_that_connack_allows(
    rig: Rig, reason: Reason, old_code: int, new_code: int
) -> None:
    rig.sessions.refusal = MqttError(reason, "no\n\ud800" + "x" * 70_000)
    assert await rig.wire(V3).send(p.Connect("a")) == [p.ConnAck(False, old_code)]
    (connack,) = await rig.wire(V5).send(p.Connect("a"))
    assert connack.reason == new_code
    assert connack.properties[Property.REASON_STRING].startswith("no??xx")
    assert rig.context.totals.errors[reason] == 2


async def test_mqtt_3_1_has_its_own_looser_rules(rig: Rig) -> None:
    wire = rig.wire(V31)
    # The flags announce a user name, a password and the QoS of a will, and none of them follows.
    assert await wire.send(b"\x10\x0f\x00\x06MQIsdp\x03\xc8\x00\x00\x00\x01a") == [p.ConnAck(is_present=False)]
    assert rig.sessions.opened[0].request == SessionRequest(False, NEVER_EXPIRES)
    repeated_subscribe = b"\x8a\x06\x00\x07\x00\x01a\x01"
    assert await wire.send(repeated_subscribe) == [p.FilterAck(p.SUBACK, 7, (1,))]


async def test_a_bridge_gets_what_mosquitto_expects_unless_it_says_otherwise(rig: Rig) -> None:
    bridge = p.Connect("a", False, will=p.Publish(b"$SYS/broker/connection/a/state", b"0"))
    for version, connect, expected in [
        (V3, p.Connect("a", has_bridge_flag=True), (0, 20)),
        (V5, bridge, (NEVER_EXPIRES, 20)),
        (V5, bridge._replace(clean_start=True), (0, 20)),
        (V5, bridge._replace(properties={Property.SESSION_EXPIRY: 0, Property.RECEIVE_MAXIMUM: 99}), (0, 99)),
    ]:
        request = (await rig.open(version, connect))[1].request
        assert (request.expiry_s, request.receive_max) == expected


async def test_an_unexpected_error_closes_one_connection_and_keeps_its_text(rig: Rig) -> None:
    other, _ = await rig.open()
    rig.sessions.refusal = KeyError("internal")
    (connack,) = await rig.wire().send(p.Connect("a"))
    assert (connack.reason, "internal" in str(connack.properties)) == (0x80, False)
    assert await other.send(PING) == [p.Notice(p.PINGRESP)]
    rig.context.incidents -= 1


async def test_packets_behind_connect_wait_for_the_session_and_outlive_the_socket(rig: Rig) -> None:
    rig.sessions.gate.clear()
    wire = rig.wire(V3)
    assert not await wire.send(p.Connect(), p.Publish(b"a", b"1"), p.Publish(b"a", b"2", 2, 1), p.Notice(p.DISCONNECT))
    wire.close()
    await rig.pass_ms(5_000)
    rig.sessions.gate.set()
    for _ in range(3):
        await rig.settle()
        rig.sessions.finish()
    (session,) = rig.sessions.opened
    assert [one.payload for one in session.published] == [b"1", b"2"]
    assert session.closed == (False, None)
    assert not list(rig.listener)


async def test_a_connect_that_trickles_in_has_a_deadline(rig: Rig) -> None:
    wire, data = rig.wire(), encode(p.Connect("x" * 100), V5)
    for second in range(CONNECT_TIMEOUT_MS // 1000):
        await wire.send(data[second : second + 1])
        await rig.pass_ms(1_000)
    assert not wire.has_ended
    await rig.pass_ms(500)
    assert wire.has_eof
    await rig.pass_ms(LINGER_TIMEOUT_MS + 500)
    assert not list(rig.listener)


async def test_a_session_that_does_not_open_has_a_deadline(rig: Rig) -> None:
    rig.sessions.gate.clear()
    wire = rig.wire()
    await wire.send(p.Connect("a", keep_alive_s=1))
    await rig.pass_ms(OPEN_TIMEOUT_MS)
    assert not wire.has_ended
    await rig.pass_ms(500)
    assert [connack.reason for connack in await wire.send()] == [0x88]
    assert not rig.context.scope.task_count


async def test_input_before_the_login_is_bounded_and_the_largest_holder_is_evicted() -> None:
    async with mqtt_rig(RequestBudget(unauthenticated_bytes_max=30_000)) as rig:
        data = encode(p.Connect(password=bytes(30_000)), V5)
        large, small = rig.wire(), rig.wire()
        await large.send(data[:20_000])
        await small.send(data[:15_000])
        assert (large.has_ended, small.has_ended) == (True, False)
        assert rig.context.budget.unauthenticated.size_bytes == 15_000


async def test_connections_beyond_the_limit_or_the_rate_are_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    def over_quota(_address: str) -> int:
        raise Overloaded("too many connections")

    async with mqtt_rig(connections_max=1) as rig:
        first, _ = await rig.open()
        assert rig.wire().is_closed
        await first.send(then_eof=True)
        monkeypatch.setattr(rig.context.quotas, "connected", over_quota)
        assert rig.wire().is_closed
        await rig.settle()
        monkeypatch.setattr(rig.context.quotas, "connected", lambda _address: 3_600_000)
        delayed = rig.wire()
        assert not await delayed.send(p.Connect("a"))
        await rig.pass_ms(2 * CONNECT_TIMEOUT_MS)
        assert not delayed.has_ended


async def test_only_the_right_password_connects_and_only_while_it_is_current(rig: Rig) -> None:
    guest, _ = await rig.open(V5, p.Connect("g", user_name="guest", password=b"guest"))
    rig.rights = with_users("ann", "root")
    rig.authenticator.look()
    assert await rig.wire(V3).send(p.Connect("a")) == [p.ConnAck(False, 5)]
    wrong = rig.wire(V3)
    wrong.put(p.Connect("a", user_name="ann", password=b"\xff"))
    await rig.until(lambda: wrong.has_ended)
    assert await wrong.send() == [p.ConnAck(False, 4)]
    ann, session = await rig.open(V5, p.Connect("a", user_name="ann", password=b"secret"))
    await rig.pass_ms(500)
    assert (session.caller.principal, guest.has_ended, ann.has_ended) == ("ann", True, False)
    rig.rights = with_users("root")
    rig.authenticator.look()
    await rig.pass_ms(500)
    assert [notice[:2] for notice in await ann.send()] == [(p.DISCONNECT, 0x87)]


async def test_a_token_is_a_password_until_it_expires(monkeypatch: pytest.MonkeyPatch) -> None:
    class Tokens:
        async def verify(self, token: str) -> Identity:
            return Identity("service", expires_ms=2**60)

    async with mqtt_rig(tokens=Tokens()) as rig:
        wire, session = await rig.open(V5, p.Connect("a", password=b"eyJa.b.c"))
        await rig.pass_ms(500)
        assert (session.caller.principal, wire.has_ended) == ("service", False)
        monkeypatch.setattr(type(rig.context.clock), "now_ms", lambda _self: 2**60)
        await rig.pass_ms(500)
        assert wire.has_ended


class SlowWorker:
    """Hashes only while the sessions' gate is open."""

    def __init__(self, rig: Rig) -> None:
        self.count = 0
        self._gate = rig.sessions.gate

    async def run(self, work: Any) -> Any:
        await self._gate.wait()
        self.count += 1
        return work()


@pytest.mark.parametrize("user_count", [1, 150])
async def test_a_fleet_behind_one_address_logs_in_with_one_hash_per_password(
    rig: Rig, monkeypatch: pytest.MonkeyPatch, user_count: int
) -> None:
    assert authenticator.WAITING_PER_ADDRESS_MAX < 150
    monkeypatch.setattr(rig.authenticator, "_worker", worker := SlowWorker(rig))
    rig.rights = with_users(*map(str, range(user_count)))
    rig.sessions.gate.clear()
    for number in range(150):
        rig.wire().put(p.Connect(user_name=str(number % user_count), password=b"secret"))
    await rig.settle()
    rig.sessions.gate.set()
    await rig.until(lambda: not rig.context.scope.task_count)
    assert (len(rig.sessions.opened), worker.count) == (150, user_count)


async def test_a_client_that_has_left_gives_up_its_place_among_the_passwords(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rig.authenticator, "_worker", SlowWorker(rig))
    rig.rights = with_users("ann")
    rig.sessions.gate.clear()
    connect = p.Connect(user_name="ann", password=b"secret")
    await rig.wire().send(connect, then_eof=True)
    await rig.wire().send(connect, p.Publish(b"a"), then_eof=True)
    await rig.pass_ms(2_000)
    rig.sessions.gate.set()
    await rig.settle()
    assert [len(session.published) for session in rig.sessions.opened] == [1]


async def test_a_client_that_has_logged_in_holds_no_unauthenticated_memory(rig: Rig) -> None:
    await rig.open()
    assert rig.context.budget.unauthenticated.size_bytes == 0


async def test_a_session_that_opens_despite_the_cancellation_is_closed(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    connect = rig.sessions.connect

    async def stubborn(*arguments: Any) -> Any:
        with suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        return await connect(*arguments)

    monkeypatch.setattr(rig.sessions, "connect", stubborn)
    wire = rig.wire()
    await wire.send(p.Connect())
    wire.connection.shut_down()
    assert [connack.reason for connack in await wire.send()] == [0x88]
    assert rig.sessions.opened[0].closed == (True, None)
