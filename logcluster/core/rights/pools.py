"""Pools: byte budgets that the users of one broker share.

One user may usually hold half of a pool. The last eighth is reserved for users who hold little, so that several users
at their limits still leave room for the others. A cluster without users has no shares.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from logcluster.model.errors import LimitExceeded

RESERVE_DIVISOR: Final = 8
SMALL_USER_DIVISOR: Final = 64
OVERDRAFT_DIVISOR: Final = 16
SLOT_RESERVE_DIVISOR: Final = 10


def may_take_slot(*, held: int, remaining: int, total: int) -> bool:
    """The share of a port. A fleet often has one login, so only in the last tenth must it hold fewer than remain."""
    return remaining > min(max(1, total // SLOT_RESERVE_DIVISOR), held)


class Pool:
    """Counts the bytes that each user holds.

    Args:
        limit: the name of the setting that sizes the pool.
        has_shares: returns whether the cluster has users.
        on_refused: called with `limit` and the user for each refusal.
        share_divisor: the pool is this many times the share of one user.
    """

    __slots__ = ("_has_shares", "_held", "_on_refused", "_share_divisor", "bytes_max", "limit", "used_bytes")

    def __init__(
        self,
        limit: str,
        bytes_max: int,
        *,
        has_shares: Callable[[], bool] = lambda: True,
        on_refused: Callable[[str, str], None] = lambda _limit, _user: None,
        share_divisor: int = 2,
    ) -> None:
        self.limit = limit
        self.bytes_max = bytes_max
        self.used_bytes = 0
        self._share_divisor = share_divisor
        self._has_shares = has_shares
        self._on_refused = on_refused
        self._held: dict[str, int] = {}

    @property
    def share_bytes(self) -> int:
        """The most that one user may hold."""
        return self.bytes_max // self._share_divisor if self._has_shares() else self.bytes_max

    @property
    def largest_user_bytes(self) -> int:
        return max(self._held.values(), default=0)

    def held_by(self, user: str) -> int:
        return self._held.get(user, 0)

    def fits(self, user: str, size: int) -> bool:
        """Return whether the user may take `size` more bytes. A change that takes nothing always fits."""
        used, bytes_max = self.used_bytes + size, self.bytes_max
        if used <= bytes_max // self._share_divisor or size <= 0:
            return True
        if not self._has_shares():
            return used <= bytes_max
        held = self._held.get(user, 0) + size
        if held > bytes_max // self._share_divisor:
            return False
        if held <= bytes_max // SMALL_USER_DIVISOR:
            # A failover or a lowered setting can put one user above the share. The others do not pay for that.
            return used <= bytes_max or used - self._excess_bytes() <= bytes_max
        unreserved = bytes_max - bytes_max // RESERVE_DIVISOR
        return used <= unreserved or used - self._excess_bytes() <= unreserved

    def has_headroom(self, user: str, size: int) -> bool:
        """Like `fits`, but a user who holds less only needs room to double that, so it can use the reserve."""
        return self.fits(user, min(self.held_by(user) + 1, size))

    def overdraft_bytes(self, user: str) -> int:
        """Return the largest delivery for a consumer that holds nothing, while stalled ones hold the user's share.

        It is a fraction of what remains of two shares, so stalled deliveries never stop smaller ones.
        """
        remaining = min(2 * self.share_bytes - self.held_by(user), 2 * self.bytes_max - self.used_bytes)
        return remaining // OVERDRAFT_DIVISOR

    def check(self, user: str, size: int) -> None:
        """Raise `LimitExceeded`, and report it, unless the size fits. This takes nothing: call `add` too."""
        if self.fits(user, size):
            return
        self._on_refused(self.limit, user)
        if self._has_shares() and self.held_by(user) + size > self.share_bytes:
            message = f"user {user!r} has reached its share of `{self.limit}` ({self.share_bytes:,} bytes)"
        else:
            message = f"the broker has reached `{self.limit}` ({self.bytes_max:,} bytes)"
        raise LimitExceeded(message, limit=self.limit)

    def add(self, user: str, size: int) -> None:
        """Count bytes whether or not they fit, because stored state must always load. A negative size releases."""
        self.used_bytes += size
        if held := self._held.get(user, 0) + size:
            self._held[user] = held
        else:
            self._held.pop(user, None)

    def account(self) -> Account:
        """Open an account for state that is dropped as a whole, such as that of a leadership or a connection."""
        return Account(self)

    def _excess_bytes(self) -> int:
        return max(0, self.largest_user_bytes - self.bytes_max // self._share_divisor)


class Account:
    """The part of a pool that one owner of state has taken."""

    __slots__ = ("_held", "check", "fits", "pool")

    def __init__(self, pool: Pool) -> None:
        self.pool = pool
        self.fits, self.check = pool.fits, pool.check
        self._held: dict[str, int] | None = {}

    def add(self, user: str, size: int) -> None:
        """Like `Pool.add`. It has no effect after `close`, so a late release is not counted twice."""
        if self._held is None:
            return
        self.pool.add(user, size)
        if held := self._held.get(user, 0) + size:
            self._held[user] = held
        else:
            self._held.pop(user, None)

    def close(self) -> None:
        """Release everything. Idempotent."""
        for user, size in (self._held or {}).items():
            self.pool.add(user, -size)
        self._held = None
