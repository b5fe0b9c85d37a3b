"""An open MQTT connection: the order of its packets, its errors, its end, and its bounds."""

from __future__ import annotations

from collections.abc import AsyncIterator
from itertools import pairwise
from typing import Any

import pytest

from chaos.fuzz.mqtt_rig import FORBIDDEN, Rig, mqtt_rig
from logcluster.core.mqtt.codec import packets as p
from logcluster.core.mqtt.codec.packets import V3, V5
from logcluster.core.mqtt.codec.properties import Property
from logcluster.core.mqtt.messages import make_entry, read_record
from logcluster.core.mqtt.reasons import MqttError, Reason
from logcluster.core.mqtt.requests import Subscription
from logcluster.model.errors import BrokerNotAvailable, DiskFull
from logcluster.model.limits import KIB, MIB
from logcluster.protocols.connections.connection import CLOGGED_TIMEOUT_MS
from logcluster.protocols.mqtt.core.encoding import encode
from logcluster.protocols.mqtt.listener.connection import SETTLE_TIMEOUT_MS
from logcluster.protocols.mqtt.listener.conversation import ALIAS_OVERHEAD_BYTES, RUNS_MAX
from logcluster.protocols.mqtt.listener.terms import TOPIC_ALIASES_MAX
from logcluster.rpc import request_budget
from logcluster.rpc.request_budget import RequestBudget

PING, PONG, BYE = p.Notice(p.PINGREQ), p.Notice(p.PINGRESP), p.Notice(p.DISCONNECT)
HOUR_MS = 3_600_000


@pytest.fixture
async def rig() -> AsyncIterator[Rig]:
    async with mqtt_rig() as made:
        yield made


def message(packet_id: int, topic: bytes = b"a", qos: int = 1, **fields: Any) -> p.Publish:
    return p.Publish(topic, b"", qos, packet_id, **fields)


def entry(payload: bytes, qos: int = 1) -> bytes:
    return make_entry(read_record(b"a", payload, [], 0).body, qos, retain=False)


def brief(packets: list[Any]) -> list[tuple[int, ...]]:
    return [tuple(packet[:-1]) for packet in packets]


async def test_acks_wait_for_their_outcome_and_for_all_earlier_ones_and_share_a_write(rig: Rig) -> None:
    wire, _ = await rig.open()
    assert not await wire.send(message(1), message(2, b"b"), message(3, FORBIDDEN), message(4))
    rig.sessions.finish(b"b")
    assert not await wire.send()
    writes = wire.write_count
    rig.sessions.finish(b"a")
    assert brief(await wire.send()) == [(p.PUBACK, 1, 0), (p.PUBACK, 2, 0), (p.PUBACK, 3, 0x87), (p.PUBACK, 4, 0)]
    assert wire.write_count == writes + 1
    totals = rig.context.totals
    assert (totals.published, totals.acknowledged, totals.refused) == (4, 3, 1)


async def test_a_shared_outcome_is_not_acknowledged_to_a_connection_that_was_cut_off(rig: Rig) -> None:
    (dropped, session), (stored, _) = await rig.open(), await rig.open()
    for wire in (dropped, stored):
        await wire.send(message(1))
    session.is_cut_off = True
    rig.sessions.finish(b"a")
    assert (brief(await dropped.send()), brief(await stored.send())) == ([], [(p.PUBACK, 1, 0)])


async def test_an_outcome_has_one_callback_for_all_its_messages_and_connections(rig: Rig) -> None:
    for _ in range(3):
        await (await rig.open())[0].send(message(1), message(2, b"b"), message(3))
    assert len(rig.sessions.outcomes[b"a"]._callbacks) == 1


async def test_qos_levels_mix_without_waiting_except_on_one_topic(rig: Rig) -> None:
    wire, session = await rig.open()
    mixed = [message(number, b"%d" % number, 2 - number % 2) for number in range(1, 31)]
    await wire.send(*mixed, message(31, b"2", 1))
    rig.sessions.finish()
    assert brief(await wire.send()) == [(p.PUBACK, 1, 0)]
    assert len(session.published) == 30
    rig.sessions.finish(b"3")
    assert not await wire.send()
    rig.sessions.finish()
    assert [ack.packet_id for ack in await wire.send()] == list(range(2, 31))
    assert len(session.published) == 31


async def test_a_change_of_qos_or_of_subscriptions_waits_for_earlier_outcomes(rig: Rig) -> None:
    wire, session = await rig.open()
    subscribe, unsubscribe = p.Subscribe(3, (Subscription(b"a", 1),)), p.Unsubscribe(5, (b"a",))
    packets = message(0, qos=0), message(1, qos=2), p.Ack(p.PUBREL, 1), message(2), subscribe, message(4), unsubscribe
    await wire.send(*packets, BYE)
    steps = []
    while rig.sessions.outcomes:
        rig.sessions.finish()
        steps.append([packet[:2] for packet in await wire.send()])
    assert steps == [
        [],
        [(p.PUBREC, 1), (p.PUBCOMP, 1)],
        [(p.PUBACK, 2), (p.SUBACK, 3)],
        [(p.PUBACK, 4), (p.UNSUBACK, 5)],
    ]
    assert session.closed == (False, None)


@pytest.mark.parametrize("version", [V3, V5])
async def test_suback_precedes_messages_and_has_a_code_for_each_filter(rig: Rig, version: int) -> None:
    wire, session = await rig.open(version)
    rig.sessions.gate.clear()
    await wire.send(p.Subscribe(9, (Subscription(b"a", 2), Subscription(b"a#", 0))))
    session.offer((0, False, entry(b"retained", 0)))
    assert await wire.send(PING) == [PONG]
    rig.sessions.gate.set()
    suback, publish = await wire.send()
    assert (suback.reasons, publish.payload) == ((2, 0x8F if version == V5 else 0x80), b"retained")


async def test_a_refusal_is_a_negative_ack_with_a_reason_string_only_if_the_client_takes_it(rig: Rig) -> None:
    for properties, has_text in (
        ({}, True),
        ({Property.REQUEST_PROBLEM_INFORMATION: 0}, False),
        ({Property.MAXIMUM_PACKET_SIZE: 40}, False),
    ):
        wire, _ = await rig.open(V5, p.Connect("a", properties=properties))
        await wire.send(message(1, qos=2))
        rig.sessions.finish(error=DiskFull("the disk is full" * 3))
        (ack,) = await wire.send()
        assert (*ack[:3], Property.REASON_STRING in ack.properties) == (p.PUBREC, 1, 0x97, has_text)
        assert not wire.has_ended


class UncertainlyFull(DiskFull):
    definite = False


@pytest.mark.parametrize("error", [BrokerNotAvailable("away"), UncertainlyFull("who knows")])
async def test_a_transient_or_unknown_outcome_disconnects_without_any_later_ack(rig: Rig, error: Any) -> None:
    wire, session = await rig.open()
    await wire.send(message(1), message(2, b"b"), message(3, b"c"))
    rig.sessions.finish(b"b", error)
    rig.sessions.finish()
    assert brief(await wire.send()) == [(p.PUBACK, 1, 0), (p.DISCONNECT, 0x89)]
    assert session.closed == (True, None)


async def test_version_3_is_closed_for_a_refusal_after_the_earlier_acks(rig: Rig) -> None:
    wire, session = await rig.open(V3)
    await wire.send(message(1), message(2, FORBIDDEN), message(3))
    rig.sessions.finish()
    assert (await wire.send(), wire.has_ended, len(session.published)) == ([p.Ack(p.PUBACK, 1)], True, 1)
    wire, _ = await rig.open(V3)
    await wire.send(message(1))
    rig.sessions.finish(error=DiskFull("full"))
    assert (await wire.send(), wire.has_ended) == ([], True)


async def test_failed_qos_0_messages_are_counted_and_keep_the_connection(rig: Rig) -> None:
    wire, _ = await rig.open(V3)
    await wire.send(message(0, FORBIDDEN, 0), message(0, qos=0), message(0, qos=0))
    rig.sessions.finish(error=BrokerNotAvailable("away"))
    assert await wire.send(PING) == [PONG]
    assert rig.context.totals.dropped == 3


@pytest.mark.parametrize(("version", "code"), [(V3, 0), (V5, 0x92)])
async def test_unknown_packet_ids_of_qos_2_are_answered(rig: Rig, version: int, code: int) -> None:
    wire, _ = await rig.open(version)
    assert brief(await wire.send(p.Ack(p.PUBREC, 500), p.Ack(p.PUBREL, 7))) == [(p.PUBREL, 500, code)]
    rig.sessions.finish(error=MqttError(Reason.PACKET_IDENTIFIER_NOT_FOUND, "unknown"))
    assert brief(await wire.send()) == [(p.PUBCOMP, 7, code)]


async def test_pings_and_acks_overtake_messages_that_are_held_up(rig: Rig) -> None:
    wire, session = await rig.open()
    rig.sessions.delay_ms = 1
    acks = p.Ack(p.PUBACK, 1), p.Ack(p.PUBREC, 2), p.Ack(p.PUBREC, 3, 0x80), p.Ack(p.PUBCOMP, 2)
    assert await wire.send(message(1), message(2, b"b"), PING, *acks) == [PONG, p.Ack(p.PUBREL, 2)]
    assert session.calls == [("acknowledge", 1), ("receive", 2), ("discard", 3), ("complete", 2)]
    assert not session.published
    rig.sessions.delay_ms = 0
    await rig.until(lambda: session.published)
    assert [one.topic for one in session.published] == [b"a", b"b"]


async def test_a_flood_is_not_read_beyond_the_receive_maximum_and_does_not_count_as_silence() -> None:
    async with mqtt_rig(receive_max=10) as rig:
        wire, session = await rig.open(V5, p.Connect("a", keep_alive_s=1))
        await wire.send(encode(message(1), V5) * 100_000)
        await rig.pass_ms(3_000)
        assert (len(session.published), wire.has_ended) == (10, False)
        assert 800_000 - len(wire.unread) < 200 * KIB
        rig.sessions.finish()
        assert (len(await wire.send()), len(session.published)) == (10, 20)


async def test_qos_0_messages_have_a_bounded_number_of_outcomes(rig: Rig) -> None:
    wire, session = await rig.open()
    await wire.send(*[message(0, b"a", 0), message(0, b"b", 0)] * RUNS_MAX)
    assert len(session.published) == RUNS_MAX


async def test_floods_share_each_turn_and_leave_room_for_others(rig: Rig) -> None:
    quiet, _ = await rig.open()
    for flood, _ in [await rig.open() for _ in range(20)]:
        flood.put(encode(message(0, qos=0), V5) * 2_000)
    await rig.turn()
    quiet.put(PING)
    counts = [0]
    while not quiet.output:
        counts.append(rig.context.totals.published)
        await rig.turn()
    assert 0 < max(after - before for before, after in pairwise(counts)) <= 1_100
    assert counts[-1] < 4_000


async def test_a_storm_of_connects_is_spread_over_turns(rig: Rig) -> None:
    rig.sessions.gate.clear()
    for _ in range(100):
        rig.wire().put(p.Connect())
    await rig.turn()
    assert 0 < rig.context.scope.task_count < 50


async def test_a_client_over_its_request_quota_is_not_served(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    wire, _ = await rig.open()
    rig.context.quotas.is_timing = True
    monkeypatch.setattr(rig.context.quotas, "requested", lambda _caller, _seconds: HOUR_MS)
    assert (await wire.send(PING), await wire.send(PING)) == ([PONG], [])


async def test_topic_aliases_are_set_replaced_and_used(rig: Rig) -> None:
    wire, session = await rig.open()
    alias = {Property.TOPIC_ALIAS: TOPIC_ALIASES_MAX}
    await wire.send(*(message(0, topic, 0, properties=alias) for topic in (b"a", b"", b"b", b"")))
    assert [(one.topic, one.properties) for one in session.published] == [(b"a", None)] * 2 + [(b"b", None)] * 2
    assert session.alias_bytes == ALIAS_OVERHEAD_BYTES + 1


async def test_exceeded_limits_are_reported(rig: Rig) -> None:
    wire, session = await rig.open(V5, p.Connect("a", properties={Property.MAXIMUM_PACKET_SIZE: 100}))
    session.offer((0, False, entry(bytes(200), 0)))
    await wire.send()
    await wire.send(message(1, b"/" * 70))
    await wire.send(b"\x30\xfd\xff\x3f")
    assert session.limits == ["mqtt_client_packet_size", "mqtt_topic_length", "mqtt.packet_bytes_max"]


async def test_messages_precede_suback_if_the_session_asks_for_that(rig: Rig) -> None:
    wire, session = await rig.open()
    rig.sessions.gate.clear()
    await wire.send(p.Subscribe(9, (Subscription(b"a", 0),)))
    session.delivers_early = True
    session.offer((0, False, entry(b"retained", 0)))
    assert [one.payload for one in await wire.send()] == [b"retained"]
    rig.sessions.gate.set()


@pytest.mark.parametrize(
    ("packet", "code"),
    [
        (message(1, properties={Property.TOPIC_ALIAS: TOPIC_ALIASES_MAX + 1}), 0x94),
        (message(1, b"", properties={Property.TOPIC_ALIAS: 1}), 0x82),
        (message(1, b"a" * 5_000, properties={Property.TOPIC_ALIAS: 1}), 0x90),
        (p.Connect("again"), 0x82),
        (p.Notice(p.AUTH, 0x19), 0x82),
        (PONG, 0x82),
        (p.Notice(p.DISCONNECT, 0, {Property.SESSION_EXPIRY: 1}), 0x82),
        (b"\x30\xfd\xff\x3f", 0x95),
        (b"\x00\x00", 0x81),
        (b"\xc0\x01\x00", 0x81),
    ],
)
async def test_a_violation_ends_the_connection_with_its_code_and_the_will(rig: Rig, packet: Any, code: int) -> None:
    wire, session = await rig.open()
    assert brief(await wire.send(packet, message(9))) == [(p.DISCONNECT, code)]
    assert (session.closed, session.published) == ((True, None), [])


@pytest.mark.parametrize(
    ("last", "closed"),
    [
        (b"", (True, None)),
        (b"\xe0", (True, None)),
        (BYE, (False, None)),
        (p.Notice(p.DISCONNECT, 4, {Property.SESSION_EXPIRY: 0}), (True, 0)),
        (p.Notice(p.DISCONNECT, 0x80), (True, None)),
    ],
)
async def test_the_session_closes_after_the_last_outcome(rig: Rig, last: Any, closed: Any) -> None:
    wire, session = await rig.open()
    await wire.send(message(1), last, then_eof=True)
    assert session.closed is None
    rig.sessions.finish()
    assert (await wire.send(), session.closed, wire.is_closed) == ([p.Ack(p.PUBACK, 1)], closed, True)


async def test_a_takeover_does_not_wait_long_for_outcomes(rig: Rig) -> None:
    wire, session = await rig.open()
    await wire.send(message(1), message(2, qos=2))
    session.receiver.on_ended(MqttError(Reason.SESSION_TAKEN_OVER, "taken over"))
    await rig.pass_ms(SETTLE_TIMEOUT_MS + 500)
    assert (brief(await wire.send()), session.closed) == ([(p.DISCONNECT, 0x8E)], None)
    rig.sessions.finish()
    assert (await wire.send(), session.closed, len(session.published)) == ([], (True, None), 1)


async def test_shutdown_acknowledges_what_is_stored_in_time_and_sends_its_reason(rig: Rig) -> None:
    (fast, _), (slow, _) = await rig.open(), await rig.open()
    await fast.send(message(1))
    await slow.send(message(1, b"slow"))
    for connection in rig.listener:
        connection.shut_down()
    rig.sessions.finish(b"a")
    assert brief(await fast.send()) == [(p.PUBACK, 1, 0), (p.DISCONNECT, 0x8B)]
    rig.sessions.is_stopping = True
    await rig.listener.stop(0)
    assert brief(await slow.send()) == [(p.DISCONNECT, 0x8B)]


async def test_silence_ends_a_connection_after_one_and_a_half_keep_alives(rig: Rig) -> None:
    (wire, session), (unwatched, _) = await rig.open(V5, p.Connect("a", keep_alive_s=2)), await rig.open()
    for _ in range(2):
        assert await wire.send(PING) == [PONG]
        await rig.pass_ms(3_000)
    await rig.pass_ms(500)
    assert (brief(await wire.send()), session.closed) == ([(p.DISCONNECT, 0x8D)], (True, None))
    assert not unwatched.has_ended


async def test_messages_above_the_clients_maximum_are_discarded(rig: Rig) -> None:
    wire, session = await rig.open(V5, p.Connect("a", properties={Property.MAXIMUM_PACKET_SIZE: 100}))
    session.offer((1, False, entry(bytes(93))), (0, False, entry(bytes(200), 0)), (2, True, entry(bytes(92))))
    assert await wire.send() == [p.Publish(b"a", bytes(92), 1, 2, dup=True)]
    assert (session.calls, rig.context.totals.oversized) == ([("discard", 1)], 2)
    assert brief(await wire.send(p.Subscribe(1, (Subscription(b"a", 0),) * 100))) == [(p.DISCONNECT, 0x95)]


async def test_a_full_socket_pauses_the_session_and_takes_only_what_is_on_its_way(rig: Rig) -> None:
    wire, session = await rig.open()
    wire.get_write_buffer_size = lambda: MIB
    wire.connection.pause_writing()
    session.offer(*[(0, False, entry(bytes(KIB), 0))] * 500)
    assert (len(await wire.send()), session.is_paused) == (500, True)
    wire.get_write_buffer_size = lambda: 8 * MIB  # the shards have not seen the pause yet
    session.offer((0, False, entry(b"", 0)))
    assert not await wire.send()
    wire.get_write_buffer_size = lambda: 0
    wire.connection.resume_writing()
    assert (len(await wire.send()), session.is_paused) == (1, False)


async def test_a_client_that_does_not_read_its_responses_is_not_read_and_then_closed(rig: Rig) -> None:
    wire, session = await rig.open(V3)
    wire.connection.pause_writing()
    wire.put(encode(PING, V3) * MIB)
    await rig.settle()
    assert len(wire.output) < 200 * KIB
    assert wire.is_paused
    wire.unread.clear()
    await rig.pass_ms(CLOGGED_TIMEOUT_MS + 500)
    assert session.closed == (True, None)


async def test_a_large_packet_holds_memory_of_the_budget_until_it_is_published() -> None:
    async with mqtt_rig(budget := RequestBudget(MIB)) as rig:
        data = encode(p.Publish(b"a", bytes(300 * KIB)), V5)
        (first, _), (second, session) = await rig.open(), await rig.open()
        await first.send(data[:-1])
        await second.send(data, data)
        assert (budget.size_bytes, budget.waiting_count) == (len(data), 1)
        assert len(second.unread) > len(data) + 150 * KIB
        rig.sessions.delay_ms = 1
        await first.send(data[-1:])
        assert budget.waiting_count == 1
        rig.sessions.delay_ms = 0
        await rig.until(lambda: len(session.published) == 2)
        assert budget.size_bytes == 0
        await first.send(data[:-1], then_eof=True)
        assert budget.size_bytes == 0


async def test_a_large_packet_that_stalls_gives_way_to_one_that_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(request_budget, "STALL_CHECK_INTERVAL_MS", 1)
    async with mqtt_rig(RequestBudget(MIB)) as rig:
        data = encode(p.Publish(b"a", bytes(300 * KIB)), V5)
        (stalled, _), (waiting, session) = await rig.open(), await rig.open()
        await stalled.send(data[:-1])
        waiting.put(data)
        await rig.until(lambda: session.published)
        assert brief(await stalled.send()) == [(p.DISCONNECT, 0x89)]


async def test_releases_count_against_the_receive_maximum() -> None:
    async with mqtt_rig(receive_max=3) as rig:
        wire, session = await rig.open()
        await wire.send(*[p.Ack(p.PUBREL, 1)] * 9)
        assert len(session.calls) == 3


async def test_held_packets_are_applied_a_share_in_each_turn(rig: Rig) -> None:
    wire, session = await rig.open()
    await wire.send(message(1, qos=2), *[message(0, qos=0)] * 1_000)
    rig.sessions.finish()
    while len(session.published) == 1:
        await rig.turn()
    assert len(session.published) < 200


async def test_nothing_after_a_disconnect_that_waits_is_read(rig: Rig) -> None:
    wire, session = await rig.open()
    assert not await wire.send(message(1), message(2, qos=2), BYE, PING, b"\0\0")
    for _ in range(2):
        rig.sessions.finish()
        await rig.settle()
    assert session.closed == (False, None)


async def test_no_message_is_taken_for_a_client_that_has_left(rig: Rig) -> None:
    wire, session = await rig.open()
    await wire.send(message(1), message(2, qos=2), then_eof=True)
    session.offer((0, False, entry(b"for another member", 0)))
    await rig.settle()
    assert session.outgoing


async def test_a_client_that_neither_reads_nor_can_send_is_closed(rig: Rig) -> None:
    wire, session = await rig.open(V3)
    wire.connection.pause_writing()
    await wire.send(encode(PING, V3) * 66_000)
    await wire.send(then_eof=True)
    await rig.pass_ms(500)
    assert session.closed == (True, None)


@pytest.mark.parametrize("reason", [Reason.SERVER_UNAVAILABLE, Reason.NOT_AUTHORIZED])
async def test_the_session_is_told_whether_an_outage_ended_its_connection(rig: Rig, reason: Reason) -> None:
    wire, session = await rig.open()
    for connection in rig.listener:
        connection.end(MqttError(reason, "ended"))
    await wire.send()
    assert session.is_outage == (reason == Reason.SERVER_UNAVAILABLE)
