"""Holds up a connection's publishers while it is over its quota or a disk is full."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from logcluster.protocols.amqp import methods
from logcluster.runtime.clock import Clock

DISK_RETRY_MS: Final = 5_000
"""How long a connection stays blocked after another broker refused a message because its disk is full."""
POLL_MS: Final = 250
BLOCKED_REASON: Final = "low on disk space"


class PublishGate:
    """Decides when the next message of a connection may be published.

    Args:
        notify: sends `connection.blocked` and `connection.unblocked`; None if the client does not understand them.
        is_disk_full: whether this broker's disk is full.
    """

    def __init__(self, clock: Clock, notify: Callable[[bytes], None] | None, is_disk_full: Callable[[], bool]) -> None:
        self.is_blocked = False
        self._clock = clock
        self._notify = notify
        self._is_disk_full = is_disk_full
        self._is_throttled = self._is_ending = False
        self._throttled_until_ms = self._blocked_until_ms = 0

    def is_open(self) -> bool:
        """Whether a message may be published without `wait`."""
        return not (self._is_throttled or self.is_blocked or self._is_disk_full())

    def throttle(self, wait_ms: int) -> None:
        """Let nothing pass for this long."""
        self._is_throttled = True
        self._throttled_until_ms = self._clock.monotonic_ms() + wait_ms

    def disk_was_full(self) -> None:
        """Block the connection, because a queue's leader has refused a message."""
        self._blocked_until_ms = self._clock.monotonic_ms() + DISK_RETRY_MS
        self._set_blocked(True)

    def end(self) -> None:
        """Stop blocking: the connection is closing, and its last messages must be stored or fail."""
        self._is_ending = True

    def check(self) -> None:
        """Unblock the connection if the reason is gone. Clients wait for that before they publish again."""
        if self.is_blocked and not self._must_block():
            self._set_blocked(False)

    async def wait(self) -> None:
        """Wait until a message may be published."""
        while True:
            self._set_blocked(self._must_block())
            wait_ms = self._throttled_until_ms - self._clock.monotonic_ms()
            if wait_ms <= 0 and not self.is_blocked:
                self._is_throttled = False
                return
            await self._clock.sleep_ms(max(wait_ms, POLL_MS if self.is_blocked else 0))

    def _must_block(self) -> bool:
        return not self._is_ending and (self._is_disk_full() or self._clock.monotonic_ms() < self._blocked_until_ms)

    def _set_blocked(self, is_blocked: bool) -> None:
        if is_blocked != self.is_blocked and self._notify is not None:
            if is_blocked:
                self._notify(methods.encode(0, methods.Connection.Blocked, reason=BLOCKED_REASON))
            else:
                self._notify(methods.encode(0, methods.Connection.Unblocked))
        self.is_blocked = is_blocked
