"""Bytes that are no request of Kafka's clients: a definite end, told with its reason, and nobody else is harmed."""

from __future__ import annotations

import random
import ssl

import pytest
from support.kafka.kafka_wire import DIRECT, SIZE, WAITING, Wire, frame, until

from logcluster.model.errors import UnsupportedVersion
from logcluster.protocols.kafka.api_versions import API_VERSIONS, REBOOTSTRAP_REQUIRED
from logcluster.protocols.kafka.codec.frames import FRAME_SIZE_BYTES_MAX
from logcluster.protocols.kafka.codec.messages import MessageApi
from logcluster.protocols.kafka.codec.primitives import text
from logcluster.rpc.lane import frames as lane
from logcluster.runtime.event_log import Event

METADATA = MessageApi("Metadata", (0, 12))
BAD = {
    "unknown API": (frame(999, 0, 1), "unsupported API key 999"),
    "negative API": (frame(-1, 0, 1), "unsupported API key -1"),
    "version too new": (frame(DIRECT.key, 2, 1), "versions are 0 to 1"),
    "version below zero": (frame(DIRECT.key, -1, 1), "unsupported version -1 of Direct"),
    "empty frame": (SIZE.pack(0), "invalid request size of 0 bytes"),
    "negative frame": (SIZE.pack(-5), "invalid request size of -5 bytes"),
    "oversized frame": (SIZE.pack(FRAME_SIZE_BYTES_MAX + 1), "invalid request size of 104,857,601 bytes"),
    "no header": (SIZE.pack(3) + b"abc", "has no header"),
    "name without end": (SIZE.pack(12) + b"\x00\x00\x00\x00\x00\x00\x00\x01\x7f\xffab", "is truncated"),
    "tags without end": (frame(DIRECT.key, 1, 1, b"\xff\xff\xff\xff\x0f"), "is truncated"),
    "no tags": (frame(DIRECT.key, 1, 1), "is truncated"),
    "HTTP": (b"GET /metrics HTTP/1.1\r\nHost: broker\r\n\r\n", "uses HTTP"),
    "gRPC": (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", "uses gRPC"),
    "lane": (lane.encode_preface(stream_credit_bytes=1_000, frame_size_bytes_max=10_000), "uses the lane protocol"),
    "half a message": (
        frame(METADATA.api.key, 4, 1, b"\x00\x00\x00\x05\x00\x01a"),
        "malformed Metadata request of version 4",
    ),
    "list without end": (frame(METADATA.api.key, 4, 1, b"\x7f\xff\xff\xff"), "malformed Metadata request of version 4"),
}


def told(caplog: pytest.LogCaptureFixture) -> list[str]:
    """Why connections were ended."""
    events = [record.msg for record in caplog.records if isinstance(record.msg, Event)]
    return [str(event.fields["reason"]) for event in events if event.name == "kafka_connection_ended"]


async def unanswered(request: object, caller: object) -> None:
    raise AssertionError("bad input has reached a handler")


@pytest.mark.parametrize("name", BAD)
async def test_bad_input_ends_its_connection_and_no_other(name: str, caplog: pytest.LogCaptureFixture) -> None:
    sent, reason = BAD[name]
    wire = Wire()
    wire.listener.served[METADATA.api.key] = METADATA.served(unanswered)
    async with wire:
        other, bad = await wire.connect(), await wire.connect()
        assert await other.is_served()
        assert await bad.is_served()
        bad.send(sent)
        assert await bad.is_closed()
        (ended,) = told(caplog)
        assert reason in ended
        assert await other.is_served()
        assert len(wire.connections) == 1


async def test_tls_on_a_plain_port_is_told_as_such(caplog: pytest.LogCaptureFixture) -> None:
    async with Wire() as wire:
        with pytest.raises((ssl.SSLError, ConnectionError)):
            await wire.connect(ssl=ssl.create_default_context(), server_hostname="localhost")
        await until(lambda: told(caplog))
        assert told(caplog) == ["the client uses TLS, but this listener is plaintext"]


async def test_garbage_is_survived() -> None:
    chance = random.Random(7)
    async with Wire() as wire:
        other = await wire.connect()
        for _ in range(100):
            bad = await wire.connect()
            garbage = chance.randbytes(chance.randrange(4, 200))
            bad.send(SIZE.pack(len(garbage)) + garbage if chance.random() < 0.7 else garbage)
            bad.writer.close()
        assert await other.is_served()
        await until(lambda: len(wire.connections) == 1)


async def test_what_was_asked_before_is_answered_before_the_end() -> None:
    async with Wire() as wire:
        client = await wire.connect()
        client.send(frame(WAITING.key, 0, 1, b"good"), frame(999, 0, 2), frame(DIRECT.key, 0, 3, b"late"))
        assert await client.answer() == (1, b"good")
        assert await client.is_closed()
        assert wire.handlers.begun == [b"good"]


async def test_a_client_from_the_future_learns_what_is_served() -> None:
    """Its ApiVersions request is answered in the layout of version 0, with the range of that API (KIP-511)."""
    async with Wire() as wire:
        client = await wire.connect()
        client.send(frame(API_VERSIONS.key, 99, 5, b"who knows what"))
        number, answer = await client.answer()
        assert (number, int.from_bytes(answer[:2], "big")) == (5, UnsupportedVersion.code)
        entries = {answer[start : start + 6] for start in range(6, len(answer), 6)}
        assert int.from_bytes(answer[2:6], "big") == len(entries) == 4
        assert bytes.fromhex("0012 0000 0005") in entries
        assert await client.is_served()


@pytest.mark.parametrize(
    ("cluster_id", "broker_id", "error_code"),
    [
        ("shop", 1, 0),
        (None, -1, 0),
        (None, 5, 0),
        ("shop", 2, REBOOTSTRAP_REQUIRED),
        ("other", 1, REBOOTSTRAP_REQUIRED),
    ],
)
async def test_a_client_that_meant_another_broker_is_told(
    cluster_id: str | None, broker_id: int, error_code: int
) -> None:
    async with Wire() as wire:
        client = await wire.connect()
        body = b"\x00" + b"".join(text(value, is_flexible=True) for value in ("java", "4.4.0", cluster_id))
        client.send(frame(API_VERSIONS.key, 5, 1, body + SIZE.pack(broker_id) + b"\x00"))
        _, answer = await client.answer()
        assert int.from_bytes(answer[:2], "big") == error_code
        client.send(frame(API_VERSIONS.key, 5, 2, b"\x00\x05"))
        assert await client.is_closed()


async def test_an_unexpected_error_ends_the_connection_and_stays_here(caplog: pytest.LogCaptureFixture) -> None:
    async def fail(request: object, caller: object) -> None:
        raise ZeroDivisionError("secret")

    wire = Wire()
    wire.listener.served[METADATA.api.key] = METADATA.served(fail)
    async with wire:
        client = await wire.connect()
        client.send(frame(METADATA.api.key, 4, 1, b"\xff\xff\xff\xff\x00"))
        assert await client.is_closed()
        assert told(caplog) == ["unexpected error"]
        assert wire.listener.statistics()["incidents"] == 1


async def test_a_flood_of_bad_connections_does_not_flood_the_log(caplog: pytest.LogCaptureFixture) -> None:
    class StandingClock:
        def monotonic_ms(self) -> int:
            return 1

    async with Wire() as wire:
        wire.listener._endings._clock = StandingClock()  # type: ignore[assignment]
        for _ in range(20):
            bad = await wire.connect()
            bad.send(b"GET / HTTP/1.1")
            assert await bad.is_closed()
        assert len(told(caplog)) == 1
        assert wire.listener.statistics()["connections_ended"] == 20
