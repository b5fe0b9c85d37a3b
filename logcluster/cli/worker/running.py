"""The main task of a worker's supervisor: signals, the HTTP listener and reloading."""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import socket
from contextlib import AsyncExitStack, suppress
from importlib.util import cache_from_source
from typing import Final

from logcluster.cli.failures import ExitCode
from logcluster.cli.terminal import echo_error
from logcluster.cli.worker.channel import Failure
from logcluster.cli.worker.endpoints import Endpoints
from logcluster.cli.worker.supervisor import Supervisor
from logcluster.runtime.scope import TaskScope

logger = logging.getLogger("logcluster.worker")

_NOT_IN_CODE: Final = (ExitCode.NOT_FOUND, ExitCode.UNAVAILABLE, ExitCode.TIMEOUT)
"""Failures that no change of a file would correct."""


class RunningWorker:
    """Runs a supervisor until a signal arrives."""

    def __init__(self, supervisor: Supervisor) -> None:
        self._supervisor = supervisor
        self._is_ending = False
        self._woken = asyncio.Event()
        """A file has changed, or a signal has arrived."""

    async def run(self, *, group: str, listener: socket.socket | None, reloads: bool) -> Failure | None:
        """Return why the worker could not go on, or None after a clean stop."""
        handlers = {signal.SIGTERM: self._on_signal, signal.SIGINT: self._on_signal, signal.SIGHUP: self._on_hangup}
        for number, handler in handlers.items():
            if signal.getsignal(number) is not signal.SIG_IGN:
                asyncio.get_running_loop().add_signal_handler(number, handler)
        async with AsyncExitStack() as stack:
            if listener is not None:
                await Endpoints(self._supervisor, group=group).serve(stack, listener)
            return await (self._run_reloading() if reloads else self._supervisor.run())

    def _on_signal(self) -> None:
        if not self._is_ending:
            logger.info("stopping: waiting for running jobs; signal again to stop at once")
        self._supervisor.stop(is_at_once=self._is_ending)
        self._is_ending = True
        self._woken.set()

    def _on_hangup(self) -> None:
        # Never a second signal: a closed terminal can send two, and systemd can send one right after SIGTERM.
        if not self._is_ending:
            self._on_signal()

    async def _run_reloading(self) -> Failure | None:
        async with TaskScope("reload", on_fault=lambda _name, _error: self._on_signal()) as scope:
            watching = scope.spawn(self._watch_files(), name="files")
            while True:
                failure = await self._supervisor.run()
                if failure is not None and failure.exit_code in _NOT_IN_CODE:
                    return failure
                if failure is not None and not self._is_ending:
                    echo_error(failure.message, hint=failure.hint)
                    logger.info("waiting for a file to change")
                    failure = None
                await self._woken.wait()
                if watching.done():
                    watching.result()
                if self._is_ending:
                    return failure
                self._woken.clear()
                self._supervisor.reset()

    async def _watch_files(self) -> None:
        from watchfiles import PythonFilter, awatch

        async for changes in awatch(os.getcwd(), watch_filter=PythonFilter(), ignore_permission_denied=True):
            paths = sorted({path for _, path in changes})
            for path in paths:
                # Python would not notice a second change of the same size within one second.
                with suppress(OSError):
                    os.unlink(cache_from_source(path))
            logger.info("reloading: %s changed", paths[0])
            self._supervisor.stop()
            self._woken.set()
