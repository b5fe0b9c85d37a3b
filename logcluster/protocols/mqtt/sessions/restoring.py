"""Replaces the contents of an MQTT shard with those of a backup.

A stored mark keeps every leader from loading the shard until the restore has opened the topic that the mark names,
which is its last. If that topic is deleted instead, or opened before the shard is complete, the shard starts empty.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from typing import Final

from logcluster.core.metadata.image import MetadataImage
from logcluster.core.metadata.standby_topics import is_read_only
from logcluster.core.mqtt import records
from logcluster.core.mqtt.records import RestoreMark
from logcluster.model.ids import TopicId
from logcluster.protocols.mqtt.sessions.environment import MqttEnvironment
from logcluster.protocols.mqtt.sessions.writer import ShardWriter
from logcluster.runtime.scope import TaskScope
from logcluster.wire.mqtt_records import decode_record

STORE_POLL_MS: Final = 20
METADATA_WAIT_MS: Final = 60_000
_END: Final = b"\xff"


def is_being_restored(image: MetadataImage, topic_id: bytes) -> bool:
    topic = image.topics.get(TopicId(topic_id))
    return topic is not None and bool(topic.config.get("restore.id"))


def accepts_imports(image: MetadataImage, topic_id: bytes) -> bool:
    """Whether the topic is closed by a restore, or belongs to a standby."""
    return is_being_restored(image, topic_id) or is_read_only(image, TopicId(topic_id))


class ShardRestore:
    """The first phase of a shard's leadership.

    Attributes:
        accepted: the mark whose records `add` takes now.
    """

    def __init__(self, writer: ShardWriter, environment: MqttEnvironment) -> None:
        self.writer = writer
        self.accepted: RestoreMark | None = None
        self._environment = environment

    async def run(self, wanted: RestoreMark | None, on_accepting: Callable[[], None]) -> None:
        """Return when the store has no mark, and can be loaded. `wanted` starts a restore, unless it has started."""
        found = await self.writer.page(records.RESTORE_MARK, records.RESTORE_MARK + b"\0")
        mark: RestoreMark | None = decode_record(*found[0]) if found else None
        if wanted is not None and (mark is None or mark.topic_id != wanted.topic_id):
            mark = wanted._replace(stage="clearing")
        if mark is None:
            return
        async with TaskScope("mqtt-restore", on_fault=self._environment.on_fault) as scope:
            writing = scope.spawn(self.writer.run(), name="writer")
            if mark.stage == "clearing":
                await self._clear(mark)
                self._save(mark := mark._replace(stage="filling"))
            self.accepted = mark
            on_accepting()
            is_opened = await self._wait_for_end(TopicId(mark.topic_id))
            mark, self.accepted = self.accepted, None
            if not is_opened or mark.stage != "complete":
                await self._clear(mark)
            self.writer.journal.delete(records.RESTORE_MARK)
            await self._stored()
            writing.cancel()

    def add(self, mark: RestoreMark, restored: Iterable[tuple[bytes, tuple[object, ...]]]) -> None:
        """Record a part of the shard. Repeating this changes nothing."""
        for key, record in restored:
            self.writer.journal.put(key, record)
        if mark.stage == "complete":
            self.accepted = mark
            self._save(mark)
        self.writer.journal.end()
        self.writer.note_stored()

    def _save(self, mark: RestoreMark) -> None:
        self.writer.journal.put(records.RESTORE_MARK, mark)
        self.writer.journal.end()

    async def _wait_for_end(self, topic_id: TopicId) -> bool:
        """Return whether the topic was opened. One that this broker does not know yet has not been deleted."""
        metadata = self._environment.metadata

        def has_ended(image: MetadataImage) -> bool:
            if topic_id in image.topics:
                return not accepts_imports(image, topic_id)
            return topic_id in image.deleted_topic_ids

        while not has_ended(metadata.image):
            await metadata.wait_until(has_ended, timeout_ms=METADATA_WAIT_MS)
        return topic_id in metadata.image.topics

    async def _clear(self, mark: RestoreMark) -> None:
        """Delete everything but the mark."""
        journal = self.writer.journal
        journal.put(records.RESTORE_MARK, mark._replace(stage="clearing"))
        await self._stored()
        start = records.RESTORE_MARK + b"\0"
        while pairs := await self.writer.page(start, _END):
            for key, _ in pairs:
                journal.delete(key)
            journal.end()
            start = pairs[-1][0] + b"\0"
            await self.writer.room()

    async def _stored(self) -> None:
        """End the operation, and wait until the store has it."""
        is_stored = asyncio.Event()
        self.writer.journal.when_stored(is_stored.set)
        self.writer.journal.end()
        while not is_stored.is_set():
            await self._environment.clock.sleep_ms(STORE_POLL_MS)
            self.writer.note_stored()
