"""Runs the controller state machine on top of the metadata quorum, on every voter.

Every voter applies committed entries to `committed`. On the active controller, an `ActiveTerm` holds the working
state. Requests are handled one at a time on the event loop. Their records are replayed into the working state
before they are proposed, so that concurrent requests see each other, and their responses are released when the
entry is committed. A request that changes nothing waits until the state that it read is committed. When leadership
ends, the `ActiveTerm` is discarded and waiting requests fail with an unknown outcome. The next one starts from the
committed state, in the same Raft term if only a proposal was rejected. The driver runs one timer task, and one
probe for each dropped session.

The feature levels that voters report are also kept here, because the quorum does not use them.

Invariants: there is one writer; an entry gets the index that its request was handled with; only committed entries
change `committed`.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from random import Random
from typing import Final

from logcluster.broker.controller.active_term import ActiveTerm, Pending
from logcluster.broker.controller.committed import CommittedMetadata
from logcluster.broker.controller.creation import PreparedEntry, prepare_entry
from logcluster.broker.controller.events import Commit, log_commit, log_level_change, reason_of
from logcluster.broker.controller.ports import BrokerProber, MetadataQuorum
from logcluster.broker.controller.sessions import SessionFeed
from logcluster.broker.controller.snapshot_parts import WrittenSnapshot
from logcluster.broker.controller.snapshots import Snapshots
from logcluster.broker.metadata.shared_images import SharedImages
from logcluster.broker.raft.ports import CommittedEntry, Leadership, Remainder, begin
from logcluster.core.controller.controller import Controller, ControllerConfig
from logcluster.core.controller.creation import partitions_wanted
from logcluster.core.controller.full_disks import check_metadata_room
from logcluster.core.controller.requests import (
    CreateTopics,
    FenceBroker,
    Heartbeat,
    RegisterBroker,
    Request,
    Response,
    Result,
    UpgradeCluster,
    UpgradeClusterResult,
)
from logcluster.core.controller.rights_requests import CreateUser, ImportRights
from logcluster.core.controller.upgrades import VoterLevels, Voters
from logcluster.core.health.evidence import Evidence
from logcluster.core.metadata.feature_levels import FEATURE_LEVEL_MIN
from logcluster.core.metadata.image import MetadataDelta, MetadataImage
from logcluster.core.metadata.migration import first_records
from logcluster.core.metadata.registrations import BrokerRegistration
from logcluster.core.raft.messages import Snapshot
from logcluster.model.errors import Disconnected, LogClusterError, NotController, Overloaded
from logcluster.model.invariants import invariant
from logcluster.model.limits import CONTROLLER_QUEUE_LENGTH_MAX
from logcluster.model.probes import probe
from logcluster.model.steps import Steps, group_steps
from logcluster.runtime.clock import Clock
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.failpoints import failpoint
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.runtime.process import objects_replaced
from logcluster.runtime.scope import FaultHandler, TaskScope
from logcluster.runtime.ticks import wait_for_tick
from logcluster.wire.records import encode_batch

log = get_logger("controller")

TICK_INTERVAL_MS: Final = 50
FOLLOWER_TICK_INTERVAL_MS: Final = 100
STEPS_UNCOMMITTED_MAX: Final = 8
"""Of one large change, so that it does not fill the quorum's memory."""


class ControllerDriver:
    """Connects the controller state machine to the quorum and to broker sessions. `async with` runs its tasks.

    Args:
        node_id: the id of this node.
        prober: checks whether a broker's process is running.
        random: the random stream "controller".
        snapshot_interval_entries: the maximum number of entries between snapshots.
        shared: images shared with the broker of this node.
        on_fault: called when a task fails unexpectedly; the node should stop.
    """

    def __init__(
        self,
        *,
        node_id: int,
        config: ControllerConfig,
        clock: Clock,
        prober: BrokerProber,
        random: Random,
        snapshot_interval_entries: int = 10_000,
        shared: SharedImages | None = None,
        on_fault: FaultHandler | None = None,
    ) -> None:
        self.node_id = node_id
        self._attached: MetadataQuorum | None = None
        self._config = config
        self._work_max = config.changes_per_entry_max  # records written or applied per turn; 200 take about 2 ms
        self._clock = clock
        self._prober = prober
        self._random = random
        self._active: ActiveTerm | None = None
        self._is_migrating = False
        self._metadata = CommittedMetadata(feature_level_max=config.feature_level_max, shared=shared)
        self._voters = Voters(heartbeat_interval_ms=config.voter_heartbeat_interval_ms)
        self._scope = TaskScope("controller", on_fault=on_fault)
        self._turns = LoopBudget()
        self._snapshots = Snapshots(
            self._metadata, self._turns, work_max=self._work_max, interval_entries=snapshot_interval_entries
        )
        self.on_change: Callable[[MetadataImage, MetadataDelta], None] | None = None
        """On the active controller, told the image before each committed entry, and what the entry changed."""
        self.on_committed_image: Callable[[MetadataImage], None] = lambda _image: None
        """On every voter, called with the committed metadata after entries are applied, and at every tick."""
        self.evidence = Evidence()
        """What the nodes report about each other; the node keeps it current."""
        self.allowance_ms: Callable[[], int] = int
        """See `PauseDetector.allowance_ms`."""
        self.is_disk_critical: Callable[[], bool] = lambda: False
        """Whether half of the reserve of this node's disk is used."""
        self.check_no_older_node: Callable[[MetadataImage], Awaitable[None]] | None = None
        """Awaited before older metadata is migrated. Its error stops the node."""
        self.on_active_tick: Callable[[], None] = lambda: None
        """On the active controller, called at every tick."""

    async def __aenter__(self) -> ControllerDriver:
        self._scope.spawn(self._tick(), name="tick")
        return self

    async def __aexit__(self, *details: object) -> None:
        self._deactivate()
        await self._scope.close()

    @property
    def committed(self) -> MetadataImage:
        """The metadata as committed, as far as this node knows."""
        return self._metadata.image

    @property
    def is_active(self) -> bool:
        """Does this node answer controller requests now?"""
        return self._active is not None

    @property
    def waiting_count(self) -> int:
        """Requests that wait for their commit."""
        return 0 if self._active is None else self._active.waiting_count

    @property
    def leader_id(self) -> int | None:
        """The node that leads the quorum, as far as known."""
        return self._quorum.leader_id

    @property
    def term(self) -> int:
        """The newest term known."""
        return self._quorum.term

    def attach(self, quorum: MetadataQuorum) -> None:
        """Name the Raft driver whose listener this object is; once, before that driver starts."""
        invariant(self._attached is None, "a controller driver has one quorum")
        self._attached = quorum

    def reconfigure(self, config: ControllerConfig) -> None:
        """Use new values of dynamic settings, now and in later terms."""
        self._config = config
        if self._active is not None:
            self._active.controller.reconfigure(config, now_ms=self._clock.monotonic_ms())

    @property
    def voter_ids(self) -> tuple[int, ...]:
        """The IDs of the voters."""
        return tuple(voter.node_id for voter in self._quorum.voters)

    @property
    def _quorum(self) -> MetadataQuorum:
        assert self._attached is not None, "attach() must be called first"
        return self._attached

    @property
    def controller(self) -> Controller | None:
        """The working state; None unless active. For inspection only."""
        return None if self._active is None else self._active.controller

    # What the quorum says.

    def on_committed(self, entries: Sequence[CommittedEntry]) -> Remainder | None:
        """Apply committed entries, in order; answer those who wait for them; feed the brokers' sessions.

        Raises:
            InvariantViolation, CorruptLog, UnsupportedVersion: the log cannot be applied: the node must stop.
        """
        return begin(group_steps(self._apply_all(entries), work_max=self._work_max))

    def _apply_all(self, entries: Sequence[CommittedEntry]) -> Steps[None]:
        for entry in entries:
            active = self._active
            pending = active.pending.pop(entry.index, None) if active is not None else None
            self._snapshots.note_entry(len(entry.payload))
            if active is None or pending is None:
                yield from self._metadata.replay(entry)
            else:
                self._confirm(active, entry, pending)
                objects_replaced(len(pending.records))
                yield 1 + len(pending.records) // 5
        yield from self._metadata.publish()
        self.on_committed_image(self.committed)
        if self._active is not None:
            for feed in self._active.feeds.values():
                feed.wake()
        self._maybe_snapshot()

    def _confirm(self, active: ActiveTerm, entry: CommittedEntry, pending: Pending) -> None:
        before = self.committed
        self._metadata.confirm(entry, pending.image, pending.delta)
        if self.on_change is not None:
            self.on_change(before, pending.delta)
        duration_ms = self._clock.monotonic_ms() - pending.decided_ms
        log_commit(before, self.committed, pending.delta, Commit(pending.records, pending.reason, duration_ms))
        failpoint("controller.apply.before_answers")
        active.waiting_count -= len(pending.waiters)
        for future, response in pending.waiters:
            if not future.done():
                future.set_result(response)

    def on_applied(self, index: int) -> None:
        """Entries of the quorum's own say nothing here."""

    def on_snapshot(self, snapshot: Snapshot) -> Remainder | None:
        """Replace the committed state by a snapshot: at start, or because this node fell behind.

        Raises:
            CorruptLog, UnsupportedVersion: it cannot be read: the node must stop.
        """
        probe("controller.metadata.snapshot_loaded")
        invariant(self._active is None, "an active controller loads no snapshot", index=snapshot.index)
        self._snapshots.loaded(WrittenSnapshot(snapshot.index, snapshot.term, snapshot.payload))
        return begin(group_steps(self._metadata.load(snapshot), work_max=self._work_max))

    def on_leadership(self, leadership: Leadership) -> None:
        """Note who leads the quorum; "this node" means also that everything committed before is applied."""
        if self._active is not None and (not leadership.is_leader or leadership.term != self._active.term):
            self._deactivate()
        if leadership.is_leader and self._active is None:
            self._activate(leadership.term)

    def _activate(self, term: int) -> None:
        if self.committed.feature_level < FEATURE_LEVEL_MIN:
            if not self._is_migrating:
                self._is_migrating = True
                self._scope.spawn(self._migrate(), name="migration")
            return
        failpoint("controller.reign.before_begin")
        now_ms = self._clock.monotonic_ms()
        controller = Controller(
            self.committed, config=self._config, random=self._random, now_ms=now_ms, state=self._metadata.state
        )
        self._active = ActiveTerm(controller, term=term, first_index=self.committed.offset)
        self.on_committed_image(self.committed)
        image = controller.image
        log.info(
            "controller_elected",
            term=term,
            metadata_offset=image.offset,
            brokers=len(image.brokers),
            brokers_active=sum(broker.is_active for broker in image.brokers.values()),
            topics=len(image.topics),
            partitions=controller.state.partition_count,
            partitions_without_leader=controller.state.leaderless_count,
        )
        for broker in self.committed.brokers.values():
            self._scope.spawn(self._probe(self._active, broker), name=f"probe-{broker.broker_id}")
            if broker.impairment:  # the previous controller may have resigned before it saw the commit
                log.warning("broker_impaired", broker_id=broker.broker_id, evidence=broker.impairment)

    async def _migrate(self) -> None:
        """Commit the entry that must precede all others, and become active. After a refusal, the next tick retries."""
        if self.committed.cluster_id and self.check_no_older_node is not None:
            await self.check_no_older_node(self.committed)
        before, config = self.committed, self._config
        try:
            if self._may_reactivate() and before.feature_level < FEATURE_LEVEL_MIN:
                level = config.feature_level_max if config.auto_upgrade else FEATURE_LEVEL_MIN
                records = first_records(before, new_cluster_level=level)
                _, committed = self._quorum.propose_nowait(
                    encode_batch(records, feature_level=records[0].feature_level)
                )
                failpoint("controller.migration.after_propose")
                await committed
                log_level_change(before, self.committed)
                if self._active is None and self._may_reactivate():
                    self._activate(self._quorum.term)
        except LogClusterError as error:
            log.info("own_request_refused", request="Migrate", error=str(error))
        self._is_migrating = False

    def _deactivate(self) -> None:
        active, self._active = self._active, None
        if active is None:
            return
        if active.pending:
            probe("controller.reign.ended_with_requests")
        log.info("controller_deposed", term=active.term, requests_in_doubt=active.waiting_count)
        for feed in active.feeds.values():
            feed.close(self._not_controller())
        for pending in active.pending.values():
            for future, _ in pending.waiters:
                if not future.done():
                    future.set_exception(Disconnected("the active controller changed before the request was committed"))
        self._metadata.go_back()

    def _not_controller(self) -> NotController:
        leader_id = self._quorum.leader_id
        if leader_id == self.node_id:
            leader_id = None
        if leader_id is None:
            return NotController("there is no active controller at the moment", term=self._quorum.term)
        return NotController(f"node {leader_id} is the active controller", leader_id=leader_id, term=self._quorum.term)

    # Requests.

    async def submit(self, request: Request) -> Response:
        """Handle a request and wait until what it did is committed; the caller sets the deadline.

        Raises:
            NotController: this node is not the active controller; definite.
            Overloaded: too many requests wait, or a voter's disk has no room for the change; definite.
            Disconnected: leadership was lost meanwhile; the outcome is unknown.
            LogClusterError: the request is refused; definite.
        Cancellation: the request may still take effect.
        """
        if isinstance(request, CreateTopics) and partitions_wanted(request) > self._work_max:
            return await self._create(self._admit(request), request)
        return await self.submit_nowait(request)

    def submit_nowait(self, request: Request) -> asyncio.Future[Response]:
        """Handle a request now; the future ends at its commit. Raises as `submit` does, short of `Disconnected`."""
        active = self._admit(request)
        result, committed = self._take_step(active, request)
        return self._finish(active, result, committed)

    def _admit(self, request: Request) -> ActiveTerm:
        active = self._active
        if active is None:
            raise self._not_controller()
        if active.waiting_count >= CONTROLLER_QUEUE_LENGTH_MAX:
            raise Overloaded("the controller has too many pending requests")
        return active

    def _finish(
        self, active: ActiveTerm, result: Result, committed: asyncio.Future[Response]
    ) -> asyncio.Future[Response]:
        """Schedule the remaining steps of a change; returns a future that completes with the last one."""
        if result.more is None:
            return committed
        committed.add_done_callback(_retrieve)
        answer: asyncio.Future[Response] = asyncio.get_running_loop().create_future()
        self._scope.spawn(self._go_on(active, result.more, committed, answer), name="large-change")
        return answer

    def _take_step(self, active: ActiveTerm, request: Request) -> tuple[Result, asyncio.Future[Response]]:
        index = self._quorum.last_log_index + 1
        result = active.controller.handle(request, now_ms=self._clock.monotonic_ms(), index=index)
        self._check_room(active, request, result)
        committed = self._commit(active, result, index, reason=reason_of(request))
        if isinstance(request, RegisterBroker):
            self._drop_older_feed(active, request.broker_id)
        return result, committed

    def _check_room(self, active: ActiveTerm, request: Request, result: Result) -> None:
        if not result.records:
            return
        sessions, now_ms = active.controller.sessions, self._clock.monotonic_ms()

        def is_critical(node_id: int) -> bool:
            if node_id == self.node_id:
                return self.is_disk_critical()
            session = sessions.get(node_id)
            return session is not None and session.is_disk_critical and sessions.is_live(node_id, now_ms=now_ms)

        check_metadata_room(request, active.controller.image, lambda: list(filter(is_critical, self.voter_ids)))

    async def _go_on(
        self,
        active: ActiveTerm,
        request: Request,
        committed: asyncio.Future[Response],
        answer: asyncio.Future[Response],
    ) -> None:
        """Take the further steps of a large change, each in a turn of its own; few of them wait for their commit."""
        uncommitted = deque([committed])
        try:
            more: Request | None = request
            while more is not None:
                if len(uncommitted) == STEPS_UNCOMMITTED_MAX:
                    await uncommitted.popleft()
                await self._turns.next()
                if self._active is not active:
                    raise self._not_controller()
                result, committed = self._take_step(active, more)
                committed.add_done_callback(_retrieve)
                uncommitted.append(committed)
                more = result.more
            response = await committed
            if not answer.done():
                answer.set_result(response)
        except LogClusterError as error:
            # Whatever ends it, a part is done: nobody may take the error for a definite one.
            if not answer.done():
                answer.set_exception(Disconnected(f"a large change was only partly applied: {error}"))
        finally:
            if not answer.done():
                answer.set_exception(Disconnected("the controller stopped before it completed a large change"))

    async def _create(self, active: ActiveTerm, request: CreateTopics) -> Response:
        entry = await prepare_entry(
            active.controller,
            request,
            self._turns,
            work_max=self._work_max,
            is_over=lambda: self._active is not active,
        )
        if self._active is not active:
            raise self._not_controller()
        self._check_room(active, request, entry.topics.result)
        index = self._quorum.last_log_index + 1
        return await self._commit(active, entry.topics.result, index, reason="", prepared=entry)

    def _commit(
        self,
        active: ActiveTerm,
        result: Result,
        index: int,
        *,
        reason: str,
        prepared: PreparedEntry | None = None,
    ) -> asyncio.Future[Response]:
        future: asyncio.Future[Response] = asyncio.get_running_loop().create_future()
        if result.records:
            if self._quorum.is_transferring:
                # Refused before the working state knows of it: the hand-over may fail, and the active term go on.
                probe("controller.refused_while_handing_over")
                raise NotController("a leadership transfer is in progress", term=self._quorum.term)
            if prepared is None:
                delta = active.controller.replay(result.records, index=index, term=active.term)
            else:
                delta = active.controller.add_topics(prepared.topics, index=index, term=active.term)
            # Known before it is proposed: a quorum of one may commit at once.
            now_ms = self._clock.monotonic_ms()
            active.pending[index] = Pending(
                result.records, active.controller.image, delta, reason, now_ms, [(future, result.response)]
            )
            active.waiting_count += 1
            try:
                failpoint("controller.commit.before_propose")
                if prepared is None:
                    payload = encode_batch(result.records, feature_level=active.controller.image.feature_level)
                else:
                    payload = prepared.payload
                actual_index, committed = self._quorum.propose_nowait(payload)
            except LogClusterError:
                # The working state holds what nobody proposed.
                del active.pending[index]
                self._deactivate()
                raise
            committed.add_done_callback(_retrieve)
            invariant(
                actual_index == index, "an entry is appended at the expected index", index=index, actual=actual_index
            )
            failpoint("controller.commit.after_propose")
            active.last_proposed = index
            # ablation commit-before-answer: first future.set_result(result.response)
            return future
        last = active.pending.get(active.last_proposed)
        if last is not None:
            probe("controller.read.waits_for_commit")
        if last is None:
            future.set_result(result.response)
        else:
            last.waiters.append((future, result.response))
            active.waiting_count += 1
        return future

    # What voters say of themselves.

    def voter_answered(self, node_id: int, feature_level_max: int, demands_proof: bool = False) -> None:
        """Note what a voter said in its answer to this leader."""
        now_ms = self._clock.monotonic_ms()
        self._voters.heard(node_id, feature_level_max, demands_proof_of_nodes=demands_proof, now_ms=now_ms)

    async def create_user(self, request: CreateUser | ImportRights) -> Response:
        """Add what the other voters report about node authentication, then `submit` the request."""
        now_ms, others = self._clock.monotonic_ms(), {voter.node_id for voter in self._quorum.voters} - {self.node_id}
        voters = {node_id: self._voters.demands_proof(node_id, now_ms=now_ms) for node_id in others}
        return await self.submit(replace(request, voters=voters))

    def _voter_levels(self) -> VoterLevels:
        now_ms = self._clock.monotonic_ms()
        levels = {voter.node_id: self._voters.level_of(voter.node_id, now_ms=now_ms) for voter in self._quorum.voters}
        return {**levels, self.node_id: self._config.feature_level_max}

    async def upgrade(self, *, validate_only: bool = False) -> UpgradeClusterResult:
        """Raise the cluster's feature level to the newest that every node knows, or say what would happen.

        Raises: as `submit`; InvalidRequest: a node knows no newer one, or is away.
        """
        response = await self.submit(UpgradeCluster(voters=self._voter_levels(), validate_only=validate_only))
        assert isinstance(response, UpgradeClusterResult)
        return response

    def _upgrade_if_due(self, active: ActiveTerm) -> None:
        request = active.controller.upgrade_due(self._voter_levels())
        if request is not None and not self._quorum.is_transferring:
            self._submit_own(request)

    # Sessions of brokers.

    def open_session(self, heartbeat: Heartbeat, *, metadata_term: int) -> SessionFeed:
        """Begin a broker's session with its first heartbeat; an earlier session of the broker ends.

        Raises:
            NotController, StaleBrokerEpoch: the broker must look elsewhere, or register.
        """
        active = self._active
        if active is None:
            raise self._not_controller()
        self._heard(active, heartbeat)
        earlier = active.feeds.pop(heartbeat.broker_id, None)
        if earlier is not None:
            probe("controller.session.replaced")
            earlier.close(Disconnected("the broker opened another session"))
        feed = SessionFeed(
            broker_id=heartbeat.broker_id,
            broker_epoch=heartbeat.broker_epoch,
            position=heartbeat.metadata_offset,
            position_term=metadata_term,
            tail=self._metadata.tail,
            committed=lambda: self.committed,
            may_shut_down=active.controller.may_shut_down,
            sessions=active.controller.sessions,
            snapshots=self._snapshots.for_brokers,
            turns=self._turns,
        )
        active.feeds[heartbeat.broker_id] = feed
        log.info("broker_session_opened", broker_id=feed.broker_id, broker_epoch=feed.broker_epoch)
        return feed

    def heartbeat(self, feed: SessionFeed, heartbeat: Heartbeat) -> None:
        """Handle a later heartbeat of a session.

        Raises:
            NotController, StaleBrokerEpoch: the session is over.
        """
        active = self._active
        if active is None:
            raise self._not_controller()
        self._heard(active, heartbeat)
        # A member that waits to leave waits for the others to catch up.
        for other in active.feeds.values():
            if other.wants_shutdown:
                other.wake()

    def _heard(self, active: ActiveTerm, heartbeat: Heartbeat) -> None:
        index = self._quorum.last_log_index + 1
        result = active.controller.handle(heartbeat, now_ms=self._clock.monotonic_ms(), index=index)
        if result.records or result.more is not None:
            committed = self._commit(active, result, index, reason=reason_of(heartbeat))
            self._finish(active, result, committed).add_done_callback(_retrieve)

    def close_session(self, feed: SessionFeed) -> None:
        """Note that the stream of a session ended; its broker is probed, then fenced unless it comes back."""
        feed.close(Disconnected("the session was closed"))
        active = self._active
        if active is None or active.feeds.get(feed.broker_id) is not feed:
            return
        del active.feeds[feed.broker_id]
        log.info("broker_session_lost", broker_id=feed.broker_id, broker_epoch=feed.broker_epoch)
        active.controller.sessions.record_disconnect(
            feed.broker_id, broker_epoch=feed.broker_epoch, now_ms=self._clock.monotonic_ms()
        )
        broker = active.controller.image.brokers.get(feed.broker_id)
        if broker is not None and broker.broker_epoch == feed.broker_epoch and not self._scope.is_closed:
            self._scope.spawn(self._probe(active, broker), name=f"probe-{broker.broker_id}")

    def _drop_older_feed(self, active: ActiveTerm, broker_id: int) -> None:
        feed = active.feeds.get(broker_id)
        broker = active.controller.image.brokers.get(broker_id)
        if feed is not None and broker is not None and feed.broker_epoch != broker.broker_epoch:
            del active.feeds[broker_id]
            feed.close(Disconnected("the broker registered again"))

    async def _probe(self, active: ActiveTerm, broker: BrokerRegistration) -> None:
        """Look once whether a broker without a session runs; when it surely does not, fence it at once."""
        if broker.broker_id in active.feeds:
            return
        outcome = await self._prober.probe(broker)
        is_gone = outcome.is_refused or outcome.incarnation_id not in (None, broker.incarnation_id)
        if self._active is not active or not is_gone or broker.broker_id in active.feeds:
            return
        probe("controller.probe.found_dead")
        active.controller.sessions.record_exit(broker.broker_id, broker_epoch=broker.broker_epoch)
        self._run_due(active)

    async def _tick(self) -> None:
        while True:
            await wait_for_tick(self._clock, TICK_INTERVAL_MS if self._quorum.is_leader else FOLLOWER_TICK_INTERVAL_MS)
            if self._active is not None and not self._quorum.is_leader:
                # A quorum driver that stopped on a fault says nothing.
                self._deactivate()
            if self._active is None and self._may_reactivate():
                probe("controller.reign.began_again")
                self._activate(self._quorum.term)
            self.on_committed_image(self.committed)
            if self._active is not None:
                self._run_due(self._active)
                self.on_active_tick()

    def _may_reactivate(self) -> bool:
        """After a refused proposal the active term is over and leadership is not: go on from what is committed
        by then.
        """
        quorum = self._quorum
        return quorum.is_leader and not quorum.is_transferring and quorum.applied_index == quorum.last_log_index

    def _run_due(self, active: ActiveTerm) -> None:
        controller, now_ms = active.controller, self._clock.monotonic_ms()
        requests = controller.due(now_ms, allowance_ms=self.allowance_ms(), is_running=self.evidence.is_running)
        impairment = controller.impairment_due(self.evidence.symptoms, controller_id=self.node_id, now_ms=now_ms)
        if impairment is not None and not self._quorum.is_transferring:
            requests.append(impairment)
        for request in requests:
            if self._active is not active:
                return
            if isinstance(request, FenceBroker):
                failpoint("controller.fence.before")
            self._submit_own(request)
        if self._active is active:
            self._upgrade_if_due(active)

    def _submit_own(self, request: Request) -> None:
        """Make a request that nobody waits for; what is refused now is due again later."""
        try:
            self.submit_nowait(request).add_done_callback(_retrieve)
        except LogClusterError as error:
            log.info("own_request_refused", request=type(request).__name__, error=str(error))

    # Snapshots.

    def _maybe_snapshot(self) -> None:
        if not self._snapshots.is_due:
            return
        failpoint("controller.snapshot.before_encode")
        if self._metadata.state.partition_count <= self._work_max:
            self._hand_over(self._snapshots.write_now())
        else:
            self._scope.spawn(self._write_snapshot(), name="snapshot")

    async def _write_snapshot(self) -> None:
        """Write a large snapshot while entries come that will follow on it."""
        self._hand_over(await self._snapshots.write())

    def _hand_over(self, snapshot: WrittenSnapshot) -> None:
        self._quorum.compact(snapshot.index, snapshot.payload)


def _retrieve(future: asyncio.Future[Response] | asyncio.Future[int]) -> None:
    """Look at a failure that nobody waits for, so that the loop does not complain."""
    if not future.cancelled():
        future.exception()
