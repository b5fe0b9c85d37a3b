"""Ends a worker whose job does not finish, after writing its stack to standard error.

The limit is on CPU time, because wall time depends on what else the machine does. A job that blocks uses none, so it
is also ended if it makes no progress for a long wall time. Progress is a little CPU time spent in Python code, by the
worker or by a process that it forked. `faulthandler` enforces both limits without running Python code, so they also
hold for a job that is stuck in C.
"""

from __future__ import annotations

import faulthandler
import os
import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Final

from logcluster.runtime import forks

CPU_EXIT_CODE: Final = -signal.SIGPROF
"""Of a worker that has used up its CPU time."""
STALL_MARK: Final = "Timeout ("
"""What `faulthandler` writes before the stack of a worker that made no progress."""
PROGRESS_SHARE: Final = 0.005
"""The share of one CPU that a job needs during the stall limit to count as making progress."""
FIRST_CHILD_REPORT_S: Final = 0.001
"""A child reports at once, because most end before a whole interval."""


class Watchdog:
    """Owns the CPU timers of this process. There must be only one, on the main thread.

    Args:
        on_progress: called from a signal handler whenever a job has made progress.
    """

    def __init__(self, on_progress: Callable[[], object]) -> None:
        self._on_progress = on_progress
        self._process_id = os.getpid()
        self._stall_s: float | None = None
        signal.signal(signal.SIGPROF, signal.SIG_DFL)
        faulthandler.register(signal.SIGPROF, chain=True)  # The default action then ends the process.
        signal.signal(signal.SIGVTALRM, self._note_progress)
        forks.register(self)

    @contextmanager
    def watching(self, *, cpu_ms_max: int, stall_ms_max: int) -> Iterator[None]:
        """End the process if the block exceeds either limit."""
        stall_s = self._stall_s = stall_ms_max / 1000
        faulthandler.dump_traceback_later(stall_s, exit=True)
        signal.setitimer(signal.ITIMER_PROF, cpu_ms_max / 1000)
        signal.setitimer(signal.ITIMER_VIRTUAL, stall_s * PROGRESS_SHARE, stall_s * PROGRESS_SHARE)
        try:
            yield
        finally:
            self._stall_s = None
            signal.setitimer(signal.ITIMER_VIRTUAL, 0)
            signal.setitimer(signal.ITIMER_PROF, 0)
            faulthandler.cancel_dump_traceback_later()

    def _note_progress(self, *_: object) -> None:
        if self._stall_s is None:
            return
        # An error would be raised in the code that the signal interrupted. It means that the listener is gone.
        with suppress(OSError):
            if os.getpid() == self._process_id:
                faulthandler.dump_traceback_later(self._stall_s, exit=True)
                self._on_progress()
            elif os.getppid() == self._process_id:
                os.kill(self._process_id, signal.SIGVTALRM)

    def on_forked(self) -> None:
        """A child inherits no timers, and its parent uses no CPU time while it waits."""
        if self._stall_s is not None:
            signal.setitimer(signal.ITIMER_VIRTUAL, FIRST_CHILD_REPORT_S, self._stall_s * PROGRESS_SHARE)


def kill_group(process_id: int) -> None:
    """Kill a worker that leads its process group, and the processes that it has forked."""
    with suppress(ProcessLookupError, PermissionError):  # macOS refuses to signal a group of exited processes
        os.killpg(process_id, signal.SIGKILL)
