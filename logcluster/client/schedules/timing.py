"""Validates and resolves the delivery time, time to live, priority and message ID of a record."""

from __future__ import annotations

from typing import NamedTuple

from logcluster.model.error_reasons import SCHEDULED_TOO_FAR_AHEAD
from logcluster.model.errors import InvalidRequest
from logcluster.model.limits import MESSAGE_ID_SIZE_BYTES_MAX, SCHEDULE_AHEAD_MS_MAX
from logcluster.record.priority import PRIORITY_MAX


class Timing(NamedTuple):
    """The options of `Producer.send` that decide when and whether a record is delivered."""

    deliver_at_ms: int | None
    delay_ms: int | None
    ttl_ms: int | None
    priority: int | None = None
    message_id: str | None = None

    def resolve(self, now_ms: int) -> int | None:
        """When the record comes; None: now, as any other.

        Raises:
            InvalidRequest: the options contradict one another, or are out of range.
        """
        deliver_at_ms, delay_ms, ttl_ms, priority, message_id = self
        if priority is not None and not _is_priority(priority):
            raise InvalidRequest(f"priority must be an integer from 0 to {PRIORITY_MAX}, not {priority!r:.80}")
        if message_id is not None:
            self._check_message_id(message_id)
        if deliver_at_ms is not None:
            _check_milliseconds("deliver_at_ms", deliver_at_ms)
        if ttl_ms is not None:
            _check_milliseconds("ttl_ms", ttl_ms)
            if ttl_ms == 0:
                raise InvalidRequest("ttl_ms must be at least 1, not 0")
        if delay_ms is not None:
            _check_milliseconds("delay_ms", delay_ms)
            if deliver_at_ms is not None:
                raise InvalidRequest("`deliver_at_ms` and `delay_ms` cannot be combined")
            deliver_at_ms = now_ms + delay_ms
        if deliver_at_ms is not None and deliver_at_ms > now_ms + SCHEDULE_AHEAD_MS_MAX:
            raise InvalidRequest(
                "a record can be scheduled at most one year ahead",
                hint="`deliver_at_ms` is in milliseconds since 1970",
                reason=SCHEDULED_TOO_FAR_AHEAD,
            )
        return deliver_at_ms

    def _check_message_id(self, message_id: object) -> None:
        data = message_id.encode(errors="replace") if isinstance(message_id, str) else b""
        if not 0 < len(data) <= MESSAGE_ID_SIZE_BYTES_MAX or data.decode() != message_id:
            raise InvalidRequest(
                f"message_id must be a string of 1 to {MESSAGE_ID_SIZE_BYTES_MAX} bytes, not {message_id!r:.80}"
            )
        if self.deliver_at_ms is not None or self.delay_ms is not None:
            raise InvalidRequest("a delayed record cannot have a `message_id`")


def _is_priority(value: object) -> bool:
    return isinstance(value, int) and not isinstance(value, bool) and 0 <= value <= PRIORITY_MAX


def _check_milliseconds(name: str, value: object) -> None:
    if isinstance(value, bool) or not isinstance(value, int) or value < 0:
        raise InvalidRequest(f"{name} must be a non-negative integer number of milliseconds, not {value!r}")
