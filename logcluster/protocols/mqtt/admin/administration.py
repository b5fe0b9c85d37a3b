"""Lists, describes and deletes the sessions that this broker leads, and lists retained messages."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Iterable
from functools import partial
from typing import Final, NamedTuple

from logcluster.broker.cluster_clock import time_gap
from logcluster.broker.metadata.pauses import late_request
from logcluster.core.mqtt import records
from logcluster.core.mqtt.codec.properties import entry_properties
from logcluster.core.mqtt.descriptions import MqttSession, MqttSubscription, RetainedMessage, SessionState
from logcluster.core.mqtt.messages import Properties, is_expired, make_entry, open_entry, property_headers
from logcluster.core.mqtt.reasons import MqttError, Reason
from logcluster.core.mqtt.requests import NEVER_EXPIRES
from logcluster.model.errors import CoordinatorNotAvailable, NotFound, RequestTimedOut
from logcluster.model.hashing import partition_of
from logcluster.model.internal_topics import MQTT_RETAINED_TOPIC, MQTT_SESSIONS_TOPIC
from logcluster.model.limits import KIB, MIB
from logcluster.protocols.mqtt.core.session import Session
from logcluster.protocols.mqtt.sessions.host import MqttHost
from logcluster.protocols.mqtt.sessions.shard import SessionShard
from logcluster.wire.mqtt_records import decode_record

PAGE_BYTES: Final = 512 * KIB
"""A page ends with the entry that reaches this size."""
SUBSCRIPTIONS_BYTES: Final = MIB
ENTRY_OVERHEAD_BYTES: Final = 64
NAMES_PER_STEP: Final = 2_000
DESCRIPTION_COST: Final = 20
PROPERTY_COST: Final = 5
"""In units of the loop's budget, in which looking at a name costs 1."""


class SessionPage(NamedTuple):
    """Sessions of one shard, ordered by name. `match_count` includes those of other pages."""

    sessions: list[MqttSession]
    has_more: bool
    match_count: int


class MqttAdministration:
    """The methods for sessions raise as `MqttHost.shard`. None of them creates a topic."""

    def __init__(self, host: MqttHost) -> None:
        self._host = host
        self._environment = host.access.environment

    def leaders(self, name: str | None) -> dict[int, int | None]:
        """Return the leader of each session shard, or of the one for a name."""
        image, count = self._environment.metadata.image, self._environment.shard_count(MQTT_SESSIONS_TOPIC)
        indexes = range(count) if name is None or not count else [partition_of(name, count)]
        leaders = {index: image.leader_broker(MQTT_SESSIONS_TOPIC, index) for index in indexes}
        return {index: None if leader is None else leader.broker_id for index, leader in leaders.items()}

    async def sessions(
        self, index: int, *, prefix: str, state: SessionState | None, after: str, limit: int
    ) -> SessionPage:
        """Return a page of a shard. Sessions that start or end meanwhile may be missing. Cancellation: atomic."""
        by_name, turns = (await self._host.shard(index)).shard.sessions.by_client_id, self._environment.turns
        names = list(by_name)
        first: list[str] = []
        match_count = 0
        for start in range(0, len(names), NAMES_PER_STEP):
            await turns.begin(NAMES_PER_STEP + len(first))
            matching = [name for name in names[start : start + NAMES_PER_STEP] if name.startswith(prefix)]
            if state is not None:
                matching = [name for name in matching if name in by_name and _state_of(by_name[name]) == state]
            match_count += len(matching)
            first = sorted([*first, *(name for name in matching if name > after)])[: limit + 1]
        page: list[MqttSession] = []
        size_bytes = 0
        for name in first:
            await turns.begin(DESCRIPTION_COST)
            if (session := by_name.get(name)) is None:
                continue
            if len(page) == limit or size_bytes >= PAGE_BYTES:
                return SessionPage(page, True, match_count)
            page.append(description := _describe(session))
            size_bytes += len(f"{name}{description.principal}{description.will_topic}".encode()) + ENTRY_OVERHEAD_BYTES
        if len(first) > limit and not page:  # all have ended meanwhile, and the next page needs a name to start from
            return await self.sessions(index, prefix=prefix, state=state, after=first[-1], limit=limit)
        return SessionPage(page, len(first) > limit, match_count)

    async def describe(self, name: str) -> MqttSession:
        """Return a session with its subscriptions, or raise `NotFound`."""
        session = (await self._shard_of(name)).sessions.by_client_id.get(name)
        if session is None:
            raise NotFound(f"there is no MQTT session {name!r}")
        return _describe(session, _subscriptions(session))

    async def delete(self, name: str) -> bool:
        """Delete a session, and return whether it existed. Cancellation: it may be deleted."""
        if self._environment.pauses.is_recovering():
            raise late_request()
        is_late = self._environment.pauses.watch()
        shard = await self._shard_of(name)
        existed, is_dropped = name in shard.sessions.by_client_id, False

        def delete(done: Callable[[], None]) -> None:
            nonlocal is_dropped
            if is_dropped := is_late():
                done()
                return
            session = shard.sessions.by_client_id.get(name)
            if session is not None and session.record.owner is not None:
                error = MqttError(Reason.ADMINISTRATIVE_ACTION, "the session was deleted")
                shard.evictions.evict(session, error).waiters.append(partial(delete, done))
                return
            if session is not None:
                shard.sessions.delete(session, self._environment.clock.now_ms())
            shard.journal.after(done)

        await self._host.committed(shard.writer, delete)
        if is_dropped:
            raise late_request(RequestTimedOut)  # the session may have ended with its connection
        return existed

    async def _shard_of(self, name: str) -> SessionShard:
        if not (count := self._environment.shard_count(MQTT_SESSIONS_TOPIC)):
            raise CoordinatorNotAvailable(f"internal topic {MQTT_SESSIONS_TOPIC} does not exist")
        return (await self._host.shard(partition_of(name, count))).shard

    @property
    def has_retained(self) -> bool:
        """Whether the cluster can have retained messages."""
        return self._environment.shard_count(MQTT_RETAINED_TOPIC) > 0

    async def retained(
        self, topic_filter: bytes, after: bytes, payload_bytes_max: int
    ) -> AsyncGenerator[RetainedMessage]:
        """Yield the unexpired messages by topic. They reflect every publish that was acknowledged before the call."""
        if not self.has_retained:
            return
        access = self._host.access
        ends = await access.reads.ends(access.topics.topics)
        start: bytes | None = after + b"\0"
        while start is not None:
            (page,) = await self._host.retained.pages([(topic_filter, start)], ends)
            start = page.resume_at if page.HasField("resume_at") else None
            wall_ms, gap = self._environment.clock.now_ms(), time_gap(self._environment.clock)
            for value in page.records:
                await self._environment.turns.begin(2 * DESCRIPTION_COST)
                record = decode_record(records.RETAINED, value)
                if not is_expired(stored := make_entry(record.body, record.qos, retain=True), wall_ms, gap):
                    entry = open_entry(stored)
                    headers = property_headers(entry_properties(entry) or Properties())
                    if headers:
                        await self._environment.turns.begin(PROPERTY_COST * len(headers))
                    yield RetainedMessage(
                        topic=entry.topic.decode(),
                        qos=entry.qos,
                        payload=entry.payload[:payload_bytes_max],
                        size_bytes=len(entry.payload),
                        expires_ms=entry.expires_at_ms or None,
                        headers=tuple(headers),
                    )


def _state_of(session: Session) -> SessionState:
    if session.record.owner is not None:
        return "connected"
    return "shared" if session.is_shared else "disconnected"


def _describe(session: Session, subscriptions: Iterable[MqttSubscription] = ()) -> MqttSession:
    record, inbox, state = session.record, session.inbox, _state_of(session)
    return MqttSession(
        name=record.client_id,
        state=state,
        principal="" if session.is_shared else record.principal,
        broker_id=None if record.owner is None else record.owner.broker_id,
        disconnected_ms=record.changed_at_ms if state == "disconnected" else None,
        expiry_s=None if record.expiry_s == NEVER_EXPIRES else record.expiry_s,
        will_topic=None if record.will is None else record.will.key.decode(),
        subscription_count=len(session.subscriptions),
        queued_count=0 if inbox is None else inbox.count,
        queued_bytes=0 if inbox is None else inbox.size_bytes,
        unacknowledged_count=0 if inbox is None else len(inbox.unfinished),
        dropped_count=0 if inbox is None else inbox.dropped_count,
        subscriptions=tuple(subscriptions),
    )


def _subscriptions(session: Session) -> Iterable[MqttSubscription]:
    size_bytes = 0
    for topic_filter, one in sorted(session.subscriptions.items()):
        if (size_bytes := size_bytes + len(topic_filter) + ENTRY_OVERHEAD_BYTES) > SUBSCRIPTIONS_BYTES:
            return
        yield MqttSubscription(
            topic_filter=topic_filter.decode(),
            qos=one.qos,
            no_local=one.no_local,
            retain_as_published=one.retain_as_published and not session.is_shared,
            identifier=one.identifier,
        )
