"""The background work of one open queue: sessions with the partition leaders, lock renewal and settlement.

`leases` tracks the held records, `inbox` buffers those that the application has not received, and `settling` sends the
outcomes. This module connects them to the metadata and the clock.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final

from logcluster.client.connections import call
from logcluster.client.context import Context
from logcluster.client.fetching.stalls import Stalls
from logcluster.client.handler_limits import exceeded
from logcluster.client.queue.background_renewal import BackgroundRenewal
from logcluster.client.queue.confirming import Confirming
from logcluster.client.queue.delivery import RENEW, RETURN, Delivery, Lease, Outcome, Owner, Place, failure
from logcluster.client.queue.held_records import OLD_MS, HeldRecords, ranges_of
from logcluster.client.queue.inbox import Inbox
from logcluster.client.queue.options import QueueOptions
from logcluster.client.queue.session import Session
from logcluster.client.queue.settling import Settler
from logcluster.client.typed.deliveries import DeliveryDecoder
from logcluster.client.typed.formats import Formats
from logcluster.model.errors import (
    BrokerNotAvailable,
    CorruptionError,
    FencedError,
    InternalError,
    LimitExceeded,
    LogClusterError,
    OverloadedError,
    QueueSessionNotFound,
    QueueStalled,
    RequestTimedOut,
    UnknownServerError,
    UnknownTopicOrPartition,
)
from logcluster.model.ids import uuid_of
from logcluster.model.queues import QueueStall
from logcluster.model.rights import AclOperation
from logcluster.runtime.background_loop import BackgroundLoop
from logcluster.runtime.scope import TaskScope
from logcluster.runtime.time_limit import time_limit
from logcluster.wire.gen.logcluster.v1 import queues_pb2 as pb

logger = logging.getLogger("logcluster.client")

LOCK_MS_UNKNOWN: Final = 30_000
RENEWALS_PER_LOCK: Final = 3
LOOK_MS_MIN: Final = 10
LOOK_MS_MAX: Final = 500
FLUSH_MS_MAX: Final = 10_000
"""Whoever leaves a queue waits so long for the outcomes of settlements."""
LEAVE_MS_MAX: Final = 2_000
NAMED_PARTITIONS_MAX: Final = 5


class Worker:
    """The state and tasks of one open queue.

    Args:
        owner: the queue through which deliveries are settled.
    """

    def __init__(self, options: QueueOptions, owner: Owner, *, context: Context, scope: TaskScope) -> None:
        self.leases = HeldRecords()
        self.inbox = Inbox(options.prefetch)
        self.confirming = Confirming(context.outputs)
        self.owner = owner
        self.decoder: DeliveryDecoder | None = None
        self.session_id = uuid_of(context.generator.getrandbits(128))
        self.problem: LogClusterError | None = None
        """For whoever reads next."""
        self.expired_count = 0
        self.time_limit_ms: int | None = None
        """Of the queue's policy."""
        self._failure: LogClusterError | None = None
        self._unconfirmed: LogClusterError | None = None
        """The error of all settlements that were pending at the close. It is logged once."""
        self._errors: dict[int, LogClusterError] = {}
        """By broker, why it hands out nothing at the moment."""
        self._stalls = Stalls[str](context.clock, action=f"receive records for group {options.group} from")
        self._options = options
        self._context = context
        self._metadata = context.metadata
        self._clock = context.clock
        self._scope = scope
        self._sessions: dict[int, tuple[Session, asyncio.Task[None]]] = {}
        self._news = asyncio.Event()
        self._renewing: set[Place] = set()
        self._background_renewal: BackgroundRenewal | None = None
        self._background_loop: BackgroundLoop | None = None
        self.settler = Settler(
            context,
            scope,
            group=options.group,
            session_id=self.session_id,
            timeout_ms=options.settle_timeout_ms,
            broker_of=self._broker_of,
            on_lost_session=self._lost_session,
            on_refused=self._refused,
            on_accepted=self._settled_by_itself,
        )

    @property
    def session_count(self) -> int:
        return len(self._sessions)

    @property
    def is_paused(self) -> bool:
        """Does the group hand out nothing at the moment, anywhere?"""
        sessions = [session for session, _ in self._sessions.values() if session.is_open]
        return bool(sessions) and all(session.is_paused for session in sessions)

    @property
    def last_error(self) -> LogClusterError | None:
        """Why a broker hands out nothing at the moment."""
        error = next(iter(self._errors.copy().values()), None if self.decoder is None else self.decoder.error)
        stall = next((stall for stall in self.stalls if stall.is_fault), None)
        if error is not None or stall is None:
            return error
        message = f"{stall.topic}-{stall.partition} is stalled: {stall.message}"
        return QueueStalled(message, hint=stall.hint, topic=stall.topic, partition=stall.partition, reason=stall.reason)

    @property
    def stalls(self) -> list[QueueStall]:
        """What the brokers of the open sessions have reported last."""
        sessions = [session for session, _ in self._sessions.copy().values() if session.is_open]
        return sorted(stall for session in sessions for stall in session.stalls)

    # The beginning and the end.

    def decode_with(self, formats: Formats, *, on_rejected: Callable[[Delivery, LogClusterError], None]) -> None:
        """Decode keys and values. Raises what a codec raises if it cannot be used with a topic."""
        for topic in self._options.topics:
            formats.of(topic)
        self.decoder = DeliveryDecoder(
            formats,
            self.inbox,
            context=self._context,
            settle=self.settle_by_itself,
            on_rejected=on_rejected,
            on_problem=self._report_problem,
        )

    async def begin(self) -> None:
        """Find the topics, and open a session with one of their brokers; the others follow.

        Raises:
            LogClusterError: a topic does not exist, the group refuses this worker, or no broker has answered.
        """
        for topic in self._options.topics:
            await self._metadata.topic(topic, needs=AclOperation.READ)
        self._metadata.add_topics(*self._options.topics)
        self._metadata.listen(self._follow_metadata)
        self._follow_metadata()
        self._scope.spawn(self._refresh(), name="refresh")
        try:
            async with time_limit(self._context.options.request_timeout_ms):
                while not self._has_started():
                    self.raise_problem()
                    self._news.clear()
                    await self._news.wait()
        except TimeoutError:
            errors = [session.error for session, _ in self._sessions.values() if session.error is not None]
            raise errors[0] if errors else RequestTimedOut("no partition of the queue has a leader") from None
        self._start_background_renewal()
        self._scope.spawn(self._keep(), name="keep")  # it is known now how long a lock lasts

    def _has_started(self) -> bool:
        """Whether each topic has an open session, which fixes the start at `latest`, unless its brokers have failed."""
        started: set[str] = set()
        awaited: set[str] = set()
        for broker_id, (session, _) in self._sessions.items():
            if session.is_open or session.error is None:
                (started if session.is_open else awaited).update(place.topic for place in self.places_at(broker_id))
        return awaited <= started and any(session.is_open for session, _ in self._sessions.values())

    def _start_background_renewal(self) -> None:
        """Have somebody there for when the application does not let go of the event loop."""
        standby = self._context.standby
        if standby is not None:
            self._background_loop = standby.loop()
            self._background_renewal = BackgroundRenewal(
                self.leases,
                clock=self._clock,
                connect=standby.connect,
                where=self._background_loop.first_loop_is_at,
                processing_timeout_ms=self._options.processing_timeout_ms,
            )
            self._note_sessions()
            self._background_loop.start(self._background_renewal.run)

    def _note_sessions(self) -> None:
        if self._background_renewal is not None:
            opened = {broker_id: session for broker_id, (session, _) in self._sessions.items() if session.is_open}
            self._background_renewal.sessions = {broker_id: session.opening() for broker_id, session in opened.items()}
            self._background_renewal.renewal_ms = self._renewal_ms

    async def end(self, timeout_ms: int | None) -> LogClusterError | None:
        """Wait for the outcomes of what was settled, and give everything else back, which is no failure.

        Returns the error of the settlements that were not confirmed in time.
        """
        self.inbox.end()
        try:
            async with time_limit(FLUSH_MS_MAX if timeout_ms is None else timeout_ms):
                await self.confirming.wait_until(0)
                await self.settler.wait_all()
        except TimeoutError:
            self._warn_of_unconfirmed()
            self._unconfirmed = RequestTimedOut(
                "the queue was closed before the broker confirmed that these records were settled"
            )
            self.confirming.end(self._unconfirmed)
            self.settler.end(self._unconfirmed)
        # Not before: a partition may have moved, and its new leader has to be told.
        self._metadata.unlisten(self._follow_metadata)
        for session, _ in self._sessions.values():
            session.is_leaving = True
        # A session can outlive its stream, for example when the background renewal has replaced that.
        holding = {place.broker_id for place in self.leases.places if place.leases}
        leaving = [
            self._scope.spawn(self._leave(session), name="leave")
            for session, _ in self._sessions.values()
            if session.is_open or session.broker_id in holding
        ]
        if leaving:
            await asyncio.wait(leaving)
        if self._background_loop is not None:
            await self._background_loop.close()
        return self._unconfirmed

    def _warn_of_unconfirmed(self) -> None:
        by_place: dict[Place, list[int]] = {}
        for lease, _ in self.leases.by_lease(lambda _: True):
            if ending := self._ending(lease):
                by_place.setdefault(lease.place, []).extend(ending)
        names = [_names(place, sorted(set(offsets))) for place, offsets in by_place.items()]
        logger.warning(
            "group %s: the queue was closed before the brokers confirmed the outcome of %d records, which may be "
            "delivered again: %s%s",
            self._options.group,
            sum(len(set(offsets)) for offsets in by_place.values()),
            "; ".join(names[:NAMED_PARTITIONS_MAX]) or "none is held any more",
            f"; and {len(names) - NAMED_PARTITIONS_MAX} more partitions" if names[NAMED_PARTITIONS_MAX:] else "",
        )

    async def _leave(self, session: Session) -> None:
        request = pb.SettleRecordsRequest(group=self._options.group, session_id=self.session_id, end_session=True)
        try:
            stub = self._context.connections.stubs(session.broker_id).queues
            await call(stub.SettleRecords, request, timeout_ms=LEAVE_MS_MAX)
        except LogClusterError as error:
            logger.info("could not notify broker %d that this worker is leaving: %s", session.broker_id, error.message)

    @property
    def has_problem(self) -> bool:
        """Whether `raise_problem` would raise."""
        return self.problem is not None or self._failure is not None

    def raise_problem(self) -> None:
        """Raise what somebody has to know, once.

        Raises:
            LogClusterError: the group refuses this worker, or a topic is gone.
        """
        if self._failure is not None:
            raise self._failure
        problem, self.problem = self.problem, None
        if problem is not None:
            raise problem

    def fail(self, name: str, error: BaseException) -> None:
        """A task has ended with a bug: whoever waits, or comes later, hears of it."""
        logger.error("a queue failed in %s", name, exc_info=error)
        self._failure = UnknownServerError(f"the queue failed: {error!r}", hint="this is a bug in the client")
        self._failure.__cause__ = error
        self.confirming.end(self._failure)
        self.settler.end(self._failure)
        self._report_problem(self._failure)

    # Brokers.

    async def _refresh(self) -> None:
        """Look for a first leader, which no session can announce, and then for new partitions."""
        attempts = 0
        while not self._sessions:
            self._metadata.request_refresh()
            attempts += 1
            await self._clock.sleep_ms(self._context.policy.delay_ms(attempts, self._context.generator))
        while True:
            await self._clock.sleep_ms(self._context.options.metadata_age_ms_max)
            self._metadata.request_refresh()

    def _follow_metadata(self) -> None:
        """Have a session with every broker that leads something, which knows what is held there."""
        cache = self._context.cache
        brokers: dict[int, None] = {}
        for topic in self._options.topics:
            for partition in cache.led_partitions(topic):
                leader = cache.leader(topic, partition)
                if leader is not None and leader.broker_id is not None:
                    brokers[leader.broker_id] = None
        for broker_id in brokers.keys() - self._sessions.keys():
            session = Session(broker_id, self, context=self._context, options=self._options, session_id=self.session_id)
            task = self._scope.spawn(session.run(self._session_failed), name=f"session-{broker_id}")
            self._sessions[broker_id] = session, task
        for broker_id in self._sessions.keys() - brokers.keys() if brokers else ():
            _, task = self._sessions.pop(broker_id)
            task.cancel()
            self._errors.pop(broker_id, None)
            self._stalls.forget(f"broker {broker_id}")
        for place in self.leases.places:
            self._follow_place(place)
        self.settler.flush()

    def _follow_place(self, place: Place) -> None:
        cache = self._context.cache
        if cache.is_gone(place.topic, place.topic_id):
            if cache.is_missing(place.topic):
                self._report_problem(
                    UnknownTopicOrPartition(f"topic {place.topic!r} no longer exists", topic=place.topic)
                )
            self.leases.drop(place)
            self.inbox.drop_lost()
            return
        leader = cache.leader(place.topic, place.partition, topic_id=place.topic_id)
        if not place.leases or leader is None or leader.broker_id is None:
            return
        if leader.broker_id != place.broker_id or leader.leader_epoch > place.listed_epoch:
            session, _ = self._sessions.get(leader.broker_id, (None, None))
            if session is not None and session.is_open:
                session.open_anew()

    def places_at(self, broker_id: int) -> dict[Place, int]:
        """Every partition that the broker leads, as far as is known, with its leader epoch."""
        cache = self._context.cache
        return {
            self.leases.place(topic, cache.topic_id(topic), partition): leader.leader_epoch
            for topic in self._options.topics
            for partition in cache.led_partitions(topic)
            if (leader := cache.leader(topic, partition)) is not None and leader.broker_id == broker_id
        }

    def _broker_of(self, place: Place) -> int | None:
        """Whom to tell of a place: its leader, once that knows what is held."""
        leader = self._context.cache.leader(place.topic, place.partition, topic_id=place.topic_id)
        if leader is None or leader.broker_id is None or leader.broker_id != place.broker_id:
            return None
        session, _ = self._sessions.get(leader.broker_id, (None, None))
        return leader.broker_id if session is not None and session.is_open else None

    def opened(self, session: Session) -> None:
        """A broker has the session, and knows what is held."""
        # These errors come from taking records, which an open session says nothing about.
        if not isinstance(self._errors.get(session.broker_id), OverloadedError | CorruptionError | InternalError):
            self.resumed(session)
        self._news.set()
        self._note_sessions()
        self.settler.flush()
        for place in self.leases.places:
            self._follow_place(place)  # one may have moved meanwhile

    def is_stalled(self, session: Session) -> bool:
        """Whether the last attempt to take records from the broker failed."""
        return session.broker_id in self._errors

    def resumed(self, session: Session) -> None:
        """The broker hands out records again; an error that the application has not seen yet is outdated."""
        error = self._errors.pop(session.broker_id, None)
        if error is not None and self.problem is error:
            self.problem = None
        self._stalls.succeeded(f"broker {session.broker_id}")

    def _session_failed(self, session: Session, error: LogClusterError) -> None:
        self._news.set()
        self._metadata.request_refresh()
        if self.problem is not None and self.problem is self._errors.get(session.broker_id):
            self.problem = None
        self._errors[session.broker_id] = error
        if not isinstance(error, QueueSessionNotFound):  # opening the session again is the whole remedy
            self._stalls.failed(f"broker {session.broker_id}", error)
        is_passing = error.retriable or not error.definite or isinstance(error, FencedError | BrokerNotAvailable)
        if is_passing or isinstance(error, UnknownTopicOrPartition | LimitExceeded):
            logger.debug("session with broker %d: %s", session.broker_id, error.message)
        else:
            self._drop_prefetched(session.broker_id)
            self.settler.refuse(session.broker_id, error)
            self._report_problem(error)

    def _drop_prefetched(self, broker_id: int) -> None:
        """Records of a refused session could not be settled, and go to other workers: do not start on them."""
        for delivery in self.inbox.ready.copy():
            lease = delivery._lease
            if lease.place.broker_id == broker_id:
                lease.place.forget(lease, (delivery.offset,))
        self.inbox.drop_lost()

    def _lost_session(self, broker_id: int) -> None:
        session, _ = self._sessions.get(broker_id, (None, None))
        if session is not None:
            session.open_anew()

    def _report_problem(self, problem: LogClusterError) -> None:
        self.problem = problem
        self._news.set()
        self.inbox.tell()

    # Outcomes.

    def unreadable(self, lease: Lease, offsets: Sequence[int], error: LogClusterError) -> None:
        """These were delivered, and cannot be read: a failure like any other."""
        lease.place.leases.update(dict.fromkeys(offsets, lease))
        self.settle_by_itself({lease: offsets}, failure(error))

    def settle_by_itself(
        self, offsets: Mapping[Lease, Sequence[int]], outcome: Outcome, *, is_binding: bool = True
    ) -> asyncio.Future[None]:
        """Settle what nobody waits for; a failure is logged."""
        future = self.settler.settle(offsets, outcome, is_binding=is_binding)
        future.add_done_callback(self._settled_by_itself)
        return future

    def _settled_by_itself(self, future: asyncio.Future[None]) -> None:
        error = None if future.cancelled() else future.exception()
        if error is not None and error is not self._unconfirmed:
            logger.warning("group %s: %s", self._options.group, error)

    def _refused(self, lease: Lease, offsets: Sequence[int]) -> None:
        """Records are not this worker's any more."""
        lease.place.forget(lease, offsets)
        self.inbox.drop_lost()

    # Locks.

    @property
    def _renewal_ms(self) -> int:
        """How often a lock is renewed."""
        locks_ms = [session.lock_duration_ms for session, _ in self._sessions.values() if session.lock_duration_ms]
        return min(locks_ms, default=LOCK_MS_UNKNOWN) // RENEWALS_PER_LOCK

    async def _keep(self) -> None:
        """Renew locks before they run out, and give up what the application has had for too long."""
        limit_ms = self._options.processing_timeout_ms
        has_warned = False
        while True:
            renewal_ms = self._renewal_ms
            look_ms = min(renewal_ms, limit_ms or LOOK_MS_MAX, LOOK_MS_MAX) // 2
            await self._clock.sleep_ms(max(look_ms, LOOK_MS_MIN))
            now_ms = self._clock.monotonic_ms()
            if self._background_renewal is not None:
                self._background_renewal.ran_ms, self._background_renewal.renewal_ms = now_ms, renewal_ms
            if limit_ms is not None:
                self._give_up_overdue(now_ms, limit_ms)
            self._give_back_stuck(now_ms)
            self._renew(now_ms, renewal_ms)
            self.settler.give_up_late()
            has_warned = self._warn_of_old(now_ms, has_warned=has_warned)

    def _give_back_stuck(self, now_ms: int) -> None:
        """Let others have what waits here while the application is busy for long."""
        by_lease: dict[Lease, list[int]] = {}
        for delivery in self.inbox.take_stuck(now_ms, has_time_limit=self.time_limit_ms is not None):
            by_lease.setdefault(delivery._lease, []).append(delivery.offset)
        if by_lease:
            self.settle_by_itself(by_lease, RETURN)

    def _ending(self, lease: Lease) -> set[int]:
        return self.settler.ending(lease) | self.confirming.offsets(lease)

    def _give_up_overdue(self, now_ms: int, limit_ms: int) -> None:
        for lease, overdue in list(self.leases.overdue(now_ms - limit_ms)):
            ending = self._ending(lease)  # settled in time, and not confirmed yet
            offsets = [offset for offset in overdue if offset not in ending]
            if not offsets:
                continue
            self.expired_count += len(offsets)
            logger.warning(
                "group %s: released records that were not processed within %d ms: %s",
                self._options.group,
                limit_ms,
                _names(lease.place, offsets),
            )
            lease.place.forget(lease, offsets)
            self.settle_by_itself({lease: offsets}, failure(exceeded(limit_ms)), is_binding=False)

    def _renew(self, now_ms: int, renewal_ms: int) -> None:
        by_place: dict[Place, dict[Lease, Sequence[int]]] = {}
        for lease, offsets in self.leases.by_lease(lambda lease: now_ms - lease.locked_ms >= renewal_ms):
            ending = self.settler.ending(lease)
            if kept := [offset for offset in offsets if offset not in ending]:
                by_place.setdefault(lease.place, {})[lease] = kept
        for place, held in by_place.items():
            if place not in self._renewing:
                self._renewing.add(place)
                for lease in held:
                    lease.locked_ms = now_ms
                renewal = self.settle_by_itself(held, RENEW)
                renewal.add_done_callback(partial(self._renewed, place))

    def _renewed(self, place: Place, _: asyncio.Future[None]) -> None:
        self._renewing.discard(place)

    def _warn_of_old(self, now_ms: int, *, has_warned: bool) -> bool:
        """Say once that the application keeps records and never settles them; they would stay with it for ever."""
        old = list(self.leases.by_lease(lambda lease: now_ms - lease.acquired_ms >= OLD_MS))
        if not old:
            return False
        if not has_warned:
            waiting = {(delivery._lease.place, delivery.offset) for delivery in self.inbox.ready.copy()}
            for lease, offsets in old:
                kept = [offset for offset in offsets if (lease.place, offset) not in waiting]
                if kept:
                    logger.warning(
                        "group %s: the application has held these records for %d s; they stay locked until it "
                        "settles them: %s",
                        self._options.group,
                        OLD_MS // 1000,
                        _names(lease.place, kept),
                    )
                    return True
        return has_warned


def _names(place: Place, offsets: Sequence[int]) -> str:
    first_offset, last_offset = ranges_of(offsets)[0]
    more = "" if len(offsets) == last_offset - first_offset + 1 else " and others"
    where = f"offset {first_offset}" if first_offset == last_offset else f"offsets {first_offset} to {last_offset}"
    return f"{place.name}, {where}{more}"
