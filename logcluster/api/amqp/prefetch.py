"""The prefetch limits of a channel, and the credit that they leave for each consumer."""

from __future__ import annotations

import sys
from typing import Final

from logcluster.model.limits import MIB
from logcluster.model.routing.entries import NamedQueue

CREDIT_FIRST: Final = 16
"""The credit of a consumer until the size of its messages is known."""
CREDIT_MAX: Final = 1_000
CREDIT_BYTES_MAX: Final = 4 * MIB
"""Credit is limited whatever the prefetch, because the messages on their way need memory if the socket fills."""


def first_credit(queue: NamedQueue) -> int:
    """Return the most credit that a new consumer of the queue gets.

    A slow start would lose most of a burst if the queue discards messages that have to wait. It would save nothing
    with a light queue, whose messages are in this broker's memory already.
    """
    options = queue.options
    discards = options.message_ttl_ms == 0 or options.length_max is not None or options.size_bytes_max is not None
    return CREDIT_MAX if discards or queue.owner is not None else CREDIT_FIRST


class Window:
    """The deliveries of one consumer.

    Attributes:
        limit: its prefetch count; 0 is unlimited.
        credit: deliveries that it has asked for and not received.
    """

    __slots__ = ("credit", "credit_max", "is_no_ack", "limit", "unsettled_count")

    def __init__(self, limit: int, *, is_no_ack: bool) -> None:
        self.limit = limit
        self.is_no_ack = is_no_ack
        self.unsettled_count = 0
        self.credit = 0
        self.credit_max = CREDIT_FIRST

    def received(self, count: int, size_bytes: int) -> None:
        """Use up credit, and adapt the next credit to the size of these messages."""
        self.credit = max(0, self.credit - count)
        self.credit_max = max(1, min(CREDIT_MAX, CREDIT_BYTES_MAX * count // max(1, size_bytes)))


class Prefetch:
    """Applies the per-consumer limit and the limit that all consumers of the channel share.

    Attributes:
        shared_limit: the prefetch count of `basic.qos` with `global`; 0 is unlimited.
        restriction: the highest prefetch count while the user is short of memory; otherwise 0.
    """

    def __init__(self) -> None:
        self.shared_limit = 0
        self.restriction = 0
        self._limit = 0
        self._unsettled_count = 0
        self._windows: dict[Window, None] = {}
        self._earlier_limits: dict[Window, int] = {}

    def set_limit(self, limit: int) -> None:
        """Set the per-consumer limit. It applies to running consumers too, which Celery needs for delayed tasks."""
        self._limit = limit
        self._earlier_limits = {window: window.limit for window in self._windows}
        for window in self._windows:
            window.limit = limit

    def add(self, *, is_no_ack: bool) -> Window:
        """Add a consumer. The last `set_limit` was evidently meant for it, so the others get their limits back."""
        for window, limit in self._earlier_limits.items():
            window.limit = limit
        self._earlier_limits = {}
        window = Window(self._limit, is_no_ack=is_no_ack)
        self._windows[window] = None
        return window

    def remove(self, window: Window) -> None:
        """Remove a consumer. Its unsettled messages still count towards the shared limit."""
        self._windows.pop(window, None)
        self._earlier_limits.pop(window, None)

    def room(self, window: Window) -> int:
        """Return how many more messages the client may be sent for this consumer."""
        if window.is_no_ack:
            return sys.maxsize
        room = window.limit - window.unsettled_count if window.limit else sys.maxsize
        if self.shared_limit:
            room = min(room, self.shared_limit - self._unsettled_count)
        if self.restriction:
            room = min(room, self.restriction - window.unsettled_count)
        return max(0, room)

    def wanted_credit(self, window: Window) -> int:
        """Return the credit that the consumer should have.

        Each consumer is offered all of the shared room, or one with an empty queue would keep it from the others.
        """
        return min(self.room(window), window.credit_max)

    def count(self, window: Window, change: int) -> None:
        """Count messages that were sent (positive) or settled (negative)."""
        window.unsettled_count += change
        self._unsettled_count += change
