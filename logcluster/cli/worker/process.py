"""The program of one worker process: `python -m logcluster.cli.worker.process CHANNEL LIFELINE TABLE LOG_LEVEL`.

The application is imported, and its plain hooks run, in the main thread while the event loop is not running, so they
may block or call `asyncio.run`. Asynchronous hooks and jobs share one event loop, also in the main thread.
"""

from __future__ import annotations

import asyncio
import fcntl
import inspect
import io
import logging
import os
import signal
import socket
import sys
import threading
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, suppress
from mmap import mmap
from types import FrameType
from typing import Any, Final, NoReturn

from logcluster.apps.worker.consuming import Consuming
from logcluster.apps.worker.jobs import JobHook
from logcluster.apps.worker.loading import ApplicationFailed, load_handler, load_hook, load_job_hook
from logcluster.apps.worker.running_records import RunningRecords
from logcluster.apps.worker.status import ProcessStatus
from logcluster.cli.failures import ExitCode, exit_code_of
from logcluster.cli.worker.channel import ABORT, DRAIN, INTERRUPT, Failure, Orders, decode_orders, encode
from logcluster.cli.worker.logs import configure_logging
from logcluster.client.client import Client, connect
from logcluster.client.error_text import describe_error
from logcluster.client.misuse import is_misuse
from logcluster.client.records import RecordsLost
from logcluster.model.errors import InvalidConfig, LogClusterError, RequestError
from logcluster.model.tls import Tls
from logcluster.worker import sharing

logger = logging.getLogger("logcluster.worker")

_SIGNALS: Final = (DRAIN, signal.SIGINT, ABORT, INTERRUPT)


class WorkerProcess:
    """Starts the application, runs its jobs and shuts it down."""

    def __init__(self, orders: Orders, channel: socket.socket, table: mmap) -> None:
        self._options = orders.options
        self._connection = orders.connection
        self._channel = channel
        self._running = RunningRecords(table, orders.options)
        self._loop = asyncio.new_event_loop()
        self._process_id = os.getpid()
        self._consuming: Consuming | None = None

    @property
    def has_abandoned_job(self) -> bool:
        return self._consuming is not None and self._consuming.jobs.has_abandoned_job

    def run(self) -> int:
        """Return the exit code. The supervisor has been told the reason of a failure."""
        asyncio.set_event_loop(self._loop)
        is_replaced = False
        try:
            client = self._connect()
            with ExitStack() as stack:
                self._wait(client.__aenter__())
                stack.push(lambda *failure: self._wait(client.__aexit__(*failure)))
                stack.enter_context(sharing(client, self._connect, logs_losses=True))
                # First, because a module may need it to be imported at all.
                for name in self._options.on_startup:
                    self._call_hook(name, load_hook(name))
                for name in reversed(self._options.on_shutdown):
                    stack.callback(self._call_hook, name, load_hook(name))
                function = load_handler(self._options.function)
                hooks = [load_job_hook(name, function) for name in self._options.around_job]
                self._wait(self._consume(client, function, hooks))
                is_replaced = self._consuming is not None and self._consuming.is_replaced
        except Exception as error:  # noqa: BLE001 - the supervisor reports it
            if is_replaced and isinstance(error, RecordsLost):
                logger.error("a send that was not awaited failed: %s", error.message)
                _log_notes(error)
                return 0
            failure = _failure_of(error, is_of_job=self._consuming is not None and self._consuming.is_stopped_by_job)
            self._send(failure)
            return failure.exit_code
        return 0

    def close_loop(self) -> None:
        """Cancel the tasks that the application has left behind, as `asyncio.run` does."""
        tasks = asyncio.all_tasks(self._loop)
        for task in tasks:
            task.cancel()
        if tasks:
            self._wait(asyncio.wait(tasks, timeout=1))
        self._wait(self._loop.shutdown_asyncgens())
        self._loop.close()

    def _connect(self) -> Client:
        options = dict(self._connection)
        tls = options.pop("tls")
        return connect(options.pop("bootstrap"), tls=Tls(**tls) if tls else False, **options)

    def _wait(self, work: Awaitable[object]) -> None:
        task = self._loop.create_task(_awaited(work))
        while not task.done():
            try:
                self._loop.run_until_complete(task)
            except (SystemExit, KeyboardInterrupt) as error:
                if task.done():
                    raise
                # asyncio lets these out of the loop from any task. Whoever awaits that task receives them, too.
                logger.warning("ignored %s from a task of the application", describe_error(error))

    def _call_hook(self, name: str, hook: Callable[[], object]) -> None:
        try:
            if inspect.isawaitable(result := hook()):
                self._wait(result)
        except BaseException as error:
            raise ApplicationFailed(f"{name} raised {describe_error(error)}", hint="see the traceback above") from error

    async def _consume(self, client: Client, function: Callable[[Any], object], hooks: list[JobHook]) -> None:
        self._consuming = Consuming(
            client, function, self._options, report=self._send, running=self._running, hooks=hooks
        )
        # Only now, so that these replace any handlers that the application installed when it was imported.
        for number in _SIGNALS:
            signal.signal(number, self._on_signal)
        if signal.getsignal(signal.SIGHUP) is signal.SIG_DFL:  # unless under `nohup`, or the application uses it
            signal.signal(signal.SIGHUP, self._on_signal)
        await self._consuming.run()

    def _on_signal(self, number: int, frame: FrameType | None) -> None:
        assert self._consuming is not None
        if os.getpid() != self._process_id:  # a job has forked, and wants to end its child
            signal.signal(number, signal.SIG_DFL)
            signal.raise_signal(number)
        elif number == ABORT:
            self._consuming.abort(frame)
        elif number == INTERRUPT:
            self._consuming.jobs.interrupt(frame)
        else:
            self._loop.call_soon_threadsafe(self._consuming.retire, "signal")

    def _send(self, report: ProcessStatus | Failure) -> None:
        with suppress(OSError):  # the supervisor is gone, and the lifeline ends this process
            self._channel.sendall(encode(report))


async def _awaited(work: Awaitable[object]) -> None:
    await work


def _failure_of(error: Exception, *, is_of_job: bool) -> Failure:
    """Describe the error that ends the process, and log the traceback if it comes from the application."""
    if isinstance(error, ApplicationFailed):
        logger.error("the application failed", exc_info=error.__cause__)
        _log_notes(error)
        return Failure(error.message, error.hint)
    if is_of_job or is_misuse(error) or not isinstance(error, LogClusterError):
        logger.error("the worker cannot continue", exc_info=error)
        hint = error.hint if isinstance(error, LogClusterError) else ""
        return Failure(describe_error(error), hint or "see the traceback above", is_final=True)
    _log_notes(error)
    exit_code = ExitCode.USAGE if isinstance(error, InvalidConfig) else exit_code_of(error)
    return Failure(error.message, error.hint, exit_code, is_final=isinstance(error, RequestError))


def _log_notes(error: Exception) -> None:
    """Records that are lost while the client closes are named in a note."""
    for note in getattr(error, "__notes__", ()):
        logger.error("%s", note)


def die_with_supervisor(lifeline: int) -> None:
    """Kill this process and the programs that its jobs started when the supervisor's end of a pipe is closed."""
    if sys.platform == "linux":
        # The kernel sends the signal, so this also works while C code holds the interpreter lock.
        with suppress(OSError):
            fcntl.fcntl(lifeline, fcntl.F_SETOWN, -os.getpid())
            fcntl.fcntl(lifeline, fcntl.F_SETSIG, signal.SIGKILL)
            fcntl.fcntl(lifeline, fcntl.F_SETFL, os.O_ASYNC)

    def watch() -> None:
        os.read(lifeline, 1)
        os.killpg(0, signal.SIGKILL)

    threading.Thread(target=watch, name="logcluster-lifeline", daemon=True).start()


def main() -> NoReturn:
    """Run the process."""
    (channel_fd, lifeline, table_fd), log_level = map(int, sys.argv[1:4]), sys.argv[4]
    del sys.argv[1:]
    for descriptor in (channel_fd, lifeline, table_fd):
        os.set_inheritable(descriptor, False)
    die_with_supervisor(lifeline)
    signal.signal(ABORT, lambda *_: os._exit(0))  # no job has started; the default would dump core
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            # Unbuffered, `print` writes its newline separately, and the lines of several processes run together.
            stream.reconfigure(line_buffering=True, write_through=False)
    configure_logging(log_level)
    channel = socket.socket(fileno=channel_fd)
    with channel.makefile("rb") as lines:
        process = WorkerProcess(decode_orders(lines.readline()), channel, mmap(table_fd, 0))
    sys.path.insert(0, os.getcwd())
    exit_code = process.run()
    for number in (*_SIGNALS, signal.SIGHUP):  # the exiting interpreter would restore their defaults, which kill it
        signal.signal(number, signal.SIG_IGN)
    if process.has_abandoned_job:
        logging.shutdown()
        os._exit(exit_code)
    process.close_loop()
    sys.exit(exit_code)


if __name__ == "__main__":
    main()
