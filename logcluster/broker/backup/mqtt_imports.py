"""Validates the restored records of an MQTT shard, and passes them to its leader on this broker."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from logcluster.broker.coordinators.internal_topic import InternalTopic
from logcluster.broker.mqtt.host import MqttHost
from logcluster.core.mqtt import records
from logcluster.core.mqtt.records import RestoreMark
from logcluster.model.errors import InvalidRequest
from logcluster.model.ids import TopicPartition
from logcluster.model.internal_topics import MQTT_RETAINED_TOPIC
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


class MqttImports:
    """Each import is a `RestoreMark` and some records of the shard that it names. Keys have no prefix.

    Attributes:
        topics: the internal topics, by name.
    """

    def __init__(self, host: MqttHost, topics: Mapping[str, InternalTopic]) -> None:
        self.topics = topics
        self._host = host
        self._environment = host.access.environment

    def mark_of(self, topic: str, pairs: Sequence[tuple[bytes, bytes]]) -> RestoreMark:
        """Return the mark of an import.

        Raises:
            InvalidRequest, CorruptMessage: it has no valid one.
        """
        if not pairs or pairs[0][0] != records.RESTORE_MARK:
            raise InvalidRequest("the records of an MQTT shard must start with a restore mark")
        mark: RestoreMark = decode_record(*pairs[0])
        count_max = 1 if topic == MQTT_RETAINED_TOPIC else records.SHARDS_MAX
        if not 0 <= mark.partition < mark.partition_count <= count_max:
            raise InvalidRequest(f"{topic} cannot have partition {mark.partition} of {mark.partition_count}")
        return mark

    async def store(self, topic: str, mark: RestoreMark, pairs: Sequence[tuple[bytes, bytes]]) -> None:
        """Store the records that follow the mark. Cancellation: they may be stored."""
        kinds = _RETAINED_KINDS if topic == MQTT_RETAINED_TOPIC else _SESSION_KINDS
        if any(key[:1] not in kinds for key, _ in pairs):
            raise InvalidRequest("the shard contains a kind of record that cannot be imported")
        restored = [(key, decode_record(key, value)) for key, value in pairs]
        # The shard of a session depends on the number of shards, and its queue on that shard's cursors.
        await self.topics[topic].ensure(partitions=mark.partition_count)
        if (count := self._environment.shard_count(topic)) != mark.partition_count:
            raise InvalidRequest(f"{topic} has {count} partitions, but {mark.partition_count} in the backup")
        await self._host.restore(TopicPartition(topic, mark.partition), mark, restored)

    def leader_id(self, topic: str, partition: int) -> int | None:
        image = self._environment.metadata.image
        leader = image.leader_broker(topic, partition)
        return None if leader is None else leader.broker_id
