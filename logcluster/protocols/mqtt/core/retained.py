"""Finds retained messages, in a block of the log and in a table that is sorted by topic."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final, NamedTuple, TypeAlias

from logcluster.core.mqtt.messages import MESSAGE_BYTES_MAX, PRINCIPAL_HEADER, RETAIN_HEADER
from logcluster.core.mqtt.records import RetainedRecord
from logcluster.core.mqtt.topics import has_wildcard, matches
from logcluster.model.limits import MIB
from logcluster.protocols.mqtt.core.cursors import Block, PartitionKey
from logcluster.protocols.mqtt.core.filter_tree import FilterTree

Scan: TypeAlias = Callable[[bytes], Iterator[tuple[bytes, bytes]]]
"""Yields the topics from a given one on, in order, with their encoded records."""
Query: TypeAlias = tuple[bytes, bytes]
"""A filter, and the first topic to consider."""

OVERHEAD_BYTES: Final = 200
"""Of a retained message, in memory or in the store."""
CHANGES_BYTES_MAX: Final = 8 * MIB
SEEK_COST: Final = 20
"""In units of one topic that is read."""
_AFTER_SLASH: Final = b"0"


def retained_in(block: Block, start: int) -> Iterator[tuple[bytes, RetainedRecord | None]]:
    """Yield the topics whose retained message the records from `start` on replace, or delete (None)."""
    for index in range(block.index_of(start), len(block.records)):
        record = block.records[index]
        for name, _ in record.headers:
            if name == RETAIN_HEADER:
                message = block.message(index, MESSAGE_BYTES_MAX)
                if message is not None and message.retain:
                    # Only the listener can store a client ID, so other producers cannot charge a user.
                    principal = message.client_id and dict(record.headers).get(PRINCIPAL_HEADER)
                    user = principal.decode(errors="replace") if principal else ""
                    stored = RetainedRecord(*block.key, record.offset, message.qos, message.body, user)
                    yield message.topic, None if message.is_empty else stored
                break


class Found(NamedTuple):
    """The first messages of a query, sorted by topic. `resume_at` is as in `Page`."""

    messages: dict[bytes, RetainedRecord]
    resume_at: bytes | None


class RecentChanges:
    """The retained messages that a shard passes while it searches for those of some filters.

    Attributes:
        ends: the search reflects the records before these offsets.
    """

    def __init__(self, topic_filters: Iterable[bytes]) -> None:
        self.ends: Mapping[PartitionKey, int] = {}
        self._changes: FilterTree[dict[bytes, RetainedRecord | None]] = FilterTree()
        self._size_bytes = 0
        for topic_filter in topic_filters:
            self._changes.put(topic_filter, {})

    def add(self, block: Block, topic: bytes, record: RetainedRecord | None) -> None:
        size_bytes = len(topic) + (0 if record is None else len(record.body))
        for topic_filter in self._changes.match(topic):
            changes = self._changes.values[topic_filter]
            if block.end <= self.ends.get(block.key, 0):
                changes.pop(topic, None)
            elif self._size_bytes >= CHANGES_BYTES_MAX:
                self._changes.remove(topic_filter)
            else:
                changes[topic] = record
                self._size_bytes += OVERHEAD_BYTES + size_bytes
                size_bytes = 0  # the filters share the record

    def apply(self, found: Mapping[Query, Found]) -> dict[Query, Found]:
        """Return the updated results. A filter with too many changes is left out, and must be searched again."""
        updated = {}
        for (topic_filter, start), (messages, end) in found.items():
            if (changes := self._changes.values.get(topic_filter)) is not None:
                merged = sorted({**messages, **changes}.items())
                kept = {topic: one for topic, one in merged if one and start <= topic and (end is None or topic < end)}
                updated[topic_filter, start] = Found(kept, end)
        return updated


class Page(NamedTuple):
    """Topics with their encoded records. `resume_at` is where the search continues, or None if it is complete."""

    found: list[tuple[bytes, bytes]]
    resume_at: bytes | None
    cost: int
    size_bytes: int


def search(scan: Scan, topic_filter: bytes, start: bytes, *, cost_max: int, size_bytes_max: int) -> Page:
    """Find the topics from `start` on that match a filter, and skip the ranges that cannot."""
    wanted = topic_filter.split(b"/")
    found: list[tuple[bytes, bytes]] = []
    cost = size_bytes = 0
    literal = topic_filter.partition(b"+")[0].partition(b"#")[0].removesuffix(b"/")
    position: bytes | None = max(start, literal)
    while position is not None and cost < cost_max and size_bytes < size_bytes_max:
        topics, position = scan(position), None
        cost += SEEK_COST
        for topic, value in topics:
            cost += 1
            is_match = matches(topic_filter, topic)
            if is_match:
                found.append((topic, value))
                size_bytes += len(topic) + len(value)
            following = topic + b"\0"
            position = (
                (following if is_match else _next_candidate(wanted, topic)) if has_wildcard(topic_filter) else None
            )
            if position != following or cost >= cost_max or size_bytes >= size_bytes_max:
                break
            position = None
    return Page(found, position, cost, size_bytes)


def _next_candidate(wanted: list[bytes], topic: bytes) -> bytes | None:
    """Return the first name after a topic that does not match which might match, or None if there is none."""
    if topic.startswith(b"$") and has_wildcard(wanted[0]):
        return b"%"
    parent = b""
    for index, level in enumerate(topic.split(b"/")):
        if index < len(wanted) and wanted[index] in (b"+", level):
            parent += level + b"/"
            continue
        if index < len(wanted):
            for candidate in (parent + wanted[index], parent + wanted[index] + b"/"):
                if topic < candidate:
                    return candidate
        return parent[:-1] + _AFTER_SLASH if b"+" in wanted[:index] else None
    return topic + b"\0"
