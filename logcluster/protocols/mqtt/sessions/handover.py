"""Keeps the order of an MQTT topic that moves to another partition, because of a new mapping or added partitions.

Shards read the partitions independently, so they must have read the old one before the new one gets a message. The
change is refused unless they catch up, and listeners pause afterwards until the shards have read the rest.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final

from logcluster.core.mqtt.topics import TopicMap
from logcluster.model.errors import LogClusterError
from logcluster.protocols.mqtt.core.cursors import LogTopic, PartitionKey
from logcluster.protocols.mqtt.sessions.following import LogAccess
from logcluster.protocols.mqtt.sessions.log_reads import offsets_of
from logcluster.protocols.mqtt.sessions.retention import ask_shards
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.scope import TaskScope
from logcluster.wire.gen.logcluster.internal.v1 import mqtt_pb2 as pb

log = get_logger("mqtt")

CHECK_TIMEOUT_MS: Final = 5_000
REPORT_INTERVAL_MS: Final = 10_000
SPREAD_MS: Final = 200
"""The time that the other brokers get to learn of a change, and to append what they had routed before."""
POLL_MS: Final = 50
_NO_RESPONSE: Final = "a shard of MQTT sessions or retained messages, or a partition that it reads, does not respond"
_UNREAD: Final = "earlier MQTT messages have not reached their sessions yet, for example because a transaction is open"


class Handover:
    """One broker's part.

    Args:
        flush: returns when the messages that this broker's listener has routed so far have an outcome.
    """

    def __init__(self, access: LogAccess, flush: Callable[[], Awaitable[None]], scope: TaskScope) -> None:
        self._environment, self._topics, self._reads = access.environment, access.topics, access.reads
        self._flush, self._scope = flush, scope
        self._rules, self._counts = self._layout()
        self._pause: asyncio.Task[None] | None = None
        access.topics.watch(self._on_topics_changed)

    async def prepare(self, topics: Sequence[LogTopic], new_map: TopicMap | None = None) -> str | None:
        """Wait until the shards have read these topics, and return what prevents that, or None.

        With `new_map`, each shard then stores a cursor for the topics that it names. A shard therefore misses nothing,
        however late it learns of the change. If there is none, the map is dropped like a former one.
        """
        if not self._topics.is_in_use:
            return None
        obstacle = _NO_RESPONSE
        with suppress(TimeoutError, LogClusterError):
            async with asyncio.timeout(CHECK_TIMEOUT_MS / 1000):
                ends = await self._reads.ends(topics, includes_open=True)
                while found := self._obstacle(await ask_shards(self._environment), ends):
                    obstacle = found
                    await self._environment.clock.sleep_ms(POLL_MS)
                if new_map is not None:
                    await self._announce(new_map)
                return None
        return obstacle

    async def _announce(self, new_map: TopicMap) -> None:
        rules = [pb.MqttRule(topic_filter=topic_filter, topic=topic) for topic_filter, topic in new_map.rules]
        coming = pb.MqttMapping(default_topic=new_map.default, rules=rules)
        # A negative cursor is a time, which has yet to become an offset.
        while any(one.offset < 0 for answer in await ask_shards(self._environment, coming) for one in answer.cursors):
            await self._environment.clock.sleep_ms(POLL_MS)

    def _obstacle(self, answers: Sequence[pb.ReleaseMqttLogResponse], ends: Mapping[PartitionKey, int]) -> str | None:
        for answer in answers:
            for backlog in answer.backlogs:
                if any(key[0] == backlog.topic_id for key in ends):
                    return f"MQTT session {backlog.name!r} is full, and has yet to read earlier messages from the topic"
        return None if all(_has_reached(answer, ends) for answer in answers) else _UNREAD

    def _layout(self) -> tuple[object, dict[bytes, int]]:
        return self._topics.map[:2], {one.topic_id: one.partition_count for one in self._topics.topics}

    def _on_topics_changed(self) -> None:
        rules, counts = self._layout()
        has_moved = rules != self._rules or any(count > self._counts.get(key, count) for key, count in counts.items())
        self._rules, self._counts = rules, counts
        if has_moved and self._topics.is_in_use and not self._scope.is_closed:
            if self._pause is not None:
                self._pause.cancel()
            self._topics.is_moving = True
            self._pause = self._scope.spawn(self._end_pause(), name="handover")

    async def _end_pause(self) -> None:
        """Wait without a limit, because a timeout would let new messages overtake the unread ones."""
        clock = self._environment.clock
        await self._flush()
        await clock.sleep_ms(SPREAD_MS)
        ends: Mapping[PartitionKey, int] | None = None
        reported_ms = clock.monotonic_ms()
        while True:
            obstacle = _NO_RESPONSE
            with suppress(TimeoutError, LogClusterError):
                async with asyncio.timeout(REPORT_INTERVAL_MS / 1000):
                    if ends is None:
                        ends = await self._reads.ends(self._topics.topics, includes_open=True)
                    if all(_has_reached(answer, ends) for answer in await ask_shards(self._environment)):
                        break
                    obstacle = _UNREAD
            if clock.monotonic_ms() >= reported_ms + REPORT_INTERVAL_MS:
                reported_ms = clock.monotonic_ms()
                log.warning("mqtt_publishing_paused", reason=obstacle)
            await clock.sleep_ms(POLL_MS)
        self._topics.is_moving = False


def _has_reached(answer: pb.ReleaseMqttLogResponse, ends: Mapping[PartitionKey, int]) -> bool:
    return all(offset >= ends.get(key, offset) for key, offset in offsets_of(answer.cursors).items())
