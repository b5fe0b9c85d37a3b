"""Reads and writes messages with very many elements in steps; see `model.steps`.

A `Layout` processes a message in one call, at a few microseconds per element. This module follows its arrays one
element at a time and produces identical messages. No request that is read here has an array in a tagged field, or in a
structure that is not itself the element of an array.
"""

from __future__ import annotations

from typing import Any, Final

from logcluster.api.kafka.codec.costs import PARTS_PER_STEP, STEP_COST
from logcluster.api.kafka.codec.primitives import Reader, size
from logcluster.api.kafka.codec.structures import Layout, Slot, layout_of
from logcluster.model.limits import PARTITIONS_PER_REQUEST_MAX
from logcluster.model.steps import Steps

AT_ONCE_SIZE_BYTES_MAX: Final = 16 * 1024
"""Whatever is in a request of this size, it is read within some milliseconds."""
PARTS_MAX: Final = 2 * PARTITIONS_PER_REQUEST_MAX
"""Of one request, with the entries of all lists; each takes some hundred bytes of memory."""


def read_in_steps(message_class: Any, data: memoryview, version: int) -> Steps[Any]:
    """Read a request.

    Raises:
        IndexError, ValueError, struct.error: there is none, or it has too many parts.
    """
    layout = layout_of(message_class, version)
    message = yield from _Reading(Reader(data, 0, is_flexible=layout.is_flexible)).structure(layout)
    message.version = version
    return message


class _Reading:
    def __init__(self, reader: Reader) -> None:
        self._reader = reader
        self._part_count = 0

    def structure(self, layout: Layout) -> Steps[Any]:
        part = layout.data_class()
        for slot in layout.slots:
            value = (yield from self._array(slot)) if slot.field.is_array else slot.whole.read(self._reader)
            setattr(part, slot.field.name, value)
        layout.read_tags(self._reader, part)
        return part

    def _array(self, slot: Slot) -> Steps[list[Any] | None]:
        if (length := self._reader.nullable_size()) is None:
            return None
        entries: list[Any] = []
        for _ in range(length):
            if slot.inner is None or slot.inner.is_flat:
                entries.append(slot.element.read(self._reader))
            else:
                entries.append((yield from self.structure(slot.inner)))
            self._part_count += 1
            if not self._part_count % PARTS_PER_STEP:
                if self._part_count > PARTS_MAX:
                    raise ValueError(f"the message has more than {PARTS_MAX:,} elements")
                yield STEP_COST
        return entries


def has_many_parts(answer: Any) -> bool:
    """Is an answer better written in steps?"""
    return _room_after(answer, PARTS_PER_STEP) < 0


def _room_after(part: Any, room: int) -> int:
    """Subtract the structures in a part's arrays at any depth, until the result is negative."""
    for name in part.structure_arrays:
        parts = getattr(part, name) or ()
        room -= len(parts)
        for inner in parts:
            if room < 0 or not inner.structure_arrays:
                break
            room = _room_after(inner, room)
    return room


def write_in_steps(answer: Any, version: int) -> Steps[bytes | bytearray]:
    """The bytes of an answer."""
    writing = _Writing()
    yield from writing.structure(layout_of(answer.__class__, version), answer)
    return writing.out


class _Writing:
    def __init__(self) -> None:
        self.out = bytearray()
        self._part_count = 0

    def structure(self, layout: Layout, part: Any) -> Steps[None]:
        for slot in layout.slots:
            value = getattr(part, slot.field.name)
            if slot.field.is_array and slot.inner and value:  # arrays of scalars are short
                yield from self._array(slot.inner, value)
            else:
                self.out += slot.whole.write(value)
        self.out += layout.written_tags(part)

    def _array(self, layout: Layout, parts: list[Any]) -> Steps[None]:
        self.out += size(len(parts), is_flexible=layout.is_flexible)
        for part in parts:
            if layout.is_flat:
                self.out += layout.write(part)
            else:
                yield from self.structure(layout, part)
            self._part_count += 1
            if not self._part_count % PARTS_PER_STEP:
                yield STEP_COST
