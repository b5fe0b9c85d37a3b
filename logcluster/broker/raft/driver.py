"""Runs `core.raft.node` with a real clock, disk and peers: persists, sends the dependent messages, then applies.

The node is stepped synchronously on the event loop, so a proposer learns its index before it awaits anything.
Responses that promise durability wait for `writer`; a leader's own append requests do not. A failed write or a
violated invariant stops the driver permanently, because the state on disk is then unknown until a restart. Related
modules: `writer`, `commit_dispatcher`, `peer`, `node.services.raft_service`.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from types import TracebackType
from typing import Self, assert_never

from logcluster.broker.raft.commit_dispatcher import CommitDispatcher
from logcluster.broker.raft.ports import (
    Leadership,
    RaftListener,
    RaftPeer,
    ask_peer,
    hindrance,
    is_refused,
    log_bootstrap_event,
    refusal_error,
    waits_to_be_added,
)
from logcluster.broker.raft.writer import RaftWriter
from logcluster.core.raft.config import RaftConfig
from logcluster.core.raft.effects import (
    Accepted,
    Apply,
    ApplySnapshot,
    BootstrapChanged,
    Effect,
    EntriesLost,
    LeadershipChanged,
    Persist,
    Refused,
    Send,
    SendAfterDurable,
    StrangerNoticed,
)
from logcluster.core.raft.inputs import (
    AddVoter,
    Input,
    PeerUnreachable,
    Persisted,
    Propose,
    RemoveVoter,
    RequestFailed,
    RequestReceived,
    ResponseReceived,
    SnapshotTaken,
    Started,
    Tick,
    TransferLeadership,
)
from logcluster.core.raft.messages import (
    AppendRequest,
    CensusRequest,
    Entry,
    Request,
    Response,
    SnapshotRequest,
    TimeoutNowRequest,
    Voter,
    VoteRequest,
)
from logcluster.core.raft.node import RaftNode
from logcluster.model.errors import (
    Disconnected,
    InconsistentVoterSet,
    InvalidRequest,
    LogClusterError,
    NotController,
    NotReady,
    RequestTimedOut,
    ShuttingDown,
)
from logcluster.model.probes import probe
from logcluster.runtime.clock import Clock
from logcluster.runtime.disk import DiskExecutor
from logcluster.runtime.entropy import Entropy
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.failpoints import failpoint
from logcluster.runtime.scope import FaultHandler, TaskScope
from logcluster.storage.raft_store import RaftStore

log = get_logger("raft")


class RaftDriver:
    """Runs one voter, or a node that is waiting to become one. Use `async with driver:`.

    Args:
        config: settings and identity.
        store: its durable state; the caller closes it after the driver.
        peers: returns the `RaftPeer` of a node. It is called for each request, so the caller may replace connections.
        listener: notified of commits and leadership changes, synchronously and in order, on the event loop.
        on_fault: called once if the driver has to stop; by default, leaving the block raises the cause.
    """

    def __init__(
        self,
        config: RaftConfig,
        *,
        store: RaftStore,
        disk: DiskExecutor,
        clock: Clock,
        entropy: Entropy,
        peers: Callable[[int], RaftPeer],
        listener: RaftListener,
        on_fault: FaultHandler | None = None,
    ) -> None:
        self.allowance_ms: Callable[[], int] = int
        """See `Tick.allowance_ms`."""
        self.on_other_disk: Callable[[int], None] = lambda _node_id: None
        """Called on the leader whenever a node rejects a request that is addressed to another of its disks."""
        self._config = config
        self._store = store
        self._disk = disk
        self._clock = clock
        self._rng = entropy.stream(f"raft-{config.node_id}")
        self._peers = peers
        self._listener = listener
        self._on_fault = on_fault
        self._scope = TaskScope(f"raft-{config.node_id}", on_fault=self._faulted)
        self._node: RaftNode | None = None
        self._is_stopped = False
        self._failure: BaseException | None = None
        self._effects: deque[Effect] = deque()
        self._is_draining = False
        self._dispatcher = CommitDispatcher(
            listener, self._scope, on_applied=self._answer_proposers, announce=self._announce
        )
        self._writer = RaftWriter(
            store,
            disk,
            release=lambda held: self._send(held.to, held.message, held.causality_id),
            on_written=lambda write_id: self._step(Persisted(write_id=write_id)),
        )
        self._last_causality_id = 0
        self._inbound: dict[int, asyncio.Future[Response]] = {}
        self._asked: dict[int, asyncio.Future[int]] = {}
        self._uncommitted: dict[int, asyncio.Future[int]] = {}
        self._leadership = Leadership(term=0, leader_id=None, is_leader=False)
        self._leadership_lost: list[asyncio.Future[None]] = []
        self._timer: asyncio.Task[None] | None = None
        self._timer_target_ms: int | None = None
        self._writing: asyncio.Task[None] | None = None

    async def __aenter__(self) -> Self:
        """Load the stored state and take part.

        Raises:
            CorruptLog: the stored state contradicts itself.
            StorageFailure: it cannot be read.
        """
        persisted = await self._disk.run(self._store.load)
        failpoint("raft.start.after_load")
        self._node = RaftNode(self._config, persisted, rng=self._rng)
        self._writing = self._scope.spawn(self._writer.run(), name="writer")
        self._step(Started())
        return self

    async def __aexit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._stop()
        if self._writing is not None:
            await asyncio.wait([self._writing])
        await self._scope.close()
        if error is None and self._failure is not None and self._on_fault is None:
            raise self._failure

    # What it knows.

    @property
    def is_leader(self) -> bool:
        """Whether proposals are accepted: this node leads, its applied state is complete, and the listener knows."""
        if self._node is None or self._is_stopped or not self._node.is_leader:
            return False
        return self._leadership.is_leader and self._leadership.term == self._node.term

    @property
    def is_transferring(self) -> bool:
        """Whether leadership is being handed over: proposals are refused until that works or is given up."""
        return self._node is not None and self._node.is_transferring

    @property
    def leader_id(self) -> int | None:
        return self._node.leader_id if self._node is not None else None

    @property
    def role_name(self) -> str:
        """Name of the role's class in `core.raft.roles`; empty before the start."""
        return self._node.role_name if self._node is not None else ""

    @property
    def term(self) -> int:
        return self._node.term if self._node is not None else 0

    @property
    def commit_index(self) -> int:
        return self._node.commit_index if self._node is not None else 0

    @property
    def is_up_to_date(self) -> bool:
        """Whether the listener knows all that was committed before this node started."""
        node = self._node
        return node is not None and node.is_up_to_date and self.applied_index >= node.applied_index

    @property
    def applied_index(self) -> int:
        """Last index that the listener was told of."""
        return self._dispatcher.applied_index

    @property
    def last_log_index(self) -> int:
        """Last index of the log, committed or not."""
        return self._node.last_log_index if self._node is not None else 0

    @property
    def snapshot_index(self) -> int:
        """Last index the newest snapshot holds; `applied_index` less this is what a restart replays."""
        return self._node.snapshot_index if self._node is not None else 0

    @property
    def voters(self) -> tuple[Voter, ...]:
        """The voter set in force, in order of node id."""
        return self._node.voters if self._node is not None else ()

    @property
    def hindrance(self) -> str | None:
        """What may keep the quorum without a leader, for people; None if nothing is known."""
        return hindrance(self._node) if self._node is not None else None

    @property
    def is_refused(self) -> bool:
        """Whether the voters know another disk of this node, or not this node, so that it waits to be let in."""
        return self._node is not None and is_refused(self._node)

    @property
    def waits_to_be_added(self) -> bool:
        """Whether this node is not among the voters, so that only an operator can let it in."""
        return self._node is not None and waits_to_be_added(self._node)

    @property
    def is_outside(self) -> bool:
        """Whether this node is none of the voters that its log knows: it was removed, joins, or is a standby."""
        is_bootstrapping = self.term == 0 and bool(self._config.bootstrap_voters)
        return not is_bootstrapping and all(voter.node_id != self._config.node_id for voter in self.voters)

    @property
    def strangers(self) -> tuple[int, ...]:
        """Voters that came back with another disk and do not count with it, ascending."""
        return self._node.strangers if self._node is not None else ()

    @property
    def joining(self) -> Voter | None:
        """On a leader, the disk that catches up to become a voter."""
        return self._node.joining if self._node is not None else None

    def find_peer(self, node_id: int) -> Voter | None:
        """What the log says about a voter, also one that joins or has just left, with its address."""
        return self._node.find_peer(node_id) if self._node is not None else None

    def pending_write_ms(self) -> int:
        """The age of the oldest write that is not on disk yet, or 0."""
        return self._node.pending_write_ms(self._clock.monotonic_ms()) if self._node is not None else 0

    def peer_match_indexes(self) -> dict[int, int]:
        """On a leader, how far each peer's durable log matches; empty elsewhere."""
        return self._node.peer_match_indexes() if self._node is not None else {}

    def peer_silences_ms(self) -> dict[int, int]:
        """On a leader, how long ago each peer was heard from; empty elsewhere."""
        return self._node.peer_silences_ms(self._clock.monotonic_ms()) if self._node is not None else {}

    def describe(self) -> str:
        """One line about the whole state."""
        return self._node.describe() if self._node is not None else "not started"

    # What it does.

    def propose_nowait(self, payload: bytes) -> tuple[int, asyncio.Future[int]]:
        """Append `payload`; return its index, and a future that gives the index at commit, once it is applied here.

        The future fails with `Disconnected` if leadership is lost first: the entry may still be committed later.

        Raises:
            NotController: this node does not lead; nothing was appended.
            Overloaded: too much is uncommitted; nothing was appended.
            ShuttingDown: the driver has stopped.
        """
        if self._node is not None and self._node.is_leader and not self._is_stopped and not self.is_leader:
            raise NotController("this node is not the leader, or has not yet applied the entries of earlier terms")
        causality_id, future = self._ask()
        try:
            accepted = self._accepted_at_once(Propose(payload=payload, causality_id=causality_id), causality_id)
        except LogClusterError:
            if future.done():
                future.exception()  # Raised here, so nobody will await it.
            raise
        return accepted.index, future

    async def propose(self, payload: bytes) -> int:
        """Append `payload` and return its index once it is committed and applied here.

        Raises:
            NotController, Overloaded, ShuttingDown: nothing was appended.
            Disconnected: leadership was lost before the commit; the outcome is unknown.
        Cancellation: the entry stays proposed.
        """
        _, future = self.propose_nowait(payload)
        return await future

    def compact(self, index: int, snapshot_payload: bytes) -> None:
        """Hand over the application's state as of the applied entry `index`; the log before it may go.

        Raises:
            InvalidRequest: `index` is not applied yet.
        """
        # The listener may say so while it is being told: then it has applied what `applied_index` does not count yet.
        applied_index = self._node.applied_index if self._node is not None else 0
        if index > applied_index:
            raise InvalidRequest("a snapshot may contain only applied entries", index=index, applied=applied_index)
        failpoint("raft.snapshot.before_compact")
        self._step(SnapshotTaken(index=index, payload=snapshot_payload))

    def add_voter(self, voter: Voter) -> asyncio.Future[int]:
        """Bring a disk up to date and make it a voter, instead of its node's lost one.

        The future gives the committed index of the change, or fails with
        NotController: this node does not lead, or stopped leading before the change began;
        InvalidRequest: it is a voter already, a majority would be lost, or another change is under way;
        RequestTimedOut: the disk did not catch up; it is no voter;
        Disconnected: leadership was lost; the outcome is unknown.
        """
        causality_id, future = self._ask()
        self._step(AddVoter(voter=voter, causality_id=causality_id))
        return future

    def remove_voter(self, node_id: int) -> asyncio.Future[int]:
        """Take a node out of the voter set; the future gives the committed index, or fails as that of `add_voter`."""
        causality_id, future = self._ask()
        self._step(RemoveVoter(node_id=node_id, causality_id=causality_id))
        return future

    async def transfer_leadership(self, to: int | None = None) -> None:
        """Hand leadership to `to`, by default to the most advanced voter; return when this node leads no more.

        Raises:
            NotController: this node does not lead.
            InvalidRequest: there is no such voter.
            RequestTimedOut: the other node did not take over in time; this one may go on leading.
        """
        causality_id = self._next_causality_id()
        self._accepted_at_once(TransferLeadership(to=to, causality_id=causality_id), causality_id)
        if to == self._config.node_id or not self.is_leader:
            return
        lost: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._leadership_lost.append(lost)
        try:
            async with asyncio.timeout(2 * self._config.election_timeout_ms_max / 1000):
                await lost
        except TimeoutError as error:
            raise RequestTimedOut("the leadership transfer timed out", target=to) from error

    def peer_connection_lost(self, peer_id: int) -> None:
        """Hint that the connection with a peer broke; if it leads, an election is tried soon."""
        self._step(PeerUnreachable(peer_id=peer_id))

    async def handle_request(self, request: Request) -> Response:
        """Answer a peer's request; what the answer promises is on disk.

        Raises:
            InconsistentVoterSet: the request is meant for another disk or node.
            NotReady, ShuttingDown: the driver has not started, or has stopped.
        """
        if self._node is None:
            raise NotReady("the quorum driver has not started")
        causality_id = self._next_causality_id()
        future: asyncio.Future[Response] = asyncio.get_running_loop().create_future()
        self._inbound[causality_id] = future
        try:
            self._step(RequestReceived(request=request, causality_id=causality_id))
            if self._is_stopped and not future.done():
                raise ShuttingDown("the quorum driver has stopped")
            return await future
        finally:
            self._inbound.pop(causality_id, None)

    # The engine.

    def _next_causality_id(self) -> int:
        self._last_causality_id += 1
        return self._last_causality_id

    def _ask(self) -> tuple[int, asyncio.Future[int]]:
        if self._node is None or self._is_stopped:
            raise ShuttingDown("the quorum driver is not running")
        causality_id = self._next_causality_id()
        future: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        self._asked[causality_id] = future
        return causality_id, future

    def _accepted_at_once(self, event: Propose | TransferLeadership, causality_id: int) -> Accepted:
        """Step with a command that is answered in the same step; raise the error that a refusal stands for."""
        for effect in self._step(event):
            if isinstance(effect, Accepted) and effect.causality_id == causality_id:
                return effect
            if isinstance(effect, Refused) and effect.causality_id == causality_id:
                self._asked.pop(causality_id, None)
                raise refusal_error(effect)
        raise ShuttingDown("the quorum driver has stopped")

    def _step(self, event: Input) -> list[Effect]:
        """Step the node and carry out the effects; inside a listener's call they follow those already queued."""
        if self._is_stopped or self._node is None:
            return []
        try:
            effects = self._node.step(event, self._clock.monotonic_ms())
            self._effects.extend(effects)
            if not self._is_draining:
                self._drain()
        except BaseException as error:
            self._faulted("step", error)
            raise
        return effects

    def _drain(self) -> None:
        self._is_draining = True
        try:
            while self._effects:
                self._execute(self._effects.popleft())
        finally:
            self._is_draining = False
        self._arm_timer()

    def _execute(self, effect: Effect) -> None:
        match effect:
            case Persist():
                self._writer.write(effect)
            case Send():
                self._send(effect.to, effect.message, effect.causality_id)
            case SendAfterDurable():
                self._writer.send_after_write(effect)
            case Apply() | ApplySnapshot() | LeadershipChanged():
                self._dispatcher.dispatch(effect)
            case BootstrapChanged() | StrangerNoticed() | EntriesLost():
                log_bootstrap_event(effect, self._config.node_id)
            case Accepted(causality_id=causality_id, index=index):
                self._accepted(causality_id, index)
            case Refused():
                self._refused(effect)
            case _:
                assert_never(effect)

    def _send(self, to: int, message: Request | Response, causality_id: int | None) -> None:
        if isinstance(message, VoteRequest | AppendRequest | SnapshotRequest | TimeoutNowRequest | CensusRequest):
            if not self._scope.is_closed:
                self._scope.spawn(self._call(to, message), name=f"{type(message).__name__}-{to}")
            return
        assert causality_id is not None, "a response must have a request"
        future = self._inbound.get(causality_id)
        if future is not None and not future.done():
            future.set_result(message)

    async def _call(self, to: int, request: Request) -> None:
        timeout_ms = self._config.request_timeout_ms + self.allowance_ms()
        try:
            response = await ask_peer(self._peers(to), request, timeout_ms=timeout_ms)
        except (LogClusterError, OSError) as error:
            log.debug("raft_request_failed", request=type(request).__name__, peer_id=to, error=str(error))
            has_other_disk = isinstance(error, InconsistentVoterSet)
            self._step(RequestFailed(peer_id=to, request=request, has_other_disk=has_other_disk))
            if has_other_disk and self.is_leader:
                self.on_other_disk(to)
            return
        self._step(ResponseReceived(peer_id=to, request=request, response=response))

    def _answer_proposers(self, entries: Sequence[Entry]) -> None:
        if not self._uncommitted:
            return
        for entry in entries:
            future = self._uncommitted.pop(entry.index, None)
            if future is not None and not future.done():
                future.set_result(entry.index)

    def _accepted(self, causality_id: int, index: int) -> None:
        future = self._asked.pop(causality_id, None)
        if future is not None:
            self._uncommitted[index] = future

    def _refused(self, effect: Refused) -> None:
        inbound = self._inbound.get(effect.causality_id)
        if inbound is not None and not inbound.done():
            inbound.set_exception(refusal_error(effect))
        asked = self._asked.pop(effect.causality_id, None)
        if asked is not None and not asked.done():
            asked.set_exception(refusal_error(effect))

    def _announce(self, effect: LeadershipChanged) -> None:
        self._leadership = Leadership(term=effect.term, leader_id=effect.leader_id, is_leader=effect.is_leader)
        failpoint("raft.leadership.before_announce")
        log.info("quorum_leader_changed", term=effect.term, leader_id=effect.leader_id, is_ready=effect.is_leader)
        if not effect.is_leader:
            self._fail_uncommitted("leadership was lost before the commit; the outcome is unknown")
            for lost in self._leadership_lost:
                if not lost.done():
                    lost.set_result(None)
            self._leadership_lost.clear()
        self._listener.on_leadership(self._leadership)

    def _fail_uncommitted(self, message: str) -> None:
        uncommitted, self._uncommitted = self._uncommitted, {}
        if uncommitted:
            probe("raft.propose.outcome_unknown")
        for future in uncommitted.values():
            if not future.done():
                future.set_exception(Disconnected(message))

    def _arm_timer(self) -> None:
        """Wake up at the node's deadline; a timer that wakes earlier looks again by itself."""
        assert self._node is not None, "the node must be running"
        deadline_ms = self._node.next_deadline_ms()
        if deadline_ms is None or self._scope.is_closed:
            return
        if self._timer_target_ms is not None and self._timer_target_ms <= deadline_ms:
            return
        if self._timer is not None:
            self._timer.cancel()
        self._timer_target_ms = deadline_ms
        self._timer = self._scope.spawn(self._run_timer(), name="timer")

    async def _run_timer(self) -> None:
        node = self._node
        assert node is not None, "the node must be running"
        while not self._is_stopped:
            deadline_ms = node.next_deadline_ms()
            if deadline_ms is None:
                self._timer = self._timer_target_ms = None
                return
            self._timer_target_ms = deadline_ms
            await self._clock.sleep_ms(max(1, deadline_ms - self._clock.monotonic_ms()))
            due_ms = node.next_deadline_ms()
            if due_ms is not None and due_ms <= self._clock.monotonic_ms():
                self._timer_target_ms = -1  # this task looks again itself, none other is to be started
                self._step(Tick(allowance_ms=self.allowance_ms()))
                if node.next_deadline_ms() == due_ms:  # the allowance has extended it
                    await self._clock.sleep_ms(self._config.hint_delay_ms_min)

    # The end.

    def _faulted(self, name: str, error: BaseException) -> None:
        if self._failure is not None:
            return
        self._failure = error
        probe("raft.driver.stopped")
        # An expected refusal says all in its message; only a bug needs its traceback.
        traceback = None if isinstance(error, LogClusterError) else error
        log.error("quorum_driver_stopped", component=name, error=repr(error), exc_info=traceback)
        self._stop()
        if self._on_fault is not None:
            self._on_fault(name, error)

    def _stop(self) -> None:
        """Take no further step; fail everything that waits."""
        if self._is_stopped:
            return
        self._is_stopped = True
        self._writer.stop()
        self._dispatcher.stop()
        self._fail_uncommitted("the node stopped before the commit; the outcome is unknown")
        for inbound in self._inbound.values():
            if not inbound.done():
                inbound.set_exception(ShuttingDown("the quorum driver has stopped"))
        for asked in self._asked.values():
            if not asked.done():
                asked.set_exception(ShuttingDown("the quorum driver has stopped"))
        for lost in self._leadership_lost:
            if not lost.done():
                lost.set_result(None)
        self._asked.clear()
        self._leadership_lost.clear()
