"""Calls a function when the process exits, also in a child of `multiprocessing`, which skips `atexit`."""

from __future__ import annotations

import atexit
import sys
import threading
from collections.abc import Callable
from contextlib import suppress


def at_exit(callback: Callable[[bool], None]) -> None:
    """Call `callback` when the main thread ends, and again at `atexit`; its argument says whether the call is the last.

    Only during the first call can threads still be started, which resolving a host name needs.
    """

    def main_thread_ended() -> None:
        process = sys.modules.get("multiprocessing.process")
        callback(process is not None and process.parent_process() is not None)

    atexit.register(callback, True)
    # The hook of concurrent.futures. It is private, and refuses callbacks once the shutdown has begun.
    with suppress(AttributeError, RuntimeError):
        threading._register_atexit(main_thread_ended)  # type: ignore[attr-defined]
