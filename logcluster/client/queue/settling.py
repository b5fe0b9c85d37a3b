"""Sends settlements to brokers, and retries them until they are confirmed.

The settlements of one turn of the event loop are sent in one request per broker. After a lost response, the request is
repeated; a broker responds to a repeated settlement with its original result (docs/protocol/queues.md).

A request costs both sides more than a short job does, so the accepts of handlers that finish in quick succession are
gathered into one settle call.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Final

from logcluster.client.connections import SILENCE_MS, call_patiently
from logcluster.client.context import Context
from logcluster.client.queue.delivery import ACCEPT, RENEW, Lease, Outcome, Place, SettleCall
from logcluster.model.errors import (
    InvalidRecordState,
    LogClusterError,
    QueueSessionNotFound,
    RequestTimedOut,
    UnknownTopicId,
    UnknownTopicOrPartition,
)
from logcluster.model.transactions import TransactionIdentity
from logcluster.runtime.scope import TaskScope
from logcluster.wire.gen.logcluster.v1 import queues_pb2 as pb
from logcluster.wire.status import error_from_detail
from logcluster.wire.transaction_identity import transaction_to_message

logger = logging.getLogger("logcluster.client")

CALLS_PER_BROKER_MAX: Final = 4
"""More wait, and travel together."""
CALL_MS_MAX: Final = 30_000
GRACE_MS: Final = 1_000
TRACEBACKS_LENGTH_MAX: Final = 512 * 1024
"""Characters of tracebacks that are sent at once; further failures wait for the next call."""
GATHER_MS: Final = 25
"""A busy worker sends the accepts of its handlers at most this often."""
GATHERED_MAX: Final = 500
"""This many are sent at once, well before handlers have to wait for confirmations."""


class Part:
    """The part of a settle call that concerns one lease."""

    __slots__ = ("asked", "attempts", "lease", "offsets", "outcome", "transaction")

    def __init__(
        self,
        asked: SettleCall,
        lease: Lease,
        offsets: Sequence[int],
        outcome: Outcome,
        transaction: TransactionIdentity | None,
    ) -> None:
        self.asked = asked
        self.lease = lease
        self.offsets = offsets
        self.outcome = outcome
        self.transaction = transaction
        self.attempts = 0


class Settler:
    """Batches and sends the settlements of one worker.

    Args:
        broker_of: returns the broker to notify for a partition; None while there is none.
        on_lost_session: called when a broker does not know the session.
        on_refused: called with records that this worker no longer holds.
        on_accepted: called once with each future of `accept`, when it is done.
    """

    def __init__(
        self,
        context: Context,
        scope: TaskScope,
        *,
        group: str,
        session_id: str,
        timeout_ms: int,
        broker_of: Callable[[Place], int | None],
        on_lost_session: Callable[[int], None],
        on_refused: Callable[[Lease, Sequence[int]], None],
        on_accepted: Callable[[asyncio.Future[None]], None],
    ) -> None:
        self._context = context
        self._clock = context.clock
        self._scope = scope
        self._group = group
        self._session_id = session_id
        self._timeout_ms = timeout_ms
        self._broker_of = broker_of
        self._on_lost_session = on_lost_session
        self._on_refused = on_refused
        self._on_accepted = on_accepted
        self._loop = asyncio.get_running_loop()
        self._waiting: list[Part] = []
        self._calls: dict[int, int] = {}
        """On their way, by broker."""
        self._pending: dict[asyncio.Future[None], int] = {}
        """With their shares of `pending_count`."""
        self.pending_count = 0
        """How many settlements have no outcome yet; each gathered accept is one."""
        self._endings: set[Part] = set()
        """What is to end, and is not known to have."""
        self._is_flush_due = False
        self._gathering: SettleCall | None = None
        self._gathered: dict[Lease, list[int]] = {}
        """The offsets of the parts of `_gathering`, which still grow."""
        self._held_back: list[Part] = []
        self._gather_timer: asyncio.TimerHandle | None = None
        self._gather_until_ms = 0

    def settle(
        self,
        offsets: Mapping[Lease, Sequence[int]],
        outcome: Outcome,
        transaction: TransactionIdentity | None = None,
        *,
        is_binding: bool = True,
    ) -> asyncio.Future[None]:
        """Settle; what comes about does so whether somebody waits for it or not.

        Args:
            transaction: accept the records when it is committed.
            is_binding: keep it as the outcome of these deliveries; see `outcomes`.
        """
        future: asyncio.Future[None] = self._loop.create_future()
        if not offsets:
            future.set_result(None)
            return future
        self._end_gathering()
        asked = SettleCall(future, outcome, deadline_ms=self._clock.monotonic_ms() + self._timeout_ms)
        asked.left = len(offsets)
        for lease, of_lease in offsets.items():
            asked.count += len(of_lease)
            part = Part(asked, lease, of_lease, outcome, transaction)
            self._waiting.append(part)
            if outcome is not RENEW:
                self._endings.add(part)
                if transaction is not None:
                    lease.transactional.update(of_lease)
                elif is_binding:
                    outcomes = lease.outcomes
                    for offset in of_lease:
                        outcomes[offset] = asked
        self._track(future, 1)
        self._flush_soon()
        return future

    def accept(self, lease: Lease, offset: int, *, is_busy: bool) -> asyncio.Future[None]:
        """Accept a record for which nobody waits. The future is shared with the others that are sent with it.

        Args:
            is_busy: more accepts will follow, for which this one may wait up to `GATHER_MS`.
        """
        asked = self._gathering
        if asked is None:
            now_ms = self._clock.monotonic_ms()
            asked = SettleCall(self._loop.create_future(), ACCEPT, deadline_ms=now_ms + self._timeout_ms)
            self._gathering = asked
            self._track(asked.future, 0)
            asked.future.add_done_callback(self._on_accepted)
            if is_busy and now_ms < self._gather_until_ms:
                self._gather_timer = self._loop.call_later((self._gather_until_ms - now_ms) / 1000, self._flush_all)
        offsets = self._gathered.get(lease)
        if offsets is None:
            offsets = self._gathered[lease] = []
            part = Part(asked, lease, offsets, ACCEPT, None)
            self._held_back.append(part)
            self._endings.add(part)
            asked.left += 1
        offsets.append(offset)
        lease.outcomes[offset] = asked
        asked.count += 1
        self._pending[asked.future] += 1
        self.pending_count += 1
        if not is_busy or self._gather_timer is None or asked.count >= GATHERED_MAX:
            self._flush_soon()
        return asked.future

    def _end_gathering(self) -> None:
        if self._gathering is None:
            return
        self._waiting += self._held_back
        self._gathering, self._gathered, self._held_back = None, {}, []
        self._gather_until_ms = self._clock.monotonic_ms() + GATHER_MS
        if self._gather_timer is not None:
            self._gather_timer.cancel()
            self._gather_timer = None

    def _track(self, future: asyncio.Future[None], count: int) -> None:
        self._pending[future] = count
        self.pending_count += count
        future.add_done_callback(self._untrack)

    def _untrack(self, future: asyncio.Future[None]) -> None:
        self.pending_count -= self._pending.pop(future)

    def ending(self, lease: Lease) -> set[int]:
        """Which records of a lease are to end already, whether their broker knows or not."""
        return {offset for part in self._endings if part.lease is lease for offset in part.offsets}

    async def wait_all(self) -> None:
        """Wait until everything that was asked has its outcome."""
        while self._pending:
            self._flush_soon()
            await asyncio.wait(self._pending)

    async def wait_until(self, count_max: int) -> None:
        """Wait until at most this many settlements have no outcome."""
        while self.pending_count > count_max:
            await asyncio.wait(self._pending, return_when=asyncio.FIRST_COMPLETED)

    def end(self, error: LogClusterError) -> None:
        """Nothing more is sent: whoever waits is told that nobody knows."""
        self._end_gathering()
        self._waiting = []
        for future in tuple(self._pending):
            if not future.done():
                future.set_exception(error)

    # Calls.

    def _flush_soon(self) -> None:
        if not self._is_flush_due:
            self._is_flush_due = True
            self._loop.call_soon(self._flush_all)

    def _flush_all(self) -> None:
        self._is_flush_due = False
        self._end_gathering()
        self.flush()

    def flush(self) -> None:
        """Send what waits and can be sent, except for accepts that are still being gathered."""
        if not self._waiting or self._scope.is_closed:
            return
        waiting, self._waiting = self._waiting, []
        # Refusals name records, and not what was said of them: so no call says two things of one record.
        by_call: dict[tuple[int, TransactionIdentity | None, int, int], list[Part]] = {}
        repeated = _with_repeated_records(waiting)
        room = TRACEBACKS_LENGTH_MAX
        for part in waiting:
            broker_id, length = self._broker_of(part.lease.place), len(part.outcome.traceback)
            if broker_id is None and (error := self._deletion_error(part.lease.place)):
                self._end(part, error)
            elif broker_id is None or self._calls.get(broker_id, 0) >= CALLS_PER_BROKER_MAX or length > room:
                self._waiting.append(part)
            else:
                room -= length
                delivery_count = part.lease.delivery_count if part.lease.place in repeated else 0
                by_call.setdefault((broker_id, part.transaction, part.outcome.kind, delivery_count), []).append(part)
        for (broker_id, transaction, _, _), parts in by_call.items():
            self._calls[broker_id] = self._calls.get(broker_id, 0) + 1
            self._scope.spawn(self._send(broker_id, transaction, parts), name=f"settle-{broker_id}")

    def _deletion_error(self, place: Place) -> LogClusterError | None:
        return self._context.cache.deletion_error(place.topic, place.topic_id)

    def give_up_late(self) -> None:
        """Tell those who have waited for too long; called now and then."""
        now_ms = self._clock.monotonic_ms()
        late = [part for part in self._waiting if part.asked.deadline_ms <= now_ms]
        if late:
            self._waiting = [part for part in self._waiting if part.asked.deadline_ms > now_ms]
            for part in late:
                self._end(part, _timed_out(part, None))

    def refuse(self, broker_id: int, error: LogClusterError) -> None:
        """A broker refuses the session: fail what waits for it and was never sent, instead of letting it time out."""
        self._end_gathering()
        self._flush_soon()
        waiting, self._waiting = self._waiting, []
        for part in waiting:
            if part.lease.place.broker_id == broker_id and not part.attempts:
                self._end(part, error)
            else:
                self._waiting.append(part)

    async def _send(self, broker_id: int, transaction: TransactionIdentity | None, parts: list[Part]) -> None:
        places: dict[Place, list[Part]] = {}
        for part in parts:
            places.setdefault(part.lease.place, []).append(part)
        request = pb.SettleRecordsRequest(group=self._group, session_id=self._session_id)
        if transaction is not None:
            request.transaction.CopyFrom(transaction_to_message(transaction))
        for place, of_place in places.items():
            _fill(request.partitions.add(), place, of_place)
        failure: LogClusterError | None = None
        response = pb.SettleRecordsResponse()
        try:
            stub = self._context.connections.stubs(broker_id).queues
            response = await call_patiently(
                stub.SettleRecords, request, timeout_ms=CALL_MS_MAX, silence_ms_max=SILENCE_MS + GRACE_MS
            )
        except LogClusterError as error:
            self._context.connections.note_failure(broker_id, error)
            failure = error
        finally:
            self._calls[broker_id] -= 1
        again: list[Part] = []
        results = response.partitions if failure is None else [None] * len(places)
        for of_place, result in zip(places.values(), results, strict=True):
            reason = failure
            if result is not None and result.HasField("error") and result.error.code:
                reason = error_from_detail(result.error)
            if reason is not None:
                again += self._failed(broker_id, of_place, reason)
            elif result is not None:
                place = of_place[0].lease.place
                place.leader_epoch = max(place.leader_epoch, result.leader_epoch)
                for part in of_place:
                    part.lease.settled_epoch = result.leader_epoch
                    self._answered(part, result.refused)
        self.flush()
        if again:
            await self._say_again(again)

    async def _say_again(self, parts: list[Part]) -> None:
        attempts = max(part.attempts for part in parts)
        await self._clock.sleep_ms(self._context.policy.delay_ms(attempts, self._context.generator))
        self._waiting += parts
        self.flush()

    # Outcomes.

    def _failed(self, broker_id: int, parts: list[Part], error: LogClusterError) -> list[Part]:
        """Nothing is known of these; returns those that are to be told again."""
        if error.refresh_metadata or not error.definite:
            self._context.metadata.request_refresh()
        if isinstance(error, QueueSessionNotFound):
            self._on_lost_session(broker_id)
        place = parts[0].lease.place
        is_doubtful = isinstance(error, UnknownTopicOrPartition | UnknownTopicId) and not self._context.cache.is_gone(
            place.topic, place.topic_id
        )
        is_retried = error.retriable or not error.definite or isinstance(error, QueueSessionNotFound) or is_doubtful
        again = []
        for part in parts:
            part.attempts += 1
            if not is_retried:
                self._end(part, error)
            elif self._clock.monotonic_ms() >= part.asked.deadline_ms:
                self._end(part, _timed_out(part, error))
            else:
                again.append(part)
        return again

    def _answered(self, part: Part, refused: Collection[pb.RefusedSettlement]) -> None:
        """A broker knows; but for these it has done as it was told."""
        error: LogClusterError | None = None
        ending: set[int] = set()
        if refused and part.outcome is RENEW:
            ending = self.ending(part.lease)  # no wonder then
        for item in refused:
            lost = [
                offset
                for offset in part.offsets
                if item.first_offset <= offset <= item.last_offset and offset not in ending
            ]
            if lost:
                part.asked.refused_count += len(lost)
                error = refusal_at(part.lease.place, lost, error_from_detail(item.error))
                self._on_refused(part.lease, lost)
        self._end(part, error, is_counted=True)

    def _end(self, part: Part, error: LogClusterError | None, *, is_counted: bool = False) -> None:
        asked = part.asked
        if part.outcome is not RENEW:
            self._endings.discard(part)
            # What a transaction did not take is still in the application's hands, which releases it, or tries again.
            if part.transaction is None or error is None:
                part.lease.place.forget(part.lease, part.offsets)
        if error is not None:
            asked.error = asked.error or error
            asked.refused_count += 0 if is_counted else len(part.offsets)
        asked.end()


def _with_repeated_records(parts: Sequence[Part]) -> set[Place]:
    """The partitions in which these parts settle more than one delivery of the same record."""
    if len({part.lease.delivery_count for part in parts}) == 1:
        return set()
    delivery_counts: dict[tuple[Place, int], int] = {}
    return {
        part.lease.place
        for part in parts
        for offset in part.offsets
        if delivery_counts.setdefault((part.lease.place, offset), part.lease.delivery_count)
        != part.lease.delivery_count
    }


def _fill(target: pb.PartitionSettlements, place: Place, parts: list[Part]) -> None:
    """Say all that is said of one partition, together what is said alike."""
    target.topic = place.topic
    target.partition = place.partition
    target.topic_id = place.topic_id
    alike: dict[tuple[Outcome, int], list[int]] = {}
    for part in parts:
        offsets = alike.get((part.outcome, part.lease.delivery_count))
        if offsets is None:
            alike[part.outcome, part.lease.delivery_count] = list(part.offsets)
        else:
            offsets += part.offsets
    for (outcome, delivery_count), offsets in alike.items():
        ordered = sorted(set(offsets))
        settlement = target.settlements.add(
            delivery_count=delivery_count,
            kind=outcome.kind,
            returned=outcome.is_returned,
            delay_ms=outcome.delay_ms,
            error=outcome.error,
            reason=outcome.reason,
            traceback=outcome.traceback,
        )
        if ordered[-1] - ordered[0] == len(ordered) - 1:
            settlement.first_offset, settlement.last_offset = ordered[0], ordered[-1]
        else:
            settlement.offsets.extend(ordered)


def refusal_at(place: Place, offsets: Sequence[int], error: LogClusterError) -> LogClusterError:
    """The same error, which says where."""
    where = f"offset {offsets[0]}" if len(offsets) == 1 else f"{len(offsets)} records from offset {offsets[0]}"
    text = f"topic {place.topic!r}, partition {place.partition}, {where}: {error.message}"
    facts = {**error.facts, "topic": place.topic, "partition": place.partition, "offset": offsets[0]}
    kind = type(error) if isinstance(error, LogClusterError) else InvalidRecordState
    return kind(text, hint=error.hint, **facts)


def _timed_out(part: Part, error: LogClusterError | None) -> LogClusterError:
    place = part.lease.place
    why = "the leader is unreachable or rejects this worker" if error is None else error.message
    told = RequestTimedOut(
        f"it is unknown whether a record of topic {place.topic!r}, partition {place.partition}, was settled: {why}",
        hint="if it was not settled, the record is delivered again",
    )
    told.__cause__ = error
    return told
