"""The sections that hold a backup's state. Each is a sequence of keys and values.

    key size (4 bytes)   value size (4 bytes)   key   value

The records of coordinators are stored as in their internal topics, and metadata as in the metadata log. Every later
version can read both formats.
"""

from __future__ import annotations

import json
import struct
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Iterable, Mapping
from typing import Any, Final

from logcluster.core.coordinators.machine import RecordCodec
from logcluster.core.metadata.records import MetadataRecord
from logcluster.model.errors import BackupDamaged
from logcluster.wire.records import decode_batch

Pair = tuple[bytes, bytes]
WriteSection = Callable[[str, AsyncIterable[bytes]], Awaitable[None]]
ReadSection = Callable[[str], AsyncIterator[bytes]]

SETTINGS: Final = "settings"
RIGHTS: Final = "rights"
TRANSACTIONS: Final = "transactions"
OFFSETS: Final = "offsets"
QUEUES: Final = "queues"
SCHEDULES: Final = "schedules"
DEFINITIONS: Final = "definitions"
"""Present only if the cluster had AMQP definitions. Each value is a `RoutingDefinitions` message."""
CLOUD_QUEUES: Final = "cloud_queues"
"""Present only if the backup has cloud queues. Each value is a `CloudQueueDefinition` message."""
MQTT_SESSIONS: Final = "mqtt_sessions"
MQTT_RETAINED: Final = "mqtt_retained"
"""These two are present only in the backup of a whole cluster that has had an MQTT client."""

CUT_KEY: Final = b"cut"
"""In `SETTINGS`: JSON with the time of the cut, and the topic IDs by name."""
METADATA_KEY: Final = b"metadata"
"""In `SETTINGS` and `RIGHTS`: a batch of metadata records."""

_SIZES: Final = struct.Struct(">II")


def encode_pairs(pairs: Iterable[Pair]) -> bytes:
    """A part of a section."""
    return b"".join([part for key, value in pairs for part in (_SIZES.pack(len(key), len(value)), key, value)])


def describe_cut(topic_ids: Mapping[str, bytes], time_ms: int) -> Pair:
    """The first pair of `SETTINGS`."""
    cut = {"time_ms": time_ms, "topics": {name: topic_id.hex() for name, topic_id in topic_ids.items()}}
    return CUT_KEY, json.dumps(cut).encode()


async def read_pairs(read_section: ReadSection, name: str) -> AsyncIterator[Pair]:
    """The contents of a section, in order.

    Raises:
        BackupDamaged: the section ends within a record.
    """
    buffer = bytearray()
    async for chunk in read_section(name):
        buffer += chunk
        position = 0
        while len(buffer) - position >= _SIZES.size:
            key_size, value_size = _SIZES.unpack_from(buffer, position)
            middle = position + _SIZES.size + key_size
            if middle + value_size > len(buffer):
                break
            yield bytes(buffer[middle - key_size : middle]), bytes(buffer[middle : middle + value_size])
            position = middle + value_size
        del buffer[:position]
    if buffer:
        raise BackupDamaged(f"section {name!r} of the backup ends within a record")


async def read_records(read_section: ReadSection, name: str, codec: RecordCodec[Any]) -> AsyncIterator[Any]:
    """The records of a coordinator in a section, except kinds that a later version has added."""
    async for key, value in read_pairs(read_section, name):
        if (record := codec.decode(key, value)) is not None:
            yield record


async def read_metadata(read_section: ReadSection, name: str) -> tuple[dict[str, Any], list[MetadataRecord]]:
    """The description of the cut, if the section has it, and the metadata records."""
    cut: dict[str, Any] = {}
    records: list[MetadataRecord] = []
    async for key, value in read_pairs(read_section, name):
        if key == CUT_KEY:
            cut = json.loads(value)
        elif key == METADATA_KEY:
            records += decode_batch(value)
    return cut, records
