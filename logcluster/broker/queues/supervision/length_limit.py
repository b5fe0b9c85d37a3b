"""Measures the ready records of a loaded queue, and ends the oldest ones while there are too many (`drop-head`).

Workers that wait for records take them before any are ended. Without such a worker the limit applies at once, and the
queue delivers nothing until the excess records have ended.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import Final

from logcluster.broker.queues.environment import Environment
from logcluster.broker.queues.expiry import AWAITED_MS
from logcluster.broker.queues.partition_driver import QueuePartitionDriver
from logcluster.broker.queues.reading import (
    READ_SIZE_BYTES_MAX,
    STORE_ERRORS,
    CommittedRead,
    read_log,
    read_tail,
    retry_pause_ms,
)
from logcluster.broker.queues.supervision.length_guard import Measured
from logcluster.broker.queues.window import Portion
from logcluster.core.queues.length_limits import Length, LengthLimits, RecordSizes
from logcluster.core.queues.queue_partition import QueuePartitionState
from logcluster.model.errors import LogClusterError
from logcluster.model.limits import KIB
from logcluster.record.compression import Compression
from logcluster.record.header import read_header
from logcluster.record.value_sizes import is_quick_to_measure, value_sizes

HEAD_START_MS: Final = 200
"""Waiting workers have this long to take new records before those count against the limit."""
ENDED_PER_TURN_MAX: Final = 1_000
ARCHIVING_COUNT_MAX: Final = 50_000
"""No more records end while so many wait to be dead-lettered."""
AT_ONCE_SIZE_BYTES_MAX: Final = 128 * KIB
SETTLE_PAUSE_MS: Final = 2


class LengthLimit:
    """The length limit of one loaded queue partition; see `Limit`."""

    def __init__(
        self, queue: QueuePartitionDriver, limits: LengthLimits, environment: Environment, *, drops_head: bool
    ) -> None:
        self._queue = queue
        self._replica = queue.leadership.replica
        self._limits = limits
        self._environment = environment
        self._drops_head = drops_head
        self._sizes: RecordSizes | None = None
        self._missing: list[int] = []
        """Tracked records whose sizes must be read."""
        self._gone: frozenset[int] = frozenset()
        """Tracked records that are no longer in the log."""
        self._is_reading = False
        self._due_offset = self._replica.last_stable_offset
        """The limit applies to the records below this offset."""
        self._applied_offset = -1
        self._timer: asyncio.TimerHandle | None = None
        self.is_holding_back = drops_head
        self.failure: LogClusterError | None = None

    @property
    def _core(self) -> QueuePartitionState | None:
        """The queue's state, while this limit is in force."""
        return self._queue.core if self._queue.limit is self else None

    @property
    def size_bytes(self) -> int:
        return 16 * len(self._sizes or ())

    def measure(self) -> Measured | None:
        """The ready records, as far as they have been measured. None until the tracked records are measured."""
        core = self._core
        if core is None:
            return None
        sizes = self._follow(core)
        limits = self._limits
        if limits.size_bytes_max is None and sizes.gap_end_offset <= core.read_offset <= sizes.end_offset:
            length = Length(core.waiting.counts(sizes.end_offset).ready, 0)
        else:
            length, missing = core.waiting.measure(sizes)
            self._missing = [offset for offset in missing if offset not in self._gone]
            if self._missing:
                self._read_later()
                return None
        return Measured(length, sizes.end_offset, is_exact=not core.is_starting and core.waiting.is_measurable)

    # -- ending the oldest records -----------------------------------------------------------------------------------

    def on_change(self) -> None:
        """Records were committed, or the queue has changed."""
        core = self._core
        if not self._drops_head:
            if core is not None:
                self._follow(core)
            return
        end_offset = self._replica.last_stable_offset
        if core is None or not self._queue.credit():
            self._due_offset = end_offset
        elif self._due_offset < end_offset and self._timer is None:
            self._start_timer(end_offset, AWAITED_MS)
        was_holding_back, self.is_holding_back = self.is_holding_back, core is None or not self._apply(core)
        if core is not None and not self.is_holding_back:
            core.end_restore()
            self._applied_offset = self._due_offset
            if was_holding_back:
                self._queue.look_again()

    def _start_timer(self, end_offset: int, left_ms: int) -> None:
        loop = asyncio.get_running_loop()
        self._timer = loop.call_later(HEAD_START_MS / 1000, self._on_timer, end_offset, left_ms - HEAD_START_MS)

    def _on_timer(self, end_offset: int, left_ms: int) -> None:
        if left_ms > 0 and self._queue.is_awaited and self._core is not None:
            self._start_timer(end_offset, left_ms)
            return
        self._timer = None
        self._due_offset = max(self._due_offset, end_offset)
        if self._core is not None:
            self.on_change()

    def _apply(self, core: QueuePartitionState) -> bool:
        """End some of the excess records, and return whether the queue may deliver."""
        if self._is_certainly_within(core):
            self._follow(core)
            return True
        measured, sizes = self.measure(), self._sizes
        if measured is None or sizes is None or not measured.is_exact or measured.end_offset < self._due_offset:
            return False
        later = sizes.between(self._due_offset, measured.end_offset)
        present = Length(measured.length[0] - later[0], measured.length[1] - later[1])
        if not self._limits.is_exceeded(*present):
            return True
        if core.describe().archiving_count >= ARCHIVING_COUNT_MAX:
            return True  # the dead letters are stalled, and only workers can shorten the queue
        if self._limits.size_bytes_max is None:
            count = present.record_count - (self._limits.count_max or 0)
        else:
            oldest = core.waiting.oldest(ENDED_PER_TURN_MAX)
            count = self._limits.excess_count(present, (sizes.size_of(offset) or 0 for offset in oldest))
        ended = core.waiting.end_oldest(min(count, ENDED_PER_TURN_MAX), "overflow")
        if not ended:
            self._queue.reader.read_on()
            return not self._queue.reader.is_reading
        self._queue.look_again()
        ended_bytes = sum([sizes.size_of(offset) or 0 for offset in ended])
        return not self._limits.is_exceeded(present[0] - len(ended), present[1] - ended_bytes)

    def _is_certainly_within(self, core: QueuePartitionState) -> bool:
        """Whether the offsets alone show that, so that a new leader need not measure a long backlog to deliver."""
        ready_count = core.waiting.counts(self._replica.last_stable_offset).ready
        return not ready_count or (self._limits.size_bytes_max is None and not self._limits.is_exceeded(ready_count, 0))

    async def settle(self) -> None:
        """Wait until the limit has been applied to all committed records, except those that consumers await.

        Raises:
            RemoteStorageUnavailable, RemoteDataDamaged: the backlog cannot be measured.
        Cancellation: atomic.
        """
        end_offset = self._replica.last_stable_offset
        while self._drops_head and self._core is not None:
            self.on_change()
            is_applied = self._applied_offset >= end_offset or self._queue.is_awaited
            if not self.is_holding_back and (is_applied or self._is_within(end_offset)):
                return
            if isinstance(self.failure, STORE_ERRORS):
                raise self.failure
            await self._environment.clock.sleep_ms(SETTLE_PAUSE_MS)

    def _is_within(self, end_offset: int) -> bool:
        if self._core is not None and self._is_certainly_within(self._core):
            return True
        measured = self.measure()
        return measured is not None and measured.end_offset >= end_offset and not self._limits.is_exceeded(*measured[0])

    # -- reading sizes -----------------------------------------------------------------------------------------------

    def _follow(self, core: QueuePartitionState) -> RecordSizes:
        """Forget finished records, and measure new ones: now if that is quick, or else in a task."""
        start_offset = core.waiting.start_offset
        sizes = self._sizes = self._sizes if self._sizes is not None else RecordSizes(start_offset)
        core.waiting.forget_finished(sizes)
        sizes.add((), (), self._replica.start_offset)
        if not self._is_reading and sizes.end_offset < self._replica.last_stable_offset:
            try:
                read = read_tail(self._replica, sizes.end_offset, AT_ONCE_SIZE_BYTES_MAX)
                if read is not None and self._is_quick(read):
                    sizes.add(*self._sizes_in(read), read.next_offset)
            except LogClusterError:
                pass  # the task tries again
            if sizes.end_offset < self._replica.last_stable_offset:
                self._read_later()
        return sizes

    def _is_quick(self, read: CommittedRead) -> bool:
        if self._limits.size_bytes_max is None:
            return all(header.record_count == header.last_offset_delta + 1 for header, _, _ in read.batches)
        compressed_count = sum([stored.header.codec is not Compression.NONE for stored in read.batches])
        return compressed_count <= 4 and all(is_quick_to_measure(stored.header) for stored in read.batches)

    def _sizes_in(self, read: CommittedRead) -> tuple[list[int], list[int]]:
        offsets: list[int] = []
        sizes: list[int] = []
        for header, data, _ in read.batches:
            found: tuple[Sequence[int], Sequence[int]]
            if self._limits.size_bytes_max is None and header.record_count == header.last_offset_delta + 1:
                found = range(header.base_offset, header.next_offset), bytes(header.record_count)
            else:
                found = value_sizes(data, header)
            offsets += found[0]
            sizes += found[1]
        return offsets, sizes

    def _read_later(self) -> None:
        if not self._is_reading:
            self._is_reading = True
            self._environment.scope.spawn(self._read(), name=f"sizes-{self._replica.index}")

    async def _read(self) -> None:
        sizes, replica, disk = self._sizes, self._replica, self._environment.disk
        assert sizes is not None
        try:
            while self._core is not None and (self._missing or sizes.end_offset < replica.last_stable_offset):
                try:
                    if self._missing:
                        await self._read_missing(sizes)
                    else:
                        sizes.add((), (), replica.start_offset)
                        read = await read_log(replica, sizes.end_offset, READ_SIZE_BYTES_MAX, disk)
                        sizes.add(*await disk.run(partial(self._sizes_in, read)), read.next_offset)
                    self.failure = None
                except LogClusterError as error:
                    self.failure = error.with_traceback(None)
                    await self._environment.clock.sleep_ms(retry_pause_ms(error))
                self.on_change()
        finally:
            self._is_reading, self.failure = False, None

    async def _read_missing(self, sizes: RecordSizes) -> None:
        """Measure tracked records that lie before the start offset: those of a former leader, and requeued ones."""
        offsets = sorted(self._missing)
        found = await self._queue.reader.decode_each(offsets, _measure_portions)
        self._gone = frozenset({*self._gone, *offsets} - found.keys())
        self._missing = []
        if (core := self._core) is not None:
            core.waiting.forget_finished(sizes, found)


def _measure_portions(portions: Sequence[Portion]) -> dict[int, int]:
    found: dict[int, int] = {}
    for portion in portions:
        is_expanded = portion.batch.records_size_bytes > len(portion.batch.data)
        data = portion.batch.data if is_expanded else portion.encode()  # a part may exceed the largest batch
        found.update(zip(*value_sizes(data, read_header(data)), strict=True))
    return {offset: found[offset] for portion in portions for offset in portion.offsets}
