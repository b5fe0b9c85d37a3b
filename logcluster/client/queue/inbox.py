"""The prefetched records of a worker: how many to fetch, and which task receives the next one.

A prefetched record is unavailable to other workers. The default prefetch is therefore small, and grows only when the
application has to wait although a broker had more records. Records that wait behind a slow one return to the queue.

The blocking loop takes from `ready` in its own thread (`take_from_thread`). Records therefore leave it only by
`popleft`, which is atomic, and the event loop never iterates over it or assumes that it is still non-empty.
"""

from __future__ import annotations

import asyncio
from collections import deque
from itertools import repeat, starmap
from typing import Final

from logcluster.client.queue.delivery import Delivery

PREFETCH_MAX: Final = 10_000
HOARD_MS: Final = 1_000
"""What waits for longer than this, by default, was too much."""
QUICK_MS: Final = 50
"""What waits for less was too little: the application is quick, and each question costs more than a record."""


class Inbox:
    """The prefetch buffer of one worker.

    Args:
        prefetch: the maximum number of buffered records; None adapts it to the speed of the application.
    """

    def __init__(self, prefetch: int | None) -> None:
        self.ready: deque[Delivery] = deque()
        self._is_fixed = prefetch is not None
        self._first_limit = self._limit = prefetch or 1
        """Zero: fetch nothing before somebody waits for it."""
        self.taken_ms = 0
        """When the application took something last."""
        self._is_quick = False
        """The last record that had to wait did so for a short time, and nothing was made of that yet."""
        self._loop = asyncio.get_running_loop()
        self._takers: deque[asyncio.Future[None]] = deque()
        self._fetchers: list[asyncio.Future[None]] = []
        self._is_over = False

    # For those who take.

    def take(self, count_max: int) -> list[Delivery]:
        """The next records, as far as they are here."""
        taken = self._pop(count_max)
        self.has_taken()
        return taken

    def take_from_thread(self) -> Delivery | None:
        """The next record, for another thread; None if there is none, or if the event loop has to fetch more first."""
        if self._fetchers and self._is_low:
            return None
        try:
            return self.ready.popleft()
        except IndexError:
            return None

    def _pop(self, count_max: int) -> list[Delivery]:
        ready = self.ready
        taken: list[Delivery] = []
        try:
            taken.extend(starmap(ready.popleft, repeat((), min(count_max, len(ready)))))
        except IndexError:
            return taken  # another thread took the rest
        return taken

    def wait_ms(self, now_ms: int) -> int | None:
        """How long the next record has been waiting; None if there is none."""
        try:
            return now_ms - self.ready[0]._lease.acquired_ms
        except IndexError:
            return None

    def has_taken(self) -> None:
        """Something was taken from `ready`: is there room for more?"""
        if self._fetchers and self._is_low:
            self._wake_all(self._fetchers)
            self._fetchers = []

    async def wait(self) -> None:
        """Wait until there may be something. Cancellation: whoever waits besides is told instead."""
        taker = self._loop.create_future()
        self._takers.append(taker)
        self.has_taken()  # who waits wants more than before
        try:
            await taker
        except asyncio.CancelledError:
            if taker in self._takers:
                self._takers.remove(taker)
            else:
                self._wake(1)
            raise

    def give_back(self, deliveries: list[Delivery]) -> None:
        """Nobody has looked at these: they are the next."""
        self.ready.extendleft(reversed(deliveries))
        self._wake(len(deliveries))

    # For those who fetch.

    @property
    def _is_low(self) -> bool:
        return len(self.ready) <= self._limit // 2 and bool(self._limit or self._takers)

    async def room(self, shares: int) -> int:
        """Wait until more is wanted; how much, for one of so many who fetch."""
        while self._is_over or not self._is_low:
            fetcher = self._loop.create_future()
            self._fetchers.append(fetcher)
            await fetcher
        wanted = self._limit + len(self._takers) - len(self.ready)
        return max(1, -(-wanted // max(1, shares)))

    def put(self, deliveries: list[Delivery], *, asked: int) -> None:
        """These have come, where so many were asked for."""
        if not self._is_fixed and len(deliveries) >= asked and (self._is_quick or not self.ready):
            self._limit = min(2 * self._limit, PREFETCH_MAX)
            self._is_quick = False
        self.ready.extend(deliveries)
        self._wake(len(deliveries))

    def waited(self, wait_ms: int) -> None:
        """The application was busy, and is given a record that has waited for so long."""
        self._is_quick = wait_ms <= QUICK_MS
        if not self._is_fixed and wait_ms > HOARD_MS and self._limit > 1:
            self._limit //= 2

    def came_back(self, now_ms: int) -> None:
        """The application wants something, and nothing is here."""
        if not self._limit and now_ms - self.taken_ms <= HOARD_MS:
            self._limit = self._first_limit

    def take_stuck(self, now_ms: int, *, has_time_limit: bool = False) -> list[Delivery]:
        """Records that have waited for too long behind others, and are to go back; nothing is fetched ahead then.

        A fixed prefetch keeps them, unless the queue has a time limit, which their wait would use up.
        """
        if (self._is_fixed and not has_time_limit) or (self.wait_ms(now_ms) or 0) <= HOARD_MS:
            return []
        self._limit = 0
        return self._pop(len(self.ready))

    def drop_lost(self) -> None:
        """Forget records that are not this worker's any more."""
        self.ready.extend([one for one in self._pop(len(self.ready)) if one._lease.holds(one.offset)])
        self.has_taken()

    def tell(self) -> None:
        """There is something to know for whoever waits."""
        self._wake(len(self._takers))

    # The end.

    def end(self) -> None:
        """Nobody waits any more, and nothing more is wanted."""
        self._is_over = True
        self._wake(len(self._takers))

    def _wake(self, count: int) -> None:
        takers = self._takers
        while takers and (count > 0 or self._is_over):
            taker = takers.popleft()
            if not taker.done():
                taker.set_result(None)
                count -= 1

    @staticmethod
    def _wake_all(waiters: list[asyncio.Future[None]]) -> None:
        for waiter in waiters:
            if not waiter.done():
                waiter.set_result(None)
