"""Counts the output that a lane client has not read in its user's share of the connection buffers."""

from __future__ import annotations

from logcluster.core.rights.pools import Pool
from logcluster.rpc.read_progress import ReadProgress


class UnsentOutput:
    """Exists only while a connection's socket is full, so clients that keep up cost nothing."""

    __slots__ = ("_checked_bytes", "_pool", "_progress", "_size_bytes", "_user")

    def __init__(self, pool: Pool, user: str) -> None:
        self._pool, self._user = pool, user
        self._size_bytes = self._checked_bytes = 0
        self._progress = ReadProgress()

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
        """Return whether the client has stopped reading."""
        before, self._checked_bytes = self._checked_bytes, self._size_bytes
        return before > 0 and not self._progress.check(before - self._size_bytes)
