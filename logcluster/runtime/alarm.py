"""A repeating alarm that one thread waits for, and that another can postpone without waking the first.

It uses Linux's timerfd. Where that is unavailable, postponing has no effect.
"""

from __future__ import annotations

import ctypes
import os
import select
from typing import Final

_CLOCK_MONOTONIC: Final = 1
_NS_PER_S: Final = 10**9
_TimerSpec: Final = ctypes.c_long * 4
"""`struct itimerspec`: the interval and the first expiry, each in seconds and nanoseconds."""


class Alarm:
    """Rings every `interval_s`, except while it is postponed."""

    def __init__(self, interval_s: float) -> None:
        self._interval_s = interval_s
        self._libc = ctypes.PyDLL(None)  # unlike `os`, it keeps the GIL; neither call blocks
        create = getattr(self._libc, "timerfd_create", None)
        self._descriptor: int = -1 if create is None else create(_CLOCK_MONOTONIC, os.O_CLOEXEC)
        self.postpone(interval_s)

    def postpone(self, delay_s: float) -> None:
        """Ring next after this delay."""
        if self._descriptor >= 0:
            spec = _TimerSpec(*_timespec(self._interval_s), *_timespec(delay_s))
            self._libc.timerfd_settime(self._descriptor, 0, spec, None)

    def wait(self) -> None:
        """Block until it rings."""
        if self._descriptor >= 0:
            os.read(self._descriptor, 8)
        else:
            select.select((), (), (), self._interval_s)

    def close(self) -> None:
        """Release the timer. No thread may be waiting."""
        descriptor, self._descriptor = self._descriptor, -1
        if descriptor >= 0:
            os.close(descriptor)


def _timespec(seconds: float) -> tuple[int, int]:
    return divmod(max(1, round(seconds * _NS_PER_S)), _NS_PER_S)  # zero would disarm the timer
