"""Builds the message that goes to a dead-letter exchange, with RabbitMQ's `x-death` headers."""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final, NamedTuple

from logcluster.core.amqp import properties as fields
from logcluster.core.amqp.messages import BCC_HEADER, HISTORY_HEADERS, copy_keys, record_headers, to_delivery
from logcluster.core.amqp.properties import Properties, join_properties, split_properties, string_of
from logcluster.core.amqp.tables import (
    VALUES_MAX,
    MalformedData,
    decode_value,
    encode_value,
    join_fields,
    raw_fields,
    skip_table,
)
from logcluster.model.errors import PreconditionFailed
from logcluster.model.routing.entries import FieldValue, NamedQueue, Table
from logcluster.model.routing.messages import DeadLetterReason, Message
from logcluster.record.dead_letters import REDRIVE_COUNT_HEADER

PATH_HEADER: Final = "amqp.dead-letter-path"
"""A record header with the hashes of the queues that have ended the message since it was last published or rejected.

Cycles are detected by it and not by `x-death`, which clients copy when they publish a message again.
"""
DEATHS_MAX: Final = 64
"""The number of entries that `x-death` keeps, so that the content header still fits in a frame."""
_HASH_BYTES: Final = 8


@dataclass(frozen=True, slots=True)
class DeadLetter:
    """A message for a dead-letter exchange."""

    message: Message
    routing_keys: list[str]
    _properties: Properties
    _path: frozenset[bytes]

    def headers(self) -> Table:
        """Decode the application's headers."""
        return fields.headers_of(self._properties)

    def properties(self) -> Table:
        """Return the properties that an exchange can route by."""
        return fields.hashable_of(self._properties)

    def may_reach(self, queue_name: str) -> bool:
        """Return False if that queue would complete a cycle without a rejection."""
        return _hashed(queue_name) not in self._path


def dead_letter(message: Message, queue: NamedQueue, reason: DeadLetterReason, now_ms: int) -> DeadLetter:
    """Return the dead letter of a message that `queue` has ended. It has no expiry time."""
    exchange, routing_key, encoded, body = to_delivery(message, queue.name)
    properties = split_properties(encoded)
    headers = fields.raw_headers_of(properties)
    routing_keys = [routing_key, *keys_in(headers.get(b"CC"))]
    blind_copies = dict(message.headers).get(BCC_HEADER)

    death: dict[str, FieldValue] = {
        "count": 1,
        "reason": reason,
        "queue": queue.name,
        "time": datetime.fromtimestamp(now_ms // 1000, UTC),
        "exchange": exchange,
        "routing-keys": list(routing_keys),
    }
    if (expiration := string_of(properties, fields.EXPIRATION)) is not None:
        death["original-expiration"] = expiration.decode(errors="replace")
        del properties[fields.EXPIRATION]
    headers[b"x-death"] = encode_value(_with_death(headers.get(b"x-death"), death))
    for name in ("queue", "reason", "exchange"):
        headers.setdefault(f"x-first-death-{name}".encode(), encode_value(death[name]))
        headers[f"x-last-death-{name}".encode()] = encode_value(death[name])
    if queue.options.dead_letter_routing_key is not None:
        routing_keys, blind_copies = [queue.options.dead_letter_routing_key], None
        headers.pop(b"CC", None)

    properties = fields.with_raw_headers(properties, headers)
    path = frozenset() if reason == "rejected" else _path_of(message) | {_hashed(queue.name)}
    record = record_headers(queue.options.dead_letter_exchange or "", join_properties(properties), properties)
    if blind_keys := keys_in(blind_copies):
        routing_keys += blind_keys
        record.append((BCC_HEADER, blind_copies))
    if path:
        record.append((PATH_HEADER, b"".join(sorted(path))))
    return DeadLetter(Message(routing_keys[0].encode(), body, record), routing_keys, properties, path)


class Death(NamedTuple):
    """Where and why a message failed, and how it had been published."""

    queue: str
    reason: str
    exchange: str
    routing_key: str
    redrive_count: int


def death_of(message: Message) -> Death | None:
    """Return the latest entry of a message's `x-death`, which any publisher may have written."""
    properties = split_properties(to_delivery(message, "").properties)
    if string_of(properties, fields.EXPIRATION) is not None:
        return None  # dead-lettering removes it, so an application has published the message again, for a retry
    headers = fields.headers_of(properties)
    count = headers.get(REDRIVE_COUNT_HEADER)
    count = count if type(count) is int and 0 < count < 2**62 else 0
    match headers.get("x-death"):
        case [{"queue": str(queue), "reason": str(why), "exchange": str(exchange), "routing-keys": [str(key), *_]}, *_]:
            return Death(queue, why, exchange, key, count)
    return None


def revived(message: Message) -> Message | None:
    """Return a dead letter with its former exchange and key, and without its history. None if it has no history."""
    if (death := death_of(message)) is None:
        return None
    properties = split_properties(to_delivery(message, "").properties)
    headers = {name: value for name, value in fields.raw_headers_of(properties).items() if name not in HISTORY_HEADERS}
    headers[REDRIVE_COUNT_HEADER.encode()] = encode_value(death.redrive_count + 1)
    properties = fields.with_raw_headers(properties, headers)
    record = record_headers(death.exchange, join_properties(properties), properties)
    return Message(death.routing_key.encode(), message.value, record)


def keys_in(encoded: bytes | None) -> list[str]:
    """The routing keys of a `CC` or `BCC` header. A record from another protocol may have any value there."""
    if not encoded:
        return []
    table = join_fields({b"CC": encoded})
    try:
        skip_table(table, 0, VALUES_MAX)
        return copy_keys(raw_fields(table), b"CC")
    except PreconditionFailed, MalformedData:
        return []


def _with_death(encoded: bytes | None, death: dict[str, FieldValue]) -> list[FieldValue]:
    """Put the death first. An earlier one with the same queue and reason is counted up and moved there instead."""
    earlier = None if encoded is None else decode_value(encoded)
    others: list[FieldValue] = []
    for entry in earlier if isinstance(earlier, list) else ():
        if not isinstance(entry, dict) or not _is_encodable(entry):
            continue
        if (entry.get("queue"), entry.get("reason")) == (death["queue"], death["reason"]):
            count = entry.get("count")
            death = {**entry, "count": count + 1 if isinstance(count, int) and 0 < count < 2**62 else 1}
        else:
            others.append(entry)
    return [death, *others[: DEATHS_MAX - 1]]


def _is_encodable(entry: dict[str, FieldValue]) -> bool:
    """A name that was not UTF-8 grows when it is decoded, and may then be too long."""
    try:
        encode_value(entry)
    except ValueError:
        return False
    return True


def _path_of(message: Message) -> frozenset[bytes]:
    path = dict(message.headers).get(PATH_HEADER) or b""
    return frozenset(path[start : start + _HASH_BYTES] for start in range(0, len(path), _HASH_BYTES))


def _hashed(queue_name: str) -> bytes:
    return hashlib.blake2b(queue_name.encode(), digest_size=_HASH_BYTES).digest()
