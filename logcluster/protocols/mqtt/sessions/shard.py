"""The leader of one session shard, for one leadership: its state, its tasks and its timers."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from itertools import islice
from typing import Any, Final

from logcluster.broker.cluster_clock import time_gap
from logcluster.core.catalog.absences import Absences
from logcluster.core.metadata.feature_levels import FEATURE_LEVEL_MAX
from logcluster.core.metadata.registrations import BrokerRegistration
from logcluster.core.mqtt import records
from logcluster.model.errors import LogClusterError
from logcluster.model.internal_topics import MQTT_SESSIONS_TOPIC
from logcluster.model.invariants import InvariantViolation
from logcluster.model.probes import probe
from logcluster.protocols.mqtt.core.budgets import Budgets, Limits
from logcluster.protocols.mqtt.core.forwarding import Forwarding, Line
from logcluster.protocols.mqtt.core.inbox import Inbox, InboxHost
from logcluster.protocols.mqtt.core.payloads import Payloads
from logcluster.protocols.mqtt.core.session import Session
from logcluster.protocols.mqtt.core.sessions import Sessions
from logcluster.protocols.mqtt.sessions.dispatching import Dispatching
from logcluster.protocols.mqtt.sessions.evictions import Evictions
from logcluster.protocols.mqtt.sessions.following import LogAccess
from logcluster.protocols.mqtt.sessions.forwarder import LineForwarder
from logcluster.protocols.mqtt.sessions.inbox_expiry import InboxExpiry
from logcluster.protocols.mqtt.sessions.payload_sweeper import PayloadSweeper
from logcluster.protocols.mqtt.sessions.retained import RetainedClient
from logcluster.protocols.mqtt.sessions.writer import ShardWriter
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.log_rate_limit import LogRateLimit
from logcluster.runtime.scope import TaskScope
from logcluster.wire.gen.logcluster.internal.v1 import mqtt_pb2 as pb, mqtt_pb2_grpc
from logcluster.wire.status import is_connection_refused

log = get_logger("mqtt")

TICK_MS: Final = 1_000
PROGRESS_DELAY_MS: Final = 100
"""Acknowledgements wait this long to be stored together. They are lost only if the listener fails too."""
DEAD_OWNER_MS: Final = 2_000
SILENT_OWNER_MS: Final = 30_000
"""A listener is suspected when its link is lost for this long, or for `DEAD_OWNER_MS` if its broker is fenced.

During `queues.failure_grace_ms`, that ends a connection only to publish its will, and only if no message is lost.
"""
PROBE_TIMEOUT_MS: Final = 500
ITEMS_PER_TURN: Final = 250
LOADS_MAX: Final = 8
DROPS_LOG_INTERVAL_MS: Final = 60_000


class SessionShard:
    """Call `start` once. Everything ends with the scope, and `stop` must be called before that."""

    def __init__(self, access: LogAccess, retained: RetainedClient, writer: ShardWriter, scope: TaskScope) -> None:
        self.environment = access.environment
        self.writer, self.journal, self.index = writer, writer.journal, writer.shard.index
        self._scope, self._clock = scope, access.environment.clock
        pools = access.environment.pools
        budgets = Budgets(
            sessions=pools["mqtt_sessions"].account(),
            qos2=pools["mqtt_qos2"].account(),
            deliveries=pools["mqtt_deliveries"].account(),
            windows=pools["mqtt_windows"].account(),
            queued=pools["mqtt_queued"].account(),
            has_shares=pools.has_shares,
            report=pools.report,
        )
        self._host = InboxHost(
            writer.journal, self._load_chunks, self._on_due, self._on_progress, budgets, gap=time_gap(self._clock)
        )
        forwarding = Forwarding(writer.journal, budgets, self._on_staged)
        self.sessions = Sessions(
            self._host,
            forwarding,
            self._limits(),
            self._on_garbage,
            access.topics.reroute,
            may_publish_will=access.environment.may_publish_will,
            is_deleted=access.environment.is_deleted,
            is_upgraded=lambda: access.environment.metadata.image.feature_level >= FEATURE_LEVEL_MAX,
        )
        self._sweeper = PayloadSweeper(writer, self._clock, self.spawn)
        payloads = Payloads(
            writer.journal,
            writer.shard.partition.log.log_end_offset,  # each payload takes up an offset
            self._sweeper.on_saved,
        )
        self.dispatching = Dispatching(access, retained, writer, self.sessions, payloads)
        self.following = self.dispatching.following
        self.evictions = Evictions(access, self.sessions, scope)
        self._forwarder = LineForwarder(access, writer, self.sessions)
        self._forwarded: dict[Line, None] = {}
        self._due: dict[Inbox, None] = {}
        self._is_saving = self._is_stopped = False
        self._store_reads = asyncio.Semaphore(LOADS_MAX)
        self._absences = Absences[Session](access.environment.failure_grace_ms)
        self._drops_log, self._logged_drops = LogRateLimit(self._clock, DROPS_LOG_INTERVAL_MS), 0

    async def start(self) -> None:
        async for key, record in self.writer.load():
            if key in (records.CURSORS, records.MAPS):
                self.following.restore(record)
            elif key == records.HAS_PAYLOADS:
                self._sweeper.start()
            else:
                self.sessions.restore(key, record)
        if not self.sessions.index.is_empty:
            self.following.resume()
        for work in (
            self.writer.run,
            self.dispatching.dispatch,
            self.dispatching.subscribe,
            self._tick,
            self._watch_owners,
            InboxExpiry(self.sessions, self.writer, self._clock).run,
        ):
            self.spawn(work)
        for line in self.sessions.forwarding.lines.values():
            self._on_staged(line)
        for session_id in self.sessions.garbage:
            self._on_garbage(session_id)

    def stop(self) -> None:
        self._is_stopped = True
        self.following.stop()

    def discard(self) -> None:
        """Free the state. The scope must be closed."""
        self.sessions.discard()
        self.dispatching.discard()
        self._due.clear()
        self._absences.follow((), 0)
        self.evictions.discard()

    def spawn(self, work: Callable[..., Coroutine[Any, Any, None]], *arguments: object) -> None:
        """Start a task, unless the leadership has ended."""
        if not self._is_stopped:
            self._scope.spawn(work(*arguments), name=work.__name__)

    def _limits(self) -> Limits:
        settings = self.environment.settings()
        share = -(-settings.sessions_max // max(1, self.environment.shard_count(MQTT_SESSIONS_TOPIC)))
        return Limits(share, settings.subscriptions_max, settings.queued_messages_max, settings.queued_bytes_max)

    def on_settings_changed(self) -> None:
        self.sessions.limits = self._host.limits = self._limits()

    # Inboxes

    def _on_due(self, inbox: Inbox) -> None:
        if not self._due:
            asyncio.get_running_loop().call_soon(self._deliver)
        self._due[inbox] = None

    def _deliver(self) -> None:
        inboxes = list(islice(self._due, ITEMS_PER_TURN))
        for inbox in inboxes:
            del self._due[inbox]
        if self._is_stopped:
            return
        if self._due:
            asyncio.get_running_loop().call_soon(self._deliver)
        wall_ms, turns = self._clock.now_ms(), self.environment.turns
        for inbox in inboxes:
            if turns.is_full and inbox is not inboxes[0]:
                self._on_due(inbox)
            else:
                before = inbox.next
                inbox.deliver(wall_ms)
                turns.spend(2 * (inbox.next - before))

    def _load_chunks(self, inbox: Inbox, sequence: int) -> None:
        self.spawn(self._read_chunks, inbox, sequence)

    async def _read_chunks(self, inbox: Inbox, sequence: int) -> None:
        start, end = (
            records.chunk_key(inbox.session_id, sequence),
            records.numbered_key(records.CHUNK, inbox.session_id + 1),
        )
        async with self._store_reads:
            chunks = await self.writer.chunks(start, end)
        if inbox.readers and (not chunks or chunks[0].first > sequence) and inbox.is_waiting_for(sequence):
            raise InvariantViolation("a chunk that is not in memory must be in the store", sequence=sequence)
        before = inbox.next
        inbox.loaded(chunks, self._clock.now_ms())
        self.environment.turns.spend(2 * (inbox.next - before))

    def wake_starved(self, count: int) -> None:
        """Try again to deliver from the inboxes that have waited longest for memory."""
        for inbox in list(islice(self._host.starved, count)):
            del self._host.starved[inbox]
            self._on_due(inbox)

    def _on_progress(self) -> None:
        if not self._is_saving:
            self._is_saving = True
            self.spawn(self._save_progress)

    async def _save_progress(self) -> None:
        await self._clock.sleep_ms(PROGRESS_DELAY_MS)
        await self.writer.committed()
        self._is_saving = False
        for count, inbox in enumerate(list(self._host.unsaved), 1):
            if inbox in self._host.unsaved:
                inbox.save()
                self.journal.end()
            if count % ITEMS_PER_TURN == 0:
                await self._clock.sleep_ms(0)

    def _on_garbage(self, session_id: int) -> None:
        self.spawn(self._sweep, session_id)

    async def _sweep(self, session_id: int) -> None:
        """Delete the chunks of a deleted session."""
        start, end = (
            records.numbered_key(records.CHUNK, session_id),
            records.numbered_key(records.CHUNK, session_id + 1),
        )
        while True:
            async with self._store_reads:
                keys = [key for key, _ in await self.writer.page(start, end)]  # thousands of sweeps may wait at once
            if not keys:
                break
            for key in keys:
                self.journal.delete(key)
            self.journal.end()
            start = keys[-1] + b"\0"
            await self.writer.room()
        del self.sessions.garbage[session_id]
        self.journal.delete(records.numbered_key(records.GARBAGE, session_id))
        self.journal.end()

    # Staged messages

    def _on_staged(self, line: Line) -> None:
        if line.staged and line not in self._forwarded:
            self._forwarded[line] = None
            self.spawn(self._forward, line)

    async def _forward(self, line: Line) -> None:
        await self._forwarder.empty(line)
        del self._forwarded[line]

    # Time

    async def _tick(self) -> None:
        clock = self._clock
        while True:
            self.sessions.set_gap(time_gap(clock))
            self.sessions.expire(clock.now_ms(), ITEMS_PER_TURN)
            self.dispatching.tick()
            self._host.tick(clock.now_ms())
            self.wake_starved(len(self._host.starved))
            self._log_drops()
            deadline_ms = self.sessions.next_deadline_ms
            await clock.sleep_ms(TICK_MS if deadline_ms is None else min(max(deadline_ms - clock.now_ms(), 0), TICK_MS))
            await self.writer.room()

    async def _watch_owners(self) -> None:
        while True:
            # ablation mqtt-will-of-dead-broker: skip
            await self._end_lost_connections()
            await self._clock.sleep_ms(TICK_MS)

    async def _end_lost_connections(self) -> None:
        orphans, now_ms, absences = list(self.sessions.orphans), self._clock.monotonic_ms(), self._absences
        absences.follow(orphans, now_ms)
        brokers, grace_ms, ended_count = self.environment.metadata.image.brokers, absences.grace_ms, 0
        refuses: dict[int, bool] = {}
        for session in orphans:
            owner, lost_ms = session.record.owner, absences.duration_ms(session, now_ms)
            if owner is None or lost_ms < DEAD_OWNER_MS or session in self.evictions.pending:
                continue
            broker = brokers.get(owner.broker_id)
            if broker is None or broker.incarnation_id != owner.incarnation_id or absences.is_overdue(session, now_ms):
                is_over = True
            elif session.record.will is not None and session.survives_for(grace_ms):
                is_over = broker.is_fenced or lost_ms >= SILENT_OWNER_MS
            else:
                if owner.broker_id not in refuses:
                    refuses[owner.broker_id] = broker.is_fenced and await self._refuses_connections(broker)
                # ablation mqtt-session-grace: broker.is_fenced
                is_over = refuses[owner.broker_id]
            if is_over and session in absences and session.record.owner == owner:
                probe("mqtt.session.owner_lost")
                eviction = self.evictions.evict(session)
                if refuses.get(owner.broker_id) and session.record.expiry_s and not session.survives_for(grace_ms):
                    eviction.expiry_s = grace_ms // 1000  # a firewall refuses too, so the client may still be there
                if (ended_count := ended_count + 1) % ITEMS_PER_TURN == 0:
                    await self._clock.sleep_ms(0)

    def note_attached(self, session: Session) -> None:
        """A session has a reader again."""
        self._absences.end(session)

    async def _refuses_connections(self, broker: BrokerRegistration) -> bool:
        """Whether a broker's process has probably exited. The port of a paused one stays open."""

        async def remote(channel: Any, timeout_ms: int) -> None:
            stub: Any = mqtt_pb2_grpc.MqttShardServiceStub(channel)
            await stub.ReadMqttLog(pb.ReadMqttLogRequest(finds_ends=True), timeout=timeout_ms / 1000)

        try:
            await self.environment.peers.call_once(broker, local=None, remote=remote, timeout_ms=PROBE_TIMEOUT_MS)
        except LogClusterError as error:
            return is_connection_refused(error.__cause__ or error)
        return False

    def _log_drops(self) -> None:
        dropped = self._host.dropped
        total = dropped.total() - dropped["expired"]
        if total > self._logged_drops and self._drops_log.is_due():
            self._logged_drops = total
            log.warning("mqtt_deliveries_dropped", shard=self.index, totals=dict(dropped))
