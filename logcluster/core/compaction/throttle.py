"""Throttles compaction to a number of bytes per second, and further while the CPU is contended.

A record costs about a microsecond regardless of its size, so bytes alone are a poor measure of the load. When brokers
and clients share few cores, or the event loop is busy, compaction gets a small share of one core. That share is fixed,
so compaction always makes progress.

Contention is detected from the event loop in two ways:

* The loop is runnable but waits for a core. With three brokers on two cores, compaction alone makes it wait for at
  most a tenth of the time, and a producer at full speed for a third or more.
* The loop runs most of the time. Any other work that takes the interpreter lock then takes it from the loop, on any
  number of cores.
"""

from __future__ import annotations

from typing import Final

LOOK_INTERVAL_MS: Final = 250
"""Between two looks at the event loop."""
SCARCE_MS_MIN: Final = 2_000
"""For so long the processor counts as scarce after a look that found it so: load comes in bursts."""
_WAITING_SHARE_MAX: Final = 0.25
_RUNNING_SHARE_MAX: Final = 0.5
_RUNNING_SHARE_MAX_ALONE: Final = 0.1
"""Where the system does not tell how long a thread has waited."""
_CREDIT_MS_MAX: Final = 200
"""So much of the time in which compaction did less than it may can be made up for."""
_PAUSE_MS_MIN: Final = 5
"""Shorter pauses are saved up: a timer is no better than that."""


class CompactionPace:
    """Computes the pause after each step of compaction. All times come from one monotonic clock.

    Args:
        bytes_per_second_max: the limit for bytes read and written together.
        processor_percent: the share of one core that compaction gets while the CPU is contended.
    """

    __slots__ = (
        "_bytes_per_second_max",
        "_due_ms",
        "_looked_ms",
        "_processor_share",
        "_scarce_until_ms",
        "_used_ns",
        "_waited_ns",
    )

    def __init__(self, *, bytes_per_second_max: int, processor_percent: int) -> None:
        self._processor_share = processor_percent / 100
        self._bytes_per_second_max = bytes_per_second_max
        self._due_ms = 0.0
        """When what was done so far is paid for."""
        self._scarce_until_ms = 0
        self._looked_ms: int | None = None
        self._used_ns = 0
        self._waited_ns: int | None = None

    def set_limits(self, *, bytes_per_second_max: int, processor_percent: int) -> None:
        """Use other limits from the next step on."""
        self._processor_share = processor_percent / 100
        self._bytes_per_second_max = bytes_per_second_max

    def wants_look(self, now_ms: int) -> bool:
        """Whether it is time for `look`."""
        return self._looked_ms is None or now_ms - self._looked_ms >= LOOK_INTERVAL_MS

    def look(self, now_ms: int, *, used_ns: int, waited_ns: int | None) -> None:
        """Find out whether the processor is scarce.

        Args:
            used_ns: processor time that the event loop's thread has had since it began.
            waited_ns: how long it was ready to run, and did not; None if the system does not tell.
        """
        if self._looked_ms is not None and now_ms > self._looked_ms:
            elapsed_ns = (now_ms - self._looked_ms) * 1_000_000
            running_share = (used_ns - self._used_ns) / elapsed_ns
            if waited_ns is None or self._waited_ns is None:
                is_scarce = running_share > _RUNNING_SHARE_MAX_ALONE
            else:
                waiting_share = (waited_ns - self._waited_ns) / elapsed_ns
                is_scarce = waiting_share > _WAITING_SHARE_MAX or running_share > _RUNNING_SHARE_MAX
            if is_scarce:
                self._scarce_until_ms = now_ms + SCARCE_MS_MIN
        self._looked_ms, self._used_ns, self._waited_ns = now_ms, used_ns, waited_ns

    def pause_ms(self, now_ms: int, *, size_bytes: int, used_ns: int) -> int:
        """How long to pause after a turn that has just ended.

        Args:
            size_bytes: read and written in it.
            used_ns: processor time that it took.
        """
        cost_ms = size_bytes * 1000 / self._bytes_per_second_max
        if now_ms < self._scarce_until_ms:
            cost_ms = max(cost_ms, used_ns / 1_000_000 / self._processor_share)
        self._due_ms = max(self._due_ms, now_ms - _CREDIT_MS_MAX) + cost_ms
        ahead_ms = int(self._due_ms - now_ms)
        return ahead_ms if ahead_ms >= _PAUSE_MS_MIN else 0
