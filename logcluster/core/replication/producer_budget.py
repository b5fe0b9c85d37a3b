"""Bounds the producer state of one broker, and shares it between users.

A leader charges each entry to the user who writes with it. Near its share, a user's idle producers expire early. At
its share, its new producers wait. The log does not name users, so replicated and loaded entries have none until their
producer writes here. They expire early when together they exceed the pool's size.
"""

from __future__ import annotations

from collections import Counter
from typing import Final

from logcluster.core.replication.producer_state import ProducerStates
from logcluster.core.rights.pools import Pool
from logcluster.model.errors import LimitExceeded, Overloaded

ENTRY_BYTES: Final = 400
SWEEP_INTERVAL_MS: Final = 10_000
IDLE_MS_MIN: Final = 15 * 60_000
"""Three times librdkafka's default delivery timeout. That of the Java and Python clients is two minutes."""
RETRY_WINDOW_MS: Final = 60_000
"""A full partition keeps a producer for this long. It covers a failover and a client's request timeout."""
KEPT_COUNT: Final = 100
"""The latest producers of a partition never expire early because of other users."""


class ProducerBudget:
    """Every `SWEEP_INTERVAL_MS`, call `sweep` for each replica and then `end_sweep`."""

    def __init__(self, pool: Pool) -> None:
        self._pool, self._account = pool, pool.account()
        self._counts: Counter[str | None] = Counter()
        self._oldest_ms: int | None = None
        self._idle_ms: dict[str | None, int] = {}
        """The shortened expiration time of each user who is short of memory."""

    def charge(self, user: str, states: ProducerStates, *, now_ms: int, wall_ms: int) -> None:
        """Count a producer that a partition does not know yet, or raise `Overloaded`."""
        if states.is_full:  # the new producer replaces another one, so the memory does not grow
            _check_eviction(states, now_ms, wall_ms)
            return
        if self._pool.share_bytes < self._pool.bytes_max:  # without users, there is nobody to protect
            try:
                self._pool.check(user, ENTRY_BYTES)
            except LimitExceeded as error:
                raise Overloaded(error.message, hint="reuse producers, or raise the setting") from None
        self._account.add(user, ENTRY_BYTES)

    def sweep(self, states: ProducerStates, high_watermark: int, now_ms: int) -> None:
        """Expire the producers of one replica that are due early, and count the others."""
        due, unprotected_count = [], len(states) - KEPT_COUNT
        for index, (producer_id, entry) in enumerate(states.entries()):
            if self._oldest_ms is None or entry.last_seen_ms < self._oldest_ms:
                self._oldest_ms = entry.last_seen_ms
            idle_ms = now_ms - entry.last_seen_ms
            if not self._idle_ms or idle_ms <= IDLE_MS_MIN:
                break
            if (
                idle_ms > self._idle_ms.get(entry.user, idle_ms)
                and (entry.user is not None or index < unprotected_count)
                and entry.is_settled(high_watermark)
            ):
                due.append(producer_id)
        states.forget(due)
        self._counts.update([entry.user for _, entry in states.entries()])

    def end_sweep(self, now_ms: int) -> None:
        """Update the pool, and halve the expiration time of each user who is still short of memory."""
        pool, counts, self._counts = self._pool, self._counts, Counter()
        self._account.close()
        self._account = pool.account()
        users = [user for user in counts if user]
        for user in users:
            self._account.add(user, counts[user] * ENTRY_BYTES)
        short: list[str | None] = [user for user in users if not pool.has_headroom(user, pool.share_bytes // 4)]
        if counts[None] * ENTRY_BYTES > pool.bytes_max:
            short.append(None)
        longest_ms = 0 if self._oldest_ms is None else now_ms - self._oldest_ms
        self._idle_ms = {user: self._idle_ms.get(user, longest_ms) // 2 for user in short}
        self._oldest_ms = None


def _check_eviction(states: ProducerStates, now_ms: int, wall_ms: int) -> None:
    """Raise `Overloaded` if a new producer would evict one whose retry would then be stored twice."""
    _, entry = states.next_evicted() or (None, None)
    if entry is None or not entry.window or now_ms - entry.last_seen_ms >= RETRY_WINDOW_MS:
        return
    # A restart makes every producer seem active. Only its timestamps tell, until it writes again.
    if entry.user is not None or wall_ms - entry.batches[-1].timestamp_ms < RETRY_WINDOW_MS:
        raise Overloaded(
            f"the partition has had {len(states)} producers within {RETRY_WINDOW_MS // 1000} s, and can track no more",
            hint="reuse producers, or spread them over more partitions",
        )
