"""The properties of AMQP, MQTT and SQS messages in lists, in searches and on a record's page. Pure, and bounded."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from dataclasses import replace
from itertools import chain, islice
from typing import Any, Final, NamedTuple

from logcluster.client.records import ConsumerRecord, Headers
from logcluster.core.amqp.messages import PROPERTIES_HEADER
from logcluster.core.message.forms import (
    FIELD_NAMES,
    Entry,
    field_entries,
    header_entries,
    protocol_properties,
    retained_summary,
    summary,
)
from logcluster.core.message.properties import MessageProperties
from logcluster.core.message.reading import may_have_protocol
from logcluster.core.mqtt.descriptions import RetainedMessage
from logcluster.model.cloud.queues import TOPIC_PREFIX
from logcluster.model.header_names import MESSAGE_ID_HEADER
from logcluster.model.limits import KIB, MIB
from logcluster.model.routing.entries import is_resource_name
from logcluster.record.needle import Needle

LISTED_HEADERS_BYTES_MAX: Final = 16 * KIB
"""Lists and searches decode a record's headers up to this size."""
SEARCHED_BYTES_MAX: Final = 4 * MIB
"""The headers that a search decodes in one batch, during which no other page is served."""
ENTRIES_MAX: Final = 200
_SUMMARY_LENGTH_MAX: Final = 200
_KEY_BYTES_MAX: Final = 256
"""One more than a routing key can have."""
_MARKERS: Final = (PROPERTIES_HEADER.encode(), b"mqtt.", b"sqs.", MESSAGE_ID_HEADER.encode())
_COMPUTED: Final = re.compile(r"[-+.:0-9a-ftz]+|.*=.*", re.IGNORECASE | re.DOTALL)
"""Part of a number, a time, a derived message ID or a `name=value` pair."""
_WORDS: Final = "\n".join((*FIELD_NAMES, "true", "false", "null"))
_PROTOCOLS: Final = {"amqp": "AMQP", "mqtt": "MQTT", "sqs": "SQS"}
_TITLES: Final = {"amqp": "Headers", "mqtt": "User properties", "sqs": "Message attributes"}
_TYPES: Final = {
    "bool": "boolean",
    "int": "integer",
    "float": "float",
    "Decimal": "decimal",
    "bytes": "bytes",
    "datetime": "timestamp",
}


class Listed(NamedTuple):
    """What a list shows of a message's properties."""

    protocol: str
    text: str
    header_count: int


class Shown(NamedTuple):
    """A property or header on a record's page. `remark` is its type, or a warning."""

    name: str
    data: bytes
    remark: str


class Described(NamedTuple):
    """What a record's page shows of a message's properties."""

    protocol: str
    fields: list[Shown]
    headers_title: str
    headers: list[Shown]
    is_complete: bool
    others: Headers
    """The stored headers that are not part of the message, such as a dead letter's history."""


def _size_bytes(headers: Headers) -> int:
    return sum(len(name) + len(value or b"") for name, value in headers)


def listable(record: ConsumerRecord) -> ConsumerRecord | None:
    """The part of a record that `listed` needs. None if it has no properties, or too large ones."""
    if not may_have_protocol(record) or _size_bytes(record.headers) > LISTED_HEADERS_BYTES_MAX:
        return None
    return record._replace(key=record.key and record.key[:_KEY_BYTES_MAX], value=None)


def _listed_properties(record: ConsumerRecord | None) -> MessageProperties | None:
    part = None if record is None else listable(record)
    return None if part is None else protocol_properties(part)


def listed(record: ConsumerRecord | None) -> Listed | None:
    """The line of a record in a list, if it has properties."""
    if (found := _listed_properties(record)) is None:
        return None
    count = len(found.user_properties or found.headers)
    return Listed(_PROTOCOLS[found.protocol or ""], summary(found, _SUMMARY_LENGTH_MAX), count)


def may_be_encoded(needle: Needle, payload: bytes) -> bool:
    """Whether the decoded properties of a batch can contain the text although its bytes do not."""
    is_computed = _COMPUTED.fullmatch(needle.text) is not None or needle.text.lower() in _WORDS
    return is_computed and any(marker in payload for marker in _MARKERS)


def matching_property(record: ConsumerRecord, needle: Needle) -> bytes | None:
    """`name=value` of the first header or property in which the text occurs."""
    if (found := _listed_properties(record)) is None:
        return None
    entries = chain(header_entries(found), field_entries(found))
    pairs = (f"{one.name[-_KEY_BYTES_MAX:]}=".encode() + one.data for one in entries)
    return next(filter(needle.is_in, pairs), None)


def offsets_matching(records: Iterable[ConsumerRecord], needle: Needle) -> Iterator[int]:
    """The offsets of those records of one batch whose decoded properties contain the text."""
    room = SEARCHED_BYTES_MAX
    for record in records:
        if matching_property(record, needle) is not None:
            yield record.offset
        if (room := room - min(_size_bytes(record.headers), LISTED_HEADERS_BYTES_MAX)) <= 0:
            return


def described(shown: Any, stored: ConsumerRecord | None = None) -> Described | None:
    """The properties of anything that has a key and headers. None if it has only plain headers.

    Args:
        stored: The record as it is stored, if `shown` lacks some of its headers.
    """
    position = getattr(shown, "topic", ""), 0, getattr(shown, "offset", -1), getattr(shown, "timestamp_ms", 0)
    record = stored or ConsumerRecord(*position, shown.key, None, shown.headers)
    if (found := protocol_properties(record)) is None:
        return None
    protocol = found.protocol or ""
    is_verified = is_resource_name(record.topic) if protocol == "amqp" else record.topic.startswith(TOPIC_PREFIX)
    own = () if protocol == "amqp" else found.headers  # AMQP's are inside one header
    others = [
        one for one in shown.headers if one[0] not in own and not one[0].startswith((f"{protocol}.", "logcluster."))
    ]
    return _described(found, () if is_verified else ("user_id", "sender"), others)


def described_retained(message: RetainedMessage) -> Described:
    """The properties of a retained message, without those that its page shows anyway."""
    return _described(replace(message.properties, topic=None, qos=None, retain=None), (), ())


def listed_retained(message: RetainedMessage) -> str:
    """The line of a retained message in a list."""
    return retained_summary(message, _SUMMARY_LENGTH_MAX)


def _described(found: MessageProperties, unverified: Iterable[str], others: Headers) -> Described:
    protocol = found.protocol or ""
    remarks = dict.fromkeys(unverified, "not verified") | {
        "exchange": "" if found.exchange else "(the default exchange)"
    }
    entries = list(islice(header_entries(found), ENTRIES_MAX + 1))
    return Described(
        _PROTOCOLS[protocol],
        [Shown(one.name, one.data, remarks.get(one.name, "")) for one in field_entries(found)],
        _TITLES[protocol],
        [Shown(one.name, one.data, _type_of(one, found)) for one in entries[:ENTRIES_MAX]],
        len(entries) <= ENTRIES_MAX,
        others,
    )


def _type_of(entry: Entry, properties: MessageProperties) -> str:
    return properties.attribute_types.get(entry.name) or _TYPES.get(type(entry.value).__name__, "")
