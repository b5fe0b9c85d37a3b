"""An MQTT message in its two stored forms: a record of a log topic, and an entry of an inbox.

A record has the MQTT topic as its key and the payload as its value. Everything else is in headers. An entry is

    flags (1)  expiry time in ms, or 0 (8)  topic size (2)  properties size (4)  topic  properties  payload

where the flags are those of a PUBLISH packet and the properties are encoded as in MQTT 5, without the expiry interval.
"""

from __future__ import annotations

import re
import struct
from base64 import b64encode
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple, TypeAlias

from logcluster.core.cluster_time import NO_GAP
from logcluster.model.caller import ANONYMOUS
from logcluster.model.errors import MessageTooLarge
from logcluster.model.header_names import EXPIRES_AT_HEADER, RESERVED_PREFIXES
from logcluster.model.limits import KIB, MIB
from logcluster.record.varint import encode_varint

Headers: TypeAlias = list[tuple[str, bytes | None]]

QOS_HEADER: Final = "mqtt.qos"
CLIENT_ID_HEADER: Final = "mqtt.client_id"
PRINCIPAL_HEADER: Final = "mqtt.principal"
"""Names the user to whom a retained message is charged."""
RETAIN_HEADER: Final = "mqtt.retain"
EXPIRY_HEADER: Final = "mqtt.message_expiry_interval"
FORMAT_HEADER: Final = "mqtt.payload_format_indicator"
CONTENT_TYPE_HEADER: Final = "mqtt.content_type"
RESPONSE_TOPIC_HEADER: Final = "mqtt.response_topic"
CORRELATION_HEADER: Final = "mqtt.correlation_data"
ESCAPE_PREFIX: Final = "mqtt.user."
"""Precedes the name of a user property with a reserved prefix, so that a client cannot forge such a header."""
BINARY_SUFFIX: Final = b";base64"
NULL_SUFFIX: Final = b";null"
"""These follow the name of a user property whose header is not MQTT text, or has no value."""
USER_PROPERTIES_MAX: Final = 256
RECORD_BYTES_MAX: Final = 4 * MIB + 32 * KIB
MESSAGE_BYTES_MAX: Final = RECORD_BYTES_MAX + 32 * KIB
"""A message encodes its record's headers in more bytes."""
RETAIN_FLAG: Final = 1
EXPIRY_S_MAX: Final = 2**32 - 1
FIELD_BYTES_MAX: Final = 2**16 - 1
_NONCHARACTERS: Final = "".join(chr(plane << 16 | last) for plane in range(17) for last in (0xFFFE, 0xFFFF))
DISALLOWED: Final = re.compile(f"[\x00-\x1f\x7f-\x9f\ud800-\udfff\ufdd0-\ufdef{_NONCHARACTERS}]")
"""Section 1.5.4. Some clients disconnect when they receive these, so a publisher could lock out its subscribers."""

_RESERVED: Final = ("mqtt.", "logcluster.")
_TIME_DIGITS_MAX: Final = 18
_ENTRY: Final = struct.Struct(">BQHI")
NEVER_MS: Final = 2**64
PURGED_ENTRY: Final = _ENTRY.pack(0, 1, 0, 0)
"""Keeps the sequence number of a deleted entry. It has expired, so no broker delivers it."""
_QOS_VALUES: Final = (b"0", b"1", b"2")
_QOS_OF: Final[dict[bytes | None, int]] = {b"0": 0, b"1": 1, b"2": 2}
_SINGLE_PROPERTIES: Final = frozenset((FORMAT_HEADER, CONTENT_TYPE_HEADER, RESPONSE_TOPIC_HEADER, CORRELATION_HEADER))
_CHOICES: Final = {QOS_HEADER: _QOS_VALUES, RETAIN_HEADER: (b"0", b"1", b"false", b"true"), FORMAT_HEADER: (b"0", b"1")}


class Properties(NamedTuple):
    """The properties of MQTT 5 that travel with a message."""

    payload_format: int | None = None
    expiry_s: int | None = None
    content_type: str | None = None
    response_topic: str | None = None
    correlation_data: bytes | None = None
    user: tuple[tuple[str, str], ...] = ()


class Publication(NamedTuple):
    """A message as a client publishes it."""

    topic: bytes
    payload: bytes
    qos: int
    retain: bool = False
    properties: Properties | None = None

    @property
    def size_bytes(self) -> int:
        size_bytes = len(self.topic) + len(self.payload)
        if (properties := self.properties) is not None:
            size_bytes += sum(len(name) + len(value) for name, value in properties.user)
            size_bytes += sum(len(field) for field in properties[2:5] if isinstance(field, str | bytes))
        return size_bytes


class Message(NamedTuple):
    """A record, prepared for delivery. `body` is an entry without its flags."""

    topic: bytes
    qos: int
    retain: bool
    client_id: bytes | None
    expires_at_ms: int
    is_empty: bool
    body: bytes


class Entry(NamedTuple):
    """The parts of an entry."""

    qos: int
    retain: bool
    expires_at_ms: int
    topic: bytes
    properties: bytes
    payload: bytes


def record_headers(publication: Publication, client_id: bytes, principal: str = ANONYMOUS) -> Headers:
    """Return the headers of the record that stores a publication."""
    headers: Headers = [(QOS_HEADER, _QOS_VALUES[publication.qos]), (CLIENT_ID_HEADER, client_id)]
    if publication.retain:
        headers.append((RETAIN_HEADER, b"1"))
        if principal != ANONYMOUS:
            headers.append((PRINCIPAL_HEADER, principal.encode()))
    if publication.properties is not None:
        headers += property_headers(publication.properties)
    return headers


def property_headers(properties: Properties) -> Headers:
    """Return the headers that store the properties of MQTT 5."""
    headers: Headers = []
    for name, value in (
        (FORMAT_HEADER, properties.payload_format),
        (EXPIRY_HEADER, properties.expiry_s),
        (CONTENT_TYPE_HEADER, properties.content_type),
        (RESPONSE_TOPIC_HEADER, properties.response_topic),
        (CORRELATION_HEADER, properties.correlation_data),
    ):
        if value is not None:
            headers.append((name, value if isinstance(value, bytes) else str(value).encode()))
    for name, text in properties.user:
        headers.append((ESCAPE_PREFIX + name if name.startswith(RESERVED_PREFIXES) else name, text.encode()))
    return headers


def read_record(
    topic: bytes, value: bytes | None, headers: Sequence[tuple[str, bytes | None]], timestamp_ms: int
) -> Message:
    """Interpret a record of any producer. Its QoS is 1 by default. Headers with a `header_problem` are left out."""
    qos, retain, client_id, expires_at_ms, properties = 1, False, None, 0, b""
    others: Headers | None = None
    for name, data in headers:
        if name == QOS_HEADER:
            qos = _QOS_OF.get(data, 1)
        elif name == CLIENT_ID_HEADER:
            client_id = data
        elif name == RETAIN_HEADER:
            retain = data in (b"1", b"true")
        elif name == EXPIRY_HEADER:
            if (seconds := interval_s(data)) is not None:
                # A last second that has only begun still counts, so that an interval of 0 reaches live subscribers.
                due_ms = min(max(timestamp_ms, 0), 2**62) + seconds * 1000 + 999
                expires_at_ms = min(expires_at_ms or due_ms, due_ms)
        elif name == EXPIRES_AT_HEADER:
            if data is not None and data.isdigit() and len(data) <= _TIME_DIGITS_MAX:
                due_ms = max(int(data), 1)
                expires_at_ms = min(expires_at_ms or due_ms, due_ms)
        elif name == PRINCIPAL_HEADER:
            continue
        elif others is None:
            others = [(name, data)]
        else:
            others.append((name, data))
    if others is not None:
        properties = _encode_properties(others)
    body = _ENTRY.pack(0, expires_at_ms, len(topic), len(properties))[1:] + topic + properties + (value or b"")
    return Message(topic, qos, retain, client_id, expires_at_ms, not value, body)


def interval_s(data: bytes | None) -> int | None:
    """Parse the value of `EXPIRY_HEADER`. None if it is no number."""
    if data is None or not data.isdigit() or len(data) > len(str(EXPIRY_S_MAX)):
        return None
    return min(int(data), EXPIRY_S_MAX)


def _encode_properties(headers: Headers) -> bytes:
    single: dict[str, bytes] = {}
    user: list[bytes] = []
    for name, data in headers:
        if name in _SINGLE_PROPERTIES:
            if (encoded := _single_property(name, data)) is not None:
                single[name] = encoded
        elif (encoded := _user_property(name, data)) and len(user) < USER_PROPERTIES_MAX:
            user.append(encoded)
    return b"".join((*single.values(), *user))


def _single_property(name: str, data: bytes | None) -> bytes | None:
    if data is None or len(data) > FIELD_BYTES_MAX:
        return None
    if name == CORRELATION_HEADER:
        return b"\x09" + _sized(data)
    if not is_text(data):
        return None
    if name == FORMAT_HEADER:
        return b"\x01\x01" if data == b"1" else b"\x01\x00"
    if name == CONTENT_TYPE_HEADER:
        return b"\x03" + _sized(data)
    return b"\x08" + _sized(data) if data and b"#" not in data and b"+" not in data else None


def _user_property(name: str, data: bytes | None) -> bytes | None:
    """Return nothing for a header that is not the application's, and None for one that MQTT cannot carry."""
    if name.startswith(_RESERVED) and not name.startswith(ESCAPE_PREFIX):
        return b""
    key = name.removeprefix(ESCAPE_PREFIX).encode(errors="replace")
    if data is None or not is_text(data):
        if name.startswith(RESERVED_PREFIXES) and not name.startswith(ESCAPE_PREFIX):
            return b""
        key, data = (key + NULL_SUFFIX, b"") if data is None else (key + BINARY_SUFFIX, b64encode(data))
    if len(key) > FIELD_BYTES_MAX or len(data) > FIELD_BYTES_MAX or not is_text(key):
        return None
    return b"\x26" + _sized(key) + _sized(data)


def header_problem(headers: Headers) -> str | None:
    """Return why subscribers would not get a record with the meaning of these headers, or None."""
    user_count = 0
    for name, data in headers:
        if name in _CHOICES:
            is_valid = data in _CHOICES[name]
        elif name == EXPIRY_HEADER:
            is_valid = interval_s(data) is not None
        elif name in _SINGLE_PROPERTIES:
            is_valid = _single_property(name, data) is not None
        elif (encoded := _user_property(name, data)) is None:
            return f"header {name[:100]!r} exceeds {FIELD_BYTES_MAX} bytes as text, or its name has a control character"
        else:
            is_valid, user_count = True, user_count + bool(encoded)
        if not is_valid:
            return f"header {name!r} has an invalid value"
    return f"it has more than {USER_PROPERTIES_MAX} headers" if user_count > USER_PROPERTIES_MAX else None


def check_record_size(size_bytes: int) -> None:
    """Raise `MessageTooLarge` for a record that cannot be published. Compression hides it from the batch's limit."""
    if size_bytes > RECORD_BYTES_MAX:
        raise MessageTooLarge(
            f"a record has {size_bytes} bytes, but at most {RECORD_BYTES_MAX} can be published over MQTT",
            hint="send less, or use a topic that MQTT does not read",
        )


def is_text(data: bytes) -> bool:
    """Whether every client accepts this as a string."""
    try:
        text = data.decode()
    except UnicodeDecodeError:
        return False
    return text.isprintable() or not DISALLOWED.search(text)


def _sized(data: bytes) -> bytes:
    return len(data).to_bytes(2) + data


def make_entry(body: bytes, qos: int, *, retain: bool, subscription_ids: Iterable[int] = ()) -> bytes:
    """Return the entry of a message for one subscriber."""
    entry = bytes((qos << 1 | retain,)) + body
    if not subscription_ids:
        return entry
    added = b"".join(b"\x0b" + encode_varint(number) for number in subscription_ids)
    flags, expires_at_ms, topic_size, properties_size = _ENTRY.unpack_from(entry)
    middle = _ENTRY.size + topic_size
    head = _ENTRY.pack(flags, expires_at_ms, topic_size, properties_size + len(added))
    return head + entry[_ENTRY.size : middle] + added + entry[middle:]


def open_entry(entry: bytes) -> Entry:
    flags, expires_at_ms, topic_size, properties_size = _ENTRY.unpack_from(entry)
    middle = _ENTRY.size + topic_size
    end = middle + properties_size
    return Entry(
        flags >> 1, bool(flags & 1), expires_at_ms, entry[_ENTRY.size : middle], entry[middle:end], entry[end:]
    )


def entry_qos(entry: bytes) -> int:
    return entry[0] >> 1


def entry_topic(entry: bytes) -> bytes:
    return entry[_ENTRY.size : _ENTRY.size + (entry[9] << 8 | entry[10])]


def entry_expiry_ms(entry: bytes) -> int:
    """Return the expiry time, or `NEVER_MS`."""
    return int.from_bytes(entry[1:9]) or NEVER_MS


def is_expired(entry: bytes, wall_ms: int, gap: range = NO_GAP) -> bool:
    """Whether an entry has expired, at a time outside `ClusterTime.gap`."""
    expires_at_ms = int.from_bytes(entry[1:9])
    return 0 < expires_at_ms <= wall_ms and expires_at_ms not in gap


def remaining_s(expires_at_ms: int, wall_ms: int) -> int:
    """Return the expiry interval to send with an entry that has an expiry time."""
    return min(max(0, (expires_at_ms - wall_ms) // 1000), EXPIRY_S_MAX)
