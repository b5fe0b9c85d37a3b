"""The properties of a message: the flags and the property list of its content header.

Properties stay encoded, so that consumers receive the bytes that the publisher sent.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache
from typing import Final, TypeAlias

from logcluster.core.amqp.tables import UNLIMITED, MalformedData, decode_table, join_fields, raw_fields, skip_table
from logcluster.model.routing.entries import FieldValue

# Each property is identified by its flag.
CONTENT_TYPE: Final = 1 << 15
HEADERS: Final = 1 << 13
DELIVERY_MODE: Final = 1 << 12
PRIORITY: Final = 1 << 11
CORRELATION_ID: Final = 1 << 10
REPLY_TO: Final = 1 << 9
EXPIRATION: Final = 1 << 8
MESSAGE_ID: Final = 1 << 7
TIMESTAMP: Final = 1 << 6
USER_ID: Final = 1 << 4

Properties: TypeAlias = dict[int, bytes]
"""The encoded properties that are present, by flag. Strings and tables include their length."""

_FIXED_SIZES: Final = {DELIVERY_MODE: 1, PRIORITY: 1, TIMESTAMP: 8}
_UNDEFINED_FLAGS: Final = 0b11


@lru_cache(maxsize=256)
def _layout(flags: int) -> tuple[tuple[int, int], ...]:
    """The flag and the fixed size, or 0, of each property that is present."""
    if flags & _UNDEFINED_FLAGS:
        raise MalformedData("the content header has an undefined property flag")
    return tuple((1 << bit, _FIXED_SIZES.get(1 << bit, 0)) for bit in range(15, 1, -1) if flags >> bit & 1)


def split_properties(data: bytes, values_max: int = UNLIMITED) -> Properties:
    """Validate and split encoded properties.

    Args:
        values_max: for the headers. Properties that a broker has extended need no limit.

    Raises:
        MalformedData: a consumer could not decode them.
    """
    found: Properties = {}
    position = 2
    try:
        for flag, size in _layout(data[0] << 8 | data[1]):
            end = skip_table(data, position, values_max) if flag == HEADERS else position + (size or 1 + data[position])
            found[flag] = data[position:end]
            position = end
    except IndexError:
        raise MalformedData("the message properties are truncated") from None
    if position != len(data):
        raise MalformedData("the message properties do not match their flags")
    return found


def join_properties(properties: Properties) -> bytes:
    """Encode properties with their flags."""
    return sum(properties).to_bytes(2) + b"".join(properties[flag] for flag in sorted(properties, reverse=True))


def string_of(properties: Properties, flag: int) -> bytes | None:
    """Return a string property without its length, or None if it is absent."""
    found = properties.get(flag)
    return None if found is None else found[1:]


def headers_of(properties: Properties) -> dict[str, FieldValue]:
    """Decode the application's headers."""
    table = properties.get(HEADERS)
    return {} if table is None else decode_table(table)[0]


def hashable_of(properties: Properties) -> dict[str, FieldValue]:
    """Return the properties that a consistent-hash exchange can route by."""
    return {
        "correlation_id": string_of(properties, CORRELATION_ID),
        "message_id": string_of(properties, MESSAGE_ID),
        "timestamp": properties.get(TIMESTAMP),
    }


def raw_headers_of(properties: Properties) -> dict[bytes, bytes]:
    """Return the application's headers with encoded values."""
    table = properties.get(HEADERS)
    return {} if table is None else raw_fields(table)


def with_raw_headers(properties: Properties, headers: Mapping[bytes, bytes]) -> Properties:
    """Return a copy that has these headers instead of its own."""
    return {**properties, HEADERS: join_fields(headers)}
