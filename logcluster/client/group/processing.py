"""Runs the handlers of a group consumer concurrently. Records with the same key are processed in order.

`scheduler` chooses the next record, and `deliveries` tracks which are processed. Records are taken from the consumer
only while few wait, or a handler is idle. A partition whose records pile up behind a key is not fetched until it has
room again.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Final, Protocol

from logcluster.client.fetching.deliveries import SingleDeliveries
from logcluster.client.fetching.subscription import PartitionState
from logcluster.client.group.failures import FailedRecords
from logcluster.client.group.output_gate import OutputGate
from logcluster.client.group.scheduler import Job, Lane, Scheduler
from logcluster.client.handlers import HandlerRunner
from logcluster.client.outputs import Input, begin_handling, is_leftover, is_neighbours
from logcluster.client.records import ConsumerRecord, RecordsLost, place_of
from logcluster.model.errors import ShuttingDown
from logcluster.runtime.scope import TaskScope
from logcluster.runtime.time_limit import time_limit

logger = logging.getLogger("logcluster.client")

BATCH_RECORDS_MAX: Final = 500
STUCK_MS: Final = 10_000
"""A partition that stays full behind one record for this long is reported."""


class Source(Protocol):
    """What handlers need of a consumer."""

    async def take_singly(self, max_records: int) -> tuple[PartitionState, Sequence[ConsumerRecord]] | None:
        """The next records of one partition; None at the end. Cancellation: nothing was taken."""
        ...

    def set_full(self, state: PartitionState, is_full: bool) -> None:
        """Stop or continue fetching a partition."""
        ...

    def turn_if_due(self) -> Awaitable[None] | None:
        """What to await before the next handler, if handlers have kept the event loop for too long."""
        ...


class Processing:
    """One call of `GroupConsumer.process`. The first failure that `failed` raises cancels all handlers.

    Args:
        runner: the runner that `handler` calls.
    """

    def __init__(
        self,
        handler: Callable[[ConsumerRecord], Awaitable[object]],
        source: Source,
        *,
        deliveries: SingleDeliveries,
        gate: OutputGate,
        concurrency: int,
        failed: FailedRecords,
        runner: HandlerRunner[ConsumerRecord],
    ) -> None:
        self.cancelled_count = 0
        """How many handlers were running at the deadline of a close."""
        self._running_count = 0
        self._handler = handler
        self._source = source
        self._deliveries = deliveries
        self._gate = gate
        self._concurrency = concurrency
        self._failed = failed
        self._runner = runner
        self._loop = asyncio.get_running_loop()
        self._scheduler = Scheduler(orders_keyless=concurrency == 1)
        self._workers: list[asyncio.Task[None]] = []
        self._idle: deque[asyncio.Future[None]] = deque()
        self._latest: Job | None = None
        self._timers: dict[object, asyncio.TimerHandle] = {}
        self._wants_records = asyncio.Event()
        self._result: asyncio.Future[None] = self._loop.create_future()
        self._is_over = asyncio.Event()

    async def run(self) -> None:
        """Handle records until the source has no more.

        Raises: what a handler raised, or the source.
        """
        try:
            async with TaskScope("client/process", on_fault=lambda _name, error: self.fail(error)) as scope:
                self._workers = [scope.spawn(self._work(), name=f"worker-{n}") for n in range(self._concurrency)]
                scope.spawn(self._feed(), name="feed")
                try:
                    await self._result
                finally:
                    self._runner.close()
        finally:
            for timer in self._timers.values():
                timer.cancel()
            for state in self._scheduler.lanes:
                self._source.set_full(state, False)
            self._is_over.set()

    def fail(self, error: BaseException) -> None:
        """End with this error, unless another one was first."""
        if not self._result.done():
            self._result.set_exception(error)

    def is_asked_by_handler(self) -> bool:
        """Does a handler run this, which nobody can wait for here?"""
        return asyncio.current_task() in self._workers or self._runner.is_caller

    def only_record(self, state: PartitionState) -> int | None:
        """The offset of the calling handler's record in this partition, if no other handler can be running."""
        job = self._latest
        is_only = self._concurrency == 1 and self.is_asked_by_handler()
        return job.record.offset if is_only and job is not None and job.lane.state is state else None

    async def wait_until_over(self, timeout_ms: int) -> None:
        """Wait for the handlers that run, of a consumer that stops; those that take too long are cancelled."""
        try:
            async with time_limit(timeout_ms):
                await self._is_over.wait()
        except TimeoutError:
            self.cancelled_count = self._running_count
            self.fail(ShuttingDown("the consumer was closed, and its handlers did not finish in time"))

    # Partitions.

    def last_started(self, state: PartitionState) -> int:
        return self._scheduler.lane(state).last_started

    def pause(self, state: PartitionState) -> None:
        self._scheduler.lane(state).is_paused = True

    def resume(self, state: PartitionState) -> None:
        self._scheduler.resume(self._scheduler.lane(state))
        self._wake()

    def seek(self, state: PartitionState) -> None:
        """Skip what was taken for the old position and is not running."""
        lane = self._scheduler.lane(state)
        for job in self._scheduler.withdraw(lane, lambda _: True):
            self._cancel_timer(job)
            self._deliveries.processed(state, job.record.offset)
        for job in lane.jobs:
            job.is_stale = True
        lane.last_started = -1
        self._changed(lane)

    def end(self, state: PartitionState, *, fill_ms: int, is_stop: bool = False) -> None:
        """Start no more records of a partition, except those below the last started one for up to `fill_ms`.

        Args:
            is_stop: fill these gaps only if there are no more of them than handlers.
        """
        lane = self._scheduler.lane(state)
        lane.is_ending = True
        self._release(lane, lambda job: job.attempts > 0 or _is_beyond_started(job))
        gap_count = sum(not job.is_running for job in lane.jobs)
        if not fill_ms or lane.is_paused or (is_stop and gap_count > self._concurrency):
            self._release(lane, lambda _: True)
        elif gap_count and (lane, "fill") not in self._timers:
            self._later((lane, "fill"), fill_ms, partial(self._release, lane, lambda _: True))

    def forget(self, state: PartitionState) -> None:
        """The partition is no longer assigned. Its running handlers keep their keys until they return."""
        self.end(state, fill_ms=0)
        del self._scheduler.lanes[state]

    def _release(self, lane: Lane, is_meant: Callable[[Job], bool]) -> None:
        for job in self._scheduler.withdraw(lane, is_meant):
            self._cancel_timer(job)
            self._deliveries.released(lane.state, job.record.offset)
        self._changed(lane)

    def _changed(self, lane: Lane) -> None:
        """Jobs of the lane have ended outside a worker."""
        self._make_room(lane)
        self._wake()
        self._check_supply()

    def _make_room(self, lane: Lane) -> None:
        if lane.state.is_full and lane.has_room:
            self._cancel_timer(lane)
            self._source.set_full(lane.state, False)

    def _watch_full(self, lane: Lane, oldest: Job | None = None) -> None:
        job = next(iter(lane.jobs), None)
        if job is not None and job is oldest and not lane.is_paused:
            logger.warning(
                "%s is not read until some of its %d waiting records are processed; the oldest is %s",
                lane.state.name,
                len(lane.jobs),
                place_of([job.record]),
            )
        elif job is not None:
            self._later(lane, STUCK_MS, partial(self._watch_full, lane, job))

    def _later(self, name: object, delay_ms: int, action: Callable[[], None]) -> None:
        def run() -> None:
            del self._timers[name]
            action()

        self._timers[name] = self._loop.call_later(delay_ms / 1000, run)

    def _cancel_timer(self, name: object) -> None:
        if (timer := self._timers.pop(name, None)) is not None:
            timer.cancel()

    # Taking records.

    async def _feed(self) -> None:
        while (taken := await self._source.take_singly(BATCH_RECORDS_MAX)) is not None:
            state, records = taken
            lane = self._scheduler.lane(state)
            self._scheduler.add(lane, records)
            if lane.is_ending:  # the application has resumed it
                self._release(lane, _is_beyond_started)
            elif lane.is_full and not state.is_full:
                self._source.set_full(state, True)
                self._watch_full(lane)
            self._wake()
            self._wants_records.clear()
            self._check_supply()
            await self._wants_records.wait()
        while self._scheduler.job_count:
            self._wants_records.clear()
            await self._wants_records.wait()
        await self._gate.wait()
        if not self._result.done():
            self._result.set_result(None)

    def _check_supply(self) -> None:
        if self._idle or self._scheduler.job_count <= 2 * self._concurrency:
            self._wants_records.set()

    # Workers.

    def _wake(self) -> None:
        for _ in range(min(self._scheduler.ready_count, len(self._idle))):
            if not (idle := self._idle.popleft()).done():
                idle.set_result(None)

    async def _work(self) -> None:
        while not self._result.done():
            if (turn := self._source.turn_if_due()) is not None:
                await turn
                if self._result.done():
                    return
            job = self._latest = self._scheduler.start()
            if job is None:
                self._idle.append(idle := self._loop.create_future())
                self._check_supply()
                await idle
                continue
            self._check_supply()
            try:
                await self._attempt(job)
            except asyncio.CancelledError as error:
                task = asyncio.current_task()
                if task is None or task.cancelling():
                    raise
                self.fail(error)  # not of this worker: the handler met a cancelled task of its own
            except Exception as error:  # noqa: BLE001 - the caller's of `process`, who gets it
                self.fail(error)

    async def _attempt(self, job: Job) -> None:
        if job.error is not None:
            lost, job.error = job.error, None
            await self._handle_failure(job, lost)
            return
        job.attempts += 1
        handled = begin_handling(self._gate.outputs)
        self._running_count += 1
        try:
            try:
                await self._handler(job.record)
                if handled.calls or handled.raised:
                    await handled.wait_for_calls()
            finally:
                self._running_count -= 1
                handled.close()
        except Exception as error:  # noqa: BLE001 - the user says what becomes of it
            if not self._result.done():  # else the handler has turned its cancellation into another error
                await self._handle_failure(job, error)
            return
        if self._runner.has_cancelled:
            return
        if not handled.has_outputs:
            self._finish(job)
        elif (self._failed.always_stops and not handled.has_neighbours) or self._result.done():
            # After a failure everything from this record on is delivered again, so its key need not wait.
            self._gate.hold(handled, {job.lane.state: job.record.offset})
            self._finish(job)
        else:
            handled.when_finished(partial(self._outputs_ended, job))

    def _outputs_ended(self, job: Job, _handled: Input, lost: RecordsLost | None) -> None:
        if self._is_over.is_set():
            return
        if lost is None:
            self._finish(job)
        else:
            job.error = lost
            self._scheduler.retry(job)
        self._changed(job.lane)

    async def _handle_failure(self, job: Job, error: Exception) -> None:
        if is_neighbours(error):
            job.attempts -= 1
            is_skipped = False
        elif is_leftover(error) and not self._failed.always_stops:
            # It may be another record's output, so this one must not be given up. It may also fail every time.
            logger.warning(
                "repeating %s, because a task of an earlier handler failed to send: %s", place_of([job.record]), error
            )
            is_skipped = False
        else:
            is_skipped = await self._failed.is_skipped(job.record, error, attempts=job.attempts)
        if is_skipped or job.is_stale:
            self._finish(job)
            return
        self._scheduler.defer(job)
        if job.lane.is_ending:
            self._release(job.lane, lambda other: other is job)
        elif is_neighbours(error):
            self._retry(job)
        else:
            self._later(job, self._failed.delay_ms(job.attempts), partial(self._retry, job))

    def _retry(self, job: Job) -> None:
        self._scheduler.retry(job)
        self._wake()

    def _finish(self, job: Job) -> None:
        self._scheduler.finish(job)
        self._deliveries.processed(job.lane.state, job.record.offset)
        self._make_room(job.lane)


def _is_beyond_started(job: Job) -> bool:
    return job.record.offset > job.lane.last_started
