"""Runs the worker command of a job queue library."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from types import ModuleType

TIMEOUT_S = 120


@contextmanager
def running_worker(module: ModuleType, *command: str, is_killed: bool = False, **variables: str) -> Iterator[None]:
    """Runs `python -m COMMAND`, which can import the module.

    At the end of the block, the worker must stop cleanly on SIGTERM. With `is_killed`, it gets SIGKILL instead.
    """
    environment = {**os.environ, "PYTHONPATH": str(Path(module.__file__).parent), **variables}
    process = subprocess.Popen([sys.executable, "-m", *command], env=environment, start_new_session=True)
    try:
        yield
        if not is_killed:
            process.terminate()
            assert process.wait(TIMEOUT_S) == 0
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def eventually[Found](look: Callable[[], Found | None]) -> Found:
    deadline_s = time.monotonic() + TIMEOUT_S
    while not (found := look()):
        assert time.monotonic() < deadline_s, "the condition was never met"
        time.sleep(0.05)
    return found
