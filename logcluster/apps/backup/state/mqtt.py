"""Saves and restores the shards of MQTT sessions and retained messages.

A shard's queues are consistent with its own cursors only, so each shard is restored as a whole, into a topic with the
same number of partitions.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Collection, Iterator, Mapping, Sequence
from typing import Any, Final

from logcluster.apps.backup.state import sections
from logcluster.apps.backup.state.importer import Importer
from logcluster.apps.backup.state.outcomes import Sequenced
from logcluster.apps.backup.state.sections import Pair, ReadSection, WriteSection, encode_pairs, read_pairs
from logcluster.apps.backup.state.translation import RestoredPartition
from logcluster.client.admin.mqtt import MqttAdmin
from logcluster.client.context import Context
from logcluster.core.mqtt import records
from logcluster.core.mqtt.messages import is_expired
from logcluster.core.mqtt.records import (
    BacklogRecord,
    ChunkRecord,
    Cursor,
    CursorsRecord,
    InboxRecord,
    LineRecord,
    RestoreMark,
    RetainedRecord,
    SessionRecord,
    StagedRecord,
)
from logcluster.model.errors import BackupRefused
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.model.internal_topics import MQTT_RETAINED_TOPIC, MQTT_SESSIONS_TOPIC
from logcluster.wire.mqtt_records import decode_record, encode_record

ReadShard = Callable[[Sequence[bytes]], AsyncIterator[list[Pair]]]
"""Yields the pages of one shard, given the kinds of record."""

TOPICS: Final = {sections.MQTT_SESSIONS: MQTT_SESSIONS_TOPIC, sections.MQTT_RETAINED: MQTT_RETAINED_TOPIC}
_COUNTED: Final = {sections.MQTT_SESSIONS: "mqtt_sessions", sections.MQTT_RETAINED: "retained_messages"}
_OF_A_SESSION: Final = (records.SUBSCRIPTION, records.INBOX, records.BACKLOG, records.START, records.CHUNK)
_NOT_SAVED: Final = (records.GARBAGE, records.PRODUCER, records.PACKET_ID, records.WILL_AUTHOR)
_KINDS: Final = tuple(kind for kind in records.RECORD_TYPES if kind not in _NOT_SAVED)


async def save_mqtt(write_section: WriteSection, shards: Mapping[str, Sequence[ReadShard]]) -> dict[str, int]:
    """Write a section for each internal topic that has shards, and return the counts.

    Each shard starts with a `RestoreMark` that gives its partition and their number.
    """
    counts: dict[str, int] = {}

    async def parts(name: str) -> AsyncIterator[bytes]:
        counts[_COUNTED[name]] = 0
        for index, read in enumerate(readers := shards[TOPICS[name]]):
            yield encode_pairs([(records.RESTORE_MARK, encode_record(RestoreMark(b"", index, len(readers))))])
            kept: set[int] = set()
            async for page in read(_KINDS):
                pairs = [(key.removeprefix(records.PREFIX), value) for key, value in page]
                if pairs and pairs[0][0] == records.RESTORE_MARK:
                    break  # incomplete, like the topics that are being restored
                pairs = [pair for pair in pairs if _is_persistent(*pair, kept)]
                counts[_COUNTED[name]] += sum(key[:1] in (records.SESSION, records.RETAINED) for key, _ in pairs)
                if pairs:
                    yield encode_pairs(pairs)

    for name, topic in TOPICS.items():
        if shards.get(topic):
            await write_section(name, parts(name))
    return counts


async def log_topics(read_section: ReadSection, names: Collection[str]) -> set[str]:
    """The topics that the shards of these sections read."""
    topics: set[str] = set()
    for name in names:
        async for key, value in read_pairs(read_section, name):
            if key == records.CURSORS:
                topics.update(decode_record(key, value).topics)
    return topics


def _is_persistent(key: bytes, value: bytes, kept: set[int]) -> bool:
    """Leave out the sessions that end with their connection, and the chunks of deleted ones."""
    if key == records.MAPS:  # only former maps are needed
        return len(decode_record(key, value).maps) > 1
    if key[:1] == records.SESSION and decode_record(key, value).expiry_s:
        kept.add(records.number_of(key))
    return key[:1] not in (records.SESSION, *_OF_A_SESSION) or records.number_of(key) in kept


class ShardTranslation:
    """Turns the records of one shard, in the order of their keys, into those of the restored cluster. Pure.

    The result mentions no connection, will or producer ID of the source cluster.

    Args:
        topic_ids: those of the source cluster, by name.
        partitions: the restored partitions, by their identity in the source cluster.
        wall_ms: the time from which all sessions count as disconnected. Their clients could not connect to a backup.
    """

    def __init__(
        self, topic_ids: Mapping[str, TopicId], partitions: Mapping[TopicIdPartition, RestoredPartition], wall_ms: int
    ) -> None:
        self._topic_ids, self._partitions, self._wall_ms = topic_ids, partitions, wall_ms
        self._connected: set[int] = set()
        self._arrived_counts: dict[tuple[str, int], int] = {}
        """How many of the next staged messages for a partition are already in it."""

    def translate(self, key: bytes, record: Any) -> Any:
        """Return None for a record that is not restored."""
        match record:
            case SessionRecord():
                if record.owner is not None:
                    self._connected.add(records.number_of(key))
                return record._replace(owner=None, will=None, changed_at_ms=self._wall_ms)
            case InboxRecord() if records.number_of(key) in self._connected:
                # ablation restore-mqtt-unacknowledged: record._replace(unfinished=())
                return record._replace(repeat_end=record.tail)
            case CursorsRecord() | BacklogRecord():
                return record._replace(cursors=tuple(self._cursors(record.cursors)))
            case LineRecord():
                return self._note_line(record)
            case StagedRecord() if self._arrived_counts.get(record.message[:2]):
                self._arrived_counts[record.message.topic, record.message.partition] -= 1
                return None
            case RetainedRecord():
                return self._retained(record)
        # Backups of 0.13.0 have packet IDs. One that a client released after the cut would suppress a new message.
        return None if key[:1] == records.PACKET_ID else record

    def _restored(self, topic_id: bytes, partition: int) -> RestoredPartition | None:
        return self._partitions.get(TopicIdPartition(TopicId(topic_id), partition))

    def _cursors(self, cursors: Sequence[Cursor]) -> Iterator[Cursor]:
        for cursor in cursors:
            if (restored := self._restored(cursor.topic_id, cursor.partition)) is None:
                continue
            if cursor.offset < restored.end_offset:
                yield cursor._replace(topic_id=restored.partition.topic_id)
            else:
                yield Cursor(*restored.partition, restored.end_offset)

    def _note_line(self, line: LineRecord) -> None:
        restored = self._restored(self._topic_ids.get(line.topic, b""), line.partition)
        if restored is not None and Sequenced(line.producer_id, line.sequence) in restored.arrived:
            self._arrived_counts[line.topic, line.partition] = line.sealed_count

    def _retained(self, record: RetainedRecord) -> RetainedRecord:
        """A new subscription waits until its shard has passed the message's record, so that must exist."""
        if (restored := self._restored(record.topic_id, record.partition)) is None:
            return record
        return record._replace(topic_id=restored.partition.topic_id, offset=min(record.offset, restored.end_offset - 1))


def _entries(record: object) -> Sequence[bytes]:
    if isinstance(record, RetainedRecord):
        return [b"\0" + record.body]  # an entry is a byte of flags, and the body
    return record.entries if isinstance(record, ChunkRecord) else ()


class MqttRestore:
    """The MQTT state of one restore. Use `in_flight`, `check` and `run`, in this order.

    Args:
        names: the sections to restore.
        topic_ids: those of the source cluster, by name.
    """

    def __init__(
        self, context: Context, read_section: ReadSection, names: Collection[str], topic_ids: Mapping[str, TopicId]
    ) -> None:
        self.names = names
        self._context, self._read_section, self._topic_ids = context, read_section, topic_ids
        self._shard_count = 0
        self.expired_count = 0
        """The restored messages whose own expiry interval has passed."""

    async def in_flight(self) -> AsyncIterator[tuple[TopicIdPartition, Sequenced]]:
        """Yield the batches of QoS 2 messages and wills that may have been in the log at the cut."""
        if sections.MQTT_SESSIONS not in self.names:
            return
        async for key, value in read_pairs(self._read_section, sections.MQTT_SESSIONS):
            if key == records.RESTORE_MARK:
                self._shard_count += 1
            elif key[:1] == records.LINE and (line := decode_record(key, value)).sealed_count:
                destination = TopicIdPartition(self._topic_ids.get(line.topic, TopicId(b"")), line.partition)
                yield destination, Sequenced(line.producer_id, line.sequence)

    async def check(self) -> list[str]:
        """Return the warnings about what the cluster will lose.

        Raises:
            BackupRefused: it has another number of session shards.
        """
        if not self._shard_count:
            return []
        admin = MqttAdmin(self._context)
        count = len((await admin._find()).shards)
        if count not in (0, self._shard_count):
            raise BackupRefused(
                f"the MQTT sessions have {self._shard_count} partitions in the backup, but {count} in this cluster",
                hint="restore into a new cluster before any MQTT client connects, or restore single topics with "
                "`--topic NAME`",
            )
        return ["the MQTT sessions and retained messages that the cluster had were replaced"] if count else []

    async def require_empty(self) -> None:
        """Raise `BackupRefused` unless the cluster is known to have no sessions and no retained messages."""
        admin = MqttAdmin(self._context)
        if not self._shard_count or not (await admin._find()).shards:
            return
        page = await admin.sessions(limit=1)
        if page.count or page.unavailable or (await admin.retained(limit=1)).messages:
            raise BackupRefused(
                "the cluster is not empty: it has MQTT sessions or retained messages, which the restore would replace",
                hint="restore into a new cluster before MQTT clients connect, or delete them with `logcluster mqtt`",
            )

    async def run(
        self, partitions: Mapping[TopicIdPartition, RestoredPartition], last_topic_id: bytes, standby_source: str = ""
    ) -> dict[str, int]:
        """Replace the cluster's shards, and return the counts. They stay closed for as long as the given topic does."""
        counts = {_COUNTED[name]: 0 for name in self.names}
        wall_ms = self._context.cluster_time_ms()
        for name in self.names:
            importer, marks = Importer(self._context, TOPICS[name], standby_source), list[RestoreMark]()
            async for key, value in read_pairs(self._read_section, name):
                if key == records.RESTORE_MARK:
                    marks.append(decode_record(key, value)._replace(topic_id=last_topic_id))
                    shard, header = str(marks[-1].partition), (key, encode_record(marks[-1]))
                    translation = ShardTranslation(self._topic_ids, partitions, wall_ms)
                elif (record := translation.translate(key, decode_record(key, value))) is not None:
                    counts[_COUNTED[name]] += key[:1] in (records.SESSION, records.RETAINED)
                    self.expired_count += sum(is_expired(entry, wall_ms) for entry in _entries(record))
                    await importer.add(shard, [(key, encode_record(record))], header=header)
            await importer.flush()
            for mark in marks:
                complete = encode_record(mark._replace(stage="complete"))
                await importer.add(str(mark.partition), [(records.RESTORE_MARK, complete)])
            await importer.flush()
        return counts
