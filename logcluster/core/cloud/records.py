"""Converts the messages of cloud queues to and from records.

The body is the value, the group ID is the key, and each attribute is a header of the same name. A record of any other
producer is therefore a message too.
"""

from __future__ import annotations

import json
import re
from base64 import b64encode
from collections.abc import Sequence
from hashlib import blake2b, sha256
from typing import Final, NamedTuple, TypeAlias

from logcluster.core.cloud.xml import is_allowed
from logcluster.model.cloud.messages import MessageAttribute, NewMessage
from logcluster.model.cloud.queues import PRIORITY_DEFAULT, TOPIC_PREFIX, CloudAttributes, mirrored
from logcluster.model.header_names import (
    LETTER_HEADERS,
    MESSAGE_ID_HEADER,
    NOT_BEFORE_HEADER,
    OTHER_HEADERS,
    PRIORITY_HEADER,
    RESERVED_PREFIXES,
)
from logcluster.model.ids import uuid_of
from logcluster.model.routing.messages import Message
from logcluster.record.priority import priority_header, priority_of

Headers: TypeAlias = Sequence[tuple[str, bytes | None]]

ID_HEADER: Final = "sqs.id"
SENDER_HEADER: Final = "sqs.sender"
TRACE_HEADER: Final = "sqs.trace"
TYPE_PREFIX: Final = "sqs.type."
"""Followed by the name of an attribute whose type is not `String`."""
ESCAPE_PREFIX: Final = "sqs.attribute."
"""Precedes the name of an attribute that would otherwise be one of the cluster's own headers."""
ENCODING_ATTRIBUTE: Final = "logcluster.encoding"
"""Marks a message whose record's value is not a valid body: `base64`, or `empty` for a body of one space."""

_RESERVED_PREFIXES: Final = ("sqs.", "logcluster.", LETTER_HEADERS)
_ATTRIBUTE_NAME: Final = re.compile(r"[A-Za-z0-9_.-]{1,256}")
SQS_RESERVED_NAME: Final = re.compile(r"^(?:aws|amazon)?\.|\.\.|\.$", re.IGNORECASE)
"""MNS allows these names of attributes, and SQS does not."""
_PRINTABLE_ASCII: Final = bytes(range(0x20, 0x7F)) + b"\t\n\r"
_DIGITS_MAX: Final = 18


class Origin(NamedTuple):
    """Where a message was first stored. A message without an ID header derives its ID from this."""

    topic: str
    offset: int
    timestamp_ms: int

    def digest(self) -> int:
        return int.from_bytes(blake2b(repr(tuple(self)).encode(), digest_size=16).digest(), "big")


class Details(NamedTuple):
    """What a record's headers say about its message. The last four fields are set for a dead letter.

    Attributes:
        others: the application's headers that SQS or MNS cannot deliver as attributes.
    """

    message_id: str | None = None
    attributes: Sequence[MessageAttribute] = ()
    sender: str = ""
    priority: int = PRIORITY_DEFAULT
    deduplication_id: str | None = None
    trace_header: str | None = None
    others: Headers = ()
    origin: Origin | None = None
    source_queue: str | None = None
    earlier_receive_count: int = 0
    first_received_ms: int = 0

    @property
    def full_origin(self) -> Origin | None:
        """The origin, unless another producer has written only some of a dead letter's headers."""
        return self.origin if self.origin is not None and self.origin.timestamp_ms else None


def record_of(
    message: NewMessage, queue: CloudAttributes, *, message_id: str | None, sender: str, wall_ms: int
) -> Message:
    """Return the record of a message. In a FIFO queue, its header `MESSAGE_ID_HEADER` de-duplicates it."""
    headers: list[tuple[str, bytes | None]] = [] if message_id is None else [(ID_HEADER, message_id.encode())]
    if sender:
        headers.append((SENDER_HEADER, sender.encode()))
    for name, data_type, value in message.attributes:
        headers.append((ESCAPE_PREFIX + name if name.startswith(RESERVED_PREFIXES) else name, value))
        if data_type != "String":
            headers.append((TYPE_PREFIX + name, data_type.encode()))
    if delay_s := queue.delay_s if message.delay_s is None else message.delay_s:
        headers.append((NOT_BEFORE_HEADER, b"%d" % (wall_ms + 1000 * delay_s)))
    if message.priority is not None and message.priority != PRIORITY_DEFAULT:
        headers.append(priority_header(mirrored(message.priority)))
    if message.trace_header is not None:
        headers.append((TRACE_HEADER, message.trace_header.encode()))
    if queue.is_fifo:
        unique_id = message.deduplication_id or sha256(message.body).hexdigest()
        scope = f"{message.group_id} " if queue.deduplication_scope == "messageGroup" else ""  # IDs have no spaces
        headers.append((MESSAGE_ID_HEADER, (scope + unique_id).encode()))
    return tuple.__new__(Message, (message.group_id and message.group_id.encode(), message.body, headers))


def is_text(value: bytes) -> bool:
    """Whether bytes are UTF-8 and contain only characters that XML allows."""
    if not value.translate(None, _PRINTABLE_ASCII):
        return True
    try:
        return is_allowed(value.decode())
    except UnicodeDecodeError:
        return False


def text_of(value: bytes | None) -> str | None:
    """Return a key or a header's value as text, in Base64 if it is not text. None if it is empty."""
    return (value if is_text(value) else b64encode(value)).decode() if value else None


def substitute_body(value: bytes | None) -> tuple[bytes, MessageAttribute]:
    """Return the body for a value that is empty or not text, and the attribute that says so."""
    body, encoding = (b64encode(value), b"base64") if value else (b" ", b"empty")
    return body, MessageAttribute(ENCODING_ATTRIBUTE, "String", encoding)


def details_of(headers: Headers) -> Details:
    """Read the headers of a record. Any producer may have written them."""
    if len(headers) == 1 and headers[0][0] == ID_HEADER:
        return Details(text_of(headers[0][1]))
    own = dict(headers)
    level = priority_of(headers) if PRIORITY_HEADER in own else 0
    attributes, others = _attributes(headers, own)
    details = Details(
        message_id=text_of(own.get(ID_HEADER)),
        attributes=attributes,
        others=others,
        sender=text_of(own.get(SENDER_HEADER)) or "",
        priority=mirrored(level) if level else PRIORITY_DEFAULT,
        deduplication_id=text_of((own.get(MESSAGE_ID_HEADER) or b"").rpartition(b" ")[2]),
        trace_header=text_of(own.get(TRACE_HEADER)),
    )
    if f"{LETTER_HEADERS}topic" not in own:
        return details
    first = dict(reversed(headers))  # a dead letter of a dead letter has two histories
    counts = [_number(value) for name, value in headers if name == f"{LETTER_HEADERS}delivery-count"]
    return details._replace(
        origin=Origin(
            text_of(first[f"{LETTER_HEADERS}topic"]) or "",
            _number(first.get(f"{LETTER_HEADERS}offset")),
            _number(first.get(f"{LETTER_HEADERS}timestamp-ms")),
        ),
        source_queue=_source_queue(own),
        earlier_receive_count=sum(counts),
        first_received_ms=_number(first.get(f"{LETTER_HEADERS}first-delivered-ms")),
    )


def message_id_of(details: Details, topic: str, offset: int, timestamp_ms: int) -> str:
    """Return the ID of the message at a position: the stored one, or one derived from where it was first stored."""
    return details.message_id or uuid_of((details.full_origin or Origin(topic, offset, timestamp_ms)).digest())


def _attributes(headers: Headers, last: dict[str, bytes | None]) -> tuple[list[MessageAttribute], Headers]:
    """Return the attributes, and `Details.others`. Of a repeated name, the last value is the attribute."""
    attributes: dict[str, MessageAttribute] = {}
    others: list[tuple[str, bytes | None]] = []
    for header, value in headers:
        if header.startswith(_RESERVED_PREFIXES) and not header.startswith(ESCAPE_PREFIX):
            continue
        name = header.removeprefix(ESCAPE_PREFIX)
        if name in attributes and not _is_sqs_reserved(name):
            others.append((name, attributes.pop(name).value))
        if not value or not _ATTRIBUTE_NAME.fullmatch(name):
            others.append((name, value))
            continue
        if _is_sqs_reserved(name):
            others.append((name, value))
        data_type = text_of(last.get(TYPE_PREFIX + name)) or "String"
        base = data_type.partition(".")[0]
        is_valid = base == "Binary" or (base in ("String", "Number") and is_text(value))
        attributes[name] = MessageAttribute(name, data_type if is_valid else "Binary", value)
    return list(attributes.values()), others


def _is_sqs_reserved(name: str) -> bool:
    return "." in name and SQS_RESERVED_NAME.search(name) is not None


def delivered_attributes(details: Details, encoding: MessageAttribute | None) -> Sequence[MessageAttribute]:
    """Return a message's attributes with those that the broker adds, which displace any of the same name."""
    if encoding is None and not details.others:
        return details.attributes
    added = [] if encoding is None else [encoding]
    names = {OTHER_HEADERS, *(one.name for one in added)}
    others = [*details.others, *((one.name, one.value) for one in details.attributes if one.name in names)]
    if others:
        pairs = [[name, _plain(value)] for name, value in others]
        added.append(MessageAttribute(OTHER_HEADERS, "String", json.dumps(pairs).encode()))
    return [*(one for one in details.attributes if one.name not in names), *added]


def _plain(value: bytes | None) -> str | dict[str, str] | None:
    if value is None:
        return None
    return value.decode() if is_text(value) else {"$bytes": b64encode(value).decode()}


def _number(value: bytes | None) -> int:
    return int(value) if value and value.isdigit() and len(value) <= _DIGITS_MAX else 0


def _source_queue(headers: dict[str, bytes | None]) -> str | None:
    topic = text_of(headers.get(f"{LETTER_HEADERS}topic")) or ""
    return topic.removeprefix(TOPIC_PREFIX) if topic.startswith(TOPIC_PREFIX) else None


def redriven(key: bytes | None, value: bytes | None, headers: Headers) -> tuple[str | None, Message]:
    """Return the queue that a dead letter names as its source, and the letter as a new message without a history."""
    dropped = (ID_HEADER, MESSAGE_ID_HEADER, NOT_BEFORE_HEADER)
    kept = [header for header in headers if header[0] not in dropped and not header[0].startswith(LETTER_HEADERS)]
    return _source_queue(dict(headers)), Message(key, value or b"", kept)
