"""Ends the connections of a shard whose listener cannot confirm that their last messages have an outcome.

Such a listener may still append QoS 0 and 1 messages, as after a pause. Its producer epoch is therefore fenced in all
partitions first, with the marker that fences a transactional producer. The will and the next connection follow that.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

from logcluster.broker.cluster_clock import stamp_ms
from logcluster.broker.forwarding import find_leader
from logcluster.broker.peers import RetryPolicy
from logcluster.core.metadata.registrations import BrokerRegistration
from logcluster.core.mqtt.reasons import MqttError
from logcluster.core.relay.outbox import Identity
from logcluster.model.errors import LogClusterError, TopicReadOnly
from logcluster.model.ids import TopicId
from logcluster.model.probes import probe
from logcluster.protocols.mqtt.core.cursors import LogTopic
from logcluster.protocols.mqtt.core.session import Session
from logcluster.protocols.mqtt.core.sessions import Sessions
from logcluster.protocols.mqtt.sessions.environment import REQUEST_TIMEOUT_MS
from logcluster.protocols.mqtt.sessions.following import LogAccess
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.scope import TaskScope
from logcluster.wire.gen.logcluster.internal.v1 import transactions_pb2 as pb, transactions_pb2_grpc
from logcluster.wire.status import error_from_detail
from logcluster.wire.transaction_identity import OUTCOME_TO_MESSAGE

log = get_logger("mqtt")

HANDOVER_MS: Final = 1_000
"""A listener that can be reached has this long for the connection's last messages, acknowledgements and DISCONNECT."""
DISCONNECT_COST: Final = 25
FENCE_POLICY: Final = RetryPolicy(backoff_ms=50, attempt_timeout_ms=1_000)


@dataclass(slots=True)
class Eviction:
    """How a connection will end, and what waits for that."""

    publishes_will: bool = True
    expiry_s: int | None = None
    deletes_session: bool = False
    waiters: list[Callable[[], object]] = field(default_factory=list)


class Evictions:
    """The evictions of one shard. They are not stored: a new leader finds the connection, and decides again.

    Attributes:
        pending: the connections of these sessions can neither resume nor take a later epoch.
    """

    def __init__(self, access: LogAccess, sessions: Sessions, scope: TaskScope) -> None:
        self.pending: dict[Session, Eviction] = {}
        self._environment, self._topics, self._sessions, self._scope = (
            access.environment,
            access.topics,
            sessions,
            scope,
        )
        self._fences: dict[Identity, asyncio.Event] = {}

    def discard(self) -> None:
        """Free the sessions when the leadership has ended."""
        self.pending.clear()

    def evict(self, session: Session, error: MqttError | None = None) -> Eviction:
        """Begin to end a session's connection. With `error`, its listener is first asked to do that."""
        if session not in self.pending:
            self.pending[session] = Eviction()
            # ablation mqtt-takeover-fences: False
            is_asked = error is not None and self._sessions.end_connection(session, error)
            self._scope.spawn(self._evict(session, self.pending[session], is_asked=is_asked), name="evict")
        return self.pending[session]

    def delete(self, session: Session, error: MqttError) -> None:
        """Begin to end a session that has missed messages. Its client finds no session when it connects again."""

        def delete() -> None:
            if self._sessions.is_live(session) and session.record.owner is not None:
                eviction = self.evict(session, error)
                eviction.deletes_session = True
                eviction.waiters.insert(0, delete)  # before a connection that waits to take over
            elif self._sessions.is_live(session):
                self._sessions.delete(session, self._environment.clock.now_ms())

        eviction = self.pending.get(session)
        if self._sessions.is_live(session) and not (eviction and eviction.deletes_session):
            log.warning("mqtt_session_ended", client_id=session.record.client_id, reason=error.message)
            self._sessions.host.dropped["session_ended"] += 0 if session.inbox is None else session.inbox.count
            delete()

    def finish(self, session: Session, *, publishes_will: bool, expiry_s: int | None) -> None:
        """End a connection that can append nothing more."""
        wall_ms = stamp_ms(self._environment.clock)
        self._sessions.disconnect(session, wall_ms, publishes_will=publishes_will, expiry_s=expiry_s)
        if (eviction := self.pending.pop(session, None)) is not None:
            for waiter in eviction.waiters:
                waiter()

    async def _evict(self, session: Session, eviction: Eviction, *, is_asked: bool) -> None:
        if is_asked:
            await self._environment.clock.sleep_ms(HANDOVER_MS)
        # ablation mqtt-takeover-fences, mqtt-epoch-fenced: False
        if self.pending.get(session) is eviction and session.producer is not None:
            await self._fenced(session.producer).wait()
        turns = self._environment.turns
        if turns.is_full:
            await turns.next(is_brief=True)
        turns.spend(DISCONNECT_COST)
        if self.pending.get(session) is eviction:
            self.finish(session, publishes_will=eviction.publishes_will, expiry_s=eviction.expiry_s)

    def _fenced(self, producer: Identity) -> asyncio.Event:
        if producer not in self._fences:
            self._fences[producer] = asyncio.Event()
            self._scope.spawn(self._fence(producer), name="fence")
        return self._fences[producer]

    async def _fence(self, producer: Identity) -> None:
        probe("mqtt.publish.fenced")
        topics = None
        while topics != self._topics.topics:
            topics = self._topics.topics
            async with asyncio.TaskGroup() as group:
                for topic in topics:
                    for partition in range(topic.partition_count):
                        group.create_task(self._mark(producer, topic, partition))
        self._fences.pop(producer).set()

    async def _mark(self, producer: Identity, topic: LogTopic, partition: int) -> None:
        environment = self._environment
        request = pb.WriteMarkersRequest()
        marker = request.markers.add(
            producer_id=producer.producer_id, producer_epoch=producer.epoch, outcome=OUTCOME_TO_MESSAGE["abort"]
        )
        marker.partitions.add(topic_id=topic.topic_id, partition=partition)

        async def locate() -> BrokerRegistration:
            return find_leader(environment.metadata.image, topic.name, TopicId(topic.topic_id), partition)

        def is_needed(error: LogClusterError) -> bool:
            return topic in self._topics.topics and not isinstance(error, TopicReadOnly)

        while True:
            try:
                return await environment.peers.call(
                    locate,
                    local=None,
                    remote=partial(_write_marker, request),
                    policy=FENCE_POLICY,
                    timeout_ms=REQUEST_TIMEOUT_MS,
                    is_retriable=is_needed,
                )
            except LogClusterError as error:
                if not is_needed(error):
                    return None
                log.warning("mqtt_fencing_delayed", partition=f"{topic.name}-{partition}", error=error.message)


async def _write_marker(request: pb.WriteMarkersRequest, channel: Any, timeout_ms: int) -> None:
    stub: Any = transactions_pb2_grpc.TransactionParticipantServiceStub(channel)
    detail = (await stub.WriteMarkers(request, timeout=timeout_ms / 1000)).markers[0].errors[0]
    if detail.code:
        raise error_from_detail(detail)
