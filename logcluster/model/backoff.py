"""Exponential backoff. Callers do the waiting, and add jitter if they need it."""

from __future__ import annotations

from dataclasses import dataclass, field


def doubled_ms(first_ms: int, max_ms: int, *, times: int) -> int:
    """Return `first_ms` doubled `times` times, but at most `max_ms`. For callers that already count their failures."""
    return min(first_ms << min(times, 63), max_ms)


@dataclass(slots=True)
class Backoff:
    """A sequence of pauses that starts at `first_ms` and doubles up to `max_ms`."""

    first_ms: int
    max_ms: int
    count: int = field(default=0, init=False)
    """The number of pauses since the last reset."""

    def next_ms(self) -> int:
        """Return the next pause."""
        self.count += 1
        return doubled_ms(self.first_ms, self.max_ms, times=self.count - 1)

    def reset(self) -> None:
        """Start again at `first_ms`."""
        self.count = 0
