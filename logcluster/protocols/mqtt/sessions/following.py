"""What both kinds of MQTT shard do: follow the log topics with stored cursors."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from logcluster.core.mqtt import records
from logcluster.core.mqtt.records import CursorsRecord, MapsRecord
from logcluster.core.mqtt.topics import TopicMap
from logcluster.protocols.mqtt.core.cursors import Block, Cursors, PartitionKey
from logcluster.protocols.mqtt.sessions.environment import MqttEnvironment
from logcluster.protocols.mqtt.sessions.feed import Feed, Follower
from logcluster.protocols.mqtt.sessions.log_reads import LogReads
from logcluster.protocols.mqtt.sessions.log_topics import LogTopics
from logcluster.protocols.mqtt.sessions.writer import ShardWriter
from logcluster.runtime.wakeups import Signal

SAVE_INTERVAL_MS: Final = 2_000
"""Cursors that have passed only irrelevant records are stored this often."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LogAccess:
    """A broker's ways to the log topics."""

    environment: MqttEnvironment
    topics: LogTopics
    reads: LogReads
    feed: Feed


class Following:
    """The cursors of a shard, and the blocks behind them.

    Args:
        history_ms: how far back a topic is read when the settings first name it.

    Attributes:
        progress: the owner notifies it after it has processed blocks.
    """

    def __init__(self, access: LogAccess, writer: ShardWriter, *, history_ms: int) -> None:
        self.cursors = Cursors(writer.journal)
        self.progress = Signal()
        self.is_on = False
        self.has_blocks = asyncio.Event()
        self.follower = Follower(access.feed, self.has_blocks.set)
        self._topics, self._writer, self._clock = access.topics, writer, access.environment.clock
        self._history_ms = history_ms
        self._saved_ms = 0
        self._stored_maps: tuple[TopicMap, ...] = ()
        self._keeps_maps = False
        """False while nothing stored depends on the maps, so that they need no commit of their own."""

    def restore(self, record: CursorsRecord | MapsRecord) -> None:
        if isinstance(record, MapsRecord):
            self._stored_maps = tuple(TopicMap(*one) for one in record.maps)
        else:
            self.cursors.restore(record)

    def resume(self) -> None:
        """Continue after the last leader, whose maps may have been replaced before it had read all their records."""
        names = self.cursors.topics  # release 0.13.0 stored no maps, and neither does a shard without rules
        self._topics.adopt(self._stored_maps or ([TopicMap(names[0])] if len(names) == 1 else []))
        self._keeps_maps = True
        self.start()

    def start(self) -> None:
        """Follow the log from the cursors."""
        self.is_on = True
        self.on_topics_changed()

    def stop(self) -> None:
        self.is_on = self._keeps_maps = False
        self.follower.follow({})

    def on_topics_changed(self) -> None:
        if not self.is_on:
            return
        has_changed = self.cursors.follow(self._topics.topics, history_ms=self._history_ms, now_ms=self._clock.now_ms())
        if has_changed or self._maps_to_store() != self._stored_maps:
            self.save()
        self.follower.follow(self.cursors.offsets)
        self.progress.notify()

    def _maps_to_store(self) -> tuple[TopicMap, ...]:
        if not self._keeps_maps:
            return self._stored_maps
        current = self._topics.map
        return current.read_maps if current.rules or current.former else ()

    def next_block(self) -> Block | None:
        """Return the block to process, which stays first until `Follower.finish`."""
        if self.follower.blocks:
            return self.follower.blocks[0]
        self.has_blocks.clear()
        return None

    async def reach(self, ends: Mapping[PartitionKey, int], timeout_ms: int, *, extensions: int = 0) -> bool:
        """Wait until the cursors have reached these offsets, and return False if they do not in time.

        Args:
            extensions: how often the timeout starts again if the cursors have come closer.
        """
        cursors, before = self.cursors, None
        for _ in range(1 + extensions):
            position = (
                [min(cursors.offsets.get(key, end), end) for key, end in ends.items()],
                {**cursors.served_through},
            )
            if position == before:
                break
            if await self.progress.until(lambda: cursors.has_reached(ends), timeout_ms):
                return True
            before = position
        return False

    def save(self) -> None:
        self._keeps_maps = self.is_on
        if (maps := self._maps_to_store()) != self._stored_maps:
            self._stored_maps = maps
            if maps:
                self._writer.journal.put(records.MAPS, MapsRecord(tuple((one.default, one.rules) for one in maps)))
            else:
                self._writer.journal.delete(records.MAPS)
        self.cursors.save()
        self._writer.journal.end()
        self._saved_ms = self._clock.monotonic_ms()

    def tick(self) -> None:
        self._writer.note_stored()
        if self.cursors.is_unsaved and self._clock.monotonic_ms() - self._saved_ms >= SAVE_INTERVAL_MS:
            self.save()
