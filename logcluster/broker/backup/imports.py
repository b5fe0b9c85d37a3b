"""Validates restored state, and passes it to the coordinators on this broker.

Offsets, queues and schedules are accepted only for a topic that is being restored, or that has the importing standby's
`standby.source`. An import therefore cannot change the state of a topic in use, even if it is repeated or delayed.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from logcluster.broker.backup.ports import ImportResult, Pairs, ProtocolTopic
from logcluster.broker.coordinators.internal_topic import InternalTopic
from logcluster.broker.coordinators.runtime import CoordinatorRuntime
from logcluster.broker.coordinators.schedules.host import LocalScheduleHost
from logcluster.core.coordinators.groups.records import GroupRecord, GroupValue, KnownTopic, KnownTopics, OffsetRecord
from logcluster.core.coordinators.machine import RecordCodec, Result
from logcluster.core.coordinators.queues.queue_state import name_of, queue_of
from logcluster.core.coordinators.queues.records import HistoryRecord, StateRecord
from logcluster.core.coordinators.restored import restore_offsets, restore_prepared, restore_queue, restore_subscription
from logcluster.core.coordinators.schedules import recurring
from logcluster.core.coordinators.schedules.records import (
    DefinitionRecord,
    ProgressRecord,
    ScheduledRecord,
    is_recurring,
    partition_of_timeline,
    schedule_name,
    timeline_name,
)
from logcluster.core.coordinators.transactions.prepared import check_token
from logcluster.core.coordinators.transactions.records import ContentRecord, PreparedRecord
from logcluster.core.metadata.image import MetadataImage, TopicImage
from logcluster.core.metadata.standby_topics import accepts_import, require_following
from logcluster.core.queues.pages import stored_offsets
from logcluster.model.errors import InvalidRequest, LogClusterError, NotReady
from logcluster.model.ids import TopicIdPartition
from logcluster.model.internal_topics import GROUP_TOPIC, QUEUE_TOPIC, SCHEDULE_TOPIC
from logcluster.model.names import check_group_id, check_schedule_name

Handler = Callable[[Any, int, int], Result[Any, None]]


class ImportTarget(NamedTuple):
    """One kind of coordinator."""

    topic: InternalTopic
    runtime: CoordinatorRuntime
    codec: RecordCodec[Any]


class StateImports:
    """Imports the state of all kinds of coordinator."""

    def __init__(
        self,
        targets: Sequence[ImportTarget],
        *,
        schedules: LocalScheduleHost,
        protocol_topics: Mapping[str, ProtocolTopic],
        image: Callable[[], MetadataImage],
    ) -> None:
        self._targets: Mapping[str, ImportTarget] = {target.topic.name: target for target in targets}
        self._schedules = schedules
        self._protocol_topics = protocol_topics
        self._image = image

    async def ensure(self, topic: str) -> None:
        """Create the internal topic if it does not exist.

        Raises:
            InvalidRequest: no coordinator uses the topic.
            CoordinatorNotAvailable: it cannot be created now.
        """
        if topic in self._protocol_topics:
            return  # its records say how many partitions it needs
        if topic not in self._targets:
            raise InvalidRequest(f"the topic must be one of {', '.join([*self._targets, *self._protocol_topics])}")
        await self._targets[topic].topic.ensure()

    async def store(self, topic: str, pairs: Pairs, *, standby_source: str, timeout_ms: int) -> ImportResult:
        """Store the records of one entity. Cancellation: they may be stored."""
        if topic in self._protocol_topics:
            return await self._protocol_topics[topic].restore(pairs, standby_source)
        target, name = self._targets[topic], ""
        try:
            names = {target.codec.entity_of(key) for key, _ in pairs}
            if len(names) != 1:
                raise InvalidRequest(f"the records must belong to one entity, not to {len(names)}")
            (name,) = names
            may_delete = bool(standby_source) and topic == GROUP_TOPIC
            records = [target.codec.decode(key, None if may_delete and not value else value) for key, value in pairs]
            if topic == SCHEDULE_TOPIC and not is_recurring(name):
                await self._store_schedules(name, records, standby_source, timeout_ms)
            else:
                handler = self._handler(topic, name, records, standby_source)
                await target.runtime.submit(name, handler, timeout_ms=timeout_ms)
        except LogClusterError as error:
            coordinator_id = None
            with suppress(LogClusterError):
                coordinator_id = target.topic.coordinator_of(name).broker_id
            return ImportResult(name, error, coordinator_id)
        return ImportResult(name)

    def _handler(self, topic: str, name: str, records: list[Any], source: str) -> Handler:
        if topic == GROUP_TOPIC:
            check_group_id(name)
            return self._group_handler(records, source)
        if topic == QUEUE_TOPIC:
            self._check_queue(name, source)
            state, histories = _only(StateRecord, records[:1])[0].value, _only(HistoryRecord, records[1:])
            if state is None or (progress := state.progress) is None:
                raise InvalidRequest("a restored queue must have progress")
            progress.finished.flags()  # raises now what would otherwise stall the queue
            if any(history.value is None or history.value.transaction is not None for history in histories):
                raise InvalidRequest("a restored queue record must not belong to a transaction")
            for page in [history.value for history in histories if history.value and history.value.page]:
                stored_offsets(page)  # raises for a damaged page
            return lambda queue, _now_ms, wall_ms: restore_queue(queue, progress, histories, wall_ms)
        if topic == SCHEDULE_TOPIC:
            return self._recurring_handler(name, records, source)
        check_token(name)
        if source:
            require_following(self._image(), source)
        prepared = _only(PreparedRecord, records[-1:])[0].value
        content = b"".join(record.value or b"" for record in _only(ContentRecord, records[:-1]))
        assert prepared is not None
        return lambda entity, _now_ms, wall_ms: restore_prepared(entity, prepared, content, wall_ms)

    def _recurring_handler(self, name: str, records: list[Any], source: str) -> Handler:
        check_schedule_name(schedule_name(name))
        match records:
            case [DefinitionRecord(_, definition), ProgressRecord(_, progress)] if definition and progress:
                self._check_restoring(TopicIdPartition(definition.topic_id, 0), source)
                return lambda timeline, _now_ms, wall_ms: recurring.restore(timeline, definition, progress, wall_ms)
        raise InvalidRequest("a restored recurring schedule must consist of its definition and its progress")

    async def _store_schedules(self, name: str, records: list[Any], source: str, timeout_ms: int) -> None:
        partition = partition_of_timeline(name)
        if timeline_name(partition) != name:
            raise InvalidRequest(f"invalid timeline name {name!r}")
        self._check_restoring(partition, source)
        contents = [(record.key, record.content or b"") for record in _only(ScheduledRecord, records)]
        await self._schedules.restore(partition, contents, timeout_ms=timeout_ms)

    def _check_queue(self, name: str, source: str) -> None:
        try:
            queue = queue_of(name)
        except ValueError:
            queue = None
        if queue is None or name_of(queue) != name:
            raise InvalidRequest(f"invalid queue name {name!r}")
        check_group_id(queue.group)
        self._check_restoring(TopicIdPartition(queue.topic_id, queue.partition), source)

    def _group_handler(self, records: list[Any], source: str) -> Handler:
        match records:
            case [GroupRecord(value=GroupValue(known_topics=KnownTopics() as known))]:
                for topic_id in {one.topic_id for one in known.by_name.values() if one.topic_id}:
                    self._check_restoring(TopicIdPartition(topic_id, 0), source)
                return lambda group, _now_ms, wall_ms: restore_subscription(group, known, wall_ms)
        offsets, sizes = _only(OffsetRecord, records), {}
        for offset in offsets:
            topic = self._check_restoring(offset.partition, source)
            sizes[topic.name] = KnownTopic(topic_id=topic.topic_id, partitions=len(topic.partitions))
        return lambda group, _now_ms, wall_ms: restore_offsets(group, offsets, sizes, wall_ms)

    def _check_restoring(self, partition: TopicIdPartition, source: str) -> TopicImage:
        topic = self._image().topics.get(partition.topic_id)
        if topic is None or partition.partition not in topic.partitions:
            raise NotReady(f"this broker does not know partition {partition}")
        check_accepts_import(topic, source)
        return topic


def check_accepts_import(topic: TopicImage, standby_source: str) -> None:
    """Raise `InvalidRequest` unless the topic is being restored, or belongs to the importing standby."""
    if not accepts_import(topic, standby_source):
        reason = f"its standby.source is not {standby_source!r}" if standby_source else "it is not being restored"
        raise InvalidRequest(f"state cannot be imported for topic {topic.name!r}, because {reason}", topic=topic.name)


def _only[Record](kind: type[Record], records: list[Any]) -> list[Record]:
    if not all(isinstance(record, kind) for record in records):
        raise InvalidRequest("the entity contains a kind of record that cannot be imported")
    return records
