"""Measures large protobuf messages, and then parses them in steps.

A list entry takes two bytes on the wire, but some 50 bytes of memory and 0.1 µs to parse. `measure` therefore counts
the fields of a message first, which allocates nothing, and notes where to cut it. Parsing concatenated messages merges
them, so a message can be cut between any two fields, and so can every nested message.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache
from typing import Any, Final, NamedTuple

from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.message import DecodeError, Message

from logcluster.model.errors import InvalidRequest
from logcluster.model.limits import KIB, MESSAGE_FIELDS_MAX
from logcluster.model.steps import STEP_COST_MAX, Steps, run_all, run_one
from logcluster.wire.request_limits import PUBLIC_PACKAGE, entries_max_of, size_bytes_max_of

Buffer = bytes | bytearray | memoryview
_AT_ONCE_SIZE_BYTES_MAX: Final = 64 * KIB
"""A message of this size takes at most some three milliseconds, whatever is in it."""
FIELD_COST: Final = 2
"""Of finding the end of a field."""
_PIECE_SIZE_BYTES: Final = 48 * KIB
_UNDIVIDED_SIZE_BYTES_MAX: Final = 16 * KIB
_RUN_ENTRIES_MAX: Final = 64
_BYTES_PER_LOOK: Final = 6
"""Of messages as small as they can be."""

_VARINT: Final = 0
_FIXED64: Final = 1
_SIZED: Final = 2
_FIXED32: Final = 5
_VARINT_SHIFT_MAX: Final = 63
_VARINT_SIZE_BYTES_MAX: Final = 10
_CONTINUATION_BYTES: Final = bytes(range(0x80, 0x100))
_SIZED_TYPES: Final = (FieldDescriptor.TYPE_MESSAGE, FieldDescriptor.TYPE_STRING, FieldDescriptor.TYPE_BYTES)
_WIDTHS: Final = {
    **dict.fromkeys((FieldDescriptor.TYPE_FIXED32, FieldDescriptor.TYPE_SFIXED32, FieldDescriptor.TYPE_FLOAT), 4),
    **dict.fromkeys((FieldDescriptor.TYPE_FIXED64, FieldDescriptor.TYPE_SFIXED64, FieldDescriptor.TYPE_DOUBLE), 8),
}


class _Field(NamedTuple):
    descriptor: Any
    shape: _Shape | None
    """None unless it is a message."""
    is_divisible: bool
    """Whether it is a message that may be merged piece by piece; entries of maps may not."""
    is_numbers: bool
    entries_max: int | None
    """None unless it is a list or a map."""
    size_bytes_max: int | None


class _Shape(NamedTuple):
    fields: dict[int, _Field]
    harmless_bytes: int
    """A request of at most this size cannot have too many of any field within such a message."""
    other_than_tags: bytes | None
    """The bytes with which no entry of a list within such a message begins; None if it has no lists."""


type Plan = list[slice | tuple[Any, Plan]]
"""The pieces of a message: whole fields, or the descriptor of a nested message with the plan for it."""


class Measured(NamedTuple):
    """What `measure` has found."""

    plan: Plan
    entry_count: int
    """At least the number of messages and strings in the request's lists."""


@cache
def _shape_of(descriptor: Any, is_limited: bool) -> _Shape:
    """Requests are not recursive. Those that are not limited have only `MESSAGE_FIELDS_MAX`."""
    fields, harmless_bytes = {}, 2 * MESSAGE_FIELDS_MAX
    no_tags = set(range(256))
    for one in descriptor.fields:
        shape = None if one.message_type is None else _shape_of(one.message_type, is_limited)
        entries_max = entries_max_of(one) if is_limited else MESSAGE_FIELDS_MAX
        fields[one.number] = field = _Field(
            descriptor=one,
            shape=shape,
            is_divisible=shape is not None and not one.message_type.GetOptions().map_entry,
            is_numbers=one.is_repeated and one.type not in _SIZED_TYPES,
            entries_max=entries_max if one.is_repeated else None,
            size_bytes_max=size_bytes_max_of(one) if is_limited and one.type in _SIZED_TYPES else None,
        )
        if one.is_repeated:
            harmless_bytes = min(harmless_bytes, entries_max if field.is_numbers else 2 * entries_max)
            tag = (one.number << 3 | _SIZED) & 0x7F
            no_tags -= {tag, tag | 0x80}
        if shape is not None:
            harmless_bytes = min(harmless_bytes, shape.harmless_bytes)
            no_tags.intersection_update(shape.other_than_tags or no_tags)
    return _Shape(fields, harmless_bytes, bytes(no_tags) if len(no_tags) < 256 else None)


@cache
def _request_shape(descriptor: Descriptor) -> _Shape:
    return _shape_of(descriptor, descriptor.file.package == PUBLIC_PACKAGE)


def unmeasured_bytes_max(descriptor: Descriptor) -> int:
    """The size up to which a request exceeds no limit, and is quick to parse, whatever is in it."""
    return min(_AT_ONCE_SIZE_BYTES_MAX, _request_shape(descriptor).harmless_bytes)


def measure(descriptor: Descriptor, data: Buffer) -> Steps[Measured]:
    """Check a request against its limits without parsing it.

    Raises:
        DecodeError: the data is no message.
        InvalidRequest: it exceeds a limit.
    """
    measurement = _Measurement(data)
    plan = yield from measurement.message(_request_shape(descriptor), 0, len(data))
    return Measured(plan, measurement.entry_count)


def is_quick(descriptor: Descriptor, data: Buffer) -> bool:
    """Whether a request can be measured and parsed within one step. Raises as `measure`."""
    return len(data) <= unmeasured_bytes_max(descriptor) or ends_at_once(measure(descriptor, data), len(data))


def ends_at_once(measuring: Steps[Measured], size_bytes: int) -> bool:
    """Begin to measure a request. Return True if that is complete, and the request is quick to parse."""
    return (run_all if size_bytes <= _AT_ONCE_SIZE_BYTES_MAX else run_one)(measuring) is not None


class _Measurement:
    def __init__(self, data: Buffer) -> None:
        self._data = memoryview(data)
        self._cost = self._field_count = self.entry_count = 0
        self._is_first_step = True
        """The first step also counts the cost of parsing, which follows in the same turn if it is the only one."""
        self._entry_counts: dict[Any, int] = {}

    def message(self, shape: _Shape, start: int, end: int) -> Steps[Plan]:
        data, fields, position = self._data, shape.fields, start
        plan: Plan = []
        while position < end:
            before = position
            number, body, position = next_field(data, position, end)
            field, count = fields.get(number), 1
            if field is None or data[before] & 7 != _SIZED:
                pass
            elif field.shape is None:
                count = self._values_in(field, body, position)
            elif position - body > _UNDIVIDED_SIZE_BYTES_MAX:
                inner = yield from self.message(field.shape, body, position)
                if field.is_divisible:
                    plan += (slice(start, before), (field.descriptor, inner))
                    start = position
            elif len(data) <= field.shape.harmless_bytes:
                position, count = self._skip_run(data[before], position, end)
                self._estimate(field.shape, body, position)
            elif position > body:
                yield from self.message(field.shape, body, position)
            self._cost += FIELD_COST * count
            self._field_count += count
            if field is not None and field.entries_max is not None:
                self._count_entries(field, count, field.entries_max)
            if self._field_count > MESSAGE_FIELDS_MAX:
                raise _too_many("fields", MESSAGE_FIELDS_MAX)
            if position - start >= _PIECE_SIZE_BYTES:
                plan.append(slice(start, position))
                start = position
            if self._cost >= STEP_COST_MAX:
                yield self._cost
                self._cost, self._is_first_step = 0, False
        plan.append(slice(start, end))
        return plan

    def _values_in(self, field: _Field, start: int, end: int) -> int:
        """Check the size of a string or bytes, or count packed numbers."""
        size_bytes = end - start
        if field.size_bytes_max is not None and size_bytes > field.size_bytes_max:
            raise InvalidRequest(
                f"{_name_of(field.descriptor)} has {size_bytes:,} bytes; the limit is {field.size_bytes_max:,}",
                hint="send a shorter value",
            )
        if not field.is_numbers:
            return 1
        if width := _WIDTHS.get(field.descriptor.type):
            return max(1, size_bytes // width)
        if (least := size_bytes // _VARINT_SIZE_BYTES_MAX) > (field.entries_max or 0):
            return least
        self._cost += size_bytes // KIB
        return max(1, len(self._data[start:end].tobytes().translate(None, _CONTINUATION_BYTES)))

    def _skip_run(self, tag: int, position: int, end: int) -> tuple[int, int]:
        """Skip further small entries of a list, at a fraction of the cost of `next_field`. Counts the first, too."""
        data, count = self._data, 1
        stop = min(end - 2, position + _UNDIVIDED_SIZE_BYTES_MAX) if tag < 0x80 else 0
        while position < stop and data[position] == tag and count < _RUN_ENTRIES_MAX:
            low, high = data[position + 1], data[position + 2]
            after = position + (2 + low if low < 0x80 else 3 + low - 0x80 + (high << 7))
            if low & high & 0x80 or after > end:  # a size of more than two bytes, or a truncated entry
                break
            position = after
            count += 1
        return position, count

    def _estimate(self, shape: _Shape, start: int, end: int) -> None:
        """Account for small messages without looking at their fields, which would slow down ordinary records."""
        if self._is_first_step:
            self._cost += (end - start) // _BYTES_PER_LOOK
        if shape.other_than_tags is not None:
            self.entry_count += len(self._data[start:end].tobytes().translate(None, shape.other_than_tags))
            self._cost += (end - start) // KIB

    def _count_entries(self, field: _Field, count: int, count_max: int) -> None:
        self.entry_count += 0 if field.is_numbers else count
        self._entry_counts[field.descriptor] = total = self._entry_counts.get(field.descriptor, 0) + count
        if total > count_max:
            raise _too_many(f"entries in {_name_of(field.descriptor)}", count_max)


def _name_of(field: Any) -> str:
    return f"{field.containing_type.name}.{field.name}"


def _too_many(noun: str, count_max: int) -> InvalidRequest:
    return InvalidRequest(
        f"a request must not have more than {count_max:,} {noun}",
        hint="divide them among several requests",
        field_count_max=count_max,
    )


def parse(message: Message, data: Buffer, plan: Plan) -> Steps[None]:
    """Parse measured data into `message`.

    Raises:
        DecodeError: the data is not a valid message of this type.
    """
    view = memoryview(data)
    for piece in plan:
        if not isinstance(piece, slice):
            yield from parse(_part(message, piece[0]), view, piece[1])
        elif size_bytes := piece.stop - piece.start:
            message.MergeFromString(bytes(view[piece]))
            if size_bytes > KIB:
                yield min(size_bytes // _BYTES_PER_LOOK, STEP_COST_MAX)


def _part(message: Message, field: Any) -> Any:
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
