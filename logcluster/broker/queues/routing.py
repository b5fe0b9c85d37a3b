"""Hands the ended records of one queue to the router, at least once, and in order unless a target refuses some.

The end of a record is stored before it is routed, and the record is finished when all its targets have stored it. The
next leader therefore sends again whatever was on its way, marked as a repeat. Each target is retried on its own, and
the queue's other records continue to be delivered meanwhile.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import takewhile
from typing import Final

from logcluster.broker.queues.environment import Environment, Letters, Receipts, Router
from logcluster.broker.queues.log_reader import LogReader
from logcluster.broker.queues.window import Portion
from logcluster.core.queues.ended_records import EndedRecords
from logcluster.model.backoff import Backoff
from logcluster.model.errors import InvalidConfig, InvalidRecord, LogClusterError, MessageTooLarge, RequestTimedOut
from logcluster.model.limits import MIB
from logcluster.model.queues import EndReason, QueuePartitionKey
from logcluster.model.routing.holding import is_holding_topic
from logcluster.model.routing.messages import DeadLetterReason, Message, as_repeat
from logcluster.record.queue_records import decode_joined
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.wakeups import Signal

log = get_logger("queues")

LETTERS_MAX: Final = 500
READ_SIZE_BYTES_MAX: Final = 4 * MIB
PAUSE_MS_MIN: Final = 100
PAUSE_MS_MAX: Final = 5_000
PATIENCE_MS: Final = 250
"""How long the next letters wait for a target. After that they go ahead, and it catches up from the log."""
SLOW_MS: Final = 10_000
"""A call of the router that takes this long is reported as a stall."""
OWED_COPIES_MAX: Final = 50_000
"""Beyond this, a holding queue schedules the copies for targets that fail, because it would soon stop reading."""
REASONS: Final[Mapping[EndReason, DeadLetterReason]] = {
    "rejected": "rejected",
    "failed": "delivery_limit",
    "expired": "expired",
    "overflow": "maxlen",
}


@dataclass(slots=True)
class _Attempts:
    """The attempts to serve one target. It exists while a batch is in flight, and after a failure."""

    sent_ms: int | None = None
    is_awaited: bool = False
    """The batch in flight has the newest letters."""
    failure: LogClusterError | None = None
    retry_ms: int = 0
    backoff: Backoff = field(default_factory=lambda: Backoff(PAUSE_MS_MIN, PAUSE_MS_MAX))
    count_max: int = LETTERS_MAX


class RoutingTask:
    """Routes the ended records of one queue partition until there are none left.

    Args:
        keep: returns when all decisions are stored, and raises if the outcome is unknown.
        on_change: called when records are finished.

    Attributes:
        is_running: false when the task has nothing left to do, or the queue is over.
    """

    def __init__(
        self,
        ended: EndedRecords,
        reader: LogReader,
        environment: Environment,
        *,
        queue: QueuePartitionKey,
        topic: str,
        keep: Callable[[], Awaitable[None]],
        on_change: Callable[[], None],
    ) -> None:
        self.is_running = True
        self._ended = ended
        self._reader = reader
        self._environment = environment
        self._queue = queue
        self._partition = f"{topic}-{queue.partition}"
        self._keep = keep
        self._on_change = on_change
        self._failure: LogClusterError | None = None
        self._reported: LogClusterError | None = None
        self._called_ms: int | None = None
        self._attempts: dict[str, _Attempts] = {}
        self._unfit: dict[str, dict[int, int]] = {}
        """By target and offset, when the target last refused a letter for its size or content."""
        self._may_defer = is_holding_topic(topic)
        self._deferred: set[str] = set()
        """The targets whose backlogs are being scheduled."""
        self._woken = Signal()
        environment.scope.spawn(self._run(), name=f"route-{queue.partition}")

    @property
    def problem(self) -> LogClusterError | None:
        """Why some or all records cannot be routed at present."""
        if not self.is_running:
            return None
        times_ms = [self._called_ms, *(attempts.sent_ms for attempts in self._attempts.values())]
        slow_ms = self._environment.clock.monotonic_ms() - SLOW_MS
        if self._reported is not None or not any(time_ms is not None and time_ms <= slow_ms for time_ms in times_ms):
            return self._reported
        return RequestTimedOut(f"the queues of the dead-letter exchange have not responded for {SLOW_MS // 1000} s")

    def wake(self) -> None:
        """Records may have ended."""
        self._woken.notify()

    def end(self) -> None:
        """The queue is over; the next leader continues."""
        self.is_running = False
        self.wake()

    async def _run(self) -> None:
        backoff = Backoff(PAUSE_MS_MIN, PAUSE_MS_MAX)
        try:
            while self.is_running and self._ended.routing_count:
                try:
                    await self._step()
                except LogClusterError as error:
                    self._failure, self._called_ms = error, None
                    self._note()
                    await self._environment.clock.sleep_ms(backoff.next_ms())
                else:
                    self._failure = None
                    backoff.reset()
                    self._note()
        finally:
            self.is_running, self._failure, self._reported = False, None, None
            self._attempts.clear()
            # The traceback of a failure can keep this object alive in a reference cycle.
            del self._ended, self._keep, self._on_change

    def _note(self) -> None:
        backlogs = self._ended.routes.backlogs
        self._attempts = {
            name: one for name, one in self._attempts.items() if name in backlogs or one.sent_ms is not None
        }
        self._unfit = {name: unfit for name, unfit in self._unfit.items() if name in backlogs}
        self._deferred.intersection_update(backlogs)
        error = self._failure or next((one.failure for one in self._attempts.values() if one.failure), None)
        before, self._reported = self._reported, error
        group, partition = self._queue.group, self._partition
        if not self.is_running:
            return
        if error is not None and (before is None or before.code != error.code):
            log.warning("dead_letters_wait", group=group, partition=partition, error=error.message, hint=error.hint)
        elif error is None and before is not None:
            log.info("dead_letters_go_on", group=group, partition=partition)

    async def _step(self) -> None:
        """Send one batch to each target that is behind, and then the next new letters; or wait until that is due."""
        routes, now_ms = self._ended.routes, self._environment.clock.monotonic_ms()
        idle = {name: one for name in routes.backlogs if (one := self._attempts.get(name, _Attempts())).sent_ms is None}
        times_ms = [attempts.retry_ms for attempts in idle.values()]
        # ablation lane-per-target: routes.may_address and (not routes.backlogs)
        if routes.may_address:
            sent = [one.sent_ms for one in self._attempts.values() if one.is_awaited and one.sent_ms is not None]
            times_ms.append(max(sent) + PATIENCE_MS if sent else 0)
        # ablation lane-per-target: not routes.backlogs and times_ms[-1] <= now_ms
        is_new_due = routes.may_address and times_ms[-1] <= now_ms
        if not times_ms or min(times_ms) > now_ms:
            await self._woken.wait(min(times_ms) - now_ms if times_ms else None)
            return
        count = min(self._ended.routing_count, LETTERS_MAX)
        async with self._reader.reserve(count, READ_SIZE_BYTES_MAX, is_copy=True):
            self._called_ms = self._environment.clock.monotonic_ms()
            for target, attempts in idle.items():
                if attempts.retry_ms <= now_ms and self.is_running:
                    await self._catch_up(target, attempts.count_max)
            if is_new_due and self.is_running:
                await self._route_next()
        self._called_ms = None

    @property
    def _router(self) -> Router:
        if self._environment.router is None:
            raise InvalidConfig(
                "the action route requires an AMQP queue with a dead-letter exchange",
                hint="set queue.end.action and queue.expired.action to dead-letter or drop",
            )
        return self._environment.router

    async def _route_next(self) -> None:
        """Address the next records, and send them to the targets that are not behind."""
        reasons = self._ended.to_route(LETTERS_MAX)
        await self._keep()
        offsets, letters = await self._letters(reasons)
        addressed = await self._router.address(self._queue.topic_id, letters) if letters else ()
        if not self.is_running:
            return
        routes = self._ended.routes
        batches: dict[str, dict[int, Message]] = {}
        for offset, (message, targets) in zip(offsets, addressed, strict=True):
            for target in targets if offset in routes.unaddressed else ():
                if target not in routes.backlogs and target not in self._attempts:
                    batches.setdefault(target, {})[offset] = message
        self._ended.address((offset, targets) for offset, (_, targets) in zip(offsets, addressed, strict=True))
        self._on_change()
        for target, batch in batches.items():
            await self._send(target, list(batch), list(batch.values()), is_awaited=True)

    async def _catch_up(self, target: str, count_max: int) -> None:
        unfit = self._unfit.get(target, {})
        reasons = self._ended.to_route(count_max + len(unfit), target)
        # Letters that may never fit let the others pass, and are then tried one by one.
        chosen = [offset for offset in reasons if offset not in unfit][:count_max]
        chosen = chosen or sorted(reasons, key=unfit.__getitem__)[:1]
        offsets, letters = await self._letters({offset: reasons[offset] for offset in chosen})
        if letters:
            await self._send(target, offsets, await self._router.remake(self._queue.topic_id, letters))

    async def _send(
        self, target: str, offsets: Sequence[int], messages: Sequence[Message], *, is_awaited: bool = False
    ) -> None:
        forward = self._router.defer if target in self._deferred else self._router.forward
        receipts = await forward(self._queue.topic_id, target, messages) if self.is_running else None
        if not self.is_running:
            return
        if receipts is None:
            self._ended.settle_copies(target, offsets, is_stored=False)
            self._attempts.pop(target, None)
            self._on_change()
            return
        # ablation route-before-finish: first self._ended.settle_copies(target, offsets); self._on_change()
        attempts = self._attempts.setdefault(target, _Attempts())
        attempts.sent_ms, attempts.is_awaited = self._environment.clock.monotonic_ms(), is_awaited
        self._environment.scope.spawn(self._settle(target, attempts, offsets, receipts), name="route-receipts")

    async def _settle(self, target: str, attempts: _Attempts, offsets: Sequence[int], receipts: Receipts) -> None:
        outcomes = dict(zip(offsets, await receipts(), strict=True))
        if not self.is_running:
            return
        errors: dict[int, LogClusterError | None] = {}
        for offset, outcome in outcomes.items():
            if isinstance(outcome, list):
                self._ended.pass_on(offset, target, outcome)
            errors[offset] = None if isinstance(outcome, list) else outcome
        stored = [offset for offset, error in errors.items() if error is None]
        doubtful = [offset for offset, error in errors.items() if error is not None and not error.definite]
        self._ended.maybe_routed.update(filter(self._ended.routes.__contains__, doubtful))
        self._ended.settle_copies(target, stored)  # it ignores those that were passed on
        for offset, error in errors.items():
            if isinstance(error, MessageTooLarge | InvalidRecord):
                self._unfit.setdefault(target, {})[offset] = self._environment.clock.monotonic_ms()
            elif target in self._unfit:
                self._unfit[target].pop(offset, None)
        attempts.sent_ms, attempts.failure = None, next(filter(None, errors.values()), None)
        if attempts.failure is None:
            del self._attempts[target]
        elif target not in self._deferred and self._owes_too_much():
            self._deferred.add(target)
        else:
            self._deferred.discard(target)
            # A target that takes nothing is probed with one letter, which also bounds the duplicates of a timeout.
            attempts.count_max = min(2 * len(stored) + 1, LETTERS_MAX)
            if stored:
                attempts.backoff.reset()
            attempts.retry_ms = self._environment.clock.monotonic_ms() + attempts.backoff.next_ms()
        self._on_change()
        self.wake()

    def _owes_too_much(self) -> bool:
        return self._may_defer and sum(map(len, self._ended.routes.backlogs.values())) > OWED_COPIES_MAX

    async def _letters(self, reasons: Mapping[int, EndReason]) -> tuple[list[int], Letters]:
        """Read as many of these records as fit into a batch. Those that have been deleted are finished."""
        if not reasons:
            return [], []
        offsets, messages = await self._read(list(reasons))
        if not self.is_running:
            return [], []
        if lost := [offset for offset in offsets if offset not in messages]:
            group, partition = self._queue.group, self._partition
            log.warning("dead_letters_lost", group=group, partition=partition, records=len(lost), first_offset=lost[0])
            for offset in lost:
                self._ended.decide(offset, "drop")
            self._on_change()
        for offset in self._ended.maybe_routed.intersection(messages):
            messages[offset] = as_repeat(messages[offset])
        offsets = [offset for offset in offsets if offset in messages]
        return offsets, [(messages[offset], REASONS[reasons[offset]]) for offset in offsets]

    async def _read(self, offsets: list[int]) -> tuple[list[int], dict[int, Message]]:
        """Read the first of these records, and as many following ones as fit. Deleted ones have no message."""
        portions, gone = await self._reader.look(sorted(offsets), READ_SIZE_BYTES_MAX)
        seen = {*gone, *(offset for portion in portions for offset in portion.offsets)}
        if offsets[0] not in seen:
            return await self._read(offsets[:1])
        messages = await self._environment.disk.run(partial(_decode, portions))
        return list(takewhile(seen.__contains__, offsets)), messages


def _decode(portions: Sequence[Portion]) -> dict[int, Message]:
    return {
        record.offset: Message(record.key, record.value or b"", record.headers)
        for portion in portions
        for record in decode_joined(portion.encode())
    }
