"""Writes the state at a cut into sections, page by page. Open transactions are resolved later, by the restore."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from logcluster.apps.backup.state import sections
from logcluster.apps.backup.state.dead_letters import groups_in, topics_of
from logcluster.apps.backup.state.sections import Pair, WriteSection, encode_pairs
from logcluster.core.coordinators.groups.records import (
    GroupRecord,
    GroupValue,
    KnownTopics,
    OffsetRecord,
    PendingOffsetRecord,
)
from logcluster.core.coordinators.machine import RecordCodec
from logcluster.core.coordinators.queues.queue_state import queue_of
from logcluster.core.coordinators.queues.records import HistoryRecord, StateRecord
from logcluster.core.coordinators.schedules.records import (
    DefinitionRecord,
    FlightRecord,
    ProgressRecord,
    ScheduledRecord,
    is_recurring,
    partition_of_timeline,
)
from logcluster.core.coordinators.transactions.records import OpenRecord, PreparedRecord
from logcluster.core.metadata.group_config import HIDDEN_KEYS
from logcluster.core.metadata.records import (
    AclRecord,
    GroupConfigRecord,
    MetadataRecord,
    NodeSettingRecord,
    QuotaRecord,
    RightsRecord,
    UserRecord,
)
from logcluster.model.ids import TopicId
from logcluster.model.internal_topics import GROUP_TOPIC, QUEUE_TOPIC, SCHEDULE_TOPIC, TRANSACTION_TOPIC
from logcluster.wire.group_records import GroupRecordCodec
from logcluster.wire.queue_records import QueueRecordCodec
from logcluster.wire.records import encode_batch
from logcluster.wire.schedule_records import ScheduleRecordCodec
from logcluster.wire.transaction_records import TransactionRecordCodec

ReadState = Callable[[str, Sequence[bytes]], AsyncIterator[list[Pair]]]
"""Yields pages of an internal topic's state, given its name and the kinds of record."""

_METADATA_BATCH_RECORDS: Final = 1_000
_SOURCES: Final[tuple[tuple[str, str, RecordCodec[Any], tuple[bytes, ...]], ...]] = (
    (sections.TRANSACTIONS, TRANSACTION_TOPIC, TransactionRecordCodec(), (b"C", b"O", b"P")),
    (sections.OFFSETS, GROUP_TOPIC, GroupRecordCodec(), (b"G", b"O", b"P")),
    (sections.QUEUES, QUEUE_TOPIC, QueueRecordCodec(), (b"P", b"R")),
    (sections.SCHEDULES, SCHEDULE_TOPIC, ScheduleRecordCodec(), (b"AD", b"AF", b"AP", b"S")),
)
"""Section, internal topic, codec, and the kinds of record to export; the codecs define the kinds."""
_COUNTED: Final[Mapping[type, str]] = {
    OffsetRecord: "offsets",
    StateRecord: "queues",
    ScheduledRecord: "schedules",
    DefinitionRecord: "schedules",
    PreparedRecord: "prepared_transactions",
    UserRecord: "users",
    AclRecord: "acls",
    QuotaRecord: "quotas",
}


def is_exported(record: MetadataRecord) -> bool:
    """Whether a metadata record belongs in a section. Topics are in the cut, and brokers are not restored."""
    if isinstance(record, NodeSettingRecord):
        return record.node_id is None
    if isinstance(record, GroupConfigRecord):
        return record.key not in HIDDEN_KEYS
    return isinstance(record, RightsRecord)


def _reduced(record: object, codec: RecordCodec[Any]) -> bytes | None:
    """Encode only a group's known topics, or a queue's state without the key that signs its receipts. Else None."""
    if isinstance(record, GroupRecord) and record.value is not None:
        return codec.encode(replace(record, value=GroupValue(known_topics=record.value.known_topics)))[1]
    if not isinstance(record, StateRecord) or record.value is None:
        return None
    progress = record.value.progress
    if progress is None or not progress.lease_key:
        return None
    return codec.encode(record._replace(value=record.value._replace(progress=replace(progress, lease_key=b""))))[1]


async def find_dead_letter_topics(
    read_state: ReadState, topic_ids: Collection[TopicId], metadata: Sequence[MetadataRecord]
) -> set[str]:
    """The names of the dead-letter topics that belong to topics of the cut. They need not exist."""

    async def records() -> AsyncIterator[object]:
        for topic, codec, kind in ((GROUP_TOPIC, GroupRecordCodec(), b"O"), (QUEUE_TOPIC, QueueRecordCodec(), b"P")):
            async for page in read_state(topic, (kind,)):
                for key, value in page:
                    yield codec.decode(key, value)

    return topics_of(await groups_in(records(), topic_ids), metadata)


class StateExport:
    """One export.

    Args:
        topic_ids: the topics of the backup, by name. The state of other topics is left out.
        is_whole_cluster: otherwise, rights, cluster settings and prepared transactions are left out.

    Attributes:
        counts: how many items of each kind were exported. A queue counts once for each partition.
    """

    def __init__(
        self,
        write_section: WriteSection,
        read_state: ReadState,
        *,
        topic_ids: Mapping[str, TopicId],
        is_whole_cluster: bool,
    ) -> None:
        self.counts = dict.fromkeys(_COUNTED.values(), 0)
        self._write_section = write_section
        self._read_state = read_state
        self._topic_ids = topic_ids
        self._wanted = frozenset(topic_ids.values())
        self._is_whole_cluster = is_whole_cluster
        self._recurring = ""
        """The recurring schedule that is being exported. Its definition precedes its other records."""

    async def run(self, metadata: Sequence[MetadataRecord], *, time_ms: int, feature_level: int) -> None:
        """Write all sections. `metadata` has the records that `is_exported` selects."""
        for name, topic, codec, kinds in _SOURCES:
            await self._write_section(name, self._state(topic, codec, kinds))
        kept = [record for record in metadata if self._is_whole_cluster or isinstance(record, GroupConfigRecord)]
        settings = [record for record in kept if not isinstance(record, RightsRecord)]
        head = [sections.describe_cut(self._topic_ids, time_ms)]
        await self._write_section(sections.SETTINGS, self._metadata(head, settings, feature_level))
        rights = [record for record in kept if isinstance(record, RightsRecord)]
        await self._write_section(sections.RIGHTS, self._metadata([], rights, feature_level))

    async def _metadata(
        self, head: list[Pair], records: Sequence[MetadataRecord], feature_level: int
    ) -> AsyncIterator[bytes]:
        if head:
            yield encode_pairs(head)
        for start in range(0, len(records), _METADATA_BATCH_RECORDS):
            batch = records[start : start + _METADATA_BATCH_RECORDS]
            for record in batch:
                self._count(record)
            yield encode_pairs([(sections.METADATA_KEY, encode_batch(batch, feature_level=feature_level))])

    async def _state(self, topic: str, codec: RecordCodec[Any], kinds: Sequence[bytes]) -> AsyncIterator[bytes]:
        async for page in self._read_state(topic, kinds):
            kept = []
            for key, value in page:
                record = codec.decode(key, value)
                if record is not None and self._is_kept(record):
                    self._count(record)
                    kept.append((key, _reduced(record, codec) or value))
            if kept:
                yield encode_pairs(kept)

    def _is_kept(self, record: object) -> bool:
        match record:
            case OffsetRecord() | PendingOffsetRecord():
                return record.partition.topic_id in self._wanted
            case GroupRecord(value=GroupValue(known_topics=KnownTopics() as known)):
                return self._is_whole_cluster or any(one.topic_id in self._wanted for one in known.by_name.values())
            case GroupRecord():
                return False
            case StateRecord() if record.value is None or record.value.progress is None:
                return False
            case StateRecord() | HistoryRecord():
                return queue_of(record.queue).topic_id in self._wanted
            case DefinitionRecord(definition=definition):
                is_wanted = definition is not None and definition.topic_id in self._wanted
                self._recurring = record.timeline if is_wanted else ""
                return is_wanted
            case FlightRecord() | ProgressRecord() if is_recurring(record.timeline):
                return record.timeline == self._recurring
            case ScheduledRecord() | FlightRecord():
                return partition_of_timeline(record.timeline).topic_id in self._wanted
            case OpenRecord():
                return record.value is not None and record.value.state == "committing"
            case _:
                return self._is_whole_cluster

    def _count(self, record: object) -> None:
        is_decided = isinstance(record, PreparedRecord) and record.value is not None and record.value.outcome
        if type(record) in _COUNTED and not is_decided:
            self.counts[_COUNTED[type(record)]] += 1
