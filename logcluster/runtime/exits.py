"""Calls a function when the process exits, also in a child of `multiprocessing`, which skips `atexit`."""

from __future__ import annotations

import atexit
import sys
import threading
from collections.abc import Callable
from contextlib import suppress


class _ExitHook:
    """Calls back at its turn among the `atexit` hooks, and again after all of them.

    Hooks run in reverse order, so those that were registered earlier run later. No hook can be placed behind them, but
    CPython releases all hooks after the last one has run, while daemon threads are still running.
    """

    def __init__(self, callback: Callable[[bool], None]) -> None:
        self._callback = callback
        self._was_called = False

    def __call__(self) -> None:
        self._was_called = True
        self._callback(True)

    def __del__(self) -> None:
        # A hook that another hook registers is never called. A child of multiprocessing releases hooks when it starts.
        if self._was_called or not threading.main_thread().is_alive():
            self._callback(True)


def at_exit(callback: Callable[[bool], None]) -> None:
    """Call `callback` when the main thread ends, at `atexit`, and after all `atexit` hooks.

    Its argument says whether the call may be the last.
    Only during the first call can threads still be started, which resolving a host name needs.
    """

    def main_thread_ended() -> None:
        process = sys.modules.get("multiprocessing.process")
        callback(process is not None and process.parent_process() is not None)

    atexit.register(_ExitHook(callback))
    # The hook of concurrent.futures. It is private, and refuses callbacks once the shutdown has begun.
    with suppress(AttributeError, RuntimeError):
        threading._register_atexit(main_thread_ended)  # type: ignore[attr-defined]
