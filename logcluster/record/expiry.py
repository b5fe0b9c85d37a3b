"""The time to live of a record, stored as an expiry time in a header. The last header applies; a non-numeric one means
none.

Few records have one, and searching the bytes for its name is much cheaper than parsing the headers.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from logcluster.model.header_names import EXPIRES_AT_HEADER
from logcluster.record.steps import last_header_value

_NAME: Final = EXPIRES_AT_HEADER.encode()
_DIGITS_MAX: Final = 18


def expiry_header(expires_at_ms: int) -> tuple[str, bytes]:
    """The header of a record that is not wanted any more at `expires_at_ms`."""
    return EXPIRES_AT_HEADER, b"%d" % expires_at_ms


def expiry_of(headers: Iterable[tuple[str, bytes | None]]) -> int | None:
    """When a record with these headers expires; None: never."""
    expires_at_ms = None
    for name, value in headers:
        if name == EXPIRES_AT_HEADER:
            expires_at_ms = _parse(value)
    return expires_at_ms


def is_expired(headers: Iterable[tuple[str, bytes | None]], wall_ms: int) -> bool:
    """Whether the time to live of a record with these headers is over."""
    expires_at_ms = expiry_of(headers)
    return expires_at_ms is not None and expires_at_ms < wall_ms


def may_expire(records: bytes, start: int = 0, end: int | None = None) -> bool:
    """Whether any of these uncompressed records can have a time to live; false for almost every batch."""
    return records.rfind(_NAME, start, end) >= 0  # about twice as fast as `find`


def expiry_of_raw(records: bytes, start: int, end: int) -> int | None:
    """When the record in `[start, end)` of a batch's uncompressed records expires; `start` is where its length stands.

    The record is whole, as one of a batch that was checked. Ask `may_expire` first, once for all of them.
    """
    return time_of_raw(records, start, end, _NAME)


def time_of_raw(records: bytes, start: int, end: int, name: bytes) -> int | None:
    """As `expiry_of_raw`, for any header whose value is a time."""
    if records.find(name, start, end) < 0:
        return None
    return _parse(last_header_value(records, start, name))


def _parse(value: bytes | None) -> int | None:
    is_number = value is not None and value.isdigit() and len(value) <= _DIGITS_MAX
    return int(value) if is_number and value is not None else None
