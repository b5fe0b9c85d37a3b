"""Processes records concurrently with correct commits. Records with the same key are processed in order.

Each record goes to one of a fixed number of workers, chosen by key, and a worker handles one record at a time.
`deliveries` tracks which are processed; a partition can be committed up to its first unprocessed record.
"""

from __future__ import annotations

import asyncio
import zlib
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Final, TypeVar

from logcluster.client.fetching.deliveries import Item, SingleDeliveries
from logcluster.client.fetching.subscription import PartitionState
from logcluster.client.group.failures import FailedRecords
from logcluster.client.handlers import HandlerRunner
from logcluster.client.records import ConsumerRecord
from logcluster.model.errors import ShuttingDown
from logcluster.runtime.scope import TaskScope
from logcluster.runtime.time_limit import time_limit

Result = TypeVar("Result")
RECORDS_PER_WORKER_MAX: Final = 100
BATCH_RECORDS_MAX: Final = 500
FINISH_MS_MAX: Final = 30_000
"""Whoever closes a consumer waits so long for handlers that run."""
Take = Callable[[int], Coroutine[Any, Any, list[Item] | None]]
"""Takes the next records, at most so many; None at the end. Cancellation: nothing was taken."""


class Processing:
    """One call of `GroupConsumer.process`, with one queue per worker. The first failure stops all workers.

    Args:
        runner: the runner that `handler` calls, if it may use threads.
    """

    def __init__(
        self,
        handler: Callable[[ConsumerRecord], Awaitable[object]],
        deliveries: SingleDeliveries,
        *,
        concurrency: int,
        failed: FailedRecords,
        runner: HandlerRunner[ConsumerRecord] | None = None,
    ) -> None:
        self._handler = handler
        self._runner = runner
        self._is_ending = False
        self._deliveries = deliveries
        self._failed = failed
        self._queues: list[asyncio.Queue[Item]] = [asyncio.Queue(RECORDS_PER_WORKER_MAX) for _ in range(concurrency)]
        self._next = 0
        self._workers: list[asyncio.Task[None]] = []
        self._failure: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._is_over = asyncio.Event()

    async def run(self, take: Take) -> None:
        """Handle what `take` takes, until it says that this was all.

        Raises: what a handler raised, or `take`.
        """
        try:
            async with TaskScope("client/process", on_fault=lambda _name, _error: None) as scope:
                for number, queue in enumerate(self._queues):
                    self._workers.append(scope.spawn(self._work(queue), name=f"worker-{number}"))
                try:
                    await self._distribute(take, scope)
                finally:
                    self._is_ending = True
                    if self._runner is not None:
                        self._runner.close()
        finally:
            self._is_over.set()

    async def _distribute(self, take: Take, scope: TaskScope) -> None:
        while (items := await self._unless_failed(take(BATCH_RECORDS_MAX), scope)) is not None:
            for item in items:
                queue = self._queue_of(item[1])
                if queue.full():
                    await self._unless_failed(queue.put(item), scope)
                else:
                    queue.put_nowait(item)
        for queue in self._queues:
            await self._unless_failed(queue.join(), scope)

    # For whoever closes the consumer meanwhile.

    def fail(self, error: BaseException) -> None:
        """End with this error, unless another one was first."""
        if not self._failure.done():
            self._failure.set_exception(error)

    def is_asked_by_handler(self) -> bool:
        """Does a handler run this, which nobody can wait for here?"""
        return asyncio.current_task() in self._workers or (self._runner is not None and self._runner.is_caller)

    def is_asked_by_only_handler(self) -> bool:
        """As `is_asked_by_handler`, if no other handler can be running."""
        return len(self._queues) == 1 and self.is_asked_by_handler()

    async def wait_until_over(self) -> None:
        """Wait for the handlers that run, of a consumer that stops; those that take too long are cancelled."""
        try:
            async with time_limit(FINISH_MS_MAX):
                await self._is_over.wait()
        except TimeoutError:
            self.fail(ShuttingDown("the consumer was closed, and its handlers did not finish in time"))

    # Workers.

    def _queue_of(self, record: ConsumerRecord) -> asyncio.Queue[Item]:
        """All records of a key have the same one; those without a key take turns."""
        if record.key is None:
            self._next = (self._next + 1) % len(self._queues)
            return self._queues[self._next]
        return self._queues[zlib.crc32(record.key) % len(self._queues)]

    async def _work(self, queue: asyncio.Queue[Item]) -> None:
        abandoned: set[PartitionState] = set()
        while not self._is_ending:
            state, record = await queue.get()
            if state in abandoned:
                # One of the same key may be what was not handled, and this one must not overtake it.
                self._deliveries.released(state, record.offset)
            elif self._deliveries.begin(state, record.offset):
                try:
                    is_handled = await self._handle(state, record)
                except asyncio.CancelledError as error:
                    task = asyncio.current_task()
                    if task is None or task.cancelling():
                        raise
                    self.fail(error)  # not of this worker: the handler met a cancelled task of its own
                    return
                except Exception as error:  # noqa: BLE001 - the caller's of `process`, who gets it
                    self.fail(error)
                    return
                if is_handled:
                    self._deliveries.processed(state, record.offset)
                else:
                    abandoned.add(state)
                    self._deliveries.released(state, record.offset)
            queue.task_done()

    async def _handle(self, state: PartitionState, record: ConsumerRecord) -> bool:
        """Have a record handled, or skipped; False: it failed, and its partition ended before it was tried again."""
        attempts = 0
        while True:
            attempts += 1
            try:
                await self._handler(record)
            except Exception as error:  # noqa: BLE001 - the user says what becomes of it
                if self._is_ending:  # the handler has turned its cancellation into another error
                    return False
                if await self._failed.is_skipped(record, error, attempts=attempts):
                    return True
                if not await self._failed.wait(attempts, is_over=lambda: self._deliveries.is_finishing(state)):
                    return False
            else:
                return True

    async def _unless_failed(self, work: Coroutine[Any, Any, Result], scope: TaskScope) -> Result:
        """Do something, but no longer than handlers go well.

        Raises: what a handler raised; what `work` raises.
        """
        task = scope.spawn(work, name="step")
        try:
            await asyncio.wait({task, self._failure}, return_when=asyncio.FIRST_COMPLETED)
            if self._failure.done():
                self._failure.result()
            result: Result = await task
        finally:
            task.cancel()
        return result
