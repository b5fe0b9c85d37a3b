"""Reads and writes messages with very many elements in steps; see `model.steps`.

A `Layout` processes a message in one call, at a few microseconds per element. This module follows its arrays one
element at a time and produces identical messages. No request that is read here has an array in a tagged field, or in a
structure that is not itself the element of an array.
"""

from __future__ import annotations

from collections import Counter
from typing import Any, Final

from logcluster.model.errors import InvalidRequest
from logcluster.model.limits import LIST_ENTRIES_MAX, PARTITIONS_PER_REQUEST_MAX
from logcluster.model.steps import Steps
from logcluster.protocols.kafka.codec.costs import PARTS_PER_STEP, STEP_COST
from logcluster.protocols.kafka.codec.primitives import Reader, size
from logcluster.protocols.kafka.codec.structures import Layout, Slot, layout_of

AT_ONCE_SIZE_BYTES_MAX: Final = LIST_ENTRIES_MAX
"""Whatever is in a request of this size, it exceeds no limit, and is read within some milliseconds."""
PARTS_MAX: Final = 2 * PARTITIONS_PER_REQUEST_MAX
"""Of one request, with the entries of all lists; each takes some hundred bytes of memory."""
_LONG_ARRAYS: Final = frozenset(
    {"topics", "topic_partitions", "partitions", "partition_indexes", "forgotten_topics_data"}
    | {"assignments", "broker_ids", "replicas", "acknowledgement_batches", "acknowledge_types"}
)
"""They list partitions, or what is said of each, so only `PARTS_MAX` applies. Others have `LIST_ENTRIES_MAX`."""
_EXCEPTIONS: Final = {
    "AddPartitionsToTxnRequest": dict.fromkeys(("topics", "partitions"), LIST_ENTRIES_MAX),
    "AlterReplicaLogDirsRequest": {"topics": LIST_ENTRIES_MAX},
    "ConsumerGroupHeartbeatRequest": {"subscribed_topic_names": 2 * LIST_ENTRIES_MAX},
    "CreatePartitionsRequest": {"topics": LIST_ENTRIES_MAX},
    "CreateTopicsRequest": {"topics": LIST_ENTRIES_MAX, "configs": PARTS_MAX},
    "DeleteTopicsRequest": {"topics": LIST_ENTRIES_MAX},
    "DescribeConfigsRequest": dict.fromkeys(("resources", "configuration_keys"), PARTS_MAX),
    "DescribeQuorumRequest": dict.fromkeys(("topics", "partitions"), LIST_ENTRIES_MAX),
}


def read_in_steps(message_class: Any, data: memoryview, version: int) -> Steps[Any]:
    """Read a request.

    Raises:
        IndexError, ValueError, struct.error: there is none.
        InvalidRequest: an array is too long, which is known before its elements are read.
    """
    layout = layout_of(message_class, version)
    limits = dict.fromkeys(_LONG_ARRAYS, PARTS_MAX) | _EXCEPTIONS.get(message_class.__name__, {})
    message = yield from _Reading(Reader(data, 0, is_flexible=layout.is_flexible), limits).structure(layout)
    message.version = version
    return message


class _Reading:
    def __init__(self, reader: Reader, limits: dict[str, int]) -> None:
        self._reader = reader
        self._limits = limits
        self._declared: Counter[str] = Counter()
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
        self._count(slot.field.name, length)
        entries: list[Any] = []
        for _ in range(length):
            if slot.inner is None or slot.inner.is_flat:
                entries.append(slot.element.read(self._reader))
            else:
                entries.append((yield from self.structure(slot.inner)))
            self._part_count += 1
            if not self._part_count % PARTS_PER_STEP:
                yield STEP_COST
        return entries

    def _count(self, name: str, length: int) -> None:
        self._declared[name] += length
        if self._declared[name] > (count_max := self._limits.get(name, LIST_ENTRIES_MAX)):
            raise InvalidRequest(f"the request has more than {count_max:,} elements in {name}")
        if self._declared.total() > PARTS_MAX:
            raise InvalidRequest(f"the request has more than {PARTS_MAX:,} elements")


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
