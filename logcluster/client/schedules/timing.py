"""Validates and resolves the delivery time and the time to live of a record."""

from __future__ import annotations

from typing import NamedTuple

from logcluster.model.errors import InvalidRequest
from logcluster.model.limits import SCHEDULE_AHEAD_MS_MAX


class Timing(NamedTuple):
    """The timing options of `Producer.send`."""

    deliver_at_ms: int | None
    delay_ms: int | None
    ttl_ms: int | None

    def resolve(self, now_ms: int) -> int | None:
        """When the record comes; None: now, as any other.

        Raises:
            InvalidRequest: the options contradict one another, or are out of range.
        """
        for name, value in self._asdict().items():
            if value is not None and (isinstance(value, bool) or not isinstance(value, int) or value < 0):
                raise InvalidRequest(f"{name} must be a non-negative integer number of milliseconds, not {value!r}")
        if self.ttl_ms == 0:
            raise InvalidRequest("ttl_ms must be at least 1, not 0")
        if self.delay_ms is None:
            deliver_at_ms = self.deliver_at_ms
        elif self.deliver_at_ms is None:
            deliver_at_ms = now_ms + self.delay_ms
        else:
            raise InvalidRequest("`deliver_at_ms` and `delay_ms` cannot be combined")
        if deliver_at_ms is not None and deliver_at_ms > now_ms + SCHEDULE_AHEAD_MS_MAX:
            raise InvalidRequest(
                "a record can be scheduled at most one year ahead", hint="`deliver_at_ms` is in milliseconds since 1970"
            )
        return deliver_at_ms
