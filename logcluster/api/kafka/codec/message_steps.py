"""Reads and writes messages with very many elements in steps; see `model.steps`.

kafka-python processes a message in one call, at a few microseconds per element. This module follows the same
schemas one element at a time and produces identical messages.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

from kafka.protocol.schemas.fields import codecs

from logcluster.api.kafka.codec.costs import PARTS_PER_STEP, STEP_COST
from logcluster.api.kafka.codec.primitives import INT32, TAGS_MAX, read_unsigned
from logcluster.model.limits import PARTITIONS_PER_REQUEST_MAX
from logcluster.model.steps import Steps

_CODECS: Final[Any] = codecs  # it has no annotations
AT_ONCE_SIZE_BYTES_MAX: Final = 16 * 1024
"""Whatever is in a request of this size, it is read within some milliseconds."""
PARTS_MAX: Final = 2 * PARTITIONS_PER_REQUEST_MAX
"""Of one request, with the entries of all lists; each takes some hundred bytes of memory."""


def read_in_steps(message_class: Any, data: memoryview, version: int) -> Steps[Any]:
    """Read a request.

    Raises:
        IndexError, ValueError, struct.error: there is none, or it has too many parts.
    """
    reader = _Reader(data, version, is_flexible=message_class.flexible_version_q(version))
    message = yield from reader.structure(message_class._struct, message_class)
    if reader.position > len(data):
        raise ValueError("the last field is truncated")
    return message


class _Reader:
    """The file-like object that the library's fields read from; it also walks the schema."""

    def __init__(self, data: memoryview, version: int, *, is_flexible: bool) -> None:
        self._data = data
        self.position = 0
        self._version = version
        self._is_flexible = is_flexible
        self._part_count = 0

    def read(self, size_bytes: int) -> bytes:
        """The next bytes; fewer at the end."""
        taken = self._data[self.position : self.position + size_bytes].tobytes()
        self.position += len(taken)
        return taken

    def _unsigned(self) -> int:
        value, self.position = read_unsigned(self._data, self.position)
        return value

    def _is_step_over(self) -> bool:
        """Count a part; raises ValueError when there are too many."""
        self._part_count += 1
        if self._part_count % PARTS_PER_STEP:
            return False
        if self._part_count > PARTS_MAX:
            raise ValueError(f"the message has more than {PARTS_MAX:,} elements")
        return True

    def structure(self, struct: Any, data_class: Any) -> Steps[Any]:
        part = object.__new__(data_class)
        part._version, part.tags, part.unknown_tags = self._version, None, None
        for field in struct.untagged_fields(self._version):
            setattr(part, field.name, (yield from self._value(field)))
        if self._is_flexible:
            yield from self._tags(struct, part)
        if self._is_step_over():
            yield STEP_COST
        return part

    def _value(self, field: Any) -> Steps[Any]:
        if field.is_array():
            return (yield from self._array(field))
        if field.is_struct():
            if field.nullable_for_version_q(self._version) and self.read(1) == b"\xff":
                return None
            return (yield from self.structure(field, field.data_class))
        return field.decode(self, version=self._version, compact=self._is_flexible)

    def _array(self, field: Any) -> Steps[list[Any] | None]:
        length = self._unsigned() - 1 if self._is_flexible else INT32.unpack(self.read(INT32.size))[0]
        if length == -1:
            return None
        if length > len(self._data) - self.position:
            raise ValueError("an array length exceeds the size of the message")
        entries: list[Any] = []
        inner = field.array_of
        for _ in range(length):
            if field.is_struct_array():
                entries.append((yield from self.structure(inner, inner.data_class)))
                continue
            entries.append(inner.decode(self, version=self._version, compact=self._is_flexible))
            if self._is_step_over():
                yield STEP_COST
        return entries

    def _tags(self, struct: Any, part: Any) -> Steps[None]:
        count = self._unsigned()
        if count > TAGS_MAX:
            raise ValueError(f"a structure has too many tagged fields ({count:,})")
        known = {field.tag: field for field in struct.tagged_fields(self._version)._fields} if count else {}
        for _ in range(count):
            tag = self._unsigned()
            size_bytes = self._unsigned()
            end = self.position + size_bytes
            field = known.get(tag)
            if field is not None:
                setattr(part, field.name, (yield from self._value(field)))
                part.tags = {field.name, *(part.tags or ())}
            self.position = end


def has_many_parts(answer: Any) -> bool:
    """Is an answer better written in steps?"""
    for field in answer._struct._fields:
        if not field.is_struct_array():
            continue
        parts = getattr(answer, field.name) or ()
        if len(parts) > PARTS_PER_STEP or _size_of_lists(field, parts) > PARTS_PER_STEP:
            return True
    return False


def _size_of_lists(field: Any, parts: Iterable[Any]) -> int:
    """How much is in the lists of a list's parts."""
    names = [inner.name for inner in field.array_of._fields if inner.is_struct_array()]
    return sum(len(getattr(part, name, None) or ()) for part in parts for name in names) if names else 0


def write_in_steps(answer: Any, version: int) -> Steps[bytes | bytearray]:
    """The bytes of an answer."""
    writer = _Writer(version, is_flexible=answer.flexible_version_q(version))
    yield from writer.structure(answer._struct, answer)
    written: bytearray = writer.out.result()
    return written


class _Writer:
    def __init__(self, version: int, *, is_flexible: bool) -> None:
        self.out = _CODECS.EncodeBuffer()
        self._version = version
        self._is_flexible = is_flexible
        self._form = {"version": version, "compact": is_flexible, "tagged": is_flexible}
        self._part_count = 0

    def structure(self, struct: Any, part: Any) -> Steps[None]:
        for field in struct.untagged_fields(self._version):
            value = getattr(part, field.name)
            # Lists of plain values are short, and written together by the library.
            if field.is_struct_array() and value:
                yield from self._array(field.array_of, value)
            else:
                field.encode_into(value, self.out, **self._form)
        if self._is_flexible:
            struct.tagged_fields(self._version).encode_into(part, self.out, version=self._version)

    def _array(self, inner: Any, parts: list[Any]) -> Steps[None]:
        if self._is_flexible:
            _CODECS.UnsignedVarInt32.encode_into(self.out, len(parts) + 1)
        else:
            self.out.ensure(INT32.size)
            INT32.pack_into(self.out.buf, self.out.pos, len(parts))
            self.out.pos += INT32.size
        has_lists = any(field.is_struct_array() for field in inner.untagged_fields(self._version))
        write = inner.compiled_encode_into(**self._form)
        for part in parts:
            if has_lists:
                yield from self.structure(inner, part)
            else:
                write(part, self.out)
            self._part_count += 1
            if not self._part_count % PARTS_PER_STEP:
                yield STEP_COST
