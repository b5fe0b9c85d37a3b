"""AMQP: frames, field tables, and the way of a message's properties from a publisher to a consumer."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime
from decimal import Decimal
from typing import Final

from chaos.fuzz.target import CHUNK_SIZES_BYTES, Target
from logcluster.core.amqp import frames
from logcluster.core.amqp.dead_letters import dead_letter
from logcluster.core.amqp.messages import PROPERTIES_HEADER, Publication, to_delivery
from logcluster.core.amqp.properties import headers_of, split_properties
from logcluster.core.amqp.tables import MalformedData, encode_table
from logcluster.model.errors import PreconditionFailed
from logcluster.model.routing.entries import FieldValue, NamedQueue, QueueOptions
from logcluster.model.routing.messages import Message

QUEUE: Final = NamedQueue(name="q", options=QueueOptions(dead_letter_exchange="dlx"))


def _frames(data: bytes, chunk_size_bytes: int) -> list[tuple[int, int, bytes] | None]:
    """The frames of a stream, followed by None if it is refused."""
    reader = frames.FrameReader(frames.FRAME_BYTES_MIN)
    found: list[tuple[int, int, bytes] | None] = []
    try:
        for start in range(0, len(data), chunk_size_bytes):
            reader.feed(data[start : start + chunk_size_bytes])
            while (frame := reader.next_frame()) is not None:
                found.append(frame)
    except MalformedData:
        found.append(None)
    return found


def read_frames(data: bytes) -> None:
    """The first byte says how the rest is split, which must not change the frames."""
    if data:
        chunk_size_bytes = CHUNK_SIZES_BYTES[data[0] % len(CHUNK_SIZES_BYTES)]
        assert _frames(data[1:], chunk_size_bytes) == _frames(data[1:], len(data))


def frame_seeds() -> Iterator[bytes]:
    """A heartbeat, and messages with and without a body."""
    for properties in property_seeds():
        yield b"\x01" + frames.HEARTBEAT_FRAME + frames.content_frames(1, properties, b"body" * 9, 32)
        yield b"\x00" + frames.content_frames(1, properties, b"", 32)


def pass_properties(data: bytes) -> None:
    """Whatever a publisher or the producer of a record sends, consumers can decode the message and its dead letter."""
    messages = [Message(b"key", b"", [(PROPERTIES_HEADER, data)])]
    with suppress(MalformedData, PreconditionFailed):
        messages.append(Publication("exchange", "key", data, b"", 0).message)
    for message in (*messages, *(dead_letter(message, QUEUE, "expired", 0).message for message in messages)):
        headers_of(split_properties(to_delivery(message, QUEUE.name).properties))


def property_seeds() -> Iterator[bytes]:
    """Properties without headers, with every field type, and with the headers that the broker interprets."""
    yield b"\x99\x00\x04json\x02\x05\x03500"
    every_type: list[FieldValue] = [
        None,
        True,
        1,
        1.5,
        Decimal("1.5"),
        "text",
        b"\xff",
        {"a": [datetime.fromtimestamp(1, UTC)]},
    ]
    yield b"\x20\x00" + encode_table({"all": every_type})
    yield b"\x20\x00" + encode_table(
        {"CC": ["a"], "BCC": ["b"], "x-death": [{"queue": "q", "reason": "expired", "count": 1}]}
    )


TARGETS: Final = (
    Target("amqp-frames", "the frames of an AMQP connection", read_frames, frame_seeds),
    Target("amqp-properties", "the properties and field tables of an AMQP message", pass_properties, property_seeds),
)
