"""Turns Avro, Protobuf and JSON data in Confluent's wire format into JSON text on one line. Pure."""

from __future__ import annotations

import base64
import datetime
import json
import math
from collections.abc import Callable
from functools import partial
from typing import Any, Final

import msgspec

from logcluster.model.limits import KIB
from logcluster.schemas.wire_format import PREFIX_SIZE_BYTES, read_message_indexes

LENGTH_MIN: Final = 256 * KIB
LENGTH_PER_BYTE: Final = 64
"""Names and symbols come from the schema and can be long, so the text has a limit that follows the size of the data."""


def render_json(data: bytes) -> str:
    """JSON data without its line breaks. Numbers keep their spelling."""
    return msgspec.json.format(data[PREFIX_SIZE_BYTES:], indent=-1).decode()


def indented_json(text: str) -> str:
    """JSON text with one value per line, or the text unchanged if it is not JSON. Numbers keep their spelling."""
    try:
        return msgspec.json.format(text, indent=2)
    except ValueError, RecursionError:
        return text


def renderer_of(parsed: Any) -> Callable[[bytes], str]:
    """The function that renders data of a parsed Avro or Protobuf schema."""
    if parsed.schema_type == "AVRO":
        from logcluster.schemas.avro_data import AvroData

        return partial(_render, AvroData(parsed, keeps_stored=True).read)
    return partial(_render, partial(_read_protobuf, parsed))


def _read_protobuf(parsed: Any, data: bytes) -> Any:
    from google.protobuf import json_format, message_factory, unknown_fields

    from logcluster.schemas.protobuf import message_path

    indexes, position = read_message_indexes(data)
    name = ".".join(filter(None, (parsed.file.package, *message_path(parsed.file, indexes))))
    message = message_factory.GetMessageClass(parsed.pool.FindMessageTypeByName(name)).FromString(data[position:])
    if len(unknown_fields.UnknownFieldSet(message)):
        raise ValueError("the data has fields that its schema lacks, which the JSON would hide")
    return json_format.MessageToDict(message, preserving_proto_field_name=True, descriptor_pool=parsed.pool)


def _render(read: Callable[[bytes], Any], data: bytes) -> str:
    value = _Converter(LENGTH_MIN + LENGTH_PER_BYTE * len(data)).convert(read(data))
    return json.dumps(value, ensure_ascii=False, separators=(",", ":"))


class _Converter:
    """Replaces the values that JSON lacks with strings, and limits the length of all strings together."""

    def __init__(self, length_max: int) -> None:
        self._length_left = length_max

    def convert(self, value: Any) -> Any:
        if isinstance(value, str):
            self._length_left -= len(value)
            if self._length_left < 0:
                raise ValueError("the JSON text would be too long")
            return value
        if isinstance(value, dict):
            return {self.convert(name): self.convert(item) for name, item in value.items()}
        if isinstance(value, list):
            return [self.convert(item) for item in value]
        if isinstance(value, float):
            return value if math.isfinite(value) else json.dumps(value)
        if isinstance(value, bytes):
            return base64.b64encode(value).decode()
        if isinstance(value, datetime.date | datetime.time):
            return value.isoformat()
        return value if value is None or isinstance(value, int) else str(value)
