"""Parses an input line into a record: a value with an optional key, or an object as `consume -o json` prints it.

Invariant: parsing the output of `json_lines.json_line` reproduces the key, value, headers and timestamp exactly, and
distinguishes absent values from empty ones.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from logcluster.cli.file_text import InputRefused, Say
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX, MIB
from logcluster.model.printable import printable

Headers = list[tuple[str, bytes | None]]
TIMESTAMP_MS_MAX: Final = 2**63 - 1
JSON_LINE_BYTES_MAX: Final = 6 * BATCH_SIZE_BYTES_MAX + MIB
"""A control character of the value takes six bytes in JSON; the rest is for the names of the fields."""
_EXCERPT_LENGTH_MAX: Final = 60
_KNOWN_FIELDS: Final = frozenset(
    {"topic", "partition", "offset", "timestamp_ms", "key", "key_base64", "value", "value_base64", "headers"}
    | {"properties"}  # decoded from the headers, which alone are written
    | {f"{part}_{name}" for part in ("key", "value") for name in ("decoded", "schema_id", "schema_type")}
)


class InputRecord(NamedTuple):
    """One record, with its fields in the order of the producer's arguments."""

    value: bytes | None
    key: bytes | None = None
    headers: Headers | None = None
    partition: int | None = None
    timestamp_ms: int | None = None


ReadRecord = Callable[[bytes], InputRecord | None]
"""Reads a line; None: there is no record on it. Raises `InputRefused` without the line's number."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LineReader:
    """Parses each line as a value, or as a key and a value."""

    key: bytes | None = None
    key_separator: bytes | None = None
    headers: Headers = field(default_factory=list)
    partition: int | None = None
    is_empty_null: bool = False

    def __call__(self, line: bytes) -> InputRecord:
        key, value = self.key, line
        if self.key_separator is not None:
            before, separator, after = line.partition(self.key_separator)
            if separator:
                key, value = before, after
        return InputRecord(None if self.is_empty_null and not value else value, key, self.headers, self.partition)


class JsonReader:
    """Parses each line as an object with the fields of `consume -o json`. Only `value` is required.

    Args:
        headers: Headers to append to those of every record.
        partition: The partition for all records. If None, the key decides.
        is_partition_kept: Whether each record goes to the partition in its `partition` field.
        say: Called once for each unknown field.
    """

    def __init__(
        self, *, headers: Headers, partition: int | None = None, is_partition_kept: bool = False, say: Say
    ) -> None:
        self._headers = headers
        self._partition = partition
        self._is_partition_kept = is_partition_kept
        self._say = say
        self._fields = set(_KNOWN_FIELDS)

    def __call__(self, line: bytes) -> InputRecord | None:
        if not line.strip():
            return None
        document = _object(line)
        if not self._fields.issuperset(document):
            unknown = [name for name in document if name not in self._fields]
            self._fields.update(unknown)
            self._say(f"ignoring unknown fields: {', '.join(map(repr, unknown))}")
        if "value" not in document and "value_base64" not in document:
            raise InputRefused(
                "the value field is missing",
                hint="to send each line as the value, omit --format json; otherwise add the field to each object",
            )
        partition = self._partition
        if self._is_partition_kept:
            partition = _integer(document, "partition", 2**31 - 1)
            if partition is None:
                raise InputRefused("the partition field is missing", hint="add the field, or omit --keep-partitions")
        return InputRecord(
            _bytes(document, "value"),
            _bytes(document, "key"),
            [*_headers(document.get("headers")), *self._headers],
            partition,
            _integer(document, "timestamp_ms", TIMESTAMP_MS_MAX),
        )


def _object(line: bytes) -> dict[str, object]:
    try:
        document = json.loads(line.decode())
    except UnicodeDecodeError as error:
        raise InputRefused(
            f"byte {error.start + 1} is not UTF-8: {excerpt(line)}",
            hint="JSON must be UTF-8; name the input's encoding, as in --encoding cp1252",
        ) from error
    except (json.JSONDecodeError, RecursionError) as error:
        why = (
            f"{error.msg} at character {error.pos + 1}"
            if isinstance(error, json.JSONDecodeError)
            else "nested too deeply"
        )
        raise InputRefused(
            f"invalid JSON: {why}: {excerpt(line)}",
            hint="each line must be one object, as printed by `consume -o json` or `jq -c`",
        ) from error
    if not isinstance(document, dict):
        raise InputRefused(
            f"expected a JSON object: {excerpt(line)}",
            hint="use `jq -c '.[]'` to print the items of an array one per line",
        )
    return document


def _bytes(document: dict[str, object], name: str) -> bytes | None:
    """Text, or bytes in base64, or neither."""
    text, encoded = document.get(name), document.get(f"{name}_base64")
    if encoded is not None:
        if text is not None:
            raise InputRefused(f"{name} and {name}_base64 are both set", hint="omit one of them, or set it to null")
        try:
            return base64.b64decode(encoded, validate=True)  # type: ignore[arg-type]  # TypeError is handled below
        except (ValueError, TypeError) as error:
            raise InputRefused(f"{name}_base64 is not valid base64: {excerpt(encoded)}") from error
    if text is None:
        return None
    if not isinstance(text, str):
        raise InputRefused(
            f"{name} must be a string: {excerpt(text)}",
            hint=f"use `jq -c '.{name} |= tojson'` to convert it to a string",
        )
    return _encoded(text, name)


def _encoded(text: str, name: str) -> bytes:
    try:
        return text.encode()
    except UnicodeEncodeError as error:
        raise InputRefused(
            f"{name} contains an unpaired surrogate: {json.dumps(text)[:_EXCERPT_LENGTH_MAX]}"
        ) from error


def _headers(found: object) -> Headers:
    """A list of objects with `key` and `value`, or one object with a value for each name."""
    if found is None:
        return []
    if isinstance(found, dict):
        return [(name, _bytes({"value": value}, "value")) for name, value in found.items()]
    if not isinstance(found, list) or not all(isinstance(header, dict) for header in found):
        raise InputRefused(
            f"headers must be an array of objects: {excerpt(found)}", hint='write [{"key": "a", "value": "1"}]'
        )
    headers: Headers = []
    for header in found:
        name = header.get("key")
        if not isinstance(name, str):
            raise InputRefused(f"a header has no key: {excerpt(header)}", hint='write {"key": "a", "value": "1"}')
        _encoded(name, "the key of a header")
        headers.append((name, _bytes(header, "value")))
    return headers


def _integer(document: dict[str, object], name: str, most: int) -> int | None:
    """A number from 0 on; what `consume` prints for none, -1, counts as none."""
    number = document.get(name)
    if number is None or number == -1:
        return None
    if not isinstance(number, int) or isinstance(number, bool) or not 0 <= number <= most:
        raise InputRefused(f"{name} must be an integer from 0 to {most}: {excerpt(number)}")
    return number


def excerpt(found: object, *, length_max: int = _EXCERPT_LENGTH_MAX) -> str:
    """The start of a piece of input, for an error message."""
    text = found.decode(errors="replace") if isinstance(found, bytes) else json.dumps(found, ensure_ascii=False)
    shown = text if len(text) <= length_max else f"{text[:length_max]}…"
    return printable(shown)
