"""Validates the records of produced batches: immediately if that is quick, otherwise one step per turn.

Invariants: the batches of one producer for one partition stay in order, even when a small one follows a large one;
a producer with an id never waits for the batches of other producers. Waiting batches are limited by size, and
decompressed batches by count.
"""

from __future__ import annotations

import asyncio
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from typing import Any, Final, NamedTuple

from logcluster.broker.replication.replica import Replica
from logcluster.broker.requests.produce_call import IncomingBatch
from logcluster.model.caller import ANONYMOUS
from logcluster.model.errors import LogClusterError, MessageTooLarge, Overloaded, UnknownServerError
from logcluster.model.ids import TopicId
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX, MIB, UNCHECKED_BATCHES_SIZE_BYTES_MAX
from logcluster.model.probes import probe
from logcluster.model.steps import Steps
from logcluster.record.batch import validate_batch
from logcluster.record.header_filter import HeaderFilter, filter_in_steps, with_records
from logcluster.record.steps import BatchRecords, check_at_once, check_in_steps, decompression_cost
from logcluster.record.timestamps import times_in_header
from logcluster.runtime.disk import DiskExecutor
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.loop_budget import TURN_COST_MAX, LoopBudget
from logcluster.runtime.scope import TaskScope
from logcluster.runtime.step_runner import run_in_turns

DECOMPRESSED_ON_LOOP_SIZE_BYTES_MAX: Final = 1 * MIB
"""Takes about a millisecond, or four with gzip. Larger batches are decompressed on a thread."""
LARGE_SIZE_BYTES_MAX: Final = 4 * MIB
LARGE_RECORD_COUNT_MAX: Final = 100_000
LARGE_AT_ONCE_MAX: Final = 8
"""The number of batches that are decompressed concurrently. Those above either bound are handled one at a time."""

log = get_logger("scope")


class ProducerPartition(NamedTuple):
    """The key within which batches stay in order. All producers without an id count as one."""

    topic_id: TopicId
    partition: int
    producer_id: int


def producer_key(replica: Replica, producer_id: int) -> ProducerPartition:
    """Return the ordering key of a producer in a partition. `producer_id` is -1 if it has none."""
    return ProducerPartition(replica.topic_id, replica.index, producer_id)


Prepare = Callable[[], Coroutine[Any, Any, None]]
"""The work that remains before a batch may be appended."""
OnPrepared = Callable[[LogClusterError | None], None]
"""Called once with the error of `Prepare`, if any. Its own exceptions are logged."""


class _Waiting(NamedTuple):
    prepare: Prepare
    on_prepared: OnPrepared
    size_bytes: int
    user: str


class BatchChecks:
    """Validates records, and queues the batches that must wait. `close` cancels the checks in progress.

    Args:
        is_deep: whether to validate the records; otherwise only the order of the batches is preserved.
    """

    def __init__(self, *, disk: DiskExecutor, turns: LoopBudget, is_deep: bool = True) -> None:
        self.turns = turns
        self.is_deep = is_deep
        self._disk = disk
        self._scope = TaskScope("produce")
        self.queues: dict[ProducerPartition, deque[_Waiting]] = {}
        """The deferred batches of each producer."""
        self._waiting_size_bytes = 0
        self._large_slots = asyncio.Semaphore(LARGE_AT_ONCE_MAX)
        self._waiting_by_user: Counter[str] = Counter()
        self._huge_slot = asyncio.Semaphore(1)

    def is_busy(self, replica: Replica, producer_id: int) -> bool:
        """Whether a batch must be deferred, because an earlier one of its producer is, or this turn is full."""
        return self.turns.is_full or (bool(self.queues) and producer_key(replica, producer_id) in self.queues)

    def begin(self, batch: IncomingBatch) -> Prepare | None:
        """Check a batch now and set its `times`, or return the remaining work if that takes longer.

        Raises:
            CorruptMessage, InvalidRecord: see `check_in_steps`.
        """
        if not self.is_deep and batch.keys is None:
            batch.times = times_in_header(batch.header)
            return None
        try:
            checked = check_at_once(batch.data, batch.header, batch.keys)
            if checked is None:
                return self._begin_large(batch)
            cost, batch.times = checked
            self.turns.spend(cost)
            return None
        except LogClusterError:
            # The cost of the failed check is unknown, and more invalid batches may follow.
            self.turns.spend(TURN_COST_MAX)
            raise

    def _begin_large(self, batch: IncomingBatch) -> Prepare | None:
        header = batch.header
        try:
            records = BatchRecords(
                batch.data, header, size_bytes_max=DECOMPRESSED_ON_LOOP_SIZE_BYTES_MAX, origin=batch.origin
            )
        except MessageTooLarge:
            # Some codecs fail only after they have decompressed up to the limit.
            self.turns.spend(decompression_cost(header.codec, DECOMPRESSED_ON_LOOP_SIZE_BYTES_MAX))
            return partial(self._check_large, batch)
        self.turns.spend(decompression_cost(header.codec, records.size_bytes))
        steps = check_in_steps(records, batch.keys)
        if self.turns.is_full or records.is_concatenated:
            return partial(self._finish, batch, records, steps)
        self.turns.spend(next(steps))
        if records.size_bytes:
            return partial(self._finish, batch, records, steps)
        for cost in steps:
            self.turns.spend(cost)
        batch.times = records.times
        return None

    def defer(
        self,
        producer: ProducerPartition,
        prepare: Prepare,
        on_prepared: OnPrepared,
        *,
        size_bytes: int,
        user: str,
        waiting_size_bytes_max: int | None = None,
    ) -> None:
        """Run `prepare` and then `on_prepared`, after the producer's earlier deferred batches.

        Args:
            waiting_size_bytes_max: the limit for all deferred batches, including this one; None for the default.

        Raises:
            Overloaded: the limit is reached.
        """
        if waiting_size_bytes_max is None:
            waiting_size_bytes_max = UNCHECKED_BATCHES_SIZE_BYTES_MAX
        if user != ANONYMOUS and 8 * self._waiting_by_user[user] > waiting_size_bytes_max:
            waiting_size_bytes_max -= waiting_size_bytes_max // 4  # a quarter is reserved for light users
        if self._waiting_size_bytes and self._waiting_size_bytes + size_bytes > waiting_size_bytes_max:
            probe("produce.too_much_unchecked")
            raise Overloaded("too many batches are waiting to be appended", size_bytes=self._waiting_size_bytes)
        self._count(user, size_bytes)
        waiting = _Waiting(prepare, on_prepared, size_bytes, user)
        queue = self.queues.get(producer)
        if queue is not None:
            probe("produce.waited_for_earlier_batch")
            queue.append(waiting)
            return
        self.queues[producer] = queue = deque((waiting,))
        self._scope.spawn(self._drain(producer, queue), name=f"check-{producer.partition}")

    def _count(self, user: str, size_bytes: int) -> None:
        self._waiting_size_bytes += size_bytes
        if held_bytes := self._waiting_by_user.pop(user, 0) + size_bytes:
            self._waiting_by_user[user] = held_bytes

    async def _drain(self, producer: ProducerPartition, queue: deque[_Waiting]) -> None:
        try:
            while queue:
                prepare, on_prepared, size_bytes, user = queue[0]
                outcome = await _error_of(prepare)
                queue.popleft()
                self._count(user, -size_bytes)
                try:
                    on_prepared(outcome)
                except Exception as error:  # noqa: BLE001 - after a bug, the other batches must still get a response
                    unexpected(error)
        finally:
            for waiting in queue:
                self._count(waiting.user, -waiting.size_bytes)
            del self.queues[producer]

    async def check(self, batch: IncomingBatch, *, is_brief: bool = False) -> None:
        """Check a batch of any size, one step per turn.

        Args:
            is_brief: both the check and the append are quick, so they may run ahead of longer work.

        Raises:
            MessageTooLarge: it would decompress to more than the limit.
            CorruptMessage, InvalidRecord: see `check_in_steps`.
        """
        if self.is_deep or batch.keys is not None:
            await self.turns.next(is_brief=is_brief)
        remaining = self.begin(batch)
        if remaining is not None:
            await remaining()

    async def _check_large(self, batch: IncomingBatch) -> None:
        await self._with_decompressed(
            batch, lambda records: self._finish(batch, records, check_in_steps(records, batch.keys))
        )

    async def _with_decompressed(self, batch: IncomingBatch, use: Callable[[BatchRecords], Awaitable[None]]) -> None:
        if batch.header.record_count <= LARGE_RECORD_COUNT_MAX:
            async with self._large_slots:
                try:
                    records = await self._disk.run(
                        lambda: BatchRecords(batch.data, batch.header, size_bytes_max=LARGE_SIZE_BYTES_MAX)
                    )
                except MessageTooLarge:
                    pass
                else:
                    await use(records)
                    return
        probe("produce.huge_batch_checked")
        async with self._huge_slot:
            records = await self._disk.run(lambda: BatchRecords(batch.data, batch.header))
            await use(records)

    async def _finish(self, batch: IncomingBatch, records: BatchRecords, steps: Steps[None]) -> None:
        probe("produce.checked_in_steps")
        await self.turns.next()
        await run_in_turns(steps, self.turns)
        batch.times = records.times
        if records.is_concatenated:
            # Many consumers read only the first stream of a batch (docs/adr/0030).
            _replace_data(batch, await self._disk.run(records.as_one_stream))

    def filtered(self, batch: IncomingBatch, remaining: Prepare | None, header_filter: HeaderFilter) -> Prepare | None:
        """Add the filtering of headers to a check, whether or not records are validated."""
        if header_filter.exemption is not None and header_filter.exemption.search(batch.data):
            return remaining
        if remaining is None and self._is_unaffected(batch, header_filter):
            return None

        async def prepare() -> None:
            if remaining is not None:
                await remaining()
            await self._with_decompressed(batch, partial(self._rewrite, batch, header_filter))

        return prepare

    def _is_unaffected(self, batch: IncomingBatch, header_filter: HeaderFilter) -> bool:
        size_bytes = DECOMPRESSED_ON_LOOP_SIZE_BYTES_MAX
        try:
            records = BatchRecords(batch.data, batch.header, size_bytes_max=size_bytes)
            size_bytes = records.size_bytes
            return not records.contains_any(header_filter.markers)
        except MessageTooLarge:
            return False
        finally:
            self.turns.spend(decompression_cost(batch.header.codec, size_bytes))

    async def _rewrite(self, batch: IncomingBatch, header_filter: HeaderFilter, records: BatchRecords) -> None:
        if not records.contains_any(header_filter.markers):
            return
        changed = await run_in_turns(filter_in_steps(records, header_filter), self.turns)
        if changed is not None:
            _replace_data(batch, await self._disk.run(partial(with_records, batch.header, changed)))

    async def close(self) -> None:
        """Cancel the checks in progress, without calling their callbacks."""
        await self._scope.close()


def _replace_data(batch: IncomingBatch, data: bytes) -> None:
    batch.data, batch.header = data, validate_batch(data, size_bytes_max=BATCH_SIZE_BYTES_MAX)


async def _error_of(prepare: Prepare) -> LogClusterError | None:
    # A separate function: an error in a variable of the caller would form a cycle with its frame, and keep the batch.
    try:
        await prepare()
    except LogClusterError as error:
        return error
    except Exception as error:  # noqa: BLE001 - after a bug, the other batches must still get a response
        return unexpected(error)
    return None


def unexpected(error: Exception) -> LogClusterError:
    """Log a bug, and return the error for the client."""
    log.error("task_failed", task="produce", error=repr(error), exc_info=error)
    return UnknownServerError("unexpected error; see the broker's log for details")


def client_error(error: Exception) -> LogClusterError:
    """Return the error for the client, without a traceback that would keep its batch in memory."""
    return error.with_traceback(None) if isinstance(error, LogClusterError) else unexpected(error)
