"""Converts the parts of a record to and from its protobuf message."""

from __future__ import annotations

from collections.abc import Iterable

from logcluster.record.header_filter import HeaderFilter
from logcluster.wire.gen.logcluster.v1 import record_pb2


def record_message(
    key: bytes | None, value: bytes | None, headers: Iterable[tuple[str, bytes | None]]
) -> record_pb2.Record:
    """Return the message of a record, without a timestamp or an offset."""
    return record_pb2.Record(
        key=key, value=value, headers=[record_pb2.Header(key=name, value=content) for name, content in headers]
    )


def fill_record(
    record: record_pb2.Record, key: bytes | None, value: bytes | None, headers: Iterable[tuple[str, bytes | None]]
) -> None:
    """Fill the empty record field of another message, which is faster than copying a `record_message` into it."""
    if key is not None:
        record.key = key
    if value is None:
        record.SetInParent()
    else:
        record.value = value
    for name, content in headers:
        record.headers.add(key=name, value=content)


def record_parts(record: record_pb2.Record) -> tuple[bytes | None, bytes | None, list[tuple[str, bytes | None]]]:
    """Return the key, the value and the headers. What is absent is None."""
    return (
        record.key if record.HasField("key") else None,
        record.value if record.HasField("value") else None,
        [(header.key, header.value if header.HasField("value") else None) for header in record.headers],
    )


def filter_headers(record: record_pb2.Record, header_filter: HeaderFilter) -> None:
    """Apply a filter in place."""
    key, _, headers = record_parts(record)
    if (kept := header_filter.apply(key, headers)) != headers:
        del record.headers[:]
        for name, value in kept:
            record.headers.add(key=name, value=value)
