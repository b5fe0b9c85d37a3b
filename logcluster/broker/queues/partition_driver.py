"""One group's queue in one partition, for as long as this broker leads the partition and workers use it.

It is attached to the partition's leadership. It loads the state that the previous leader stored, reads the log ahead of
the workers, and stores every decision. `core.queues` makes the decisions, and this module carries them out.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Final

from logcluster.broker.queues.boundary_gate import BoundaryGate
from logcluster.broker.queues.budget import QueueBudget
from logcluster.broker.queues.dead_letters import DeadLetterCopier
from logcluster.broker.queues.environment import Environment
from logcluster.broker.queues.events import QueueEvents
from logcluster.broker.queues.expiry import MessageExpiry
from logcluster.broker.queues.limit import Limit
from logcluster.broker.queues.log_reader import LogReader
from logcluster.broker.queues.routing import RoutingTask
from logcluster.broker.queues.sessions import HeldRange
from logcluster.broker.queues.start_offsets import Beginning, beginning_of, starting_state
from logcluster.broker.queues.state_writer import RETRY_PAUSE_MS, STATE_TIMEOUT_MS, StateWriter
from logcluster.broker.queues.timer import DeadlineTimer
from logcluster.broker.queues.window import Portion
from logcluster.broker.replication.leadership import Leadership
from logcluster.core.queues.deliveries import Acquired, Refusal, Settlement, by_delivery_count
from logcluster.core.queues.ended_records import Decision
from logcluster.core.queues.lease_runs import consecutive
from logcluster.core.queues.queue_partition import QueuePartitionState
from logcluster.core.queues.refusals import refusal_of_decision
from logcluster.model.authors import principal_of
from logcluster.model.errors import (
    FencedQueueState,
    LogClusterError,
    NotLeaderOrFollower,
    OffsetNotAvailable,
    Overloaded,
    RequestTimedOut,
)
from logcluster.model.probes import probe
from logcluster.model.queues import QueueOrder, QueuePartitionKey, QueuePolicy, StoredQueue
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.wakeups import Signal, resolve

log = get_logger("queues")

RETURN_MS: Final = 1_000
"""How long a new leader waits for workers to come back with what they hold."""
COMMIT_PAUSE_MS: Final = 5
TIMER_MS_MAX: Final = 60_000
"""A correction of the cluster time can bring a deadline forward."""
CHARGED_EVERY_COUNT: Final = 64
"""The pool is updated whenever this many offsets have been read or scanned, and every second."""
RECEIVER_MS: Final = 60_000
"""How long a receiver without a session counts as present after its last request."""
EARLY_MAX: Final = 10_000
"""Calls that wait until a queue is loaded, or has read their records."""

Notify = Callable[[list[Refusal], LogClusterError | None], None]


class QueuePartitionDriver:
    """Does the I/O for one `QueuePartitionState`, as a `StateMachine` of the leadership.

    Args:
        session_ids: returns the sessions that are currently open.
        credit: returns how many records the workers are waiting for.
        consumer: see `QueueBudget`.
        on_available: called when records may be available.
        on_over: called once when the driver ends. The leadership may continue.
        reset_offset: discard the stored state and start here, or at the nearest offset that the log has.

    Attributes:
        core: None until the state is loaded, and after the end.
        reader: reads the partition's log.
        changed: notified when records may be available, and at the end. Its waiters make the queue read ahead.
        failure: why the state cannot be loaded at present.
        limit, pin: set by the topic's supervisor. `pin` is the message and hint of the stall `log-pinned`.
        pinned_bytes: the size of the finished records that this queue keeps on disk, also set by the supervisor.
        last_author: the last user under this leadership; see `QueueProgress.author`. It is stored within a second.
        inherited_author: that of another partition of the queue, for a state that has none.
        held_back: set by the stall check: the offset of the oldest open transaction, and when it was first seen.
    """

    def __init__(  # noqa: PLR0913 - the callbacks of its group
        self,
        group: str,
        leadership: Leadership,
        environment: Environment,
        *,
        policy: QueuePolicy,
        order: QueueOrder,
        session_ids: Callable[[], Iterable[str]],
        credit: Callable[[], int],
        consumer: Callable[[], str],
        on_available: Callable[[QueuePartitionDriver], None],
        on_over: Callable[[QueuePartitionDriver], None],
        reset_offset: int | None = None,
    ) -> None:
        self._reset_offset = reset_offset
        replica = leadership.replica
        self.name = QueuePartitionKey(group, replica.topic_id, replica.index)
        self.topic = replica.topic
        self.leadership = leadership
        self.order: QueueOrder = order
        self.core: QueuePartitionState | None = None
        self.failure: LogClusterError | None = None
        self.is_over = False
        self.is_start_stored = False
        self.limit: Limit | None = None
        self.pin: tuple[str, str] | None = None
        self.pinned_bytes = 0
        self.last_author = self.inherited_author = ""
        self._receivers_until_ms = 0
        self.held_back: tuple[int, int] | None = None
        self.credit = credit
        self.budget = QueueBudget(group, leadership, environment, consumer)
        self._charged_position = 0
        self.changed = Signal()
        self._environment = environment
        self._policy = policy
        self._session_ids = session_ids
        self._on_available, self._on_over = on_available, on_over
        self._returned: dict[str, Sequence[HeldRange] | None] = {}
        """Sessions that came, with what they hold, before the state was there."""
        self._early: list[tuple[str, Sequence[Settlement], Notify]] = []
        """Settlements that arrived before the state was loaded, or before their records were read."""
        self._early_sessions: set[str] = set()
        self._present: dict[str, None] = {}
        """Sessions that the core knows."""
        self._loaded: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._writer: StateWriter | None = None
        self._copier: DeadLetterCopier | None = None
        self._routing: RoutingTask | None = None
        self._expiry = MessageExpiry(group, replica, environment.clock, credit)
        self.reader = LogReader(replica, environment, self._expiry, self.budget, on_records=self._on_records)
        self._is_touched = False
        self._is_suspended = False
        self._events = QueueEvents(group, str(replica.topic_partition))
        self._timer = DeadlineTimer()
        leadership.machines.append(self)
        environment.scope.spawn(self._load(), name=f"load-{replica.index}")

    # -- life ----------------------------------------------------------------------------------------------------

    async def _load(self) -> None:
        environment, leader_epoch = self._environment, self.leadership.leader_epoch
        replica, epoch_start_offset = self.leadership.replica, self.leadership.state.epoch_start_offset
        while not self.is_over:
            if replica.high_watermark < epoch_start_offset:
                # Records that the leader before has handed out would seem to be deleted.
                self.failure = OffsetNotAvailable(high_watermark=replica.high_watermark)
                await environment.clock.sleep_ms(COMMIT_PAUSE_MS)
                continue
            try:
                stored = await environment.states.read(self.name, leader_epoch, timeout_ms=STATE_TIMEOUT_MS)
                beginning = await beginning_of(stored, self.name, self._policy, self.leadership, environment)
            except FencedQueueState as error:
                self._lost(error)
                return
            except LogClusterError as error:
                probe("queue.load.failed")
                self.failure = error
                self._refuse_early(error)
                await environment.clock.sleep_ms(RETRY_PAUSE_MS)
                continue
            if not self.is_over:
                self._begin(stored, beginning)
            return

    def _begin(self, stored: StoredQueue, beginning: Beginning) -> None:
        environment, replica = self._environment, self.leadership.replica
        now_ms = environment.clock.monotonic_ms()
        self.is_start_stored = stored.progress is not None
        stored, gone, start_offset = starting_state(
            stored, beginning, self.leadership, self.name.group, self._reset_offset
        )
        self.core = core = QueuePartitionState(
            stored,
            policy=self._policy,
            order=self.order,
            start_offset=start_offset,
            end_offset=replica.last_stable_offset,
            random=environment.random,
            now_ms=now_ms,
            wall_ms=environment.clock.now_ms(),
            counts=environment.counts.of(self.name.group, self.topic),
            first_partition_count=beginning.first_partition_count,
            started_ms=beginning.started_ms,
            was_ordered=beginning.was_ordered,
        )
        self._charge(core)
        self._follow_author(core)
        if not replica.config.has_queue_limit:
            core.end_restore()
        self._expiry.resume(core)
        core.set_gap(self._expiry.gap)
        self.reader.core, self.reader.charge = core, self._charge
        topic = environment.image().topics.get(replica.topic_id)
        if self.order == "key" and topic is not None and (boundaries := topic.boundaries):
            self.reader.gate = BoundaryGate(
                self.name.group,
                self.leadership,
                environment,
                boundaries,
                may_ask=self._may_cross_boundary,
                on_open=self.reader.read_on,
            )
        self.reader.follow_delay()
        self.reader.require_scan()
        self._writer = StateWriter(
            core,
            stored,
            gone=gone,
            queue=self.name,
            leader_epoch=self.leadership.leader_epoch,
            states=environment.states,
            clock=environment.clock,
            scope=environment.scope,
            on_kept=self._touch,
            on_lost=self._lost,
        )
        self._copier = DeadLetterCopier(
            core,
            self.reader,
            queue=self.name,
            topic=self.topic,
            topics=environment.letters,
            author=self._author,
            clock=environment.clock,
            disk=environment.disk,
            keep=self.keep,
            on_change=self._touch,
        )
        self.failure = None
        returned, self._returned = self._returned, {}
        for session_id, held in returned.items():
            self.on_session(session_id, held)
        if stored.progress is None or stored.progress.session_count == 0:
            self._open_all_sessions()
        else:
            asyncio.get_running_loop().call_later(RETURN_MS / 1000, self._open_all_sessions)
        if not self._loaded.done():
            self._loaded.set_result(None)
        self._settle_early()
        log.info(
            "queue_loaded",
            group=self.name.group,
            partition=str(replica.topic_partition),
            leader_epoch=self.leadership.leader_epoch,
            start_offset=core.read_offset,
            sessions=0 if stored.progress is None else stored.progress.session_count,
        )
        self._after_change()
        self.reader.read_on()

    def _follow_author(self, core: QueuePartitionState) -> None:
        """Store a new author. A user's workers differ in their addresses, and need not replace each other."""
        access, stored = self._environment.letters.access, core.author
        author = self.last_author or stored or self.inherited_author
        if author != stored and (
            principal_of(author) != principal_of(stored)
            or access.is_deleted(stored)
            or not access.author_has_read(stored, self.topic)
        ):
            core.author = author
            core.require_write()
            self._touch()

    def _author(self) -> str:
        """The queue that a topic names belongs to that topic, whoever works on it."""
        return "" if self.core is None or self._expiry.is_topics_queue else self.core.author

    def _may_cross_boundary(self) -> bool:
        """Without workers, only expiry needs to. After a reset it waits too: other partitions may be reset next."""
        has_workers = bool(self._present) or self.has_receivers
        return has_workers or (self._expiry.is_topics_queue and self._reset_offset is None)

    def on_high_watermark(self, high_watermark: int) -> None:
        """There may be more to read."""
        if self._present or self.changed.has_waiters or self._lacks_head():
            self.reader.read_on()

    def _lacks_head(self) -> bool:
        """Whether to read on without workers, because the next record may have to expire or be parked."""
        return self._expiry.is_topics_queue and self.core is not None and self.core.waiting.lacks_head

    def end(self, error: LogClusterError) -> None:
        """The leadership is over; what is in flight is given back to its sessions by the next leader."""
        if self.is_over:
            return
        self.is_over = True
        self._timer.cancel()
        self.budget.close()
        if not self._loaded.done():
            self._loaded.set_result(None)  # `require_core` then refuses
        self._refuse_early(self._refusal())
        if self._writer is not None:
            self._writer.end(error)
        if self._copier is not None:
            self._copier.end()
        if self._routing is not None:
            self._routing.end()
        self.reader.end()
        # These refer back to this object, and the broker's garbage collector rarely visits old objects.
        self.core = self._writer = self._copier = self._routing = self.failure = self.limit = None
        self.changed.notify()
        self._on_over(self)

    def suspend(self) -> None:
        """Deliver nothing, and fail the callers that wait for a write: another broker has probably taken over.

        The workers keep their locks, because the leadership may continue.
        """
        self._is_suspended = True
        if self._writer is not None:
            self._writer.give_up("the leader is cut off from the other brokers")

    def resume(self) -> None:
        """End a suspension, if there is one."""
        if self._is_suspended:
            self._is_suspended = False
            self._touch()

    def close(self) -> None:
        """Nobody wants it any more; the leadership goes on."""
        if self in self.leadership.machines:
            self.leadership.machines.remove(self)
        self.end(
            NotLeaderOrFollower(
                "the queue was unloaded from this broker", topic=self.topic, partition=self.name.partition
            )
        )

    def _lost(self, error: LogClusterError) -> None:
        """A later leader has the state, or somebody has deleted it."""
        probe("queue.fenced")
        log.warning("queue_fenced", group=self.name.group, partition=self.name.partition, error=error.message)
        if self in self.leadership.machines:
            self.leadership.machines.remove(self)
        self.end(error)

    def _on_records(self) -> None:
        if (core := self.core) is not None:
            position = core.read_offset + (0 if core.priorities is None else core.priorities.scan_offset)
            if abs(position - self._charged_position) >= CHARGED_EVERY_COUNT:
                self._charged_position = position
                self._charge(core)
        if self._early:
            self._settle_early()  # first, so that the records are not handed out in between
        if not self._is_touched and self.core is not None and self.limit is None and self.is_awaited:
            # Waiting consumers go first, so that one `_after_change` covers both the read and the delivery.
            self.core.set_gap(self._expiry.gap)
            self._on_available(self)
        self._touch()

    def _settle_early(self) -> None:
        early, self._early = self._early, []
        self._early_sessions.clear()
        for session_id, settlements, notify in early:
            self.settle(session_id, settlements, notify)

    def _refuse_early(self, error: LogClusterError) -> None:
        early, self._early = self._early, []
        self._early_sessions.clear()
        for _, _, notify in early:
            notify([], error)

    def _refusal(self) -> NotLeaderOrFollower:
        return NotLeaderOrFollower("the leader has changed", topic=self.topic, partition=self.name.partition)

    async def require_core(self, *, timeout_ms: int) -> QueuePartitionState:
        """The loaded queue.

        Raises:
            NotLeaderOrFollower: this broker does not lead any more, or the queue is suspended.
            LogClusterError: why it is not loaded in time.
        Cancellation: atomic.
        """
        if self.core is None:
            try:
                async with asyncio.timeout(timeout_ms / 1000):
                    await asyncio.shield(self._loaded)
            except TimeoutError:
                raise self.failure or RequestTimedOut("the queue state is still loading") from None
        if self.is_over or self.core is None or self._is_suspended:
            raise self._refusal()
        self.reader.follow_log()
        self._allow_for_pause(self.core)  # the caller may expire locks before the timer has run
        return self.core

    @property
    def state_failure(self) -> LogClusterError | None:
        """Why the state cannot be loaded or written at present."""
        return self.failure if self._writer is None else self._writer.failure

    @property
    def dead_letter_failure(self) -> LogClusterError | None:
        """Why dead letters cannot be written at present."""
        problem = None if self._routing is None else self._routing.problem
        return problem or (None if self._copier is None else self._copier.problem)

    def check(self) -> None:
        """Notice the changes that the queue is not notified of; called every second."""
        self.reader.follow_log()
        self.reader.follow_queue()
        if self._copier is not None:
            self._copier.retry_postponed()
        if self.last_author and self.core is not None:
            self._follow_author(self.core)
        if (core := self.core) is not None and not (core.is_empty and self.budget.is_idle):
            if core.parking.sweep(self._environment.clock.now_ms()) or core.parked.count or core.pressure:
                self._touch()
            self._enforce_time_limit(core)
            self._charge(core)
            self.budget.check(core, 0 if self.limit is None else self.limit.size_bytes)

    def _enforce_time_limit(self, core: QueuePartitionState) -> None:
        """The outcomes that workers have sent in time may not have reached a broker that was paused or is cut off."""
        clock = self._environment.clock
        if self._is_suspended or self._environment.was_paused():
            return
        if core.time_limits.enforce(clock.monotonic_ms(), clock.now_ms(), exempt_session_id=core.relayed.session_id):
            self._touch()

    def _charge(self, core: QueuePartitionState) -> None:
        indexes_bytes = self.reader.gaps.size_bytes + self.reader.delays.size_bytes
        self.budget.charge(core, indexes_bytes + (0 if self.limit is None else self.limit.size_bytes))

    def set_policy(self, policy: QueuePolicy) -> None:
        """The group's settings have changed."""
        self._policy = policy
        if self.core is not None:
            self.core.policy = policy
            self.reader.require_scan()
            self._touch()

    # -- sessions ------------------------------------------------------------------------------------------------

    def on_session(self, session_id: str, held: Sequence[HeldRange] | None) -> None:
        """A worker has come, or come back.

        Args:
            held: what it has, and nothing else; None: it says nothing of this partition.
        """
        core = self.core
        if core is None:
            if held is not None or session_id not in self._returned:
                self._returned[session_id] = held
            return
        now_ms = self._environment.clock.monotonic_ms()
        self._open(session_id)
        if held is not None:
            kept: dict[int, None] = {}
            for first_offset, last_offset, delivery_count in held:
                kept.update(dict.fromkeys(range(first_offset, last_offset + 1)))
                core.claim(session_id, first_offset, last_offset, delivery_count, now_ms)
            core.keep_only(session_id, kept, now_ms, self._environment.clock.now_ms())
            self._charge(core)
        self._touch()

    def held_ranges(self, session_id: str) -> Sequence[HeldRange]:
        """The records that a session holds, as `on_session` takes them."""
        if self.core is None:
            return self._returned.get(session_id) or ()
        by_count = self.core.held_deliveries(session_id, self.core.held_offsets(session_id))
        return [HeldRange(run[0], run[-1], count) for count, held in by_count.items() for run in consecutive(held)]

    def release_all(self, session_id: str) -> None:
        """A worker leaves in peace: take back what it holds."""
        if self.core is not None and session_id in self._present:
            clock = self._environment.clock
            self.core.keep_only(session_id, (), clock.monotonic_ms(), clock.now_ms())

    def on_session_end(self, session_id: str) -> None:
        """A worker is gone; what it still holds has failed."""
        self._returned.pop(session_id, None)
        if self.core is not None and session_id in self._present:
            del self._present[session_id]
            clock = self._environment.clock
            self.core.end_session(session_id, clock.monotonic_ms(), clock.now_ms())
            self._touch()

    def _open(self, session_id: str) -> None:
        assert self.core is not None
        if session_id not in self._present:
            self._present[session_id] = None
            self.core.open_session(session_id)

    def _open_all_sessions(self) -> None:
        """Sessions that were here before count, too, now that they had time to say what they hold."""
        if self.is_over:
            return
        for session_id in self._session_ids():
            self._open(session_id)
        self._touch()

    # -- records -------------------------------------------------------------------------------------------------

    def acquire(self, session_id: str, count_max: int) -> Acquired | None:
        """Give a session records, if there are any for it now."""
        core = self.core
        if core is None or self.is_over or session_id not in self._present:
            return None
        clock = self._environment.clock
        self._allow_for_pause(core)
        acquired = core.acquire(session_id, count_max, clock.monotonic_ms(), clock.now_ms())
        self.reader.read_on()
        if not acquired.offsets:
            if core.priorities is not None and core.priorities.has_more_expired:
                self._touch()
            return None
        self._touch()
        return acquired

    @property
    def is_holding_back(self) -> bool:
        """Whether ready records must wait for the length limit, the object store, a changed delay or `resume`."""
        if self._is_suspended or (self.reader.fifo is not None and self.reader.fifo.is_holding_back):
            return True
        return self.reader.is_waiting_for_store or (self.limit is not None and self.limit.is_holding_back)

    @property
    def is_awaited(self) -> bool:
        """See `set_awaited`."""
        return self._expiry.awaited_offset is not None and not self._policy.is_paused

    @property
    def has_receivers(self) -> bool:
        """Whether a receiver without a session waits for records, or has asked for some recently."""
        return self._environment.clock.monotonic_ms() < self._receivers_until_ms

    def note_receiver(self, wait_ms: int = 0) -> None:
        """A receiver without a session asks for records, and may wait this long."""
        until_ms = self._environment.clock.monotonic_ms() + wait_ms + RECEIVER_MS
        self._receivers_until_ms = max(self._receivers_until_ms, until_ms)

    def set_awaited(self, is_awaited: bool) -> None:
        """Note whether the relay's consumers have caught up and have room for more.

        New records then wait only for the brokers, so neither their time to live nor a length limit ends them at once.
        """
        expiry = self._expiry
        expiry.awaited_offset = self.leadership.replica.last_stable_offset if is_awaited else None
        if not is_awaited and self.core is not None and (expiry.has_graced or self.limit is not None):
            if expiry.has_graced and self.core.waiting.read_count:
                self.core.end_grace()
            expiry.has_graced = False
            self._touch()

    def share(self, worker_count: int) -> int:
        """How many records one of so many waiting workers may have; 0: there are none."""
        core = self.core
        if core is None or self.is_holding_back:
            return 0
        ready_count = core.ready_count
        if not ready_count:
            self.reader.read_on()
        return -(-ready_count // worker_count)

    @property
    def record_size_bytes(self) -> int:
        """About how large a record is; at least one byte."""
        return max(1, self.reader.window.record_size_bytes)

    async def bodies(self, session_id: str, acquired: Acquired) -> tuple[list[Portion], Sequence[int]]:
        """The records, and the offsets to give back, as `LogReader.take`. Deleted records are finished, and missing.

        Raises:
            LogClusterError: the log cannot be read.
        Cancellation: atomic.
        """
        portions, missing, left = await self.reader.take(acquired.offsets)
        if missing:
            probe("queue.record.deleted_before_delivery")
            self.settle_now(
                session_id, [Settlement(part, count, "accept") for part, count in by_delivery_count(acquired, missing)]
            )
        return portions, left

    def give_back(self, session_id: str, acquired: Acquired) -> None:
        """The session never got these."""
        probe("queue.delivery.given_back")
        self.settle_now(
            session_id,
            [
                Settlement(part, count, "release", is_returned=True)
                for part, count in by_delivery_count(acquired, acquired.offsets)
            ],
        )

    def settle_now(self, session_id: str, settlements: Iterable[Settlement]) -> list[Refusal]:
        """Decide how deliveries ended; it is not kept yet."""
        core, refused = self.core, []
        if core is None or self.is_over:
            return []
        clock = self._environment.clock
        now_ms, wall_ms = clock.monotonic_ms(), clock.now_ms()
        for settlement in settlements:
            refused += core.settle(session_id, settlement, now_ms, wall_ms)
        self._touch()
        return refused

    def decide(self, offsets: Sequence[int], decision: Decision, notify: Notify) -> None:
        """An operator says what becomes of records that no worker has.

        Args:
            notify: as with `settle`.

        Raises:
            NotLeaderOrFollower: nothing was done.
        """
        core = self.core
        if core is None or self._writer is None or self.is_over:
            raise self._refusal()
        refused = [
            Refusal(
                offset, offset, refusal_of_decision(offset, core.read_offset, self.leadership.replica.high_watermark)
            )
            for offset in offsets
            if not core.decide(offset, decision)
        ]
        self._touch()
        self._writer.when_kept(core.pending_change, partial(notify, refused))

    def settle(self, session_id: str, settlements: Sequence[Settlement], notify: Notify) -> None:
        """Say how deliveries ended.

        Args:
            notify: told when that is kept: what could not be settled so; or an error, after which it may be settled
                unless the error is definite.

        Raises:
            NotLeaderOrFollower, Overloaded: nothing was done.
        """
        if self.is_over:
            raise self._refusal()
        if self.core is None or self._writer is None or self._must_wait(self.core, session_id, settlements):
            if len(self._early) >= EARLY_MAX:
                raise Overloaded("too many settlements are waiting for the queue state to load")
            self._early.append((session_id, settlements, notify))
            self._early_sessions.add(session_id)
            return
        refused = self.settle_now(session_id, settlements)
        if all(settlement.kind == "renew" for settlement in settlements):
            notify(refused, None)
        else:
            self._writer.when_kept(self.core.pending_change, partial(notify, refused))

    def _must_wait(self, core: QueuePartitionState, session_id: str, settlements: Sequence[Settlement]) -> bool:
        """Whether to wait for the reader: a failure is stored with the key and expiry of its record."""
        if session_id in self._early_sessions and any(one.kind != "renew" for one in settlements):
            return True  # a later outcome must not overtake the first
        read_offset = core.read_offset
        if core.priorities is not None:
            if all(one.kind == "renew" or core.priorities.knows(one.offsets) for one in settlements):
                return False
        elif not any(one.kind in ("release", "reject") and one.offsets[-1] >= read_offset for one in settlements):
            return False
        self.reader.read_on()
        return self.reader.is_reading

    async def keep(self, *, outlasts_end: bool = False) -> None:
        """Return when everything that was decided is kept. `outlasts_end` is as in `StateWriter.when_kept`.

        Raises:
            LogClusterError: nobody knows, or the queue is over.
        Cancellation: atomic.
        """
        if self.is_over or self.core is None or self._writer is None:
            raise self._refusal()
        kept: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._writer.when_kept(self.core.pending_change, partial(resolve, kept), outlasts_end=outlasts_end)
        await kept

    async def store_start(self, *, timeout_ms: int) -> None:
        """Return when a new queue has stored where it starts. Raises and cancellation: as `require_core` and `keep`."""
        if self.core is None:
            await self.require_core(timeout_ms=timeout_ms)
        if not self.is_start_stored:
            await self.keep()
            self.is_start_stored = True

    @property
    def is_copying(self) -> bool:
        """Whether records are on their way to the dead letters."""
        return any(task is not None and task.is_running for task in (self._copier, self._routing))

    @property
    def has_pending_work(self) -> bool:
        """Whether the queue must stay loaded even without workers."""
        core = self.core
        may_expire = self._expiry.is_topics_queue and (core is None or core.has_expiries or self.reader.is_reading)
        return may_expire or self.is_copying or (core is not None and core.leases.count > 0)

    def has_early_settlements(self, session_id: str) -> bool:
        """Whether settlements of a session wait for the state or the reader."""
        return session_id in self._early_sessions

    def look_again(self) -> None:
        """Records may have ended: carry out what follows, and read on."""
        self.reader.read_on()
        self._touch()

    def touch(self) -> None:
        """The core was changed from outside: carry out what follows."""
        self._touch()

    def _touch(self) -> None:
        """Something was asked of the core; what follows from that is looked at once in a turn of the event loop."""
        if not self._is_touched:
            self._is_touched = True
            asyncio.get_running_loop().call_soon(self._after_change)

    def _after_change(self) -> None:
        """Keep what the core decided, be there when time decides more, and tell who waits for records."""
        self._is_touched = False
        core = self.core
        if core is None or self.is_over:
            return
        if self.limit is not None:
            self.limit.on_change()
        if self._writer is not None and core.written_change < core.pending_change:
            self._writer.changed()
        if self._copier is not None:
            self._copier.start_if_needed(self._environment.scope)
        if self._routing is not None and self._routing.is_running:
            self._routing.wake()
        elif core.ended.routing_count:
            self._routing = RoutingTask(
                core.ended,
                self.reader,
                self._environment,
                queue=self.name,
                topic=self.topic,
                keep=self.keep,
                on_change=self.look_again,
            )
        if self._lacks_head():
            self.reader.read_on()
        self._events.follow(core)
        self._on_available(self)
        # ablation sqs-polls-woken: skip
        self.changed.notify()
        clock = self._environment.clock
        now_ms = clock.monotonic_ms()
        core.set_gap(self._expiry.gap)
        if (deadline_ms := core.next_deadline_ms(now_ms, clock.now_ms())) is not None:
            self._timer.set(min(deadline_ms, now_ms + TIMER_MS_MAX), now_ms, self._on_timer)

    def _allow_for_pause(self, core: QueuePartitionState) -> None:
        if self._environment.was_paused():
            core.extend_expired_locks(self._environment.clock.monotonic_ms(), RETURN_MS)

    def _on_timer(self) -> None:
        if self.core is None or self.is_over:
            return
        clock = self._environment.clock
        self._allow_for_pause(self.core)
        self.core.expire(clock.monotonic_ms(), clock.now_ms())
        self._touch()
