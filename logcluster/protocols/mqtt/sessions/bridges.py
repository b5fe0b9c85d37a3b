"""Reconciles the retained messages of a bridge and the cluster when the bridge connects.

A bridge's inbox has every change that it has not received, and its replay must not undo those. The cluster does not
replay for a repeated SUBSCRIBE. It waits for the end of the bridge's replay, and then sends what that lacked.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from logcluster.core.mqtt import records
from logcluster.core.mqtt.codec.properties import entry_properties
from logcluster.core.mqtt.messages import (
    RETAIN_FLAG,
    Properties,
    Publication,
    entry_topic,
    is_expired,
    open_entry,
    remaining_s,
)
from logcluster.core.mqtt.reasons import MqttError, Reason
from logcluster.core.mqtt.requests import SEND_ONLY, Subscription
from logcluster.model.errors import LogClusterError
from logcluster.model.limits import MIB
from logcluster.protocols.mqtt.core.inbox import Inbox
from logcluster.protocols.mqtt.core.replay import DIGEST_BYTES, TOPIC_BYTES, Replay, digest
from logcluster.protocols.mqtt.ports import Outgoing
from logcluster.protocols.mqtt.sessions import link_messages as wire
from logcluster.protocols.mqtt.sessions.connection import SessionAttachment
from logcluster.protocols.mqtt.sessions.following import LogAccess
from logcluster.protocols.mqtt.sessions.retained import RetainedClient
from logcluster.protocols.mqtt.sessions.writer import ShardWriter

TICK_MS: Final = 500
QUIET_TICKS: Final = 4
DURATION_MS_MAX: Final = 10 * 60 * 1000
MEMORY_BYTES_MAX: Final = 32 * MIB
"""The cluster's values take at most half of it, because the changes matter more."""
NAME_BYTES: Final = 48
CHANGES_MAX: Final = 100_000
TOPICS_PER_REQUEST: Final = 100
MISSING_TOPICS_MAX: Final = 1_000
"""A bridge that lacks more gets all retained messages of the filter, at the pace at which it reads."""


async def unreceived_changes(writer: ShardWriter, inbox: Inbox) -> list[int]:
    """Return the digests of the topics for which an inbox has stored an unfinished retained message."""
    start, end = (records.numbered_key(records.CHUNK, inbox.session_id + step) for step in (0, 1))
    found: set[int] = set()
    tail, position = inbox.tail, 0
    while position < tail and len(found) < CHANGES_MAX and (chunks := await writer.chunks(start, end)):
        for chunk in chunks:
            for sequence, entry in enumerate(chunk.entries, chunk.first):
                if entry[0] & RETAIN_FLAG and (sequence >= inbox.next or sequence in inbox.unfinished):
                    found.add(digest(entry_topic(entry)))
        position = chunks[-1].first + len(chunks[-1].entries)
        start = records.chunk_key(inbox.session_id, position)
    return sorted(found)


class Reconciliation:
    """The listener's part. Its coroutines raise `MqttError` if the connection must be closed."""

    def __init__(self, access: LogAccess, retained: RetainedClient, attachment: SessionAttachment) -> None:
        self.replay = Replay(self._reserve)
        self._access, self._retained, self._attachment = access, retained, attachment
        self._clock, self._pool = access.environment.clock, access.environment.pools["mqtt_sessions"]
        self._size_bytes, self._is_closed = 0, False
        self._delivered: set[int] = set()
        self._filters: dict[bytes, list[bytes] | None] = {}
        """The topics that match each filter, or None if there are too many."""
        self._subscriptions: dict[bytes, Subscription] = {}

    def _reserve(self, size_bytes: int, share: float = 1) -> bool:
        if self._is_closed:
            return False
        user = self._attachment.principal
        # As much again stays free for the user's sessions.
        if self._size_bytes >= share * MEMORY_BYTES_MAX or not self._pool.fits(user, self._size_bytes + size_bytes):
            self._access.environment.pools.report("mqtt_bridge_replay", user)
            return False
        self._pool.add(user, size_bytes)
        self._size_bytes += size_bytes
        return True

    def close(self) -> None:
        """Release the memory. Call this once."""
        self._is_closed = True
        self._pool.add(self._attachment.principal, -self._size_bytes)

    async def read_values(self, topic_filter: bytes) -> None:
        """Note the cluster's retained messages for a filter."""
        if topic_filter in self._filters or not self._reserve(TOPIC_BYTES + len(topic_filter)):
            return
        try:
            self._filters[topic_filter] = await self._read(topic_filter)
        except LogClusterError as error:
            raise MqttError(Reason.SERVER_UNAVAILABLE, f"cannot read the retained messages: {error.message}") from error

    async def _read(self, topic_filter: bytes) -> list[bytes] | None:
        ends = await self._access.reads.ends(self._access.topics.topics)
        topics: list[bytes] = []
        start: bytes | None = b""
        while start is not None and not self._attachment.has_ended:
            query = topic_filter, start
            messages, start = (await self._retained.find_some({query: self._attachment.principal}, ends))[query]
            for topic, record in messages.items():
                if is_expired(entry := b"\0" + record.body, self._clock.now_ms()):
                    continue
                has_room = self._reserve(NAME_BYTES + len(topic), 1 / 2)
                if not has_room or not self.replay.add_value(topic, open_entry(entry).payload):
                    return None
                topics.append(topic)
            await self._access.environment.turns.begin(len(messages))
        return topics

    def note_deliveries(self, packets: list[Outgoing]) -> None:
        """Remember the changes that may leave the inbox before `read_changes`."""
        for _, _, entry in packets:
            if entry is not None and entry[0] & RETAIN_FLAG:
                key = digest(topic := entry_topic(entry))
                self.replay.supersede(topic)
                if key not in self._delivered and self._reserve(DIGEST_BYTES):
                    self._delivered.add(key)

    async def read_changes(self, subscriptions: Sequence[Subscription]) -> None:
        """Note the unreceived changes. After a SUBSCRIBE, they include all that `read_values` has seen before it."""
        self._subscriptions.update((one.topic_filter, one) for one in subscriptions)
        attachment = self._attachment
        response = await attachment.call(wire.FindChanges(attachment.handle, attachment.next_number()))
        self.replay.add_changes((*response.codes, *self._delivered))

    def forget(self, topic_filter: bytes) -> None:
        self._subscriptions.pop(topic_filter, None)

    async def wait_for_end(self, is_held_up: Callable[[], bool]) -> None:
        """Wait until the bridge has sent no replay for a while, although it could have."""
        quiet_count = 0
        for _ in range(DURATION_MS_MAX // TICK_MS):
            await self._clock.sleep_ms(TICK_MS)
            quiet_count = 0 if is_held_up() or self.replay.is_active else quiet_count + 1
            self.replay.is_active = False
            if quiet_count >= QUIET_TICKS or self._attachment.has_ended:
                return

    async def winning_value(self, topic: bytes) -> Publication:
        """Return the cluster's value of a topic as a live message. It is empty if there is none."""
        query, wall_ms = (topic, b""), self._clock.now_ms()
        try:
            ends = await self._access.reads.ends(self._access.topics.topics)
            found = (await self._retained.find_some({query: self._attachment.principal}, ends))[query]
        except LogClusterError as error:
            raise MqttError(Reason.SERVER_UNAVAILABLE, f"cannot read the retained messages: {error.message}") from error
        if (record := found.messages.get(topic)) is None or is_expired(b"\0" + record.body, wall_ms):
            return Publication(topic, b"", 1)
        entry = open_entry(b"\0" + record.body)
        properties = entry_properties(entry) or Properties()
        if entry.expires_at_ms:
            properties = properties._replace(expiry_s=remaining_s(entry.expires_at_ms, wall_ms))
        return Publication(topic, entry.payload, 1, properties=properties)

    async def send_missing(self) -> None:
        attachment = self._attachment
        self.replay.add_changes(self._delivered)
        for topic_filter, subscription in list(self._subscriptions.items()):
            topics = self._filters.get(topic_filter)
            missing = list(filter(self.replay.is_missing, topics or ()))
            if topics is None or len(missing) > MISSING_TOPICS_MAX:
                missing = [topic_filter]
            wanted = [subscription._replace(topic_filter=name, retain_handling=SEND_ONLY) for name in missing]
            for start in range(0, len(wanted), TOPICS_PER_REQUEST):
                if not attachment.has_ended:
                    some = wanted[start : start + TOPICS_PER_REQUEST]
                    await attachment.call(wire.Subscribe(attachment.handle, attachment.next_number(), some))
