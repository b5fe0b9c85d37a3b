"""Parses large protobuf messages in steps.

A nested message takes two bytes and 0.1 µs to parse, so 72 MiB of them would block an event loop for seconds. Parsing
concatenated messages merges them, so a message can be split between any two fields, and so can every nested message.
Few messages need this: their large fields are usually opaque bytes, which are only copied.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache
from typing import Any, Final, NamedTuple

from google.protobuf.descriptor import Descriptor
from google.protobuf.message import DecodeError, Message

from logcluster.model.errors import InvalidRequest
from logcluster.model.limits import KIB, MESSAGE_FIELDS_MAX
from logcluster.model.steps import STEP_COST_MAX, Steps

Buffer = bytes | bytearray | memoryview
AT_ONCE_SIZE_BYTES_MAX: Final = 64 * KIB
"""A message of this size takes at most some three milliseconds, whatever is in it."""
FIELD_COST: Final = 2
"""Of finding the end of a field."""
_UNDIVIDED_SIZE_BYTES_MAX: Final = 16 * KIB
_RUN_ENTRIES_MAX: Final = 64
_BYTES_PER_LOOK: Final = 6
"""Of messages as small as they can be."""
_SHORT_MESSAGES: Final = frozenset(
    f"logcluster.v1.{name}"
    for name in (
        "SendRequest",
        "SendBatchesRequest",
        "SettleRequest",
        "SubscribeRequest",
        "TransactRequest",
        "TopicRecords",
    )
)
_SHORT_FIELDS_MAX: Final = 150_000
"""For the direct fields of all `_SHORT_MESSAGES` in a request. Their handlers have lower limits."""

_VARINT: Final = 0
_FIXED64: Final = 1
_SIZED: Final = 2
_FIXED32: Final = 5
_VARINT_SHIFT_MAX: Final = 63


class _MessageField(NamedTuple):
    name: str
    is_repeated: bool
    type: Descriptor
    is_short: bool


def _is_repeated(field: Any) -> bool:
    # protobuf 5 has only `label`, and protobuf 7 only `is_repeated`.
    return bool(field.is_repeated if hasattr(field, "is_repeated") else field.label == field.LABEL_REPEATED)


@cache
def _message_fields(descriptor: Descriptor) -> dict[int, _MessageField]:
    """The fields that are messages and may be merged piece by piece; entries of maps may not."""
    return {
        field.number: _MessageField(
            field.name, _is_repeated(field), field.message_type, field.message_type.full_name in _SHORT_MESSAGES
        )
        for field in descriptor.fields
        if field.message_type is not None and not field.message_type.GetOptions().map_entry
    }


def is_quick(message: Message, data: Buffer) -> bool:
    """Whether `data` can be parsed into such a message within one step."""
    if len(data) <= AT_ONCE_SIZE_BYTES_MAX:
        return True
    descriptor: Any = message.DESCRIPTOR
    return _cost_left(descriptor, memoryview(data), 0, len(data), STEP_COST_MAX) >= 0


def _cost_left(descriptor: Descriptor, data: memoryview, position: int, end: int, cost_left: int) -> int:
    """What is left after parsing a message; negative as soon as that is not enough."""
    fields = _message_fields(descriptor)
    while position < end and cost_left >= 0:
        number, body, position = next_field(data, position, end)
        cost_left -= FIELD_COST
        if position - body > _BYTES_PER_LOOK and number in fields:
            if position - body > _UNDIVIDED_SIZE_BYTES_MAX:
                cost_left = _cost_left(fields[number].type, data, body, position, cost_left)
            else:
                cost_left -= (position - body) // _BYTES_PER_LOOK
    return cost_left


class MessageSteps:
    """Parses `data` into `message`. Iterating yields the cost of every step except the last.

    Raises, during iteration:
        DecodeError: the data is not a valid message of this type.
        InvalidRequest: it has too many fields.
    """

    def __init__(self, message: Message, data: Buffer) -> None:
        self.message = message
        self._data = memoryview(data)
        self._cost = 0
        self._field_count = self._short_field_count = 0

    def __iter__(self) -> Steps[None]:
        return self._merge(self.message, 0, len(self._data))

    def _merge(self, message: Message, start: int, end: int) -> Steps[None]:
        data = self._data
        fields = _message_fields(message.DESCRIPTOR)
        is_short = message.DESCRIPTOR.full_name in _SHORT_MESSAGES
        position = start
        while position < end:
            before = position
            number, body, position = next_field(data, position, end)
            self._count_fields(1, is_short)
            field = fields.get(number)
            if field is not None:
                if position - body > _UNDIVIDED_SIZE_BYTES_MAX or (field.is_short and data[before] & 7 == _SIZED):
                    message.MergeFromString(bytes(data[start:before]))
                    yield from self._merge(_part(message, field), body, position)
                    start = position
                else:
                    position = self._skip_run(data[before], position, end, is_short)
                    self._cost += (position - body) // _BYTES_PER_LOOK
            if self._cost >= STEP_COST_MAX:
                message.MergeFromString(bytes(data[start:position]))
                start = position
                yield self._cost
                self._cost = 0
        message.MergeFromString(bytes(data[start:end]))

    def _skip_run(self, tag: int, position: int, end: int, is_short: bool) -> int:
        """Skip up to a step's worth of further small entries of a list, at a fraction of the cost of `next_field`."""
        if tag >= 0x80 or tag & 7 != _SIZED:
            return position
        data, count = self._data, 0
        stop = min(end - 2, position + (STEP_COST_MAX - self._cost) * _BYTES_PER_LOOK)
        while position < stop and data[position] == tag and count < _RUN_ENTRIES_MAX:
            low, high = data[position + 1], data[position + 2]
            after = position + (2 + low if low < 0x80 else 3 + low - 0x80 + (high << 7))
            if low & high & 0x80 or after > end:  # a size of more than two bytes, or a truncated entry
                break
            position = after
            count += 1
        self._count_fields(count, is_short)
        return position

    def _count_fields(self, count: int, is_short: bool) -> None:
        if is_short:
            self._short_field_count += count
            if self._short_field_count > _SHORT_FIELDS_MAX:
                raise InvalidRequest("the request has too many entries", hint="divide them among several requests")
        self._cost += FIELD_COST * count
        self._field_count += count
        if self._field_count > MESSAGE_FIELDS_MAX:
            raise InvalidRequest(
                f"a request must not have more than {MESSAGE_FIELDS_MAX} fields", field_count_max=MESSAGE_FIELDS_MAX
            )


def _part(message: Message, field: _MessageField) -> Any:
    if field.is_repeated:
        return getattr(message, field.name).add()
    part = getattr(message, field.name)
    part.SetInParent()
    return part


def cut(data: Buffer, *, size_bytes: int) -> Iterator[bytes]:
    """Cut a message between its fields into pieces of about this size; each is a message of the same kind.

    Raises:
        DecodeError: it is no message.
    """
    view = memoryview(data)
    start = position = 0
    while position < len(view):
        _, _, position = next_field(view, position, len(view))
        if position - start >= size_bytes:
            yield bytes(view[start:position])
            start = position
    if start < position or not data:
        yield bytes(view[start:])


def next_field(data: memoryview, position: int, end: int) -> tuple[int, int, int]:
    """Returns the number of a field, where its contents begin, and where it ends."""
    try:
        tag = data[position]
        position += 1
        if tag >= 0x80:
            tag, position = _read_varint(data, position - 1)
        kind = tag & 7
        if kind == _SIZED:
            size_bytes = data[position]
            position += 1
            if size_bytes >= 0x80:
                size_bytes, position = _read_varint(data, position - 1)
            after = position + size_bytes
        elif kind == _VARINT:
            _, after = _read_varint(data, position)
        elif kind == _FIXED64:
            after = position + 8
        elif kind == _FIXED32:
            after = position + 4
        else:
            raise DecodeError("a field has an unsupported wire type")
    except IndexError as error:
        raise DecodeError("a field is truncated") from error
    if after > end:
        raise DecodeError("a field is longer than its message")
    return tag >> 3, position, after


def _read_varint(data: memoryview, position: int) -> tuple[int, int]:
    value = shift = 0
    while True:
        byte = data[position]
        position += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            return value, position
        shift += 7
        if shift > _VARINT_SHIFT_MAX:
            raise DecodeError("a varint is too long")
