"""The connections that read inboxes, and how much each may have in flight.

Windows shrink as a user's share of `pools.mqtt_deliveries_bytes_max` fills, so that stalled clients leave room for
those that keep reading. What does not fit waits in the store.
"""

from __future__ import annotations

from sys import maxsize
from typing import Final, NamedTuple, Protocol, TypeAlias

from logcluster.core.mqtt.budgets import Budgets
from logcluster.core.mqtt.reasons import MqttError
from logcluster.core.rights.pools import Account
from logcluster.model.limits import KIB

Delivery: TypeAlias = tuple[int, bool, bytes | None]
"""A sequence number or `DIRECT`, whether an earlier connection may have had it, and the entry; None means PUBREL."""

WINDOW_BYTES: Final = 256 * KIB
"""A reader gets no more entries while it has this many unfinished bytes. The same applies to its direct messages."""
WINDOW_MAX: Final = 1_000
FLIGHT_BYTES: Final = 400
"""What the shard and the listener keep for an unfinished entry, apart from its contents."""
FREE_BYTES: Final = KIB
"""Readers are charged in multiples of this, rounded down, so that light traffic does not touch the pool."""
DIRECT_REPORT_BYTES: Final = 8 * KIB
"""A listener reports direct messages when it has sent this much. Less may be long gone, and is not charged."""
DIRECT_BYTES: Final = 120


class Allowance(NamedTuple):
    """A reader gets an entry of up to `entry_bytes` while its unfinished ones are below `window` and `size_bytes`."""

    window: int
    size_bytes: int
    entry_bytes: int


FULL: Final = Allowance(WINDOW_MAX, WINDOW_BYTES, maxsize)
_REDUCED: Final = Allowance(16, 16 * KIB, maxsize)
OVERDRAFT_SHARES: Final = 4
"""An unacknowledged entry is charged although it has usually left the broker."""


class Channel(Protocol):
    """The link to a listener."""

    def deliver(self, handle: int, deliveries: list[Delivery]) -> None: ...

    def end(self, handle: int, error: MqttError) -> None:
        """Tell the listener to close a connection."""


class Reader:
    """A connection that reads an inbox. `count` and `size_bytes` are those of its unfinished entries."""

    __slots__ = (
        "channel",
        "charged_bytes",
        "count",
        "direct_bytes",
        "direct_count",
        "handle",
        "has_finished",
        "size_bytes",
        "user",
        "window",
    )

    def __init__(self, channel: Channel, handle: int, window: int, user: str) -> None:
        self.channel = channel
        self.handle = handle
        self.window = min(window, WINDOW_MAX)
        self.user = user
        self.has_finished = False
        """Whether it has ever finished an entry."""
        self.count = self.size_bytes = self.direct_bytes = self.direct_count = self.charged_bytes = 0

    def note_sent(self, direct_bytes: int) -> None:
        """The listener reports only the size of direct messages, so their number is an estimate."""
        self.direct_count -= self.direct_count * direct_bytes // max(self.direct_bytes, 1)
        self.direct_bytes -= direct_bytes

    def charge(self, account: Account) -> None:
        """Bring the account up to date."""
        held_bytes = (self.size_bytes + FLIGHT_BYTES * self.count) & -FREE_BYTES
        if self.direct_bytes >= DIRECT_REPORT_BYTES:
            held_bytes += self.direct_bytes + DIRECT_BYTES * self.direct_count
        if held_bytes != self.charged_bytes:
            account.add(self.user, held_bytes - self.charged_bytes)
            self.charged_bytes = held_bytes

    def release(self, account: Account) -> None:
        account.add(self.user, -self.charged_bytes)
        self.charged_bytes = 0


def may_read_ahead(account: Account, user: str, size_bytes: int = 0) -> bool:
    """Whether half of the user's share would stay free."""
    return account.fits(user, account.pool.bytes_max // 4 + size_bytes)


def allowance(budgets: Budgets, reader: Reader) -> Allowance:
    """Return what a reader may have now."""
    pool, user = budgets.deliveries.pool, reader.user
    if may_read_ahead(budgets.deliveries, user):
        # A session remembers its unfinished entries after the connection has ended.
        return FULL if budgets.sessions.fits(user, 1) else _REDUCED
    overdraft_bytes = pool.overdraft_bytes(user, shares=OVERDRAFT_SHARES)
    entry_bytes = maxsize if pool.has_headroom(user, pool.bytes_max // 16) else max(FREE_BYTES, overdraft_bytes)
    if reader.has_finished and overdraft_bytes >= _REDUCED.size_bytes and budgets.sessions.fits(user, 1):
        # With a small window, a client that keeps up would fall behind until its session overflows.
        return Allowance(overdraft_bytes // KIB, overdraft_bytes, entry_bytes)
    return _REDUCED if pool.fits(user, pool.bytes_max // 8) else Allowance(1, 1, entry_bytes)
