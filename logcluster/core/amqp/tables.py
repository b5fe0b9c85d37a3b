"""Field tables, with the field types of RabbitMQ's errata to the specification.

Decoding loses the width of numbers, so a table that a client sent is changed with `raw_fields` and `join_fields`, which
keep every other field byte for byte.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from itertools import repeat
from typing import Final

from logcluster.model.routing.entries import FieldValue, Table

DEPTH_MAX: Final = 32
"""How deeply tables and arrays may be nested."""
VALUES_MAX: Final = 65_536
"""In the headers of a message, at all levels. A frame can hold more only if they are nulls."""
UNLIMITED: Final = 2**31
SHORT_STRING_BYTES_MAX: Final = 255

_LENGTH: Final = struct.Struct(">I")
_DECIMAL: Final = struct.Struct(">Bi")
_TIMESTAMP: Final = struct.Struct(">Q")
_NUMBERS: Final = {
    ord(tag): struct.Struct(f">{code}") for tag, code in zip("tbBsUuIilLfd", "?bBhhHiIqqfd", strict=True)
}
_FIXED_SIZES: Final = {tag: number.size for tag, number in _NUMBERS.items()} | {ord("D"): 5, ord("T"): 8, ord("V"): 0}
_STRING, _BYTES, _ARRAY, _TABLE, _DECIMAL_TAG, _TIME = b"SxAFDT"
_SIZED_TAGS: Final = frozenset({_STRING, _BYTES})
_DECIMAL_EXPONENTS: Final = range(-255, 10)
"""The scale has one byte, and the digits four."""
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


class MalformedData(ValueError):
    """The bytes do not follow the AMQP format."""


class TooManyValues(MalformedData):
    """A table is well-formed as far as it was read, but has more values than its reader accepts."""


def skip_table(data: bytes, position: int, values_max: int = UNLIMITED) -> int:
    """Validate the table at `position` without decoding it, and return its end.

    Raises:
        MalformedData: the table is truncated, too deep or too large, or has an unknown field type.
    """
    return _skip_value(data, _TABLE, position, len(data), values_max)


def _sized(data: bytes, position: int) -> tuple[int, int]:
    """Return the start and end of the contents of a string, table or array."""
    end = position + 4 + int.from_bytes(data[position : position + 4])
    if end > len(data):
        raise MalformedData("a table or array is longer than its frame")
    return position + 4, end


def _skip_value(data: bytes, tag: int, position: int, limit: int, values_max: int) -> int:
    """Return the end of the value whose tag precedes `position`."""
    enclosing: list[tuple[int, bool]] = []
    is_in_table = False
    for _ in repeat(None, values_max + 1):
        if tag in _SIZED_TAGS:
            position += 4 + int.from_bytes(data[position : position + 4])
        elif tag in _FIXED_SIZES:
            position += _FIXED_SIZES[tag]
        elif tag not in (_TABLE, _ARRAY):
            raise MalformedData(f"unknown field type 0x{tag:02x}")
        elif len(enclosing) == DEPTH_MAX:
            raise MalformedData(f"tables and arrays are nested more than {DEPTH_MAX} levels deep")
        else:
            enclosing.append((limit, is_in_table))
            position, limit = _sized(data, position)
            is_in_table = tag == _TABLE
        while position >= limit or not enclosing:
            if position > limit:
                raise MalformedData("a field is longer than its table or array")
            if not enclosing:
                return position
            limit, is_in_table = enclosing.pop()
        if is_in_table and (position := position + 1 + data[position]) >= limit:
            raise MalformedData("a field has no value")
        tag = data[position]
        position += 1
    raise TooManyValues(f"a table has more than {values_max:,} values")


def decode_table(data: bytes, position: int = 0, values_max: int = UNLIMITED) -> tuple[dict[str, FieldValue], int]:
    """Return the table at `position`, and its end.

    A string that is not UTF-8 becomes `bytes`, and a timestamp beyond the year 9999 becomes an `int`.

    Raises:
        MalformedData: as `skip_table`.
    """
    skip_table(data, position, values_max)
    return _decode_table(data, position)


def _decode_table(data: bytes, position: int) -> tuple[dict[str, FieldValue], int]:
    position, end = _sized(data, position)
    table: dict[str, FieldValue] = {}
    while position < end:
        name_end = position + 1 + data[position]
        name = data[position + 1 : name_end].decode(errors="replace")
        table[name], position = _decode_value(data, name_end)
    return table, end


def decode_value(raw: bytes) -> FieldValue:
    """Decode a value that `raw_fields` returned."""
    return _decode_value(raw, 0)[0]


def _decode_value(data: bytes, position: int) -> tuple[FieldValue, int]:
    tag = data[position]
    position += 1
    if (number := _NUMBERS.get(tag)) is not None:
        return number.unpack_from(data, position)[0], position + number.size
    if tag in (_STRING, _BYTES):
        start, end = _sized(data, position)
        return text_or_bytes(data[start:end]) if tag == _STRING else data[start:end], end
    if tag == _TABLE:
        return _decode_table(data, position)
    if tag == _ARRAY:
        position, end = _sized(data, position)
        items: list[FieldValue] = []
        while position < end:
            item, position = _decode_value(data, position)
            items.append(item)
        return items, end
    if tag == _DECIMAL_TAG:
        scale, digits = _DECIMAL.unpack_from(data, position)
        return Decimal(digits).scaleb(-scale), position + _DECIMAL.size
    if tag == _TIME:
        return time_of(_TIMESTAMP.unpack_from(data, position)[0]), position + _TIMESTAMP.size
    return None, position


def text_or_bytes(data: bytes) -> str | bytes:
    """Return the text if the bytes are UTF-8, and otherwise the bytes."""
    try:
        return data.decode()
    except UnicodeDecodeError:
        return data


def time_of(seconds: int) -> datetime | int:
    """Return the time in UTC, or the number if it is beyond the year 9999."""
    try:
        return _EPOCH + timedelta(seconds=seconds)
    except OverflowError:
        return min(seconds, 2**63 - 1)


def raw_fields(table: bytes) -> dict[bytes, bytes]:
    """Split an encoded table into names and encoded values.

    Raises:
        MalformedData: as `skip_table`.
    """
    position, end = _sized(table, 0)
    fields: dict[bytes, bytes] = {}
    while position < end:
        name_end = position + 1 + table[position]
        if name_end >= end:
            raise MalformedData("a field has no value")
        value_end = _skip_value(table, table[name_end], name_end + 1, end, UNLIMITED)
        fields[table[position + 1 : name_end]] = table[name_end:value_end]
        position = value_end
    return fields


def join_fields(fields: Mapping[bytes, bytes]) -> bytes:
    """Encode a table from names and encoded values."""
    return _with_length(b"".join(short_string(name) + value for name, value in fields.items()))


def encode_table(table: Table) -> bytes:
    """Encode a table, including its length.

    Raises:
        MalformedData: a name or a number does not fit.
    """
    return join_fields({name.encode(): encode_value(value) for name, value in table.items()})


def encode_value(value: FieldValue) -> bytes:
    """Encode a value with its type. Integers have 64 bits, which is what Java clients expect of counts.

    Raises:
        MalformedData: a name or a number does not fit.
    """
    try:
        return _encode_value(value)
    except struct.error:
        raise MalformedData(f"{value!r} does not fit in an AMQP field") from None


def _encode_value(value: FieldValue) -> bytes:
    match value:
        case None:
            return b"V"
        case bool():
            return b"t\x01" if value else b"t\x00"
        case int():
            return struct.pack(">cq", b"l", value)
        case float():
            return struct.pack(">cd", b"d", value)
        case str():
            return b"S" + _with_length(value.encode())
        case bytes():
            return b"x" + _with_length(value)
        case Decimal():
            exponent = value.as_tuple().exponent
            if not isinstance(exponent, int) or exponent not in _DECIMAL_EXPONENTS:
                raise MalformedData(f"{value} does not fit in an AMQP field")
            scale = max(0, -exponent)
            return b"D" + _DECIMAL.pack(scale, int(value.scaleb(scale)))
        case datetime():
            aware = value if value.tzinfo else value.replace(tzinfo=UTC)
            return b"T" + _TIMESTAMP.pack((aware - _EPOCH) // timedelta(seconds=1))
        case list():
            return b"A" + _with_length(b"".join(map(encode_value, value)))
        case dict():
            return b"F" + encode_table(value)


def short_string(data: bytes) -> bytes:
    """Prefix the bytes with their length.

    Raises:
        MalformedData: there are more than 255.
    """
    if len(data) > SHORT_STRING_BYTES_MAX:
        raise MalformedData(f"a short string has {len(data)} bytes; the maximum is {SHORT_STRING_BYTES_MAX}")
    return len(data).to_bytes() + data


def _with_length(data: bytes) -> bytes:
    return _LENGTH.pack(len(data)) + data
