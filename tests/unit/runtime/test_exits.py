"""The exit callback is the last to run, in whatever order `atexit` hooks were registered."""

from __future__ import annotations

import subprocess
import sys

import pytest

WATCH = "at_exit(lambda is_last: print('callback', is_last, worker.is_alive()))"
PROGRAM = """
import atexit, threading
from logcluster.runtime.exits import at_exit
worker = threading.Thread(target=threading.Event().wait, daemon=True)
worker.start()
atexit.register(print, 'hook')
"""


@pytest.mark.parametrize("watch", [WATCH, f"atexit.register(lambda: {WATCH})"], ids=["in main", "in a hook"])
def test_the_callback_runs_after_hooks_that_were_registered_earlier(watch):
    result = subprocess.run([sys.executable, "-c", PROGRAM + watch], capture_output=True, text=True, check=True)
    assert (result.stdout.splitlines()[-2:], result.stderr) == (["hook", "callback True True"], "")
