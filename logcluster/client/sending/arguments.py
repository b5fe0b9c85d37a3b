"""Validates the arguments of `Producer.send`, so that an invalid one fails only its own call. Pure.

A record that joins a batch immediately is validated by the batch builder, and these functions run only to explain its
failure. A record that is processed later, by a task that other records share, is validated here first.
"""

from __future__ import annotations

import operator
import reprlib
from collections.abc import Collection, Mapping
from typing import Any, Final

from logcluster.model.errors import InvalidRecord, InvalidRequest, InvalidTimestamp, UnknownTopicOrPartition

PLAUSIBLE_TIMESTAMP_MS_MAX: Final = 253_402_300_799_999
"""The end of the year 9999. A later timestamp is probably in microseconds or nanoseconds."""
ARGUMENT_ERRORS: Final = (TypeError, ValueError, AttributeError, BufferError, InvalidRecord)
"""The errors that an argument of the wrong type causes while a record is routed and encoded."""
_INT64_MAX: Final = 2**63 - 1


def checked_timestamp(timestamp_ms: object) -> int:
    """Return the timestamp as an `int`, or raise `InvalidTimestamp`."""
    number = _integer(timestamp_ms)
    if number is None or not 0 <= number <= _INT64_MAX:
        raise InvalidTimestamp(
            f"timestamp_ms must be a non-negative 64-bit integer, not {_shown(timestamp_ms)}",
            hint="pass milliseconds since 1970, for example `int(time.time() * 1000)`",
        ) from None
    return number


def checked_partition(partition: object) -> int:
    """Return the partition number as an `int`, or raise `InvalidRequest`. The partition may not exist."""
    number = _integer(partition)
    if number is None or abs(number) > _INT64_MAX:
        raise InvalidRequest(
            f"partition must be a partition number, not {_shown(partition)}", hint="pass an `int`, or omit `partition`"
        ) from None
    return number


def check_topic(topic: object) -> None:
    """Raise `UnknownTopicOrPartition` unless the topic is a string."""
    if not isinstance(topic, str):
        raise UnknownTopicOrPartition(f"topic must be a string, not {_shown(topic)}", hint="") from None


def checked_bytes(name: str, data: Any, *, option: str) -> bytes | None:
    """Return a key or value as `bytes`, which the caller can no longer modify, or raise `InvalidRecord`."""
    if data is None or type(data) is bytes:
        return data
    try:
        with memoryview(data) as view:
            if view.c_contiguous:
                return view.tobytes()
    except TypeError, ValueError, BufferError:
        pass
    kind = type(data).__name__
    hint = f"encode it first, or create the producer with `{option}={kind}`"
    raise InvalidRecord(f"{name} must be bytes or None, not {kind}", hint=hint) from None


def checked_headers(headers: Any) -> list[tuple[str, bytes | None]]:
    """Return a copy of the headers as a list of pairs, or raise `InvalidRecord`."""
    if not headers:
        return []
    hint = 'for example: headers={"source": b"web"}'
    if isinstance(headers, str | bytes) or not isinstance(headers, Collection):
        raise InvalidRecord(
            f"headers must be a mapping or a list of (name, value) pairs, not {type(headers).__name__}", hint=hint
        ) from None
    pairs = []
    for header in headers.items() if isinstance(headers, Mapping) else headers:
        if not isinstance(header, tuple) or len(header) != 2:
            raise InvalidRecord(f"a header must be a (name, value) tuple, not {_shown(header)}", hint=hint) from None
        name, value = header
        if not isinstance(name, str) or name.encode(errors="replace").decode() != name:
            raise InvalidRecord(f"a header name must be valid text, not {_shown(name)}", hint=hint) from None
        if value is not None and not isinstance(value, bytes):
            message = f"the value of header {_shown(name)} must be bytes or None, not {type(value).__name__}"
            raise InvalidRecord(message, hint=hint) from None
        pairs.append((name, value))
    return pairs


def checked_record(
    topic: object, value: object, key: object, headers: object, partition: object
) -> tuple[bytes | None, bytes | None, list[tuple[str, bytes | None]], int | None]:
    """Return the value, key, headers and partition in a form that can be kept and encoded later.

    Raises:
        RequestError: An argument is invalid.
    """
    check_topic(topic)
    return (
        checked_bytes("the value of a record", value, option="value_type"),
        checked_bytes("the key of a record", key, option="key_type"),
        checked_headers(headers),
        None if partition is None else checked_partition(partition),
    )


def key_and_value(record: bytes | tuple[bytes | None, bytes | None]) -> tuple[bytes | None, bytes | None]:
    """Split an item of `send_many`, or raise `InvalidRecord`."""
    if not isinstance(record, tuple):
        return None, record
    if len(record) != 2:
        raise InvalidRecord(
            f"a record must be a value or a (key, value) pair, not a tuple of length {len(record)}", hint=""
        )
    return record


def _integer(number: Any) -> int | None:
    """Convert any integer type, such as NumPy's, to `int`. Return `None` for other types and for `bool`."""
    try:
        return None if isinstance(number, bool) else operator.index(number)
    except TypeError:
        return None


def _shown(argument: object) -> str:
    try:
        return reprlib.repr(argument)
    except ValueError:  # Python does not format integers with thousands of digits
        return "a number that is too long to show"
