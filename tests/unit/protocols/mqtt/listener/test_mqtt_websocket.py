"""The upgrade to WebSocket, and MQTT packets in its frames."""

from __future__ import annotations

import pytest
from wsproto import events
from wsproto.connection import Connection, ConnectionType

from chaos.fuzz.mqtt_rig import Rig, Wire, decode_all, mqtt_rig
from chaos.fuzz.targets.mqtt import UPGRADE, client_frame, connection_seeds, converse
from logcluster.core.mqtt.codec import packets as p
from logcluster.protocols.mqtt.core.encoding import encode
from logcluster.protocols.mqtt.listener.websocket import is_allowed

CONNECT = encode(p.Connect("page"), p.V5)


async def exchange(rig: Rig, *data: bytes) -> tuple[Wire, bytes, list[object]]:
    """Return the HTTP response, and the packets and control frames after it."""
    wire = rig.wire()
    wire.put(*data)
    await rig.settle()
    head, _, rest = bytes(wire.output).partition(b"\r\n\r\n")
    found: list[object] = []
    if head.startswith(b"HTTP/1.1 101"):
        client = Connection(ConnectionType.CLIENT, trailing_data=rest)
        for event in client.events():
            found += decode_all(bytes(event.data), p.V5) if isinstance(event, events.BytesMessage) else [event]
    return wire, head, found


@pytest.mark.parametrize("chunk_bytes", [1, 1 << 20])
async def test_packets_need_not_align_with_frames(chunk_bytes: int) -> None:
    async with mqtt_rig() as rig:
        rig.chunk_bytes = chunk_bytes
        stream = CONNECT + encode(p.Publish(b"a", b"x" * 200), p.V5) * 2
        frames = client_frame(stream[:5], 0x02), client_frame(b"hi", 0x89), client_frame(stream[5:], 0x80)
        _, head, found = await exchange(rig, UPGRADE.replace(b"Protocol: mqtt", b"Protocol: mqttv3.1, mqtt"), *frames)
        assert b"s3pPLMBiTxaQ9kYGzzhZRbK+xOo=" in head  # the example of RFC 6455
        assert b"sec-websocket-protocol: mqtt" in head.lower()
        assert [type(one) for one in found] == [events.Pong, p.ConnAck]
        assert [one.payload for one in rig.sessions.opened[0].published] == [b"x" * 200] * 2


async def test_a_large_message_and_what_precedes_the_close_frame_are_published() -> None:
    async with mqtt_rig() as rig:
        stream = CONNECT + encode(p.Publish(b"a", bytes(200_000)), p.V5) + encode(p.Notice(p.DISCONNECT), p.V5)
        frames = [client_frame(stream[start : start + 60_000]) for start in range(0, len(stream), 60_000)]
        wire, _, _ = await exchange(rig, UPGRADE, *frames, client_frame(b"", 0x88))
        rig.sessions.finish()
        await rig.settle()
        (session,) = rig.sessions.opened
        assert (len(session.published[0].payload), session.closed) == (200_000, (False, None))
        assert wire.output.endswith(b"\x88\x02\x03\xe8")


@pytest.mark.parametrize("frame", [client_frame(b"text", 0x81), b"\x82\x02\xc0\x00", client_frame(b"", 0x83)])
async def test_a_text_unmasked_or_unknown_frame_ends_the_connection(frame: bytes) -> None:
    async with mqtt_rig() as rig:
        wire, _, _ = await exchange(rig, UPGRADE, client_frame(CONNECT))
        wire.put(frame)
        await rig.settle()
        assert (wire.has_ended, rig.sessions.opened[0].closed) == (True, (True, None))


async def test_a_flood_of_empty_frames_is_decoded_over_many_turns_and_read_no_faster() -> None:
    async with mqtt_rig() as rig:
        wire, _, _ = await exchange(rig, UPGRADE, client_frame(CONNECT))
        wire.put(client_frame(b"") * 50_000)
        for _ in range(10):
            await rig.turn()
        assert len(wire.unread) > 200_000
        wire.unread.clear()


@pytest.mark.parametrize(
    ("request_bytes", "status"),
    [
        (b"GET / HTTP/1.1\r\nHost: broker\r\n\r\n", b"400"),
        (b"Garbage\r\n\r\n", b"400"),
        (UPGRADE.replace(b"Protocol: mqtt", b"Protocol: chat"), b"400"),
        (UPGRADE.replace(b"Protocol: mqtt", b"Protocol: \xff"), b"400"),
        (UPGRADE.replace(b"Upgrade: w", b"Origin: https://other.example\r\nUpgrade: w"), b"403"),
        (UPGRADE.replace(b"Upgrade: w", b"Origin: https://app.example\r\nUpgrade: w"), b"101"),
        (b"GET /" + b"a" * 20_000, b"431"),
    ],
    ids=range(7),
)
async def test_the_upgrade_gets_a_status(request_bytes: bytes, status: bytes) -> None:
    async with mqtt_rig(websocket_origins="https://app.example") as rig:
        wire, head, _ = await exchange(rig, request_bytes)
        assert (head.split()[1], wire.has_ended) == (status, status != b"101")


@pytest.mark.parametrize(
    ("origin", "origins", "expected"),
    [
        ("http://Broker:8080", "", True),
        ("http://broker.other.example", "", False),
        ("null", "", False),
        ("", "", False),
        ("http://[", "", False),
        ("null", "*", True),
        ("https://b.example", "https://a.example, https://B.example/", True),
        ("http://b.example", "https://b.example", False),
    ],
)
def test_which_origins_may_connect(origin: str, origins: str, expected: bool) -> None:
    assert is_allowed(origin, "broker:1883", origins) is expected


def test_the_seeds_of_the_connection_fuzzer_pass() -> None:
    for seed in connection_seeds():
        converse(seed)


async def test_frames_are_not_read_while_their_packets_wait() -> None:
    async with mqtt_rig() as rig:
        rig.sessions.gate.clear()
        frame = client_frame(encode(p.Publish(b"a", bytes(1_000)), p.V5))
        wire, _, _ = await exchange(rig, UPGRADE, client_frame(CONNECT), frame * 1_000)
        assert len(wire.unread) > 800_000
        assert len(wire.connection._intake.data) < 36_000
