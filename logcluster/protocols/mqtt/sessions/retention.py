"""Keeps the records of the log topics until every shard has copied them to its sessions or retained messages."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from logcluster.core.metadata.standby_topics import is_read_only
from logcluster.model.errors import LogClusterError
from logcluster.model.ids import TopicIdPartition, TopicPartition
from logcluster.model.internal_topics import MQTT_RETAINED_TOPIC, MQTT_SESSIONS_TOPIC
from logcluster.protocols.mqtt.sessions.environment import REQUEST_TIMEOUT_MS, RETRY_POLICY, MqttEnvironment
from logcluster.protocols.mqtt.sessions.following import LogAccess
from logcluster.protocols.mqtt.sessions.log_reads import offsets_of
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.fan_out import fan_out
from logcluster.runtime.scope import TaskScope
from logcluster.wire.gen.logcluster.internal.v1 import mqtt_pb2 as pb, mqtt_pb2_grpc

log = get_logger("mqtt")

PAUSE_MS: Final = 1_000
ASKED_AT_ONCE_MAX: Final = 16


class LogRetention:
    """Asks the shards when a leader on this broker wants to delete records.

    Args:
        on_release: called when more records of a partition may be deleted.
    """

    def __init__(self, access: LogAccess, scope: TaskScope, on_release: Callable[[TopicIdPartition], None]) -> None:
        self._environment, self._topics = access.environment, access.topics
        self._scope, self._on_release = scope, on_release
        self._released: dict[TopicIdPartition, int] = {}
        self._wanted: dict[TopicIdPartition, int] = {}
        self._is_asking = False

    def limit(self, key: TopicIdPartition, offset: int) -> int:
        """Lower the offset below which records are to be deleted, so that those stay that a shard may need."""
        released = self._released.get(key, 0)
        if offset <= released or not self._is_followed(key):
            return offset
        self._wanted[key] = offset
        if not self._is_asking and not self._scope.is_closed:
            self._is_asking = True
            self._scope.spawn(self._run(), name="retention")
        return released

    def _is_followed(self, key: TopicIdPartition) -> bool:
        image = self._environment.metadata.image
        return (
            any(topic.topic_id == key.topic_id for topic in self._topics.topics)
            and self._topics.is_in_use
            and not is_read_only(image, key.topic_id)
        )

    async def _run(self) -> None:
        while self._wanted:
            wanted, self._wanted = self._wanted, {}
            try:
                await self._release(wanted)
            except LogClusterError as error:
                log.warning("mqtt_retention_delayed", error=error.message)
            await self._environment.clock.sleep_ms(PAUSE_MS)
        self._is_asking = False

    async def _release(self, wanted: dict[TopicIdPartition, int]) -> None:
        answers = [offsets_of(answer.cursors) for answer in await ask_shards(self._environment)]
        self._released = {key: offset for key, offset in self._released.items() if self._is_followed(key)}
        for key, offset in wanted.items():
            released = min([offset, *(cursors[key] for cursors in answers if key in cursors)])
            if released > self._released.get(key, 0):
                self._released[key] = released
                self._on_release(key)


async def ask_shards(
    environment: MqttEnvironment, coming_mapping: pb.MqttMapping | None = None
) -> list[pb.ReleaseMqttLogResponse]:
    """Make all shards store their cursors, and return those.

    Raises:
        LogClusterError: a shard stayed unavailable.
    """

    async def ask(shard: TopicPartition) -> pb.ReleaseMqttLogResponse:
        request = pb.ReleaseMqttLogRequest(topic=shard.topic, shard=shard.partition, coming_mapping=coming_mapping)

        async def remote(channel: Any, timeout_ms: int) -> Any:
            stub: Any = mqtt_pb2_grpc.MqttShardServiceStub(channel)
            return await stub.ReleaseMqttLog(request, timeout=timeout_ms / 1000)

        locate = partial(environment.locate, shard.topic, shard.partition)
        response: pb.ReleaseMqttLogResponse = await environment.peers.call(
            locate, local=None, remote=remote, policy=RETRY_POLICY, timeout_ms=REQUEST_TIMEOUT_MS
        )
        return response

    shards = [
        TopicPartition(topic, index)
        for topic in (MQTT_SESSIONS_TOPIC, MQTT_RETAINED_TOPIC)
        for index in range(environment.shard_count(topic))
    ]
    return await fan_out(ask, shards, limit=ASKED_AT_ONCE_MAX)
