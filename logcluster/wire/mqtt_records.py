"""Encodes the records of the internal MQTT topics as MessagePack. `core/mqtt/records.py` defines them."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final, TypeAlias, cast

import msgspec

from logcluster.core.mqtt.records import CHUNK, PAYLOAD, STORED_TYPES, ChunkRecord, Reference, StoredChunk, numbered_key
from logcluster.model.errors import CorruptMessage
from logcluster.model.probes import probe

encode_record: Final = msgspec.msgpack.Encoder().encode
_DECODERS: Final = {kind: msgspec.msgpack.Decoder(record_type) for kind, record_type in STORED_TYPES.items()}
_CHUNK_DECODER: Final = msgspec.msgpack.Decoder(StoredChunk)

Get: TypeAlias = Callable[[bytes], bytes | None]
"""Returns the stored value of a key without its prefix."""


def decode_record(key: bytes, value: bytes) -> Any:
    """Decode the value of a key without its prefix. The key's first byte is enough.

    Raises:
        CorruptMessage: the value is not a record of that kind.
    """
    try:
        return _DECODERS[key[:1]].decode(value)
    except (KeyError, msgspec.DecodeError) as error:
        raise CorruptMessage(f"invalid MQTT record of kind {key[:1]!r}") from error


def _stored_chunk(value: bytes) -> StoredChunk:
    try:
        return _CHUNK_DECODER.decode(value)
    except msgspec.DecodeError as error:
        raise CorruptMessage("invalid MQTT chunk") from error


def refers_to(chunk: bytes | None, number: int) -> bool:
    entries = () if chunk is None else _stored_chunk(chunk).entries
    return any(isinstance(entry, Reference) and entry.number == number for entry in entries)


def whole_chunk(key: bytes, value: bytes | None, get: Get) -> ChunkRecord | None:
    """Decode a stored chunk with its shared payloads. Return None if it has been deleted since it was read.

    Raises:
        CorruptMessage: it is invalid, or lacks a payload.
    """
    if value is None:
        return None
    with suppress(msgspec.DecodeError):  # most have no reference
        return cast("ChunkRecord", _DECODERS[CHUNK].decode(value))
    first, stored = _stored_chunk(value)
    entries = []
    for entry in stored:
        if isinstance(entry, bytes):
            entries.append(entry)
        elif (payload := get(numbered_key(PAYLOAD, entry.number))) is not None:
            probe("mqtt.payload.read")
            entries.append(entry.head + decode_record(PAYLOAD, payload).data)
        elif (current := get(key)) != value:
            return whole_chunk(key, current, get)
        else:
            raise CorruptMessage(f"shared MQTT payload {entry.number} is missing")
    return ChunkRecord(first, entries)
