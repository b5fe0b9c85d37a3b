"""Converts between encoded properties and a table with AMQP's names for them."""

from __future__ import annotations

from typing import Final

from logcluster.core.amqp.properties import HEADERS, headers_of, join_properties, split_properties
from logcluster.core.amqp.tables import encode_table, short_string, text_or_bytes
from logcluster.model.errors import InvalidRequest
from logcluster.model.routing.entries import FieldValue, Table

NAMES: Final = (
    *("content_type", "content_encoding", "headers", "delivery_mode", "priority", "correlation_id", "reply_to"),
    *("expiration", "message_id", "timestamp", "type", "user_id", "app_id", "cluster_id"),
)
_FLAGS: Final = {name: 1 << 15 - index for index, name in enumerate(NAMES)}
_INTEGER_SIZES: Final = {"delivery_mode": 1, "priority": 1, "timestamp": 8}


def encode_properties(table: Table) -> bytes:
    """Encode the properties that are not None. Raises `InvalidRequest` for an unknown name or an invalid value."""
    encoded = {}
    for name, value in table.items():
        if name not in _FLAGS:
            raise InvalidRequest(f"{name!r} is not a message property", hint=f"choose from {', '.join(NAMES)}")
        try:
            if value is not None:
                encoded[_FLAGS[name]] = _encode(name, value)
        except (ValueError, OverflowError, RecursionError) as error:
            raise InvalidRequest(f"the property {name} is invalid: {error}") from None
    return join_properties(encoded)


def _encode(name: str, value: FieldValue) -> bytes:
    if name == "headers":
        if not isinstance(value, dict):
            raise ValueError("it must be a table")
        return encode_table(value)
    if name in _INTEGER_SIZES:
        if not isinstance(value, int):
            raise ValueError("it must be an integer")
        return value.to_bytes(_INTEGER_SIZES[name])
    if not isinstance(value, str | bytes):
        raise ValueError("it must be a string")
    return short_string(value.encode() if isinstance(value, str) else value)


def decode_properties(data: bytes) -> dict[str, FieldValue]:
    """Reverse `encode_properties`. A string that is not UTF-8 becomes `bytes`."""
    found = split_properties(data)
    table: dict[str, FieldValue] = {}
    for name, flag in _FLAGS.items():
        if flag == HEADERS and flag in found:
            table[name] = headers_of(found)
        elif flag in found:
            table[name] = int.from_bytes(found[flag]) if name in _INTEGER_SIZES else text_or_bytes(found[flag][1:])
    return table
