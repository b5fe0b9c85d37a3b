"""The prefetch limits of a channel, and the credit that they leave for each consumer."""

from __future__ import annotations

import sys
from typing import Final

from logcluster.model.limits import MIB

CREDIT_FIRST: Final = 16
"""The credit of a consumer until the size of its messages is known."""
CREDIT_MAX: Final = 1_000
CREDIT_BYTES_MAX: Final = 4 * MIB
"""Credit is limited whatever the prefetch, because the messages on their way need memory if the socket fills."""
RESERVE_MAX: Final = 100_000
BLOCKED_RESERVE_MAX: Final = 200
"""RabbitMQ hands about this many messages to a consumer whose socket is full."""
UNCLAIMED_CHECKS: Final = 3
"""A prefetch count is meant for the running consumers if no new one starts within this many checks."""


class Window:
    """The deliveries of one consumer.

    Attributes:
        limit: its prefetch count; 0 is unlimited.
        credit: deliveries that it has asked for and not received.
        reserve: see `Consumer.grant` and `Consumer.withdraw`.
    """

    __slots__ = ("credit", "credit_max", "is_blocked", "is_no_ack", "limit", "reserve", "unsettled_count")

    def __init__(self, limit: int, *, is_no_ack: bool) -> None:
        self.limit = limit
        self.is_no_ack = is_no_ack
        self.unsettled_count = 0
        self.credit = self.reserve = 0
        self.is_blocked = False
        self.credit_max = CREDIT_FIRST

    def received(self, count: int, size_bytes: int) -> None:
        """Use up credit, and adapt the next credit to the size of these messages."""
        self.credit = max(0, self.credit - count)
        self.credit_max = max(1, min(CREDIT_MAX, CREDIT_BYTES_MAX * count // max(1, size_bytes)))


class Prefetch:
    """Applies the per-consumer limit and the limit that all consumers of the channel share.

    Args:
        may_adjust: the client may expect a new per-consumer limit to apply to its running consumers, as Celery does.

    Attributes:
        shared_limit: the prefetch count of `basic.qos` with `global`; 0 is unlimited.
        restriction: the highest prefetch count while the user is short of memory; otherwise 0.
    """

    def __init__(self, *, may_adjust: bool = False) -> None:
        self.shared_limit = 0
        self.restriction = 0
        self._limit = 0
        self._unsettled_count = 0
        self._windows: dict[Window, None] = {}
        self._may_adjust = may_adjust
        self._is_adjusting = False
        self._checks_left = 0

    def set_limit(self, limit: int) -> None:
        """Set the limit of later consumers. As in RabbitMQ, that ends the shared limit."""
        self._limit, self.shared_limit = limit, 0
        if self._is_adjusting or self._checks_left:
            self._adjust()
        elif self._may_adjust and self._windows:
            self._checks_left = UNCLAIMED_CHECKS

    def check(self) -> bool:
        """Call this every second. Return whether the limits of running consumers have changed."""
        if self._checks_left == 1:
            self._adjust()
            return True
        self._checks_left = max(0, self._checks_left - 1)
        return False

    def _adjust(self) -> None:
        self._is_adjusting, self._checks_left = True, 0
        for window in self._windows:
            window.limit = self._limit

    def add(self, *, is_no_ack: bool) -> Window:
        """Add a consumer. The last `set_limit` was evidently meant for it."""
        self._is_adjusting, self._checks_left = False, 0
        window = Window(self._limit, is_no_ack=is_no_ack)
        self._windows[window] = None
        return window

    def remove(self, window: Window) -> None:
        """Remove a consumer. Its unsettled messages still count towards the shared limit."""
        self._windows.pop(window, None)

    def room(self, window: Window) -> int:
        """Return how many more messages the client may be sent for this consumer.

        Each consumer is offered all of the shared room, or one with an empty queue would keep it from the others.
        """
        if window.is_no_ack:
            return sys.maxsize
        room = window.limit - window.unsettled_count if window.limit else sys.maxsize
        if self.shared_limit:
            room = min(room, self.shared_limit - self._unsettled_count)
        if self.restriction:
            room = min(room, self.restriction - window.unsettled_count)
        return max(0, room)

    def count(self, window: Window, change: int) -> None:
        """Count messages that were sent (positive) or settled (negative)."""
        window.unsettled_count += change
        self._unsettled_count += change
