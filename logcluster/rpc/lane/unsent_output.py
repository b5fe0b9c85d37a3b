"""Counts the output that a lane client has not read in its user's share of the connection buffers."""

from __future__ import annotations

from logcluster.core.rights.pools import Pool
from logcluster.rpc.request_budget import STALL_CHECKS_MAX


class UnsentOutput:
    """Exists only while a connection's socket is full, so clients that keep up cost nothing."""

    __slots__ = ("_checked_bytes", "_pool", "_size_bytes", "_user")

    def __init__(self, pool: Pool, user: str) -> None:
        self._pool, self._user = pool, user
        self._size_bytes = self._checked_bytes = 0

    @property
    def is_over_share(self) -> bool:
        return not self._pool.fits(self._user, 1)

    @property
    def is_far_over_share(self) -> bool:
        """Whether the user's other connections hold twice its share."""
        return self._pool.held_by(self._user) - self._size_bytes > 2 * self._pool.share_bytes

    def count(self, size_bytes: int) -> None:
        self._pool.add(self._user, size_bytes - self._size_bytes)
        self._size_bytes = size_bytes

    def check_stalled(self) -> bool:
        """Return whether hardly anything was read since the previous call."""
        before, self._checked_bytes = self._checked_bytes, self._size_bytes
        return before > 0 and (before - self._size_bytes) * STALL_CHECKS_MAX < before
