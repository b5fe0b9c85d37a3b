"""Calls a function when the process exits, also in a child of `multiprocessing`, which skips `atexit`."""

from __future__ import annotations

import atexit
import sys
import threading
import traceback
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from logcluster.runtime.clock import block_ms

NATIVE_WAIT_MS_MAX: Final = 5_000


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


def wait_for_native_callbacks() -> None:
    """Wait until no thread of an extension is handing a result to an event loop.

    CPython ends a thread that needs the GIL during finalization, which aborts the process if it has Rust frames.
    """
    for _ in range(NATIVE_WAIT_MS_MAX):
        outermost = [list(traceback.walk_stack(frame))[-1][0] for frame in sys._current_frames().values()]
        if all(frame.f_code.co_name != "call_soon_threadsafe" for frame in outermost):
            return
        block_ms(1)
