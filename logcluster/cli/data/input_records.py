"""Parses an input line into a record: a value with an optional key, a JSON value, or what `consume -o json` prints.

Invariant: parsing the output of `json_lines.json_line` reproduces the key, value, headers and timestamp exactly, and
distinguishes absent values from empty ones.
"""

from __future__ import annotations

import base64
import codecs
import json
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final, NamedTuple, NoReturn

from logcluster.cli.file_text import InputRefused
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


ReadRecord = Callable[[bytes], InputRecord]
"""Reads a line. Raises `InputRefused` without the line's number."""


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


@dataclass(frozen=True, slots=True, kw_only=True)
class JsonLinesReader(LineReader):
    """Takes each line as a value, after checking that it is JSON."""

    def __call__(self, line: bytes) -> InputRecord:
        _parsed(line, _CHECKER, hint="each line must be one JSON value, as printed by `jq -c`; or use --format line")
        return InputRecord(line, self.key, self.headers, self.partition)


class JsonReader:
    """Parses each line as an object with the fields of `consume -o json`. Only `value` is required.

    Args:
        headers: Headers to append to those of every record.
        partition: The partition for all records. If None, the key decides.
        is_partition_kept: Whether each record goes to the partition in its `partition` field.
    """

    def __init__(self, *, headers: Headers, partition: int | None = None, is_partition_kept: bool = False) -> None:
        self._headers = headers
        self._partition = partition
        self._is_partition_kept = is_partition_kept

    def __call__(self, line: bytes) -> InputRecord:
        document = _object(line)
        if "value" not in document and "value_base64" not in document:
            raise InputRefused(
                "the value field is missing",
                hint="to send each line as the value, use --format jsonl; otherwise add the field to each object",
            )
        if not _KNOWN_FIELDS.issuperset(document):
            raise InputRefused(
                f"unknown fields would be lost: {excerpt(sorted(document.keys() - _KNOWN_FIELDS))}",
                hint="to send each line as the value, use --format jsonl; otherwise rename or remove these fields",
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


def _refuse_constant(name: str) -> NoReturn:
    raise InputRefused(f"invalid JSON: {name} is not a number", hint="write null or a string instead")


_DECODER: Final = json.JSONDecoder()
_CHECKER: Final = json.JSONDecoder(parse_constant=_refuse_constant, parse_int=str, parse_float=str)


def _parsed(line: bytes, decoder: json.JSONDecoder, *, hint: str) -> object:
    if line.startswith(codecs.BOM_UTF8):
        raise InputRefused("a byte order mark starts the line", hint="produce concatenated files one at a time")
    try:
        return decoder.decode(line.decode())
    except UnicodeDecodeError as error:
        raise InputRefused(
            f"byte {error.start + 1} is not UTF-8: {excerpt(line)}",
            hint="JSON must be UTF-8; name the input's encoding, as in --encoding cp1252",
        ) from error
    except json.JSONDecodeError as error:
        reason = f"{error.msg} at character {error.pos + 1}"
    except RecursionError:
        reason = "nested too deeply"
    except ValueError:
        reason = "a number is too long"
    raise InputRefused(f"invalid JSON: {reason}: {excerpt(line)}", hint=hint)


def _object(line: bytes) -> dict[str, object]:
    document = _parsed(line, _DECODER, hint="each line must be one object, as printed by `consume -o json` or `jq -c`")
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
