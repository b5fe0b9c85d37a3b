"""Reads the log ahead of a queue's workers, and finds the contents of acquired records."""

from __future__ import annotations

import asyncio
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext, suppress
from functools import partial
from itertools import filterfalse, pairwise
from typing import Final, TypeVar

from logcluster.broker.cluster_clock import is_certain
from logcluster.broker.queues.bodies import Reservation
from logcluster.broker.queues.boundary_gate import BoundaryGate
from logcluster.broker.queues.budget import QueueBudget
from logcluster.broker.queues.environment import Environment
from logcluster.broker.queues.expiry import MessageExpiry
from logcluster.broker.queues.fifo_delay import FifoDelay, delays_of
from logcluster.broker.queues.gaps import UnreadGaps
from logcluster.broker.queues.priority_scan import needs_cutting, prioritized
from logcluster.broker.queues.reading import (
    READ_SIZE_BYTES_MAX,
    STORE_ERRORS,
    STORE_WAIT_MS,
    CommittedRead,
    StoredBatch,
    log_generation,
    may_be_compacted,
    read_log,
    read_tail,
    retry_pause_ms,
)
from logcluster.broker.queues.unread_delays import UnreadDelays
from logcluster.broker.queues.window import WINDOW_SIZE_BYTES_MAX, HeldBatch, Portion, RecordWindow
from logcluster.broker.replication.reads import remote_source
from logcluster.broker.replication.replica import Replica
from logcluster.core.queues.memory import Pressure
from logcluster.core.queues.priorities import Priorities
from logcluster.core.queues.queue_partition import QueuePartitionState
from logcluster.core.queues.read_ahead import THROTTLED_COUNT
from logcluster.model.cloud.queues import TOPIC_PREFIX
from logcluster.model.errors import LogClusterError, MessageTooLarge, OffsetNotAvailable, OffsetOutOfRange
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX, DECOMPRESSED_BATCH_SIZE_BYTES_MAX, KIB, MIB
from logcluster.model.probes import probe
from logcluster.record.compression import Compression
from logcluster.record.header import read_header
from logcluster.record.priority import may_have_priority
from logcluster.record.queue_records import cut_batch, join_records
from logcluster.runtime.event_log import get_logger

log = get_logger("queues")

Decoded = TypeVar("Decoded")
FAILURE_AGE_MS_MAX: Final = 10_000
COMPACTED_AT_ONCE_COUNT_MAX: Final = 1_000
CUT_AT_ONCE_SIZE_BYTES_MAX: Final = 128 * KIB
COMPRESSED_AT_ONCE_SIZE_BYTES_MAX: Final = 16 * KIB
SCANNED_AT_ONCE_COUNT_MAX: Final = 1_000
LARGE_BATCH_SIZE_BYTES: Final = 256 * KIB
FOUND_SIZE_BYTES_MAX: Final = 16 * MIB
"""A search ends when it has this much. It must exceed the size of a response to a lease request or a peek."""
GAP_LENGTH_MAX: Final = 64
"""Wanted records that are at most this many offsets apart share one read."""


class _Found:
    """Collects records that may each be in a large batch of their own. Only the first batches are kept whole."""

    def __init__(self) -> None:
        self.portions: list[Portion] = []
        self.batches_bytes = self._records_bytes = 0

    @property
    def is_full(self) -> bool:
        return self._records_bytes >= FOUND_SIZE_BYTES_MAX

    def add(self, portion: Portion) -> None:
        is_whole = len(portion.offsets) == len(portion.batch.cut.offsets)
        size_bytes = portion.batch.records_size_bytes if is_whole else sum([size for _, size in portion.sizes()])
        is_kept = is_whole or self.batches_bytes < WINDOW_SIZE_BYTES_MAX or size_bytes > BATCH_SIZE_BYTES_MAX - KIB
        self.portions.append(portion if is_kept else _detached(portion))
        self.batches_bytes += portion.batch.size_bytes
        self._records_bytes += size_bytes


class LogReader:
    """Feeds one queue partition with records from its log.

    Args:
        on_records: called when the core has more records, and when reading pauses.

    Attributes:
        core: set when the queue state is loaded.
        gate: set with `core` if the queue is ordered and its topic has grown.
        charge: updates the core's memory pressure. It is set with `core`.
        failure: why reading ahead currently fails.
        is_reading: `on_records` will be called again.
        is_waiting_for_store: the next records to deliver are being loaded from the object store.
        store_failure: why that currently fails.
    """

    def __init__(
        self,
        replica: Replica,
        environment: Environment,
        expiry: MessageExpiry,
        budget: QueueBudget,
        *,
        on_records: Callable[[], None],
    ) -> None:
        self.core: QueuePartitionState | None = None
        self.gate: BoundaryGate | None = None
        self.window = RecordWindow(environment.memory)
        self.gaps = UnreadGaps(replica)
        self.delays = UnreadDelays(replica)
        is_fifo = replica.topic.startswith(TOPIC_PREFIX) and replica.topic.endswith(".fifo") and expiry.is_topics_queue
        self.fifo = FifoDelay(replica.topic_id, environment) if is_fifo else None
        self._expiry = expiry
        self._budget = budget
        self._largest_batch_bytes = self._largest_record_bytes = 0
        self._is_retiming = self._is_applying_delay = False
        self._replica = replica
        self._environment = environment
        self._on_records = on_records
        self.charge: Callable[[QueuePartitionState], None] = _nothing
        self.failure: LogClusterError | None = None
        self._redelivery_failure: tuple[LogClusterError, int] | None = None
        self.is_reading = self.is_waiting_for_store = False
        self.store_failure: LogClusterError | None = None
        self._is_over = False
        self._checked_generation = -1
        """Of the log when the unfinished records were last looked up in it."""
        self._is_checking = False
        self._wanted_offset = 0
        self._progress: asyncio.Event | None = None
        self._record_size_bytes = READ_SIZE_BYTES_MAX
        """The bytes of log for each deliverable record in the last read, from which the next read gets its size."""

    def end(self) -> None:
        """Read no more, and hold nothing."""
        self._is_over = True
        self.window.clear()
        self.delays = UnreadDelays(self._replica)
        self._expiry.end()
        if self.gate is not None:
            self.gate.end()
        self.core = self.failure = self.store_failure = self._redelivery_failure = None
        self._on_records = self.charge = _nothing

    def reserve(self, count: int, size_bytes_max: int, *, is_copy: bool = False) -> Reservation:
        """Reserve memory for records and their batch. Dead letters may wait long, so they have their own share."""
        size_bytes = min(count * self._largest_record_bytes, size_bytes_max) + self._largest_batch_bytes
        environment, owner = self._environment, self._budget.owner
        user = f"{owner}\0letters" if is_copy else owner
        return Reservation(
            environment.bodies, environment.pools["queue_bodies"], user, size_bytes or READ_SIZE_BYTES_MAX
        )

    def follow_log(self) -> None:
        """Forget the records that have been deleted or compacted away, and their bodies."""
        log_start_offset, generation = self.log_start_offset, log_generation(self._replica)
        self.window.follow(generation, log_start_offset)
        core = self.core
        if core is None:
            return
        if core.forget_deleted(log_start_offset):
            probe("queue.read.passed_deleted")
            self._on_records()
        if generation != self._checked_generation and may_be_compacted(self._replica) and not self._is_checking:
            self._is_checking = True
            self._environment.scope.spawn(
                self._forget_compacted(core, generation), name=f"compacted-{self._replica.index}"
            )

    async def _forget_compacted(self, core: QueuePartitionState, generation: int) -> None:
        """Look up the unfinished records: one that is blocked or waits for a retry is not read otherwise."""
        from_offset, end_offset = 0, self._replica.last_stable_offset
        try:
            while not self._is_over:
                offsets = core.unfinished(from_offset, COMPACTED_AT_ONCE_COUNT_MAX)
                if not offsets or offsets[0] >= end_offset:
                    self._checked_generation = generation
                    return
                gone: list[int] = []
                async with self._slot(offsets[0]):
                    left = await self._find(offsets, _Found(), gone)
                from_offset = left[0] if left else offsets[-1] + 1
                if gone and not self._is_over:
                    core.forget_compacted(gone)
                    self._on_records()
        except LogClusterError as error:
            await self._environment.clock.sleep_ms(retry_pause_ms(error))  # a later `follow_log` starts over
        finally:
            self._is_checking = False

    def follow_queue(self) -> None:
        """Drop the bodies that no worker will ask for soon, and apply a changed time to live or delay."""
        core = self.core
        if core is None:
            return
        self.follow_delay()
        self.delays.forget_below(core.waiting.unknown_offset)
        if self.window.size_bytes and self._expiry.is_topics_queue and not (core.has_sessions or core.leases.count):
            self.window.clear()  # it can stay loaded for days, and must not displace the records of busy queues
        elif self.window.size_bytes:
            first = core.unfinished(0, 1, includes_parked=False)
            self.window.follow(self.window.generation, min(first, default=core.read_offset))
        if self._expiry.is_outdated and not self._is_retiming:
            self._is_retiming, core.message_ttl_ms = True, -1
            core.rescan()
            self.require_scan()
            self._environment.scope.spawn(self._retime(core), name=f"retime-{self._replica.index}")

    async def _retime(self, core: QueuePartitionState) -> None:
        """Read the unfinished records again for their timestamps, which are not kept in memory."""
        rule, from_offset, end_offset = self._expiry.rule, 0, self._replica.last_stable_offset
        try:
            while not self._is_over:
                offsets = core.unfinished(from_offset, COMPACTED_AT_ONCE_COUNT_MAX)
                if not offsets or offsets[0] >= end_offset:
                    self._expiry.applied_rule, core.message_ttl_ms = rule, rule[0] or 0
                    self._expiry.has_doubtful_times &= not is_certain(self._environment.clock)
                    self._on_records()
                    return
                left = await self._retime_first(core, offsets)
                from_offset = left[0] if left else offsets[-1] + 1
                self._on_records()
        except LogClusterError as error:
            await self._environment.clock.sleep_ms(retry_pause_ms(error))  # a later `follow_queue` starts over
        finally:
            self._is_retiming = False

    async def _retime_first(self, core: QueuePartitionState, offsets: list[int]) -> list[int]:
        async with self._slot(offsets[0]):
            left = await self._find(offsets, found := _Found(), [])
        for batch, chosen in found.portions:
            times = dict(self._expiry.times(batch.cut))
            # Under a time to live, only a redriven record has no expiry time. Its timestamp is the original's.
            timed = chosen if self._expiry.applied_rule[0] is None else filter(core.waiting.expires, chosen)
            core.set_expiries([(offset, times.get(offset, 0)) for offset in timed])
        return left

    def follow_delay(self) -> None:
        """Begin to apply a changed delay of a FIFO queue."""
        if (fifo := self.fifo) is None or (core := self.core) is None:
            return
        if fifo.refresh(core):
            self.delays = UnreadDelays(self._replica, fifo.delay_ms)
            self._on_records()
        if fifo.is_outdated and not self._is_applying_delay:
            self._is_applying_delay = True
            self._environment.scope.spawn(self._apply_delay(core, fifo), name=f"delay-{self._replica.index}")

    @property
    def is_delay_pending(self) -> bool:
        """Whether the times of some records may not reflect a FIFO queue's delay yet."""
        return self.fifo is not None and (self._is_applying_delay or self.fifo.is_holding_back)

    async def _apply_delay(self, core: QueuePartitionState, fifo: FifoDelay) -> None:
        clock, from_offset, end_offset = self._environment.clock, 0, 0
        while not self._is_over:
            if fifo.is_outdated:
                fifo.is_outdated, from_offset, end_offset = False, 0, self._replica.last_stable_offset
            offsets = core.unfinished(from_offset, COMPACTED_AT_ONCE_COUNT_MAX)
            if not offsets or offsets[0] >= end_offset:
                break
            try:
                async with self._slot(offsets[0]):
                    left = await self._find(offsets, found := _Found(), [])
            except LogClusterError as error:
                await clock.sleep_ms(retry_pause_ms(error))
                continue
            for batch, chosen in found.portions:
                times = {offset: time_ms for offset, time_ms, _ in delays_of(batch.cut, fifo.delay_ms, clock.now_ms())}
                core.set_delays([(offset, times.get(offset, 0)) for offset in chosen], clock.now_ms())
            from_offset = left[0] if left else offsets[-1] + 1
            self._on_records()
            await clock.sleep_ms(0)
        self._is_applying_delay = fifo.is_holding_back = False
        self._on_records()

    @property
    def log_start_offset(self) -> int:
        """Records below it are deleted."""
        return self._replica.start_offset

    @property
    def redelivery_failure(self) -> LogClusterError | None:
        """Why a recent attempt to read records again has failed, unless a later one has succeeded."""
        if self.store_failure is not None or self._redelivery_failure is None:
            return self.store_failure
        error, failed_ms = self._redelivery_failure
        return error if self._environment.clock.monotonic_ms() - failed_ms < FAILURE_AGE_MS_MAX else None

    def read_on(self) -> None:
        """Read what is there, as far as the queue has room."""
        if not self.is_reading and (self._wants_more() or self._wants_scan()):
            self.is_reading = True
            self._environment.scope.spawn(self._run(), name=f"read-{self._replica.index}")

    def _wants_more(self) -> bool:
        core = self.core
        if core is None or self._is_over:
            return False
        core.end_offset = stable_offset = self._replica.last_stable_offset
        if core.read_offset >= stable_offset:
            return False
        if self.gate is not None and self.gate.held_offset is not None:
            return False
        if self._wanted_count(core) > 0:
            return core.priorities is None or not core.priorities.is_ranking
        if (priorities := core.priorities) is not None:
            has_room = self.window.size_bytes < WINDOW_SIZE_BYTES_MAX // 2 or not priorities.has_ready
            return not priorities.is_ranking and (priorities.must_read or (has_room and self._demand(core) > 0))
        if self._demand(core) <= 0:
            return False
        # More bodies than there is room for would push out those that are wanted next.
        return self.window.size_bytes < WINDOW_SIZE_BYTES_MAX // 2 or not core.ready_count

    def _demand(self, core: QueuePartitionState) -> int:
        return max(self._wanted_count(core), core.demand(self._record_size_bytes, is_reading=self.is_reading))

    def _wanted_count(self, core: QueuePartitionState) -> int:
        count = self._wanted_offset - core.read_offset
        return min(count, core.room()) if count > 0 else 0

    def read_up_to(self, end_offset: int) -> None:
        """Read the records below an offset although no worker wants them, as far as the queue has room."""
        self._wanted_offset = max(self._wanted_offset, min(end_offset, self._replica.last_stable_offset))
        self.read_on()

    def _wants_scan(self) -> bool:
        priorities = None if self.core is None else self.core.priorities
        if priorities is None:
            return False
        return priorities.scan_offset < priorities.scan_end(self._replica.last_stable_offset)

    def require_scan(self) -> None:
        """Hold back deliveries until the priorities of all records that are committed now are known."""
        if self.core is not None and self.core.priorities is not None:
            self.core.priorities.due_offset = self._replica.last_stable_offset
            self.read_on()

    async def wait_for_scan(self, timeout_ms: int) -> None:
        """Wait until `require_scan` holds nothing back and a record is ready, or until reading pauses."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_ms / 1000):
                while self.is_reading and self.core is not None and not self.core.ready_count:
                    self._progress = self._progress or asyncio.Event()
                    await self._progress.wait()

    def _report_progress(self) -> None:
        if self._progress is not None:
            self._progress.set()
            self._progress = None

    async def _run(self) -> None:
        try:
            while (wants_more := self._wants_more()) or self._wants_scan():
                try:
                    assert self.core is not None
                    if not self._may_be_large(self.core.read_offset):
                        await (self._read_once() if wants_more else self._scan_once())
                    else:
                        await self._read_large()
                    self._report_progress()
                    self.failure = None
                except LogClusterError as error:
                    # A damaged log ends the leadership soon; whatever else it is may pass.
                    probe("queue.read.failed")
                    if self.failure is None or self.failure.code != error.code:
                        partition = str(self._replica.topic_partition)
                        log.warning("queue_read_failed", partition=partition, error=repr(error))
                        self._on_records()  # requests that wait for the reader can report the failure
                    self.failure = error
                    await self._environment.clock.sleep_ms(retry_pause_ms(error))
        finally:
            self.is_reading, self.failure = False, None
            self._report_progress()
        if not self._is_over:
            self._on_records()

    def _may_be_large(self, offset: int) -> bool:
        """Whether a read needs one of `large_reads`. A slow object store must not occupy them."""
        size_bytes = self._largest_batch_bytes or self._replica.log.size_bytes
        return size_bytes >= LARGE_BATCH_SIZE_BYTES and remote_source(self._replica, offset) is None

    def _slot(self, offset: int) -> AbstractAsyncContextManager[None]:
        """Held during a whole search, so that few searches have partial results at a time."""
        slots = self._environment.bodies.large_reads
        return (
            slots.take(self._budget.owner) if self._may_be_large(max(offset, self.log_start_offset)) else nullcontext()
        )

    async def _read_large(self) -> None:
        async with self._environment.bodies.large_reads.take(self._budget.owner):
            if self._wants_more():
                await self._read_once()
            elif self._wants_scan():
                await self._scan_once()

    def _is_behind_log(self, core: QueuePartitionState) -> bool:
        return core.log_start_offset < self.log_start_offset or self.window.generation != log_generation(self._replica)

    async def _read_once(self) -> None:
        core = self.core
        assert core is not None
        if self._is_behind_log(core):
            self.follow_log()
            return
        read = await self._read_at(core.read_offset, self._demand(core) or SCANNED_AT_ONCE_COUNT_MAX)
        for stored in read.batches:
            if self.gate is not None and self.gate.holds(stored.header):
                read = read._replace(next_offset=stored.header.base_offset)
                break
            if not self._wants_more():
                return  # well compressed batches hold far more than was asked for
            batch = await self._cut(stored)
            if self._is_over:
                return
            if core.priorities is not None and not await self._scan_read(core, core.priorities, batch):
                return
            self._add(core, batch)
            del batch  # the window may evict it while the next one is cut
            if core.read_offset < stored.header.next_offset:
                return  # the next read begins with the rest of this batch
        if not self._is_over and core.read_offset < read.next_offset:
            core.add((), (), next_offset=read.next_offset)
            self._on_records()

    def _add(self, core: QueuePartitionState, batch: HeldBatch) -> None:
        """Give the queue a batch. If memory is short, it takes slices for as long as it has room."""
        cut, parked_count = batch.cut, core.parked.count
        begin, delays = bisect_left(cut.offsets, core.read_offset), cut.delays
        if self.fifo is not None:
            delays = delays_of(cut, self.fifo.delay_ms, self._environment.clock.now_ms())
        expiries, graced = self._expiry.of_unread(cut, core)
        wall_ms = self._environment.clock.now_ms() if delays else 0
        if len(cut.offsets) > begin + THROTTLED_COUNT:
            self.charge(core)  # many queues may have begun to read at once
        while (end := begin + THROTTLED_COUNT) < len(cut.offsets) and core.pressure >= Pressure.SHORT:
            first, stop = (cut.offsets[begin],), (cut.offsets[end],)
            core.add(
                cut.offsets[begin:end],
                cut.key_hashes[begin:end],
                next_offset=cut.offsets[end],
                expiries=expiries[bisect_left(expiries, first) : (expiry_count := bisect_left(expiries, stop))],
                delays=delays[bisect_left(delays, first) : bisect_left(delays, stop)],
                wall_ms=wall_ms,
            )
            begin, expiries = end, expiries[expiry_count:]
            if not core.room():
                break
        else:
            offsets, keys, next_offset = cut.offsets[begin:], cut.key_hashes[begin:], cut.header.next_offset
            core.add(offsets, keys, next_offset=next_offset, expiries=expiries, delays=delays, wall_ms=wall_ms)
        batch.waiting_count -= core.parked.count - parked_count
        if batch.waiting_count > 0:
            self.window.add(batch)
        core.expire_after_delivery(graced)
        self._on_records()

    async def _scan_read(self, core: QueuePartitionState, priorities: Priorities, batch: HeldBatch) -> bool:
        """Scan a batch that the queue is about to read. Return False if the queue must not read it now."""
        cut = batch.cut
        records = await self._prioritized(core, batch) if priorities.scan_offset < cut.header.next_offset else []
        if self._is_over or core.priorities is not priorities or priorities.is_ranking:
            return False
        core.add((), (), next_offset=cut.header.base_offset)  # the index must not span a long gap
        priorities.scan(records, cut.header.next_offset)
        batch.waiting_count = priorities.count_untaken(cut.offsets)
        return True

    async def _scan_once(self) -> None:
        """Scan the next part of the log for priorities, and keep none of its records."""
        core = self.core
        assert core is not None and core.priorities is not None
        if self._is_behind_log(core):
            self.follow_log()
            return
        priorities, turns = core.priorities, self._environment.turns
        end_offset = priorities.scan_end(self._replica.last_stable_offset)
        from_offset = max(priorities.scan_offset, self.log_start_offset)
        read = await self._read_at(from_offset, max(1, end_offset - from_offset))
        records: list[tuple[int, int, int]] = []
        for stored in read.batches:
            if turns.is_full:
                await turns.next()
            turns.spend(1 + len(stored.data) // KIB)
            if core.policy.default_priority or needs_cutting(stored):
                records = await self._prioritized(core, await self._cut(stored))
            if self._is_over or core.priorities is not priorities:
                return
            if records:
                priorities.scan(records, min(stored.header.next_offset, end_offset))
                records = []
        if not self._is_over and core.priorities is priorities:
            priorities.scan((), min(read.next_offset, end_offset))
            self._on_records()

    async def _prioritized(self, core: QueuePartitionState, batch: HeldBatch) -> list[tuple[int, int, int]]:
        cut, default = batch.cut, core.policy.default_priority
        if not default and not any(map(may_have_priority, cut.records)):
            return []
        find = partial(prioritized, cut, dict(self._expiry.of_scanned(cut, core)), default)
        return await self._environment.disk.run(find) if len(cut.offsets) > SCANNED_AT_ONCE_COUNT_MAX else find()

    async def _read_at(self, offset: int, record_count: int) -> CommittedRead:
        """Read about this many records, and at least one batch. Any excess would be parsed again by the next read."""
        size_bytes_max = min(record_count * self._record_size_bytes, READ_SIZE_BYTES_MAX)
        read = read_tail(self._replica, offset, size_bytes_max)
        if read is None:
            read = await read_log(self._replica, offset, size_bytes_max, self._environment.disk)
        if read.batches:
            self._record_size_bytes = -(-read.size_bytes // sum(stored.header.record_count for stored in read.batches))
        elif read.size_bytes:
            self._record_size_bytes = 2 * read.size_bytes  # to pass a large aborted transaction in few reads
        return read

    async def _cut(self, stored: StoredBatch, *, finds_delays: bool = True) -> HeldBatch:
        """Cut a batch in a turn that has room for it, or off the event loop if it is large."""
        turns = self._environment.turns
        header, data, _ = stored
        is_plain = header.codec is Compression.NONE
        size_bytes_max = CUT_AT_ONCE_SIZE_BYTES_MAX if is_plain else COMPRESSED_AT_ONCE_SIZE_BYTES_MAX

        def cut(limit_bytes: int = BATCH_SIZE_BYTES_MAX) -> HeldBatch:
            return HeldBatch(stored, cut_batch(data, header, finds_delays=finds_delays, size_bytes_max=limit_bytes))

        batch: HeldBatch | None = None
        try:
            if len(data) > size_bytes_max:
                batch = await self._environment.disk.run(cut)
            else:
                if turns.is_full:
                    await turns.next()
                turns.spend(header.record_count + len(data) // KIB)
                batch = cut()
        except MessageTooLarge as error:
            error.__traceback__ = error.__context__ = None  # their frames hold the partial output
        if batch is None:
            async with self._environment.bodies.large_decompressions.take(self._budget.owner):
                batch = await self._environment.disk.run(partial(cut, DECOMPRESSED_BATCH_SIZE_BYTES_MAX))
        self._largest_batch_bytes = max(self._largest_batch_bytes, batch.size_bytes)
        self._largest_record_bytes = max(self._largest_record_bytes, batch.records_size_bytes // header.record_count)
        return batch

    async def take(self, offsets: Sequence[int]) -> tuple[list[Portion], list[int], Sequence[int]]:
        """Find the records at these ascending offsets.

        Returns:
            The records; the offsets of those that are no longer in the log; and the last offsets, from the first
            record that is too much or that the object store did not provide in time. The caller must give those back.

        Raises:
            LogClusterError: the log cannot be read.
        Cancellation: atomic.
        """
        if self.core is not None and self._is_behind_log(self.core):
            self.follow_log()
        deleted_count = bisect_left(offsets, self.log_start_offset)
        portions, missing = self.window.take(offsets[deleted_count:] if deleted_count else offsets)
        if not missing and not deleted_count:
            return portions, missing, ()
        probe("queue.record.read_again")
        try:
            found, gone, left = await self._look_briefly([*offsets[:deleted_count], *missing])
        except LogClusterError as error:
            self._redelivery_failure = (error, self._environment.clock.monotonic_ms())
            raise
        self._redelivery_failure = None
        for portion in found.portions:
            self._keep(portion)
        portions = sorted([*portions, *found.portions], key=lambda portion: portion.offsets[0])
        if not left:
            return portions, gone, ()
        self.put_back(portions, left[0])
        if not (found.is_full or self.is_waiting_for_store or self._is_over):
            self.is_waiting_for_store = True
            self._environment.scope.spawn(self._wait_for_store(left), name=f"store-{self._replica.index}")
        before = [portion for portion in portions if portion.offsets[-1] < left[0]]
        return before, gone, offsets[bisect_left(offsets, left[0]) :]

    async def _look_briefly(self, offsets: list[int]) -> tuple[_Found, list[int], list[int]]:
        """As `look`, but also return the offsets that are left when the object store fails or is slow.

        The caller's locks are running, and its response may have records of other queues.
        """
        found, clock = _Found(), self._environment.clock
        gone: list[int] = []
        deadline_ms = clock.monotonic_ms() + STORE_WAIT_MS
        with suppress(TimeoutError, *STORE_ERRORS):
            async with self._slot(offsets[0]):
                while offsets and not found.is_full:
                    is_remote = remote_source(self._replica, offsets[0]) is not None
                    async with asyncio.timeout((deadline_ms - clock.monotonic_ms()) / 1000 if is_remote else None):
                        offsets = await self._find(offsets, found, gone)
        return found, gone, offsets

    async def _wait_for_store(self, offsets: list[int]) -> None:
        """Load the first of these records into the window, unless they are finished or deleted before that."""
        probe("queue.read.waited_for_store")
        try:
            while self.core is not None and (offsets := list(filterfalse(self.core.is_finished, offsets))):
                try:
                    portions, _ = await self.look(offsets, WINDOW_SIZE_BYTES_MAX // 2)
                except LogClusterError as error:
                    self.store_failure = error
                    self._on_records()
                    await self._environment.clock.sleep_ms(retry_pause_ms(error))
                else:
                    for portion in portions:
                        self._keep(Portion(portion.batch, []))
                    break
        finally:
            self.is_waiting_for_store, self.store_failure = False, None
        self._on_records()

    async def look(self, offsets: list[int], size_bytes_max: int | None = None) -> tuple[list[Portion], list[int]]:
        """The records at these offsets and the offsets of deleted ones, without taking them. Raises: as `take`.

        Args:
            size_bytes_max: the last ones are left out when the batches read until then are so large. They always are
                after `FOUND_SIZE_BYTES_MAX` of records.
        """
        found = _Found()
        gone: list[int] = []
        async with self._slot(offsets[0]) if offsets else nullcontext():
            while offsets and not found.is_full and (size_bytes_max is None or found.batches_bytes < size_bytes_max):
                offsets = await self._find(offsets, found, gone)
        return found.portions, gone

    async def decode_each(
        self, offsets: list[int], decode: Callable[[Sequence[Portion]], dict[int, Decoded]]
    ) -> dict[int, Decoded]:
        """Read the records at ascending offsets, and run `decode` over them on a disk thread.

        Each record may be in a large batch of its own, so only a bounded number of bytes is held at a time. Records
        that are no longer in the log are missing from the result.
        """
        decoded: dict[int, Decoded] = {}
        while offsets:
            portions, gone = await self.look(offsets, BATCH_SIZE_BYTES_MAX)
            decoded.update(await self._environment.disk.run(partial(decode, portions)))
            seen = {*gone, *(offset for portion in portions for offset in portion.offsets)}
            offsets = [offset for offset in offsets if offset not in seen]
            portions.clear()
        return decoded

    def put_back(self, portions: Sequence[Portion], from_offset: int) -> None:
        """Records from an offset on were taken, and nobody got them."""
        for batch, offsets in portions if not self._is_over else ():
            count = len(offsets) - bisect_left(offsets, from_offset)
            if count:
                self.window.add_again(batch, count)

    def _keep(self, portion: Portion) -> None:
        """Many records of a batch may be asked for one by one: cut it once for all of them."""
        core, cut = self.core, portion.batch.cut
        if core is not None and not self._is_over:
            unfinished = core.unfinished(cut.offsets[0], len(cut.offsets))
            count = bisect_right(unfinished, cut.offsets[-1])
            if core.priorities is not None:
                count += core.priorities.count_ahead(cut.offsets[0], cut.offsets[-1])
            if count > len(portion.offsets):
                self.window.add_again(portion.batch, count - len(portion.offsets))

    async def scan(self, from_offset: int, count_max: int, is_wanted: Callable[[int], bool]) -> list[Portion]:
        """Records from an offset on that nobody needs to have read. Raises and cancellation: as `take`."""
        found = _Found()
        from_offset = max(from_offset, self._replica.start_offset)
        read_count = count_max
        async with self._slot(from_offset):
            while count_max and from_offset < self._replica.last_stable_offset:
                read = await self._read_at(from_offset, read_count)
                read_count *= 2  # most records may be unwanted
                for stored in read.batches:
                    batch = await self._cut(stored)
                    wanted = [offset for offset in batch.cut.offsets if offset >= from_offset and is_wanted(offset)]
                    if wanted:
                        found.add(Portion(batch, wanted[:count_max]))
                        count_max -= len(wanted)
                        if count_max <= 0 or found.is_full:
                            return found.portions
                    del batch
                if read.next_offset <= from_offset:
                    break
                from_offset = read.next_offset
        return found.portions

    async def _find(self, offsets: list[int], found: _Found, gone: list[int]) -> list[int]:
        """Find the first of these records, and those near it; returns the offsets that are left."""
        deleted_count = bisect_left(offsets, self._replica.start_offset)
        if deleted_count:
            gone += offsets[:deleted_count]
            return offsets[deleted_count:]
        try:
            read = await self._read_at(offsets[0], _first_run_length(offsets))
        except OffsetOutOfRange:
            if offsets[0] < self._replica.start_offset:
                return offsets  # deleted in this moment
            raise
        if read.next_offset <= offsets[0]:
            raise OffsetNotAvailable(offset=offsets[0], next_offset=read.next_offset)
        count = bisect_left(offsets, read.next_offset)
        seen: set[int] = set()
        for stored in read.batches:
            header = stored.header
            if found.is_full:
                count = bisect_left(offsets, header.base_offset)
                break
            wanted = offsets[bisect_left(offsets, header.base_offset) : bisect_right(offsets, header.last_offset)]
            if wanted:
                batch = await self._cut(stored, finds_delays=self._is_applying_delay)
                held = frozenset(batch.cut.offsets)
                chosen = [offset for offset in wanted if offset in held]
                if chosen:
                    found.add(Portion(batch, chosen))
                    seen.update(chosen)
                del batch
        gone += [offset for offset in offsets[:count] if offset not in seen]  # compaction
        return offsets[count:]


def _detached(portion: Portion) -> Portion:
    """Copy a portion without the other records of its batch. Its generation keeps it out of the window."""
    cut, offsets = portion.batch.cut, portion.offsets
    data = join_records(cut, offsets)
    header = read_header(data)
    return Portion(HeldBatch(StoredBatch(header, data, -2), cut_batch(data, header)), offsets)


def _first_run_length(offsets: Sequence[int]) -> int:
    """The number of offsets from the first of these to the last one before a long gap."""
    last = next((one for one, following in pairwise(offsets) if following - one > GAP_LENGTH_MAX), offsets[-1])
    return last - offsets[0] + 1


def _nothing(*_: object) -> None:
    """The callback of a reader whose queue is over."""
