"""Limits how far a queue reads ahead of its finished records, and keeps slow records from blocking that."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from typing import Final

from logcluster.core.queues.acquisition_locks import AcquisitionLocks
from logcluster.core.queues.backlog import WINDOW_LENGTH_MAX, Backlog
from logcluster.core.queues.memory import Pressure
from logcluster.model.limits import KIB, MIB

SLOW_MS: Final = 250
"""What takes longer holds up nobody: it is kept one by one when that gives others room."""
KEPT_COUNT_MAX: Final = 100_000
"""So many records can be kept one by one; then no new ones are taken."""
PARKED_SIZE_BYTES_MAX: Final = 48 * MIB
"""The same for the memory of parked records."""
PARKED_SIZE_BYTES_MIN: Final = 32 * KIB
"""A queue may park this much more after its owner's memory is exhausted."""
THROTTLED_COUNT: Final = 100
"""A queue may have this many records in memory, however much its owner holds."""
OPEN_COUNT_MIN: Final = 1_000
"""Of records in the window, however few may be in flight: others may wait for one with their key."""
LENGTH_FACTOR: Final = 10
"""The window is long when it has so many times the offsets that may be open in it."""
READY_LOW: Final = 1_000
"""While so many are ready, nobody is held up."""
FRESH_LOW: Final = 0.02
"""Of new records, the part that is ready at once. Below this, reading on finds nothing for anybody."""
FRESH_OVER_COUNT: Final = 1_000
BUSY_FACTOR: Final = 20
"""So much longer is waited then, while workers are active: a few busy keys get on by themselves."""
BUSY_MS: Final = 1_000
PAUSE_MS_MAX: Final = 60_000
"""Between two attempts to find something for workers that wait, when the ones before found nothing."""
SPARE_COUNT_MIN: Final = 256
"""With plain redelivery, this many available records are read ahead, and more for each record in flight."""
SPARE_PER_HELD_COUNT: Final = 8
SPARE_COUNT_MAX: Final = 4_000
SPARE_SIZE_BYTES_MAX: Final = 4 * MIB
IDLE_SPARE_SIZE_BYTES_MAX: Final = 128 * KIB


class ReadAhead:
    """Decides how many more records a queue reads.

    Attributes:
        active_ms: when a record was last delivered or accepted.
        open_count_max: the limit for open records in the window.
    """

    __slots__ = (
        "_backlog",
        "_fresh",
        "_in_flight_count_max",
        "_locks",
        "_parked_size_bytes_max",
        "_pause_ms",
        "_start_offset",
        "_start_since_ms",
        "active_ms",
        "open_count_max",
        "pressure",
    )

    def __init__(self, backlog: Backlog, locks: AcquisitionLocks, in_flight_count_max: int) -> None:
        self._backlog = backlog
        self._locks = locks
        self.pressure = Pressure.NONE
        self._parked_size_bytes_max = PARKED_SIZE_BYTES_MAX
        self.set_in_flight_count_max(in_flight_count_max)
        self._start_offset = -1
        self._start_since_ms = 0
        self.active_ms = -BUSY_MS
        self._fresh = 1.0
        """Which part of the records read lately was ready at once."""
        self._pause_ms = SLOW_MS
        """How long the start offset stands still before something is kept one by one.

        When few keys have many records, there is nothing for anybody behind them, and keeping them costs a lot.
        """

    def set_in_flight_count_max(self, count: int) -> None:
        """As the policy says."""
        self._in_flight_count_max = count
        self.open_count_max = max(count, OPEN_COUNT_MIN)

    def set_pressure(self, pressure: Pressure) -> None:
        """What is already parked does not stop a queue: records that succeed at once need no further memory."""
        self.pressure = pressure
        if pressure is Pressure.EXHAUSTED:
            allowed_bytes = self._backlog.parked.size_bytes + PARKED_SIZE_BYTES_MIN
            self._parked_size_bytes_max = min(self._parked_size_bytes_max, allowed_bytes)
        else:
            self._parked_size_bytes_max = PARKED_SIZE_BYTES_MAX

    @property
    def is_full(self) -> bool:
        """Whether the queue can set no more records aside."""
        parked = self._backlog.parked
        return (parked.count > 0 and parked.size_bytes >= self._parked_size_bytes_max) or self.has_many_tracked

    @property
    def is_short_of_memory(self) -> bool:
        return self.pressure >= Pressure.SHORT or self.has_many_tracked

    @property
    def is_throttled(self) -> bool:
        """Whether the owner's share has no room for more records of this queue."""
        return self.pressure >= Pressure.SHORT and self._backlog.resident_count >= THROTTLED_COUNT

    @property
    def has_many_tracked(self) -> bool:
        """Whether too many records are kept one by one. Leases have the in-flight limit instead."""
        return len(self._backlog.delivery_states.kept) - self._locks.leases.held_count >= KEPT_COUNT_MAX

    def on_added(self, offsets: Sequence[int], ready: Sequence[int]) -> None:
        """Records were read, and some of them need not wait for others with their keys; both ascend."""
        if offsets:
            # The first records of a large batch bring keys that the last ones wait for.
            last = offsets[len(offsets) // 2 :]
            part = (len(ready) - bisect_left(ready, last[0])) / len(last)
            self._fresh += (part - self._fresh) * min(1.0, len(offsets) / FRESH_OVER_COUNT)

    def _due_ms(self) -> int:
        """When the start offset has stood still for too long."""
        due_ms = self._start_since_ms + self._pause_ms
        if self._fresh >= FRESH_LOW:
            return due_ms
        patient_ms = self._start_since_ms + min(BUSY_FACTOR * self._pause_ms, PAUSE_MS_MAX)
        return min(patient_ms, max(due_ms, self.active_ms + BUSY_MS))

    def room(self) -> int:
        """How many more records to read."""
        window = self._backlog.window
        if window.length >= WINDOW_LENGTH_MAX or self.is_full:
            return 0
        if self.pressure and (self.is_throttled or min(len(self._backlog.ready), window.open_count) >= SPARE_COUNT_MIN):
            return 0
        return max(0, self.open_count_max - window.open_count)

    def demand(self, record_size_bytes: int, *, is_reading: bool) -> int:
        """How many records are worth reading now, given their approximate size.

        The in-flight limit of a queue with plain redelivery is usually far above what its workers take, so its
        read-ahead follows them instead. Reading resumes when half of it is gone, which keeps the reads large.
        """
        backlog, locks = self._backlog, self._locks
        if not backlog.is_plain or backlog.order.is_kept or locks.claims:
            return self.room()
        size_bytes_max = SPARE_SIZE_BYTES_MAX if locks.sessions or locks.held else IDLE_SPARE_SIZE_BYTES_MAX
        count = SPARE_COUNT_MIN + SPARE_PER_HELD_COUNT * len(locks.held)
        wanted = max(1, min(count, SPARE_COUNT_MAX, size_bytes_max // record_size_bytes))
        spare = min(len(backlog.ready), backlog.window.open_count)  # tracked records may lie beyond unread ones
        if spare > wanted // 2 and not is_reading:
            return 0
        return max(0, min(self.room(), wanted - spare))

    def _is_held_up(self) -> bool:
        """Whether the start offset should pass something: workers could have more, or the window is long."""
        window = self._backlog.window
        if len(self._backlog.ready) >= READY_LOW:
            self._pause_ms = SLOW_MS
        if not self._is_crowded() and window.length < self.open_count_max * LENGTH_FACTOR:
            return False
        return window.open_count > 0 and not self.is_full

    def _is_crowded(self) -> bool:
        """Whether the window is full, and workers may have more, but not of what is in it."""
        return (
            self._backlog.window.open_count >= self.open_count_max
            and len(self._backlog.ready) < READY_LOW
            and len(self._locks.held) < self._in_flight_count_max
        )

    def pass_slow(self, now_ms: int) -> None:
        """If the start offset does not move, keep what is there one by one: what is slow, and what waits for that."""
        backlog, window = self._backlog, self._backlog.window
        if self._start_offset != window.start_offset:
            self._start_offset, self._start_since_ms = window.start_offset, now_ms
            return
        if now_ms < self._due_ms() or not self._is_held_up():
            return
        is_crowded = self._is_crowded()
        open_count, length = self.open_count_max // 2, self.open_count_max * LENGTH_FACTOR // 2
        while (window.open_count > open_count or (window.open_count and window.length > length)) and not self.is_full:
            offset = window.start_offset
            lock = self._locks.held.get(offset)
            if now_ms < lock.acquired_ms + SLOW_MS if lock else backlog.is_ready(offset):
                break
            backlog.keep(offset)
        if self._start_offset != window.start_offset:
            is_busy = now_ms < self.active_ms + BUSY_MS
            self._pause_ms = min(2 * self._pause_ms, PAUSE_MS_MAX) if is_crowded and is_busy else SLOW_MS
        self._start_offset, self._start_since_ms = window.start_offset, now_ms

    def next_time_ms(self) -> int | None:
        """When `pass_slow` is to look again; None: when something else happens."""
        return self._due_ms() if self._is_held_up() else None
