"""The connections that read inboxes, and how much each may have in flight.

An entry's contents count in `mqtt_deliveries` only until its listener has written it, so a stalled client holds none of
that pool. Its state counts in `mqtt_windows` until it is finished. What does not fit waits in the store.
"""

from __future__ import annotations

from sys import maxsize
from typing import Final, NamedTuple, Protocol, TypeAlias

from logcluster.core.mqtt.reasons import MqttError
from logcluster.core.rights.pools import Account
from logcluster.model.limits import KIB
from logcluster.protocols.mqtt.core.budgets import Budgets

Delivery: TypeAlias = tuple[int, bool, bytes | None]
"""A sequence number or `DIRECT`, whether an earlier connection may have had it, and the entry; None means PUBREL."""

WINDOW_BYTES: Final = 256 * KIB
"""A reader gets no more entries while it has this many unfinished bytes. The same applies to its direct messages."""
WINDOW_MAX: Final = 1_000
WINDOW_MIN: Final = 20
"""The default window of mosquitto."""
WINDOW_DIVISOR: Final = 256
"""In the second half of a share, a window may take this part of what remains."""
FLIGHT_BYTES: Final = 400
"""What the shard and the listener keep for an unfinished entry, apart from its contents."""
FREE_BYTES: Final = KIB
"""Readers are charged in multiples of this, rounded down, so that light traffic does not touch the pool."""
REPORT_BYTES: Final = 8 * KIB
"""A listener reports when it has sent this much. Less may be long gone, and is not charged."""
DIRECT_BYTES: Final = 120


class Allowance(NamedTuple):
    """A reader gets an entry of up to `entry_bytes` while it has less than `window` unfinished and `unsent_bytes`."""

    window: int
    unsent_bytes: int
    entry_bytes: int


FULL: Final = Allowance(WINDOW_MAX, WINDOW_BYTES, maxsize)


class Channel(Protocol):
    """The link to a listener."""

    def deliver(self, handle: int, deliveries: list[Delivery]) -> None: ...

    def end(self, handle: int, error: MqttError) -> None:
        """Tell the listener to close a connection."""


class Reader:
    """A connection that reads an inbox.

    Attributes:
        count, size_bytes: of its unfinished entries.
        unsent_bytes: of those that its listener has not reported as written.
        is_paused: its socket is full.
        denied_count: see `Window.denied_count`.
        packet_bytes_max: for a member of a shared subscription, the largest packet that it accepts, or 0 for any.
    """

    __slots__ = (
        "_contents_bytes", "_is_released", "_receive_max", "_state_bytes", "channel", "count", "denied_count",
        "direct_bytes", "direct_count", "handle", "has_finished", "is_paused", "packet_bytes_max", "size_bytes",
        "unsent_bytes", "user", "window",
    )  # fmt: skip

    def __init__(self, channel: Channel, handle: int, window: int, user: str, packet_bytes_max: int = 0) -> None:
        self.channel = channel
        self.handle = handle
        self.window = self._receive_max = min(window, WINDOW_MAX)
        self.packet_bytes_max, self.denied_count = packet_bytes_max, 0
        self.user = user
        self.has_finished = False
        """Whether it has finished an entry since its reduced window was last full."""
        self.count = self.size_bytes = self.direct_bytes = self.direct_count = self.unsent_bytes = 0
        self._contents_bytes = self._state_bytes = 0
        self.is_paused = self._is_released = False

    def set_denied(self, count: int) -> None:
        """The client does not see denied entries, so they do not count against its receive maximum."""
        self.denied_count, self.window = count, min(self._receive_max + count, WINDOW_MAX)

    def accepts(self, packet_bytes: int) -> bool:
        return not 0 < self.packet_bytes_max < packet_bytes

    def note_sent(self, direct_bytes: int) -> None:
        """The listener reports only the size of direct messages, so their number is an estimate."""
        self.direct_count -= self.direct_count * direct_bytes // max(self.direct_bytes, 1)
        self.direct_bytes -= direct_bytes

    def charge(self, budgets: Budgets) -> None:
        """Bring the accounts up to date."""
        if self._is_released:  # a report can arrive after a takeover
            return
        # The reports are inexact, because a listener adds subscription identifiers to shared entries.
        if not 0 <= self.unsent_bytes <= self.size_bytes:
            self.unsent_bytes = self.size_bytes if self.unsent_bytes > 0 else 0
        contents_bytes = self.unsent_bytes if self.unsent_bytes >= REPORT_BYTES else 0
        if self.direct_bytes >= REPORT_BYTES:
            contents_bytes += self.direct_bytes + DIRECT_BYTES * self.direct_count
        if contents_bytes != self._contents_bytes:
            budgets.deliveries.add(self.user, contents_bytes - self._contents_bytes)
            self._contents_bytes = contents_bytes
        if (state_bytes := FLIGHT_BYTES * self.count & -FREE_BYTES) != self._state_bytes:
            budgets.windows.add(self.user, state_bytes - self._state_bytes)
            self._state_bytes = state_bytes

    def release(self, budgets: Budgets) -> None:
        budgets.deliveries.add(self.user, -self._contents_bytes)
        budgets.windows.add(self.user, -self._state_bytes)
        self._contents_bytes = self._state_bytes = 0
        self._is_released = True


def may_read_ahead(account: Account, user: str, size_bytes: int = 0) -> bool:
    """Whether half of the user's share would stay free."""
    return account.fits(user, account.pool.bytes_max // 4 + size_bytes)


def allowance(budgets: Budgets, reader: Reader) -> Allowance:
    """Return what a reader may have now."""
    pool, user, window = budgets.deliveries.pool, reader.user, _window(budgets, reader)
    if pool.has_headroom(user, pool.bytes_max // 16):
        return FULL if window == WINDOW_MAX else FULL._replace(window=window)
    return Allowance(window, 2 * REPORT_BYTES, max(FREE_BYTES, pool.overdraft_bytes(user)))


def _window(budgets: Budgets, reader: Reader) -> int:
    pool, user = budgets.windows.pool, reader.user
    if not budgets.sessions.fits(user, 1):  # a session remembers its unfinished entries after the connection has ended
        return WINDOW_MIN
    if pool.has_headroom(user, pool.bytes_max // 4):
        return WINDOW_MAX
    if not (reader.has_finished and pool.fits(user, 1)):
        return WINDOW_MIN
    return max(WINDOW_MIN, (pool.share_bytes - pool.held_by(user)) // WINDOW_DIVISOR // FLIGHT_BYTES)
