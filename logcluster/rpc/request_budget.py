"""The memory budget for requests in one node, shared by its lane, gRPC and Kafka ports.

A large request reserves its whole size before it is read, and keeps it until the response. An admitted request can
therefore always finish, and partly received requests cannot deadlock. Requests from other nodes are not counted, so an
acknowledgement never waits for a request that depends on it.

Unauthenticated connections have a separate pool and never wait: when it is full, its largest holder is evicted.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Hashable
from typing import Final

from logcluster.core.rights.pools import RESERVE_DIVISOR
from logcluster.model.caller import ANONYMOUS, Caller
from logcluster.model.errors import LogClusterError
from logcluster.model.limits import KIB, MIB, REQUEST_BYTES_DEFAULT, UNAUTHENTICATED_BYTES_MAX
from logcluster.rpc.read_progress import ReadProgress

ORDINARY_SIZE_BYTES_MAX: Final = 2 * MIB
"""Larger requests have their own pool, so that they cannot keep batches of the default size waiting."""
STALL_CHECK_INTERVAL_MS: Final = 2_000
STALL_CHECKS_MAX: Final = 16
"""While others wait, a request must arrive at a rate that completes it within this many checks."""
MODEST_SIZE_BYTES_MAX: Final = 256 * KIB
MODEST_CHECKS_SKIPPED: Final = 4
"""A modest request is checked less often, because a slow link delivers it in few TLS records."""
SPARED_DIVISOR: Final = 4
"""The oldest slow requests may keep this part of a pool while they advance, or retries would let none finish."""
LIGHT_USER_DIVISOR: Final = 32
"""The reserve of a pool is for users who hold at most this part of it, or one request."""
CROWD_COUNT: Final = 32
CROWDED_READ_BYTES: Final = 4 * KIB
"""A waiting request holds what was read with its size. So while `CROWD_COUNT` of a user's wait, its reads are small."""
STALLED: Final = "the request is arriving too slowly while other requests wait for memory"
EVICTED: Final = "unauthenticated connections hold too much memory"


class Lease:
    """The memory of one request, granted or awaited.

    Attributes:
        received_bytes: how much has arrived; kept up to date by the holder.
        is_arriving: the request waits for its client, so it can stall.
    """

    __slots__ = ("checked_bytes", "client", "is_arriving", "is_granted", "on_granted", "on_stalled", "pool",
                 "progress", "received_bytes", "size_bytes", "skipped_checks", "user")  # fmt: skip

    def __init__(
        self,
        pool: _Pool,
        caller: Caller,
        size_bytes: int,
        on_granted: Callable[[], None],
        on_stalled: Callable[[], None],
    ) -> None:
        self.pool = pool
        self.user = caller.principal
        self.client = (caller.principal, caller.address, caller.client_id)
        self.size_bytes = size_bytes
        self.on_granted = on_granted
        self.on_stalled = on_stalled
        self.is_granted = False
        self.is_arriving = True
        self.received_bytes = self.skipped_checks = 0
        self.progress = ReadProgress()
        self.checked_bytes: int | None = None

    def release(self) -> None:
        """Return the memory, or stop waiting for it. Idempotent."""
        self.pool.remove(self)


class _Pool:
    """Grants waiting requests in order of arrival, skipping those that do not fit."""

    def __init__(self, size_bytes_max: int, on_waiting: Callable[[str], None]) -> None:
        self.size_bytes = 0
        self.waiting: dict[Lease, None] = {}
        self.waiting_counts: Counter[str] = Counter()
        self._on_waiting = on_waiting
        self._is_full = False
        """A request waits for the pool as a whole, not only for the share of its user or client."""
        self._size_bytes_max = size_bytes_max
        self._granted: dict[Lease, None] = {}
        self._held: dict[Hashable, int] = {}
        """Granted bytes, by client and by user."""
        self._timer: asyncio.TimerHandle | None = None

    def add(self, lease: Lease) -> None:
        if self._fits(lease):
            self.grant(lease)
            return
        self.waiting[lease] = None
        self.waiting_counts[lease.user] += 1
        self._on_waiting(lease.user)
        if self._timer is None:
            self._check_stalls()

    def grant(self, lease: Lease) -> None:
        lease.is_granted = True
        self._granted[lease] = None
        self._count(lease, lease.size_bytes)

    def _count(self, lease: Lease, size_bytes: int) -> None:
        self.size_bytes += size_bytes
        for holder in (lease.client, lease.user):
            if held_bytes := self._held.pop(holder, 0) + size_bytes:
                self._held[holder] = held_bytes

    def _end_wait(self, lease: Lease) -> None:
        del self.waiting[lease]
        if count := self.waiting_counts.pop(lease.user) - 1:
            self.waiting_counts[lease.user] = count
        self._on_waiting(lease.user)

    def _is_wanted(self, lease: Lease) -> bool:
        """Whether a waiting request could use its memory."""
        return self._is_full or lease.user in self.waiting_counts

    def remove(self, lease: Lease) -> None:
        if lease in self.waiting:
            self._end_wait(lease)
        if lease in self._granted:
            del self._granted[lease]
            self._count(lease, -lease.size_bytes)
            if self._is_wanted(lease):
                self._grant_waiting()
        if self._timer is not None and not self.waiting:
            self._timer.cancel()
            self._timer = None
            for granted in self._granted:
                granted.checked_bytes = None

    def resize(self, size_bytes_max: int) -> None:
        self._size_bytes_max = size_bytes_max
        self._grant_waiting()

    def _grant_waiting(self) -> None:
        self._is_full = False
        for waiter in list(self.waiting):
            if waiter in self.waiting and self._fits(waiter):
                self._end_wait(waiter)
                self.grant(waiter)
                waiter.on_granted()

    def _fits(self, lease: Lease) -> bool:
        """A client gets half of the pool and a user three quarters, or one request. An empty pool admits any size."""
        held_bytes = 0 if lease.user == ANONYMOUS else self._held.get(lease.user, 0)
        if held_bytes and 4 * (held_bytes + lease.size_bytes) > 3 * self._size_bytes_max:
            return False
        is_light = not held_bytes or LIGHT_USER_DIVISOR * (held_bytes + lease.size_bytes) <= self._size_bytes_max
        reserve_bytes = 0 if is_light else self._size_bytes_max // RESERVE_DIVISOR
        held_bytes = self._held.get(lease.client, 0)
        if held_bytes and 2 * (held_bytes + lease.size_bytes) > self._size_bytes_max:
            return False
        if self.size_bytes and self.size_bytes + lease.size_bytes > self._size_bytes_max - reserve_bytes:
            self._is_full = True
            return False
        return True

    def _check_stalls(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(STALL_CHECK_INTERVAL_MS / 1000, self._check_stalls)
        stalled, spare_bytes = [], self._size_bytes_max // SPARED_DIVISOR
        for lease in self._granted:
            if lease.skipped_checks and lease.is_arriving:
                lease.skipped_checks -= 1
                continue
            lease.skipped_checks = MODEST_CHECKS_SKIPPED if lease.size_bytes <= MODEST_SIZE_BYTES_MAX else 0
            before, lease.checked_bytes = lease.checked_bytes, lease.received_bytes if lease.is_arriving else None
            if before is None or not lease.is_arriving or not self._is_wanted(lease):
                continue
            if lease.progress.check(lease.received_bytes - before) and lease.size_bytes <= spare_bytes:
                spare_bytes -= lease.size_bytes
            elif (lease.received_bytes - before) * STALL_CHECKS_MAX < lease.size_bytes:
                stalled.append(lease)
        for lease in sorted(stalled, key=lambda one: one.received_bytes):
            if lease in self._granted and self._is_wanted(lease):
                lease.on_stalled()


class UnauthenticatedPool:
    """The memory of all unauthenticated connections. Each is identified by the function that closes it."""

    def __init__(self, size_bytes_max: int) -> None:
        self.size_bytes = 0
        self._size_bytes_max = size_bytes_max
        self._held: dict[Callable[[], None], int] = {}

    def hold(self, evict: Callable[[], None], size_bytes: int) -> None:
        """Set what one connection holds now; 0 forgets it. This connection or another one may be evicted."""
        self.size_bytes += size_bytes - self._held.pop(evict, 0)
        if size_bytes:
            self._held[evict] = size_bytes
        while self.size_bytes > self._size_bytes_max:
            largest = max(self._held, key=self._held.__getitem__)
            self.size_bytes -= self._held.pop(largest)
            largest()


class RequestBudget:
    """The request budget of one node.

    Args:
        size_bytes_max: the total for authenticated clients; 3/8 of it is for requests of ordinary size.
        refusal_of: returns the error for a large request from a caller that must authenticate first, otherwise None.
    """

    def __init__(
        self,
        size_bytes_max: int = REQUEST_BYTES_DEFAULT,
        *,
        refusal_of: Callable[[Caller], LogClusterError | None] = lambda caller: None,
        unauthenticated_bytes_max: int = UNAUTHENTICATED_BYTES_MAX,
    ) -> None:
        self.size_bytes_max = size_bytes_max
        self.refusal_of = refusal_of
        self.unauthenticated = UnauthenticatedPool(unauthenticated_bytes_max)
        self.evictions_total = 0
        """Connections and calls that were ended to free memory; counted by the ports."""
        self.crowded_users: set[str] = set()
        """See `CROWDED_READ_BYTES`."""
        self._ordinary = _Pool(size_bytes_max * 3 // 8, self._on_waiting)
        self._large = _Pool(size_bytes_max * 5 // 8, self._on_waiting)

    def _on_waiting(self, user: str) -> None:
        if self._ordinary.waiting_counts[user] + self._large.waiting_counts[user] >= CROWD_COUNT:
            self.crowded_users.add(user)
        else:
            self.crowded_users.discard(user)

    def resize(self, size_bytes_max: int) -> None:
        """Change the total. Requests keep the memory that they have been granted."""
        self.size_bytes_max = size_bytes_max
        self._ordinary.resize(size_bytes_max * 3 // 8)
        self._large.resize(size_bytes_max * 5 // 8)

    @property
    def size_bytes(self) -> int:
        """What is granted."""
        return self._ordinary.size_bytes + self._large.size_bytes

    @property
    def waiting_count(self) -> int:
        """Requests that wait for memory."""
        return len(self._ordinary.waiting) + len(self._large.waiting)

    def reserve(
        self, caller: Caller, size_bytes: int, *, on_granted: Callable[[], None], on_stalled: Callable[[], None]
    ) -> Lease:
        """Ask for the memory of a request before it is read.

        Args:
            on_granted: called later, if the lease is not granted at once.
            on_stalled: has to end the request and release the lease.
        """
        lease = Lease(self._pool_for(size_bytes), caller, size_bytes, on_granted, on_stalled)
        lease.pool.add(lease)
        return lease

    async def wait_for_room(self, caller: Caller, size_bytes: int) -> None:
        """Wait until a request of this size would be admitted, without keeping the memory."""
        granted = asyncio.Event()
        lease = self.reserve(caller, size_bytes, on_granted=granted.set, on_stalled=_nothing)
        try:
            if not lease.is_granted:
                await granted.wait()
        finally:
            lease.release()

    def charge(self, caller: Caller, size_bytes: int) -> Lease:
        """Count a request that is in memory already, even beyond the budget."""
        lease = Lease(self._pool_for(size_bytes), caller, size_bytes, _nothing, _nothing)
        lease.is_arriving = False
        lease.pool.grant(lease)
        return lease

    def _pool_for(self, size_bytes: int) -> _Pool:
        return self._ordinary if size_bytes <= ORDINARY_SIZE_BYTES_MAX else self._large


def _nothing() -> None:
    """A request that has arrived neither waits nor stalls."""
