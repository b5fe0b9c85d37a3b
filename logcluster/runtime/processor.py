"""The CPU times of a thread, for work that yields the CPU to other work."""

from __future__ import annotations

from pathlib import Path
from typing import Final, Protocol

from logcluster.runtime.clock import thread_time_ns

_SCHEDULER_FILE: Final = Path("/proc/thread-self/schedstat")
"""Of Linux: nanoseconds on a processor, nanoseconds in the queue for one, number of turns."""


class Processor(Protocol):
    """The interface for the calling thread's times, in nanoseconds since the thread started."""

    def used_ns(self) -> int:
        """Processor time that the calling thread has had."""
        ...

    def waited_ns(self) -> int | None:
        """How long the calling thread was ready to run, and did not; None where the system does not tell."""
        ...


class SystemProcessor:
    """Thread times from the operating system."""

    def used_ns(self) -> int:
        return thread_time_ns()

    def waited_ns(self) -> int | None:
        try:
            return int(_SCHEDULER_FILE.read_bytes().split()[1])
        except OSError, IndexError, ValueError:
            return None


class IdleProcessor:
    """A processor that reports no running or waiting time, for tests and the simulator."""

    def used_ns(self) -> int:
        return 0

    def waited_ns(self) -> int | None:
        return 0
