"""A shard's position in the log topics, and the blocks of records that it reads from them."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Mapping, Sequence
from operator import attrgetter
from typing import Final, NamedTuple, TypeAlias

from logcluster.core.mqtt import records
from logcluster.core.mqtt.messages import Message, read_record
from logcluster.core.mqtt.records import Cursor, CursorsRecord
from logcluster.core.mqtt.topics import TopicMap, name_problem
from logcluster.protocols.mqtt.core.journal import Journal
from logcluster.record.steps import DecodedRecord

VALID_KEYS_MAX: Final = 20_000
VALID_KEY_BYTES_MAX: Final = 256

PartitionKey: TypeAlias = tuple[bytes, int]
"""A topic ID and a partition."""


class LogTopic(NamedTuple):
    """A topic that `mqtt.topics` or `mqtt.default_topic` names. It has no partitions if it does not exist."""

    name: str
    topic_id: bytes
    partition_count: int


class Block:
    """The committed records of a partition that follow the cursor offset `start`. All shards of a broker share it.

    `end` is below `start` if the log was truncated.
    """

    __slots__ = ("_messages", "end", "key", "records", "size_bytes", "start", "topic", "topic_map")

    def __init__(
        self,
        key: PartitionKey,
        topic: str,
        topic_map: TopicMap,
        found: Sequence[DecodedRecord],
        *,
        start: int,
        end: int,
        size_bytes: int = 0,
    ) -> None:
        self.key, self.topic, self.records = key, topic, found
        self.start, self.end, self.size_bytes = start, end, size_bytes
        self.topic_map = topic_map
        self._messages: dict[int, Message | None] = {}

    def index_of(self, offset: int) -> int:
        """Return the index of the first record at or after an offset."""
        return bisect_left(self.records, offset, key=attrgetter("offset"))

    def has_foreign_keys(self) -> bool:
        """Whether the map assigns the key of some record to another topic."""
        if not self.topic_map.rules and self.topic == self.topic_map.default:
            return False
        return not all(self.topic_map.admits(self.topic, key) for key in {one.key for one in self.records} if key)

    def message(self, index: int, size_bytes_max: int) -> Message | None:
        """Return a record as a message, or None if it is too large or its key is no topic that it may publish to."""
        if index not in self._messages:
            record = self.records[index]
            name, message = record.key or b"", None
            if name_problem(name) is None and self.topic_map.admits(self.topic, name):
                message = read_record(name, record.value, record.headers, record.timestamp)
            self._messages[index] = message if message is None or len(message.body) <= size_bytes_max else None
        return self._messages[index]


class RecordCheck:
    """Finds the records that cannot be published, and remembers the keys that can."""

    def __init__(self) -> None:
        self._topic_map: TopicMap | None = None
        self._valid: dict[bytes | None, str] = {}

    def invalid_offsets(self, block: Block, start: int, size_bytes_max: int) -> list[int]:
        if block.topic_map is not self._topic_map or len(self._valid) >= VALID_KEYS_MAX:
            self._topic_map, self._valid = block.topic_map, {}
        valid, may_be_large, offsets = self._valid, block.size_bytes >= size_bytes_max, []
        for index in range(block.index_of(start), len(block.records)):
            record = block.records[index]
            if valid.get(record.key) == block.topic and not may_be_large:
                continue
            if block.message(index, size_bytes_max) is None:
                offsets.append(record.offset)
            elif len(record.key or b"") <= VALID_KEY_BYTES_MAX:
                valid[record.key] = block.topic
        return offsets


class Cursors:
    """Where a shard continues in each partition. A shard without subscriptions follows nothing.

    Attributes:
        offsets: see `Cursor.offset`.
        served_through: see `Cursor.served_through`.
        is_unsaved: the stored cursors are behind.
        retired: for partitions that were followed recently, the time at which that ended, as a `Cursor.offset`.
    """

    def __init__(self, journal: Journal) -> None:
        self.topics: tuple[str, ...] = ()
        self.offsets: dict[PartitionKey, int] = {}
        self.served_through: dict[PartitionKey, int] = {}
        self.retired: dict[PartitionKey, int] = {}
        self.is_unsaved = False
        self._journal = journal

    def restore(self, record: CursorsRecord) -> None:
        self.topics = record.topics
        self.offsets = {(one.topic_id, one.partition): one.offset for one in record.cursors}
        self.served_through = {(one.topic_id, one.partition): one.served_through for one in record.cursors if one[3]}

    def save(self) -> None:
        """Record the cursors. The caller ends the journal's operation."""
        offsets = self.retired | self.offsets  # after `restore`, `follow` separates them again
        cursors = tuple(Cursor(*key, offset, self.served_through.get(key, 0)) for key, offset in offsets.items())
        self._journal.put(records.CURSORS, CursorsRecord(self.topics, cursors))
        self.is_unsaved = False

    def follow(self, topics: Sequence[LogTopic], *, history_ms: int, now_ms: int) -> bool:
        """Have a cursor for exactly the partitions of these topics, and return whether anything changed.

        A topic that was already named is read from its start if it is created or gains partitions. The history of a
        newly named topic is skipped up to `history_ms` before now, and so is what was read when the topic was
        last named: it would replace the retained messages that other topics have received since.
        """
        history = -max(now_ms - history_ms, 1)
        offsets = {}
        for topic in topics:
            for key in ((topic.topic_id, partition) for partition in range(topic.partition_count)):
                start = 0 if topic.name in self.topics else min(history, self.retired.get(key, history))
                offsets[key] = self.offsets.get(key, start)
        names = tuple(topic.name for topic in topics)
        if names == self.topics and offsets == self.offsets:
            return False
        ended = self.retired | {key: offset if offset < 0 else -now_ms for key, offset in self.offsets.items()}
        self.retired = {key: offset for key, offset in ended.items() if key not in offsets and offset < history}
        self.topics, self.offsets = names, offsets
        self.served_through = {key: last for key, last in self.served_through.items() if key in offsets}
        return True

    def start_at(self, topics: Iterable[LogTopic], ends: Mapping[PartitionKey, int]) -> None:
        """Start to follow, at the present end of the log."""
        self.topics = tuple(topic.name for topic in topics)
        self.offsets = dict(ends)
        self.served_through = {}

    def has_reached(self, ends: Mapping[PartitionKey, int]) -> bool:
        """Whether everything before these offsets is dispatched, and no record is dispatched in part."""
        offsets = self.offsets
        return not self.served_through and all(offsets.get(key, end) >= end for key, end in ends.items())

    def pass_block(self, block: Block) -> None:
        self.offsets[block.key] = block.end
        if block.end != block.start:
            self.served_through.pop(block.key, None)
        self.is_unsaved = True
