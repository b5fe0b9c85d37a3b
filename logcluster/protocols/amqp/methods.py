"""Encodes and decodes AMQP methods. This is the only module that imports pamqp.

Only pamqp's definitions are used: its codec changes tables, and it refuses names that RabbitMQ accepts. The methods
that accompany every message are written by hand.
"""

from __future__ import annotations

import struct
from typing import Any, Final, TypeAlias, cast

from pamqp.base import Frame
from pamqp.commands import INDEX_MAPPING, Basic, Channel, Confirm, Connection, Exchange, Queue, Tx

from logcluster.core.amqp.frames import METHOD, frame
from logcluster.core.amqp.tables import MalformedData, decode_table, encode_table, short_string
from logcluster.core.catalog.validation import ARGUMENTS_VALUES_MAX

__all__ = ["Basic", "Channel", "Confirm", "Connection", "Exchange", "Method", "Queue", "Tx"]

Method: TypeAlias = Frame

PUBLISH: Final = Basic.Publish.index.to_bytes(4)
ACK: Final = Basic.Ack.index.to_bytes(4)
COMMIT: Final = Tx.Commit.index.to_bytes(4)
CHANNEL_OPEN: Final = Channel.Open.index.to_bytes(4)
CHANNEL_CLOSE: Final = Channel.Close.index.to_bytes(4)
CHANNEL_CLOSE_OK: Final = Channel.CloseOk.index.to_bytes(4)
CONNECTION_CLOSE: Final = Connection.Close.index.to_bytes(4)
CONNECTION_CLOSE_OK: Final = Connection.CloseOk.index.to_bytes(4)
NO_METHOD: Final = bytes(4)
"""These are the first four bytes of a payload: the class and the method."""

_SIZES: Final = {"octet": 1, "short": 2, "long": 4, "longlong": 8}
_ACK: Final = struct.Struct(">4xQB")
_CONFIRM: Final = struct.Struct(">BHIIQBB")
_DELIVER: Final = Basic.Deliver.index.to_bytes(4)
_DELIVERY: Final = struct.Struct(">QBB")
_FRAME_END: Final = 0xCE
_KINDS: Final = cast("dict[int, type[Method]]", INDEX_MAPPING)
_FIELDS: Final = {kind: [(name, kind.amqp_type(name)) for name in kind.attributes()] for kind in _KINDS.values()}


def decode(payload: bytes) -> Any:
    """Return the method in a frame. Long strings are `bytes`.

    Raises:
        MalformedData: the method is unknown or truncated, or a short string is not UTF-8.
    """
    kind = _KINDS.get(int.from_bytes(payload[:4])) if len(payload) >= 4 else None
    if kind is None:
        raise MalformedData(f"unknown method {int.from_bytes(payload[:2])}.{int.from_bytes(payload[2:4])}")
    method = kind.__new__(kind)
    position, bit = 4, 0
    value: object
    for name, field_type in _FIELDS[kind]:
        if field_type == "bit":  # no method has more than eight in a row
            position += not bit
            value, bit = bool(int.from_bytes(payload[position - 1 : position]) >> bit & 1), bit + 1
        else:
            (value, position), bit = _decode_field(payload, position, field_type), 0
        if position > len(payload):
            raise MalformedData(f"{name_of(method)} is truncated")
        setattr(method, name, value)
    return method


def _decode_field(payload: bytes, position: int, field_type: str) -> tuple[object, int]:
    if field_type == "table":
        return decode_table(payload, position, ARGUMENTS_VALUES_MAX)
    start = position + _SIZES.get(field_type, 1 if field_type == "shortstr" else 4)
    number = int.from_bytes(payload[position:start])
    if field_type in _SIZES:
        return number, start
    data = payload[start : start + number]
    try:
        return data.decode() if field_type == "shortstr" else data, start + number
    except UnicodeDecodeError:
        raise MalformedData("a name is not valid UTF-8") from None


def encode(channel: int, kind: type[Method], **values: Any) -> bytes:
    """Build the frame of a method. Omitted fields are zero or empty."""
    payload, bit = bytearray(kind.index.to_bytes(4)), 0
    for name, field_type in _FIELDS[kind]:
        value = values.pop(name, None)
        if field_type == "bit":
            if not bit:
                payload.append(0)
            payload[-1] |= bool(value) << bit
            bit += 1
            continue
        bit = 0
        if field_type == "table":
            payload += encode_table(value or {})
        elif field_type == "shortstr":
            payload += short_string((value or "").encode())
        elif field_type == "longstr":
            payload += len(value or b"").to_bytes(4) + (value or b"")
        else:
            payload += (value or 0).to_bytes(_SIZES[field_type])
    assert not values, f"{kind.name} has no such fields: {list(values)}"
    return frame(METHOD, channel, bytes(payload))


def name_of(method: Method) -> str:
    """Return a method's name for error messages, such as `queue.declare`."""
    return method.name.lower().replace("ok", "-ok")


def decode_publish(payload: bytes) -> tuple[str, str, int]:
    """Return the exchange, the routing key and the flags (1 mandatory, 2 immediate) of `basic.publish`.

    Raises:
        MalformedData: as `decode`.
    """
    try:
        key_at = 7 + payload[6]
        end = key_at + 1 + payload[key_at]
        return payload[7:key_at].decode(), payload[key_at + 1 : end].decode(), payload[end]
    except IndexError:
        raise MalformedData("basic.publish is truncated") from None
    except UnicodeDecodeError:
        raise MalformedData("the exchange or the routing key is not valid UTF-8") from None


def decode_ack(payload: bytes) -> tuple[int, bool]:
    """Return the delivery tag and the `multiple` flag of `basic.ack`.

    Raises:
        MalformedData: it is truncated.
    """
    if len(payload) < _ACK.size:
        raise MalformedData("basic.ack is truncated")
    tag, flags = _ACK.unpack_from(payload)
    return tag, bool(flags & 1)


def encode_confirm(channel: int, tag: int, *, is_multiple: bool, is_ack: bool) -> bytes:
    """Build `basic.ack` or `basic.nack` for a publisher."""
    index = Basic.Ack.index if is_ack else Basic.Nack.index
    return _CONFIRM.pack(METHOD, channel, _ACK.size, index, tag, is_multiple, _FRAME_END)


def deliver_prefix(consumer_tag: str) -> bytes:
    """Return the part of `basic.deliver` that is the same for all of a consumer's messages."""
    return _DELIVER + short_string(consumer_tag.encode())


def encode_deliver(channel: int, prefix: bytes, tag: int, is_redelivered: bool, exchange: str, key: str) -> bytes:
    """Build `basic.deliver`."""
    name, routing_key = exchange.encode(), key.encode()
    delivery = _DELIVERY.pack(tag, is_redelivered, len(name))
    return frame(METHOD, channel, b"%b%b%b%c%b" % (prefix, delivery, name, len(routing_key), routing_key))
