"""Identifies the function that blocks an event loop.

A blocked loop delays heartbeats, votes and all clients, and the cause cannot be determined afterwards. A thread
therefore checks the loop whenever a periodic timer is late, and samples its stack while it is blocked.
"""

from __future__ import annotations

import sys
import threading
from types import FrameType
from typing import Final, NamedTuple

from logcluster.runtime.alarm import Alarm
from logcluster.runtime.clock import monotonic_s
from logcluster.runtime.loop_work import LoopWork

LONG_WORK_S: Final = 0.05
_CHECK_INTERVAL_S: Final = 0.025
_LATENESS_S: Final = 0.005
_PACKAGE: Final = "logcluster."
_FRAMEWORK_PACKAGES: Final = ("logcluster.runtime.", "logcluster.rpc.")
"""Packages that only run work for other packages."""


class Stall(NamedTuple):
    """The functions that were running while the loop was blocked."""

    work: str
    """The function that started the work, such as `broker.replication.role_changes.RoleChanges.on_metadata`."""
    function: str
    """The innermost function of this package on the stack."""


class StallDetector:
    """Monitors the event loop of the thread that creates it. Call `close` on the same thread."""

    def __init__(self, loop_work: LoopWork) -> None:
        self._loop_work = loop_work
        self._thread_id = threading.get_ident()
        self._found: Stall | None = None
        self._is_closed = False
        self._alarm = Alarm(_CHECK_INTERVAL_S)
        self._thread = threading.Thread(target=self._run, name="long-work", daemon=True)
        self._thread.start()

    def expect_turn(self, delay_s: float) -> None:
        """The loop will call this again after the delay. The thread sleeps unless that call is late."""
        self._alarm.postpone(delay_s + _LATENESS_S)

    def take(self) -> Stall | None:
        """The latest stall detected since the last call, if any."""
        found, self._found = self._found, None
        return found

    def close(self) -> None:
        """Stop monitoring."""
        self._is_closed = True
        self._alarm.postpone(0)
        self._thread.join()
        self._alarm.close()

    def _run(self) -> None:
        while not self._is_closed:
            self._alarm.wait()
            if monotonic_s() - self._loop_work.working_since_s > LONG_WORK_S:
                self._found = self._sample() or self._found

    def _sample(self) -> Stall | None:
        # The frame must not outlive this call: it keeps the locals of every function on the loop's stack alive.
        frame = sys._current_frames().get(self._thread_id)
        return None if frame is None else describe_stall(frame)


def describe_stall(frame: FrameType) -> Stall | None:
    """Describe the stack of an event loop's thread. Returns None if it contains no work of this package.

    Args:
        frame: the innermost frame.
    """
    names: list[tuple[str, str]] = []
    current: FrameType | None = frame
    while current is not None:
        module = current.f_globals.get("__name__", "")
        if module.startswith("asyncio."):
            break  # the outer frames started the loop
        if module.startswith(_PACKAGE):
            names.append((module, f"{module.removeprefix(_PACKAGE)}.{current.f_code.co_qualname}"))
        current = current.f_back
    if not names:
        return None
    work = next((name for module, name in reversed(names) if not module.startswith(_FRAMEWORK_PACKAGES)), names[-1][1])
    return Stall(work, names[0][1])
