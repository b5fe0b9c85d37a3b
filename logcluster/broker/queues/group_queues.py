"""One group's queues on one broker: its workers, the partitions led here that they share, and their pending polls.

A worker polls all of these partitions at once. Partitions and workers are both served in rotation. When many workers
wait, each gets a share of the available records, so that the first one does not receive a whole burst.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Container, Iterable
from typing import Final, NamedTuple, Protocol

from logcluster.broker.queues.environment import Environment
from logcluster.broker.queues.expiry import GRACE_MS
from logcluster.broker.queues.partition_driver import QueuePartitionDriver
from logcluster.broker.queues.sessions import Connection, GroupSessions, OpenSession, QueueSession, SessionState
from logcluster.broker.queues.stalls import StallWatch
from logcluster.broker.replication.leadership import Leadership
from logcluster.core.queues.deliveries import Acquired
from logcluster.model.backoff import Backoff
from logcluster.model.caller import Caller
from logcluster.model.errors import NonEmptyGroup, QueueSessionNotFound
from logcluster.model.ids import TopicIdPartition
from logcluster.model.probes import probe
from logcluster.model.queues import QueueOrder, QueuePolicy
from logcluster.runtime.event_log import get_logger

log = get_logger("queues")

IDLE_MS: Final = 60_000
"""Queues without workers are forgotten after so long, and loaded again when somebody asks."""
CHECK_INTERVAL_MS: Final = 1_000
FENCED_PAUSE_MS: Final = 200
SCAN_WAIT_MS: Final = 2_000
QUICK_MS: Final = 250
LEAST_MAX: Final = 128
LEADING_PAUSE_MS: Final = 10
LEADING_PAUSE_MS_MAX: Final = 500


class Taken(NamedTuple):
    """The records that a worker acquired from one partition."""

    queue: QueuePartitionDriver
    acquired: Acquired


class DirectWorker(Protocol):
    """A worker in this broker that acquires from one queue directly, instead of polling."""

    @property
    def credit(self) -> int:
        """How many records it is waiting for."""

    def connection_holding(self, offset: int) -> str | None:
        """The ID of the AMQP connection that holds a record, if it is known."""

    def on_queue_changed(self) -> None:
        """Records may be available, or a change has been stored."""

    def on_queue_over(self) -> None:
        """The queue is no longer loaded, and its locks are gone."""


class _Poll:
    """A worker that waits for records."""

    __slots__ = ("count_max", "future", "only", "session", "size_bytes_max")

    def __init__(
        self, session: QueueSession, count_max: int, size_bytes_max: int, only: Container[TopicIdPartition] | None
    ) -> None:
        self.session = session
        self.only = only
        self.count_max = count_max
        self.size_bytes_max = size_bytes_max
        self.future: asyncio.Future[list[Taken]] = asyncio.get_running_loop().create_future()


class GroupQueues:
    """Distributes the records of one group's partitions on this broker among its workers.

    Args:
        led: returns this broker's leaderships of the given topics, and whether it is about to lead more of them.
        on_open: called with each queue that begins to load.
        on_idle: called when the group has had no requests for a while.
    """

    def __init__(
        self,
        group: str,
        environment: Environment,
        *,
        policy: QueuePolicy,
        led: Callable[[Iterable[str]], tuple[list[Leadership], bool]],
        on_open: Callable[[QueuePartitionDriver], None],
        on_idle: Callable[[GroupQueues], None],
    ) -> None:
        self.group = group
        self.consumer = ""
        """The first user who has consumed since the group was loaded."""
        self._authors: dict[str, str] = {}
        """By topic, the user of the last session that has asked for records since the last check."""
        self.account = environment.pools["queue_workers"].account()
        self.policy = policy
        self.queues: dict[TopicIdPartition, QueuePartitionDriver] = {}
        self.direct_workers: dict[QueuePartitionDriver, DirectWorker] = {}
        self.sessions = GroupSessions(
            pools=environment.pools, on_end=self._on_session_end, metadata_offset=lambda: environment.image().offset
        )
        self.sessions.set_state(SessionState(policy.lock_duration_ms, policy.is_paused, policy.time_limit_ms))
        self._environment = environment
        self._led = led
        self._on_open = on_open
        self._on_idle = on_idle
        self._polls: dict[str, _Poll] = {}
        """By session, those that wait longest first."""
        self._ready: dict[QueuePartitionDriver, None] = {}
        """Queues that may have something to hand out, in the order in which they are asked next."""
        self._spare: dict[str, tuple[int, int]] = {}
        """By session, how many more records its last poll would have taken, and until when that counts as credit."""
        self._is_serving = False
        self._idle_timer: asyncio.TimerHandle | None = None
        self._refresh_timer: asyncio.TimerHandle | None = None
        self._refresh_due_s = 0.0
        """By the loop's clock. uvloop's timers of no delay cannot say it."""
        self._leading_backoff = Backoff(LEADING_PAUSE_MS, LEADING_PAUSE_MS_MAX)
        self._last_used_ms = 0
        self._stalls = StallWatch()
        self._check_timer = asyncio.get_running_loop().call_later(CHECK_INTERVAL_MS / 1000, self._check)
        self.use()
        self._idle_timer = asyncio.get_running_loop().call_later(IDLE_MS / 1000, self._on_idle_timer)

    # -- life ----------------------------------------------------------------------------------------------------

    def close(self) -> None:
        """Nobody wants it any more, or the broker ends."""
        self.end_waits()
        self.sessions.close()
        self.account.close()
        for queue in list(self.queues.values()):
            queue.close()
        for timer in (self._idle_timer, self._refresh_timer, self._check_timer):
            if timer is not None:
                timer.cancel()

    def use(self) -> None:
        """Somebody wants something: do not go to sleep yet."""
        self._last_used_ms = self._environment.clock.monotonic_ms()

    def _on_idle_timer(self) -> None:
        idle_ms = self._environment.clock.monotonic_ms() - self._last_used_ms
        if self.sessions.by_id or any(queue.has_pending_work for queue in self.queues.values()):
            idle_ms = 0
        if idle_ms >= IDLE_MS:
            self._idle_timer = None
            self._on_idle(self)
        else:
            loop = asyncio.get_running_loop()
            self._idle_timer = loop.call_later((IDLE_MS - idle_ms) / 1000, self._on_idle_timer)

    def _check(self) -> None:
        """Let the queues follow their logs, and notify the workers of stalls."""
        self._check_timer = asyncio.get_running_loop().call_later(CHECK_INTERVAL_MS / 1000, self._check)
        authors, self._authors = self._authors, {}
        for queue in self.queues.values():
            if queue.topic in authors:
                queue.last_author = authors[queue.topic]
            queue.check()
        stalls = self._stalls.check(self.queues.values(), self._environment.clock.monotonic_ms())
        self.sessions.set_state(self.sessions.state._replace(stalls=stalls))
        self._follow_isolation()

    def _follow_isolation(self) -> None:
        may_be_fenced = self._environment.may_be_fenced()
        if may_be_fenced:
            self.sessions.notify_all()  # the workers then ask other brokers whether this one has been replaced
        for key, queue in list(self.queues.items()):
            if not (may_be_fenced and self._environment.may_be_replaced(key)):
                queue.resume()
                continue
            queue.suspend()
            # Closing fails the calls that wait for the state. The relay claims its deliveries again when it reattaches.
            if queue.core is None or queue in self.direct_workers:
                queue.close()

    def set_policy(self, policy: QueuePolicy) -> None:
        """The group's settings have changed."""
        if policy == self.policy:
            return
        if policy.is_paused and not self.policy.is_paused:
            log.info("queue_paused", group=self.group)
        elif self.policy.is_paused and not policy.is_paused:
            log.info("queue_resumed", group=self.group)
        is_reordered, self.policy = policy.is_ordered != self.policy.is_ordered, policy
        if is_reordered:
            self._close_if_reordered()
        for queue in self.queues.values():
            queue.set_policy(policy)
        self.sessions.set_state(
            SessionState(policy.lock_duration_ms, policy.is_paused, policy.time_limit_ms, self.sessions.state.stalls)
        )

    @property
    def order(self) -> QueueOrder:
        """The order that the group's settings demand, or else the one that its workers ask for."""
        return "key" if self.policy.is_ordered else self.sessions.order or "none"

    def _close_if_reordered(self) -> None:
        """Close the queues that have another order. Their successors restore the workers' locks."""
        for key, queue in list(self.queues.items()):
            if queue.order != self.order:
                probe("queue.order.changed")
                # Workers list what they hold only to a new leader.
                for session in self.sessions.by_id.values():
                    if held := queue.held_ranges(session.session_id):
                        session.held.setdefault(key, held)
                queue.close()

    # -- partitions ----------------------------------------------------------------------------------------------

    def refresh(self) -> None:
        """Have a queue for every partition that is led here and that a worker wants."""
        topics = dict.fromkeys(topic for session in self.sessions.by_id.values() for topic in session.topics)
        is_new = False
        led, has_more = self._led(topics)
        if not has_more:
            self._leading_backoff.reset()
        elif self._refresh_timer is None:
            self._refresh_soon(self._leading_backoff.next_ms())
        for leadership in led:
            if leadership.replica.topic_id_partition not in self.queues:
                self.open(leadership)
                is_new = True
        if is_new:
            self.sessions.notify_all()

    def _refresh_soon(self, delay_ms: int) -> None:
        loop = asyncio.get_running_loop()
        due_s = loop.time() + delay_ms / 1000
        if self._refresh_timer is not None:
            if self._refresh_due_s <= due_s:
                return
            self._refresh_timer.cancel()
        self._refresh_due_s = due_s
        self._refresh_timer = loop.call_later(delay_ms / 1000, self._on_refresh_timer)

    def _on_refresh_timer(self) -> None:
        self._refresh_timer = None
        self.refresh()

    def reset(self, leadership: Leadership, start_offset: int) -> QueuePartitionDriver:
        """Replace the queue in a partition with one that begins at this offset.

        Raises:
            NonEmptyGroup: the group has workers on this broker.
        """
        if self.sessions.by_id:
            raise NonEmptyGroup(f"queue {self.group!r} has active workers", hint="stop the workers first")
        old = self.queues.get(leadership.replica.topic_id_partition)
        if old is not None:
            old.close()
        return self.open(leadership, reset_offset=start_offset)

    def open(self, leadership: Leadership, *, reset_offset: int | None = None) -> QueuePartitionDriver:
        """The queue in a partition that is led here; made if nobody has asked for it lately.

        Raises:
            TopicReadOnly: the topic belongs to a standby, so its queues are paused.
        """
        leadership.replica.check_writable()
        return self.load(leadership, reset_offset=reset_offset)

    def load(self, leadership: Leadership, *, reset_offset: int | None = None) -> QueuePartitionDriver:
        """As `open`, but also in a read-only topic, where the queue serves no workers and the caller must close it."""
        replica = leadership.replica
        key = replica.topic_id_partition
        queue = self.queues.get(key)
        if queue is not None:
            return queue
        queue = self.queues[key] = QueuePartitionDriver(
            self.group,
            leadership,
            self._environment,
            policy=self.policy,
            order=self.order,
            session_ids=lambda: self._sessions_of(replica.topic),
            credit=lambda: self._credit_for(replica.topic),
            consumer=lambda: self.consumer,
            on_available=self._on_available,
            on_over=self._on_queue_over,
            reset_offset=reset_offset,
        )
        self._on_open(queue)
        for session in self.sessions.by_id.values():
            if session.author and replica.topic in session.topics:
                queue.last_author = session.author
            if key in session.held:
                queue.on_session(session.session_id, session.held.pop(key))
        return queue

    def _sessions_of(self, topic: str) -> list[str]:
        return [session.session_id for session in self.sessions.by_id.values() if topic in session.topics]

    def _credit_for(self, topic: str) -> int:
        """How many records the workers of a topic are waiting for, including those between two polls."""
        now_ms, sessions = self._environment.clock.monotonic_ms(), self.sessions.by_id
        credit = {session_id: count for session_id, (count, until_ms) in self._spare.items() if now_ms <= until_ms}
        credit.update((session_id, poll.count_max) for session_id, poll in self._polls.items())
        direct = sum(worker.credit for queue, worker in self.direct_workers.items() if queue.topic == topic)
        return direct + sum(count for session_id, count in credit.items() if topic in sessions[session_id].topics)

    def _note_spare(self, poll: _Poll, taken: list[Taken]) -> list[Taken]:
        if poll.session.session_id not in self.sessions.by_id:
            return taken
        count = poll.count_max - sum([len(item.acquired.offsets) for item in taken])
        self._spare[poll.session.session_id] = (count, self._environment.clock.monotonic_ms() + GRACE_MS)
        return taken

    def _on_queue_over(self, queue: QueuePartitionDriver) -> None:
        key = TopicIdPartition(queue.name.topic_id, queue.name.partition)
        if self.queues.get(key) is queue:
            del self.queues[key]
        self._ready.pop(queue, None)
        if queue in self.direct_workers:
            self.direct_workers.pop(queue).on_queue_over()
        if self.sessions.by_id:
            # This broker may lead it again, in a later epoch, as soon as this turn is over. Who is fenced and does not
            # know yet who leads may ask again, but not all the time.
            self._refresh_soon(0 if queue.leadership.is_over else FENCED_PAUSE_MS)

    # -- workers -------------------------------------------------------------------------------------------------

    def open_session(self, request: OpenSession, caller: Caller) -> Connection:
        """Let a worker take part, or go on.

        Raises: as `GroupSessions.open`.
        """
        connection = self.sessions.open(request, caller, len(self._led(request.topics)[0]))
        session = connection.session
        self._note_author(session)
        self._close_if_reordered()
        self.refresh()
        for key, queue in self.queues.items():
            if queue.topic in session.topics:
                queue.on_session(session.session_id, session.held.pop(key, None))
        return connection

    def _note_author(self, session: QueueSession) -> None:
        if session.author:
            self._authors.update(dict.fromkeys(session.topics, session.author))

    def end_session(self, session_id: str) -> None:
        """A worker leaves in peace; nothing happens if it is gone already."""
        session = self.sessions.by_id.get(session_id)
        if session is not None:
            for queue in list(self.queues.values()):
                queue.release_all(session_id)
            self.sessions.end(session)

    def _on_session_end(self, session: QueueSession) -> None:
        self._spare.pop(session.session_id, None)
        poll = self._polls.pop(session.session_id, None)
        if poll is not None and not poll.future.done():
            poll.future.set_exception(QueueSessionNotFound(session_id=session.session_id))
        held_count = sum(queue.core.held_count(session.session_id) for queue in self.queues.values() if queue.core)
        if held_count:  # who leaves in peace has given everything back
            log.warning(
                "queue_session_lost",
                group=self.group,
                session_id=session.session_id,
                client_id=session.caller.client_id,
                address=session.caller.address,
                records=held_count,
            )
        for queue in list(self.queues.values()):
            queue.on_session_end(session.session_id)
        if not session.caller.is_node:
            self._environment.on_worker_left(self.group, session.is_lost)
        self.use()

    # -- records -------------------------------------------------------------------------------------------------

    async def acquire(
        self,
        session_id: str,
        *,
        count_max: int,
        size_bytes_max: int,
        wait_ms: int,
        only: Container[TopicIdPartition] | None = None,
    ) -> list[Taken]:
        """Take records for a worker, or wait for some; none when the time is over.

        Args:
            only: of these partitions; None: of all that there are of the session's topics.

        Raises:
            QueueSessionNotFound: the worker has to open a session first.
        Cancellation: atomic.
        """
        if self.policy.priority_max:
            await self._scan(self.sessions.require(session_id), must_wait=wait_ms <= 0)
        session = self.sessions.require(session_id)
        self._note_author(session)
        poll = _Poll(session, count_max, size_bytes_max, only)
        before = self._polls.pop(session_id, None)
        if before is not None and not before.future.done():
            probe("queue.poll.overtaken")
            before.future.set_result([])  # its answer would be lost: the worker has asked again
        if not self._polls and (taken := self._take(poll, 1)):
            return self._note_spare(poll, taken) if wait_ms > 0 else taken
        if wait_ms <= 0:
            return self._take(poll, 1 + len(self._polls))
        self._polls[session_id] = poll
        self._wake()
        timer = asyncio.get_running_loop().call_later(wait_ms / 1000, _end_wait, poll.future)
        try:
            return self._note_spare(poll, await poll.future)
        except asyncio.CancelledError:
            if poll.future.done() and not poll.future.cancelled() and poll.future.exception() is None:
                for item in poll.future.result():
                    item.queue.give_back(session_id, item.acquired)
            raise
        finally:
            timer.cancel()
            if self._polls.get(session_id) is poll:
                del self._polls[session_id]

    async def _scan(self, session: QueueSession, *, must_wait: bool) -> None:
        """Let a poll see the priority of every record that was committed before it."""
        queues = [queue for queue in self.queues.values() if queue.topic in session.topics]
        for queue in queues:
            queue.reader.require_scan()
        for queue in queues if must_wait else ():
            await queue.reader.wait_for_scan(SCAN_WAIT_MS // len(queues))
            self._on_available(queue)

    def end_waits(self) -> None:
        """Answer who waits: the broker shuts down."""
        for poll in self._polls.values():
            _end_wait(poll.future)

    def _on_available(self, queue: QueuePartitionDriver) -> None:
        if not queue.is_over and not queue.leadership.replica.config.standby_source:
            self._ready[queue] = None
            self._wake()
            if queue in self.direct_workers:
                self.direct_workers[queue].on_queue_changed()

    def _wake(self) -> None:
        """There may be something to hand out; it is looked for when this turn of the event loop is over."""
        if self._polls and not self._is_serving:
            self._is_serving = True
            asyncio.get_running_loop().call_soon(self._serve)

    def _serve(self) -> None:
        self._is_serving = False
        for session_id, poll in list(self._polls.items()):
            if not self._ready:
                break
            if poll.future.done():
                continue
            taken = self._take(poll, len(self._polls))
            if taken:
                del self._polls[session_id]
                poll.future.set_result(self._note_spare(poll, taken))

    def _take(self, poll: _Poll, worker_count: int) -> list[Taken]:
        """What one of so many waiting workers gets."""
        taken: list[Taken] = []
        session_id, topics = poll.session.session_id, poll.session.topics
        least = poll.session.least
        count, size_bytes, only = poll.count_max, poll.size_bytes_max, poll.only
        for queue in list(self._ready):
            share = queue.share(worker_count)
            if not share:
                del self._ready[queue]  # until something happens there
                continue
            if queue.topic not in topics or (only is not None and queue.name[1:] not in only):
                continue
            share = min(count, max(share, least), max(1, size_bytes // queue.record_size_bytes))
            acquired = queue.acquire(session_id, share)
            if acquired is None:
                continue
            del self._ready[queue]
            self._ready[queue] = None  # the others are asked before it next time
            taken.append(Taken(queue, acquired))
            count -= len(acquired.offsets)
            size_bytes -= len(acquired.offsets) * queue.record_size_bytes
            if count <= 0 or size_bytes <= 0:
                break
        if taken:
            poll.session.served_ms = self._environment.clock.monotonic_ms()
        return taken

    def on_settled(self, session_id: str, count: int) -> None:
        """A worker has settled so many records together.

        One that is done with many of them soon gets even more the next time, if they are there, though that is more
        than its share: many small answers would cost more than the records in them. Who settles records one by one
        is better off when others have the rest.
        """
        session = self.sessions.by_id.get(session_id)
        if session is not None:
            is_quick = self._environment.clock.monotonic_ms() - session.served_ms <= QUICK_MS
            session.least = min(2 * count, LEAST_MAX) if is_quick else 1


def _end_wait(future: asyncio.Future[list[Taken]]) -> None:
    if not future.done():
        future.set_result([])
