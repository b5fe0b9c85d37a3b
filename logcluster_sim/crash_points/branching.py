"""Forks a running simulation, so that a case does not have to repeat the run up to its crash."""

from __future__ import annotations

import asyncio
import json
import os
import resource
import warnings
from typing import Any, Final, NoReturn

from logcluster.runtime import forks
from logcluster_sim.watchdog import Watchdog

CPU_SECONDS_MAX: Final = 60


class BranchDied(Exception):
    """A child process ended without a result."""


class Branches:
    """Runs one child process at a time. The child continues the simulation, and must end with `finish`."""

    def __init__(self) -> None:
        self._result_descriptor: int | None = None

    @property
    def is_child(self) -> bool:
        return self._result_descriptor is not None

    def fork(self) -> dict[str, Any] | None:
        """Return None in the child. In the parent, wait for the child's result, or raise `BranchDied`."""
        loop = asyncio.get_running_loop()
        # Simulated clients share no socket with the parent, so they must keep working.
        forks._holders -= {holder for holder in forks._holders if not isinstance(holder, Watchdog)}
        reading, writing = os.pipe()
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # about the watchdog's thread
            process_id = os.fork()
        if process_id == 0:
            self._result_descriptor = writing
            os.close(reading)
            _, hard_limit = resource.getrlimit(resource.RLIMIT_CPU)
            if hard_limit == resource.RLIM_INFINITY or hard_limit > CPU_SECONDS_MAX:
                resource.setrlimit(resource.RLIMIT_CPU, (CPU_SECONDS_MAX, CPU_SECONDS_MAX))
            asyncio._set_running_loop(loop)  # asyncio forgets it in a child
            return None
        os.close(writing)
        with os.fdopen(reading, "rb") as pipe:
            data = pipe.read()
        code = os.waitstatus_to_exitcode(os.waitpid(process_id, 0)[1])
        if code or not data:
            raise BranchDied(f"the process exited with code {code}; its CPU time limit is {CPU_SECONDS_MAX} s")
        result: dict[str, Any] = json.loads(data)
        return result

    def finish(self, result: dict[str, Any]) -> NoReturn:
        """Send the result to the parent, and exit without running the parent's cleanup."""
        assert self._result_descriptor is not None, "only a child may finish"
        try:
            with os.fdopen(self._result_descriptor, "w") as pipe:
                pipe.write(json.dumps(result))
            os._exit(0)
        finally:
            os._exit(1)
