"""Sessions, the records that each of them holds, and when their locks expire.

Records that are acquired together share a lock. A renewed record gets a new one. A session that reconnects with records
that this leader has not read yet has a claim to them.
"""

from __future__ import annotations

import heapq
from collections.abc import Collection, Container, Iterable, Sequence
from typing import Final

from logcluster.core.queues.shrinking import shrink
from logcluster.model.invariants import InvariantViolation

_LOCKS_MIN: Final = 256
"""Settled locks are thrown away when there are more than this, and as many as there were others."""


class Session:
    """The session of one worker.

    Attributes:
        session_id: None for the holder of all leases, so that no worker can name it.
        is_alone: it holds a record that must not be held together with any other.
    """

    __slots__ = ("held_count", "is_alone", "is_ended", "session_id")

    def __init__(self, session_id: str | None) -> None:
        self.session_id = session_id
        self.held_count = 0
        self.is_alone = False
        self.is_ended = False


class Lock:
    """A lock on records that one session acquired together.

    Attributes:
        open_count: how many of them the session still holds.
        acquired_ms, acquired_wall_ms: the time of acquisition, by the monotonic clock and the wall clock.
    """

    __slots__ = ("acquired_ms", "acquired_wall_ms", "deadline_ms", "delivery_count", "offsets", "open_count", "session")

    def __init__(
        self,
        session: Session,
        offsets: Sequence[int],
        delivery_count: int,
        now_ms: int,
        wall_ms: int,
        deadline_ms: int,
    ) -> None:
        self.session = session
        self.offsets = offsets
        self.delivery_count = delivery_count
        self.open_count = len(offsets)
        self.acquired_ms = now_ms
        self.acquired_wall_ms = wall_ms
        self.deadline_ms = deadline_ms


class AcquisitionLocks:
    """The sessions and locks of one queue partition.

    Attributes:
        held: the lock of each held record, by offset.
        claims: the locks of records that have not been read yet, by offset.
        leases: holds the leased records. It is not one of `sessions`.
    """

    __slots__ = ("_lock_count", "_locks", "_locks_max", "claims", "held", "leases", "sessions")

    def __init__(self) -> None:
        self.held: dict[int, Lock] = {}
        self.claims: dict[int, Lock] = {}
        self.sessions: dict[str, Session] = {}
        self.leases = Session(None)
        self._locks: list[tuple[int, int, Lock]] = []
        """By deadline, and by the order in which they came."""
        self._lock_count = 0
        self._locks_max = _LOCKS_MIN

    def open(self, session_id: str) -> Session:
        """The session; it begins if it is not there."""
        session = self.sessions.get(session_id)
        if session is None:
            session = self.sessions[session_id] = Session(session_id)
        return session

    def give(self, lock: Lock) -> None:
        """Hand the lock's records, which nobody has, to its session."""
        self.held.update(dict.fromkeys(lock.offsets, lock))
        lock.session.held_count += lock.open_count
        self._keep(lock)

    def claim(self, lock: Lock) -> None:
        """Keep the lock's records, which are not read yet, for its session."""
        self.claims.update(dict.fromkeys(lock.offsets, lock))
        self._keep(lock)

    def _keep(self, lock: Lock) -> None:
        locks = self._locks
        if len(locks) >= self._locks_max:
            locks = self._locks = [entry for entry in locks if entry[2].open_count]
            heapq.heapify(locks)
            self._locks_max = max(_LOCKS_MIN, 2 * len(locks))
        self._lock_count += 1
        heapq.heappush(locks, (lock.deadline_ms, self._lock_count, lock))

    def shrink(self) -> None:
        shrink(self.held, self.claims)
        self._locks = sorted([entry for entry in self._locks if entry[2].open_count])

    def shorten_leases(self, duration_ms: int) -> None:
        """Let every lease end so much earlier."""
        for _, _, lock in self._locks:
            if lock.session is self.leases:
                lock.deadline_ms -= duration_ms
        self._locks = sorted((lock.deadline_ms, number, lock) for _, number, lock in self._locks)

    def extend_expired(self, now_ms: int, deadline_ms: int) -> None:
        """Give the expired locks of sessions a new deadline. Leases end at the time that their holders were told."""
        expired = []
        while self.is_due(now_ms):
            expired.append(heapq.heappop(self._locks)[2])
        for lock in expired:
            if lock.session is not self.leases:
                lock.deadline_ms = deadline_ms
            self._keep(lock)

    def read_claims(self, offsets: Iterable[int], read: range) -> list[int]:
        """End the claims in a range that has been read; those to `offsets` become locks, and are returned."""
        taken = []
        for offset in offsets:
            lock = self.claims.get(offset)
            if lock is not None and lock.open_count and not lock.session.is_ended:
                self.held[offset] = lock
                lock.session.held_count += 1
                taken.append(offset)
        for offset in offsets_within(self.claims, read):
            del self.claims[offset]
        return taken

    def give_up_claims(self, session_id: str, kept: Container[int]) -> None:
        """A session has no claim but to these."""
        for offset, lock in list(self.claims.items()):
            if lock.session.session_id == session_id and offset not in kept:
                del self.claims[offset]

    def take_back(self, session_id: str, offsets: Sequence[int], delivery_count: int) -> tuple[list[int], list[int]]:
        """End deliveries of the session; returns those, and the offsets that it does not hold like this."""
        session = self.sessions.get(session_id)
        if session is None or not session.held_count:
            return [], list(offsets)
        held = self.held
        taken: list[int] = []
        others: list[int] = []
        for offset in offsets:
            lock = held.get(offset)
            if lock is not None and lock.session is session and lock.delivery_count == delivery_count:
                del held[offset]
                lock.open_count -= 1
                taken.append(offset)
            else:
                others.append(offset)
        session.held_count -= len(taken)
        if not session.held_count:
            session.is_alone = False
        return taken, others

    def drop(self, offset: int) -> Lock:
        """End one delivery, whoever has it."""
        lock = self.held.pop(offset)
        lock.open_count -= 1
        session = lock.session
        session.held_count -= 1
        if not session.held_count:
            session.is_alone = False
        return lock

    def renew(self, session_id: str, offsets: Iterable[int], delivery_count: int, deadline_ms: int) -> list[int]:
        """Let locks begin anew; returns the offsets that the session does not hold like this."""
        renewed: dict[Lock, list[int]] = {}
        others = []
        for offset in offsets:
            lock = self.held.get(offset) or self.claims.get(offset)
            if lock is None or lock.session.session_id != session_id or lock.delivery_count != delivery_count:
                others.append(offset)
            else:
                renewed.setdefault(lock, []).append(offset)
        for lock, kept in renewed.items():
            again = Lock(lock.session, kept, delivery_count, lock.acquired_ms, lock.acquired_wall_ms, deadline_ms)
            lock.open_count -= len(kept)
            for offset in kept:
                (self.held if offset in self.held else self.claims)[offset] = again
            self._keep(again)
        return others

    def held_by(self, session_id: str) -> list[int]:
        """What a session holds, ascending."""
        session = self.sessions.get(session_id)
        if session is None or not session.held_count:
            return []
        return sorted([offset for offset, lock in self.held.items() if lock.session is session])

    def acquired_before(self, time_ms: int) -> list[tuple[int, Lock]]:
        """The held records that were acquired by this time, with their locks, the earliest first."""
        locks = [lock for _, _, lock in self._locks if lock.open_count and lock.acquired_ms <= time_ms]
        locks.sort(key=lambda lock: lock.acquired_ms)
        return [(offset, lock) for lock in locks for offset in lock.offsets if self.held.get(offset) is lock]

    def by_delivery_count(self, session_id: str, offsets: Iterable[int]) -> dict[int, list[int]]:
        """Group offsets by their delivery count. Those that the session does not hold are under 0."""
        found: dict[int, list[int]] = {}
        for offset in offsets:
            lock = self.held.get(offset)
            count = 0 if lock is None or lock.session.session_id != session_id else lock.delivery_count
            found.setdefault(count, []).append(offset)
        return found

    def end(self, session_id: str) -> None:
        """Forget a session that holds nothing."""
        session = self.sessions.pop(session_id, None)
        if session is not None:
            session.is_ended = True

    def is_due(self, now_ms: int) -> bool:
        """Whether `take_expired` has something to look at."""
        return bool(self._locks) and self._locks[0][0] <= now_ms

    def next_deadline_ms(self) -> int | None:
        """Of the locks that are open."""
        locks = self._locks
        while locks and not locks[0][2].open_count:
            heapq.heappop(locks)
        return locks[0][0] if locks else None

    def take_expired(self, now_ms: int) -> list[int]:
        """Offsets whose locks have run out, ascending; they are still held. Claims end quietly."""
        expired: list[int] = []
        locks = self._locks
        while locks and locks[0][0] <= now_ms:
            lock = heapq.heappop(locks)[2]
            expired.extend(offset for offset in lock.offsets if self.held.get(offset) is lock)
            for offset in lock.offsets:
                if self.claims.get(offset) is lock:
                    del self.claims[offset]
        return sorted(expired)

    def check(self) -> None:
        """Raises `InvariantViolation` if sessions count otherwise than they hold."""
        sessions = {session.session_id: session for session in (self.leases, *self.sessions.values())}
        counts = dict.fromkeys(sessions, 0)
        locks = {lock for _, _, lock in self._locks}
        for offset, lock in self.held.items():
            if sessions.get(lock.session.session_id) is not lock.session:
                raise InvariantViolation("every lock must belong to an open session", offset=offset)
            if not lock.open_count or lock not in locks:
                raise InvariantViolation("every held record must have a lock that can expire", offset=offset)
            counts[lock.session.session_id] += 1
        if counts != {session_id: session.held_count for session_id, session in sessions.items()}:
            raise InvariantViolation("each session's count must match the records that it holds", counts=counts)


def offsets_within(offsets: Collection[int], span: range) -> list[int]:
    """The offsets that lie in `span`, at a cost that grows with the smaller of the two."""
    if len(span) < len(offsets):
        return [offset for offset in span if offset in offsets]
    return [offset for offset in offsets if offset in span]
