"""Runs a function in a forked child process."""

from __future__ import annotations

import os
import select
import signal
import warnings
from collections.abc import Callable
from typing import Any

CHILD_MS_MAX = 60_000


def in_child(act: Callable[[], Any]) -> str:
    """What `act` returns in a forked process, or the error that it raises there."""
    reading, writing = os.pipe()
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)  # of forking with threads, which is the point
        process_id = os.fork()
    if process_id == 0:
        try:
            text = str(act())
        except BaseException as error:
            text = f"{type(error).__name__}: {error}"
        os.write(writing, text.encode() or b"-")
        os._exit(0)
    try:
        is_there, _, _ = select.select([reading], [], [], CHILD_MS_MAX / 1000)
        return os.read(reading, 10_000).decode() if is_there else "the child hangs"
    finally:
        os.kill(process_id, signal.SIGKILL)
        os.waitpid(process_id, 0)
        os.close(reading)
        os.close(writing)
