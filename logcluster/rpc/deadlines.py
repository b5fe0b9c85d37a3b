"""How much time a call has left, for handlers that wait."""

from __future__ import annotations

from typing import Any

from logcluster.model.limits import DEADLINE_MS_MAX, REQUEST_DEADLINE_MS_DEFAULT


def remaining_ms(context: Any) -> int:
    """What is left of the time of a call, given its handler's context on any carrier; bounded where it named none."""
    remaining_s = context.time_remaining()
    if remaining_s is None:
        return REQUEST_DEADLINE_MS_DEFAULT
    return max(1, min(int(remaining_s * 1000), DEADLINE_MS_MAX))
