"""Exports the records of MQTT shards for a backup, and validates and stores those of a restore."""

from __future__ import annotations

from collections.abc import Iterator

from logcluster.broker.backup.imports import check_accepts_import
from logcluster.broker.backup.ports import ImportResult, Pairs
from logcluster.broker.coordinators.internal_topic import InternalTopic
from logcluster.broker.coordinators.runtime import CoordinatorRuntime
from logcluster.core.mqtt import records
from logcluster.core.mqtt.records import RestoreMark
from logcluster.model.errors import InvalidRequest, LogClusterError
from logcluster.model.ids import TopicId, TopicIdPartition, TopicPartition
from logcluster.model.internal_topics import MQTT_RETAINED_TOPIC
from logcluster.protocols.mqtt.sessions.host import MqttHost
from logcluster.protocols.mqtt.sessions.writer import export_sessions
from logcluster.storage.shard_store import ShardStore
from logcluster.wire.mqtt_records import decode_record

_RETAINED_KINDS = frozenset((records.CURSORS, records.MAPS, records.RETAINED))
_SESSION_KINDS = frozenset(records.RECORD_TYPES) - {
    records.RETAINED,
    records.RESTORE_MARK,
    records.PACKET_ID,
    records.LINE,
    records.PRODUCER,
    records.WILL_AUTHOR,
}


class MqttBackups:
    """Implements `ProtocolTopic` for the topic of sessions or that of retained messages."""

    def __init__(self, topic: InternalTopic, runtime: CoordinatorRuntime, host: MqttHost) -> None:
        self.runtime = runtime
        self._topic = topic
        self._host = host
        self._environment = host.access.environment
        self._is_retained = topic.name == MQTT_RETAINED_TOPIC

    def export(self, shards: ShardStore, shard: TopicIdPartition, start: bytes) -> Iterator[tuple[bytes, bytes]]:
        return shards.scan(shard, start) if self._is_retained else export_sessions(shards, shard, start)

    async def restore(self, pairs: Pairs, standby_source: str) -> ImportResult:
        """`pairs` are a `RestoreMark` and some records of the shard that it names. Keys have no prefix."""
        name, mark = self._topic.name, RestoreMark(b"", -1, 0)
        try:
            mark = self._mark_of(pairs)
            if (topic := self._environment.metadata.image.topics.get(TopicId(mark.topic_id))) is not None:
                check_accepts_import(topic, standby_source)
            await self._store(mark, pairs[1:])
        except LogClusterError as error:
            leader = self._environment.metadata.image.leader_broker(name, mark.partition)
            return ImportResult(f"{name}-{mark.partition}", error, None if leader is None else leader.broker_id)
        return ImportResult(f"{name}-{mark.partition}")

    def _mark_of(self, pairs: Pairs) -> RestoreMark:
        if not pairs or pairs[0][0] != records.RESTORE_MARK:
            raise InvalidRequest("the records of an MQTT shard must start with a restore mark")
        mark: RestoreMark = decode_record(*pairs[0])
        count_max = 1 if self._is_retained else records.SHARDS_MAX
        if not 0 <= mark.partition < mark.partition_count <= count_max:
            raise InvalidRequest(f"{self._topic.name} cannot have partition {mark.partition} of {mark.partition_count}")
        return mark

    async def _store(self, mark: RestoreMark, pairs: Pairs) -> None:
        name, kinds = self._topic.name, _RETAINED_KINDS if self._is_retained else _SESSION_KINDS
        if any(key[:1] not in kinds for key, _ in pairs):
            raise InvalidRequest("the shard contains a kind of record that cannot be imported")
        restored = [(key, decode_record(key, value)) for key, value in pairs]
        # The shard of a session depends on the number of shards, and its queue on that shard's cursors.
        await self._topic.ensure(partitions=mark.partition_count)
        if (count := self._environment.shard_count(name)) != mark.partition_count:
            raise InvalidRequest(f"{name} has {count} partitions, but {mark.partition_count} in the backup")
        await self._host.restore(TopicPartition(name, mark.partition), mark, restored)
