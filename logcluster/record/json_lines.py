"""The JSON form of a record, which `consume -o json` prints and the console's downloads contain."""

from __future__ import annotations

import base64
from collections.abc import Sequence
from typing import Protocol

from logcluster.model.printable import printable_json


class RecordView(Protocol):
    """The fields of a record that formatting uses."""

    @property
    def topic(self) -> str: ...
    @property
    def partition(self) -> int: ...
    @property
    def offset(self) -> int: ...
    @property
    def timestamp_ms(self) -> int: ...
    @property
    def key(self) -> bytes | None: ...
    @property
    def value(self) -> bytes | None: ...
    @property
    def headers(self) -> Sequence[tuple[str, bytes | None]]: ...


def json_line(record: RecordView) -> bytes:
    """One JSON object and a line feed."""
    return printable_json(record_json(record)).encode() + b"\n"


def record_json(record: RecordView) -> dict[str, object]:
    """The fields of that object; bytes that are not UTF-8 travel in `key_base64` or `value_base64`."""
    document: dict[str, object] = {
        "topic": record.topic,
        "partition": record.partition,
        "offset": record.offset,
        "timestamp_ms": record.timestamp_ms,
    }
    put_bytes(document, "key", record.key)
    put_bytes(document, "value", record.value)
    document["headers"] = headers_json(record.headers)
    return document


def headers_json(headers: Sequence[tuple[str, bytes | None]]) -> list[dict[str, object]]:
    """A list, because the order matters and a name may be repeated."""
    documents = []
    for name, value in headers:
        document: dict[str, object] = {"key": name}
        put_bytes(document, "value", value)
        documents.append(document)
    return documents


def put_bytes(document: dict[str, object], name: str, data: bytes | None) -> None:
    """Store text under `name`, and bytes that are not UTF-8 under `name_base64`."""
    if data is None:
        document[name] = None
        return
    try:
        document[name] = data.decode()
    except UnicodeDecodeError:
        document[name] = None
        document[f"{name}_base64"] = base64.b64encode(data).decode()
