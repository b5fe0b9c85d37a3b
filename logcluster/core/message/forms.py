"""The JSON and text forms of a message's properties, which the command line and the console share.

Text is not escaped here: each output escapes it in its own way.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import fields, replace
from datetime import datetime
from typing import Any, Final, NamedTuple

from logcluster.core.message.properties import MessageProperties
from logcluster.core.message.reading import Stored, may_have_protocol, properties_of
from logcluster.core.mqtt.descriptions import RetainedMessage
from logcluster.model.printable import printable_json
from logcluster.model.routing.table_json import table_to_plain
from logcluster.record.json_lines import RecordView, record_json

_COLLECTIONS: Final = ("headers", "user_properties", "attribute_types")
FIELD_NAMES: Final = tuple(one.name for one in fields(MessageProperties) if one.name not in ("protocol", *_COLLECTIONS))
"""The properties that have a single value, in the order in which they are shown."""
_ROUTINE: Final = ("routing_key", "topic", "group_id", "delivery_mode", "payload_format")
"""Left out of a summary: a list shows the key anyway, and the others are alike in most messages."""


class Entry(NamedTuple):
    """A property or header with a single value. The name of a nested one is its path, such as `x-death.0.count`."""

    name: str
    value: object

    @property
    def text(self) -> str:
        """The value for people."""
        match self.value:
            case None:
                return "null"
            case bool():
                return "true" if self.value else "false"
            case bytes():
                return self.value.decode(errors="backslashreplace")
            case datetime():
                return self.value.isoformat().replace("+00:00", "Z")
            case _:
                return str(self.value)

    @property
    def data(self) -> bytes:
        """That text in UTF-8, or a binary value unchanged."""
        return self.value if isinstance(self.value, bytes) else self.text.encode()


def protocol_properties(record: Stored) -> MessageProperties | None:
    """The properties of an AMQP, MQTT or SQS message. None for a record that has only plain headers."""
    found = properties_of(record) if may_have_protocol(record) else None
    return found if found is not None and found.protocol is not None else None


def field_entries(properties: MessageProperties) -> list[Entry]:
    """The properties that are set, apart from the application's headers."""
    return [Entry(name, value) for name in FIELD_NAMES if (value := getattr(properties, name)) is not None]


def header_entries(properties: MessageProperties) -> Iterator[Entry]:
    """The application's headers, with tables and arrays flattened."""
    for name, value in properties.user_properties or properties.headers.items():
        yield from _flattened(name, value)


def _flattened(path: str, value: object) -> Iterator[Entry]:
    if value and isinstance(value, dict | list):
        for step, item in value.items() if isinstance(value, dict) else enumerate(value):
            yield from _flattened(f"{path}.{step}", item)
    else:
        yield Entry(path, value)


def summary(properties: MessageProperties, length_max: int) -> str:
    """What tells one message from the next, as `name=value` pairs. Longer text is cut and ends with an ellipsis."""
    text = ""
    telling = [one for one in field_entries(properties) if one.name not in _ROUTINE and one.text not in ("", "false")]
    for entries in (header_entries(properties), telling):
        for entry in entries:
            text += f"{' ' if text else ''}{entry.name}={entry.text[: length_max + 1]}"
            if len(text) > length_max:
                return f"{text[:length_max]}…"
    return text


def retained_summary(message: RetainedMessage, length_max: int) -> str:
    """The summary of a retained message, for a list that has a column for its QoS."""
    return summary(replace(message.properties, qos=None, retain=None), length_max)


def properties_json(properties: MessageProperties) -> dict[str, Any]:
    """The properties that are set. Values that JSON lacks are tagged as in `table_json`."""
    table: dict[str, Any] = {"protocol": properties.protocol, **dict(field_entries(properties))}
    document = table_to_plain(table) | {"headers": table_to_plain(properties.headers)}
    if properties.user_properties:
        document["user_properties"] = [{"key": name, "value": text} for name, text in properties.user_properties]
    if properties.attribute_types:
        document["attribute_types"] = dict(properties.attribute_types)
    return document


def properties_field(record: Stored) -> Mapping[str, object]:
    """The field to add to a record's JSON object. A record without a protocol has none."""
    found = protocol_properties(record)
    return {} if found is None else {"properties": properties_json(found)}


def message_json(record: RecordView) -> dict[str, object]:
    """The JSON object of a record with its decoded properties."""
    document = record_json(record)
    document.update(properties_field(record))
    return document


def message_json_line(record: RecordView) -> bytes:
    """That object and a line feed."""
    return printable_json(message_json(record)).encode() + b"\n"
