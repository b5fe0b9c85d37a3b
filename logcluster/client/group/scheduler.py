"""Decides which record a free handler receives next. Pure.

The oldest job of each key is runnable, and the later ones wait behind it, so a busy or failing key delays only itself.
Runnable jobs start in the order of their arrival, which keeps the gaps in each partition small.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from heapq import heapify, heappop, heappush
from typing import Final

from logcluster.client.fetching.subscription import PartitionState
from logcluster.client.records import ConsumerRecord

LANE_RECORDS_MAX: Final = 10_000
LANE_BYTES_MAX: Final = 8 * 1024 * 1024


class Lane:
    """The unfinished jobs of one partition."""

    __slots__ = ("is_ending", "is_paused", "jobs", "last_started", "parked", "size_bytes", "state")

    def __init__(self, state: PartitionState) -> None:
        self.state = state
        self.jobs: dict[Job, None] = {}
        self.size_bytes = 0
        self.last_started = -1
        """The highest offset that a handler has received since the last seek."""
        self.is_paused = False
        self.parked: list[Job] = []
        """Runnable, but for the pause."""
        self.is_ending = False
        """The partition is being handed over, or the consumer is stopping."""

    @property
    def is_full(self) -> bool:
        return len(self.jobs) >= LANE_RECORDS_MAX or self.size_bytes >= LANE_BYTES_MAX

    @property
    def has_room(self) -> bool:
        """Whether a lane that was full should be filled again."""
        return len(self.jobs) <= LANE_RECORDS_MAX // 2 and self.size_bytes <= LANE_BYTES_MAX // 2


Key = bytes | Lane


class Job:
    """One delivery of a record.

    Attributes:
        is_running: a handler has it, or its outcome is being decided. It cannot be withdrawn then.
        is_stale: a seek has moved its partition while it was running.
        error: a failure of its outputs, which the next worker handles instead of calling the handler.
    """

    __slots__ = ("attempts", "error", "is_running", "is_stale", "key", "lane", "order", "record", "size_bytes")

    def __init__(self, lane: Lane, record: ConsumerRecord, key: Key | None, order: int) -> None:
        self.key = key
        self.lane = lane
        self.record = record
        self.order = order
        self.size_bytes = len(record.value or b"") + len(record.key or b"")
        self.attempts = 0
        self.is_running = self.is_stale = False
        self.error: Exception | None = None


class Scheduler:
    """The jobs of one call of `process`. Each job that has started must be finished or deferred.

    Args:
        orders_keyless: the records of a partition that have no key count as one key.
    """

    def __init__(self, *, orders_keyless: bool) -> None:
        self._orders_keyless = orders_keyless
        self.lanes: dict[PartitionState, Lane] = {}
        self.job_count = 0
        self._ready: list[tuple[int, Job]] = []
        self._keys: dict[Key, deque[Job] | None] = {}
        """The keys that have a job, with the jobs behind it."""
        self._order = 0

    @property
    def ready_count(self) -> int:
        return len(self._ready)

    def lane(self, state: PartitionState) -> Lane:
        return self.lanes.get(state) or self.lanes.setdefault(state, Lane(state))

    def add(self, lane: Lane, records: Iterable[ConsumerRecord]) -> None:
        keys, keyless = self._keys, lane if self._orders_keyless else None
        for record in records:
            self._order += 1
            self.job_count += 1
            key = keyless if record.key is None else record.key
            job = Job(lane, record, key, self._order)
            lane.jobs[job] = None
            lane.size_bytes += job.size_bytes
            if key is None or key not in keys:
                if key is not None:
                    keys[key] = None
                self._ready.append((job.order, job))  # the highest order so far, so the list remains a heap
            elif (behind := keys[key]) is None:
                keys[key] = deque((job,))
            else:
                behind.append(job)

    def start(self) -> Job | None:
        """Take the oldest runnable job."""
        while self._ready:
            job = heappop(self._ready)[1]
            lane = job.lane
            if lane.is_paused and job.error is None:
                lane.parked.append(job)
                continue
            job.is_running = True
            if job.record.offset > lane.last_started and not job.is_stale:
                lane.last_started = job.record.offset
            return job
        return None

    def finish(self, job: Job) -> None:
        """Forget the oldest job of a key, so that the next one becomes runnable."""
        self._forget(job)
        if (key := job.key) is not None:
            if behind := self._keys[key]:
                following = behind.popleft()
                heappush(self._ready, (following.order, following))
            else:
                del self._keys[key]

    def _forget(self, job: Job) -> None:
        del job.lane.jobs[job]
        job.lane.size_bytes -= job.size_bytes
        self.job_count -= 1

    def defer(self, job: Job) -> None:
        """A started job keeps its key until `retry`, and can be withdrawn meanwhile."""
        job.is_running = False

    def retry(self, job: Job) -> None:
        """Make a started job runnable again, unless it was withdrawn."""
        if job in job.lane.jobs:
            heappush(self._ready, (job.order, job))

    def resume(self, lane: Lane) -> None:
        lane.is_paused = False
        while lane.parked:
            self.retry(lane.parked.pop())

    def withdraw(self, lane: Lane, is_meant: Callable[[Job], bool]) -> list[Job]:
        """Remove jobs that are not running, and those behind them in the lane, which must not overtake them."""
        withdrawn: dict[Job, None] = {}
        keys: dict[Key, None] = {}
        for job in lane.jobs:
            key = job.key
            if not job.is_running and (key in keys or is_meant(job)):
                withdrawn[job] = None
                if key is not None:
                    keys[key] = None
        if not withdrawn:
            return []
        followers: set[Job] = set()
        for key in keys:
            if behind := self._keys[key]:
                followers.update(behind)
                self._keys[key] = deque(job for job in behind if job not in withdrawn)
        self._ready = [entry for entry in self._ready if entry[1] not in withdrawn]
        heapify(self._ready)
        lane.parked = [job for job in lane.parked if job not in withdrawn]
        for job in withdrawn:
            if job in followers:
                self._forget(job)
            else:
                self.finish(job)
        return list(withdrawn)
