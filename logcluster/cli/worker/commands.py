"""`logcluster worker`: checks the options and starts the supervisor."""

from __future__ import annotations

import asyncio
import logging
import os
from contextlib import nullcontext
from enum import StrEnum
from importlib.util import find_spec
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from logcluster.cli.command import command
from logcluster.cli.failures import CommandFailed, ExitCode
from logcluster.cli.global_options import Settings
from logcluster.cli.values import wait_ms
from logcluster.model.errors import InvalidConfig

if TYPE_CHECKING:
    from logcluster.apps.worker.options import WorkerOptions

PROCESSES_MAX: Final = 256
EXAMPLE: Final = """
logcluster worker shop:confirm --topic orders --group mailers
logcluster worker shop:confirm --topic orders --group mailers --processes 4 --concurrency 20 --time-limit 5m
logcluster worker shop.jobs:index --topic orders --group search --mode group --around-job shop.jobs:session
"""


class Mode(StrEnum):
    """The value of `--mode`."""

    QUEUE = "queue"
    GROUP = "group"


class Order(StrEnum):
    """The value of `--ordered`."""

    KEY = "key"


class Action(StrEnum):
    """The value of `--on-error`."""

    DEAD_LETTER = "dead-letter"
    RETRY = "retry"
    SKIP = "skip"
    STOP = "stop"


class LogLevel(StrEnum):
    """The value of `--log-level`."""

    DEBUG = "debug"
    INFO = "info"
    WARNING = "warning"
    ERROR = "error"


def register(app: typer.Typer) -> None:
    """Add the command to the root."""
    command(app, "worker", example=EXAMPLE)(worker_command)


def _option(name: str, help_text: str, metavar: str | None = None, **more: Any) -> Any:
    return typer.Option(f"--{name}", metavar=metavar, help=help_text, **more)


_NAME: Final = "MODULE:FUNCTION"
Function = Annotated[str, typer.Argument(metavar=_NAME, help="Plain or async function that takes one job.")]
Topics = Annotated[list[str], _option("topic", "Topic to read. Can be repeated.", "TOPIC")]
GroupName = Annotated[str, _option("group", "Group whose workers share the jobs.", "GROUP")]
ModeOption = Annotated[Mode, _option("mode", "Read as a queue, or as a consumer group, which keeps the order.")]
Concurrency = Annotated[int, _option("concurrency", "Jobs that run at once in each process.", min=1, max=10_000)]
Processes = Annotated[int, _option("processes", "Number of processes.", min=1, max=PROCESSES_MAX)]
Ordered = Annotated[Order | None, _option("ordered", "Run the jobs of each key one at a time, in order.")]
OnError = Annotated[
    Action | None, _option("on-error", "With --mode group: what follows the last attempt. [default: dead-letter]")
]
Attempts = Annotated[int | None, _option("max-attempts", "With --mode group: calls per record. [default: 5]", min=1)]
TimeLimit = Annotated[str | None, _option("time-limit", "Fail a job that runs longer. [default: none]", "DURATION")]
MaxJobs = Annotated[int | None, _option("max-jobs", "Replace a process after this many jobs. [default: never]", min=1)]
ShutdownTimeout = Annotated[str, _option("shutdown-timeout", "How long a stop waits for running jobs.", "DURATION")]
OnStartup = Annotated[
    list[str] | None, _option("on-startup", "Call this in each process before the import. Can be repeated.", _NAME)
]
OnShutdown = Annotated[
    list[str] | None, _option("on-shutdown", "Call this in each process after its last job. Can be repeated.", _NAME)
]
AroundJob = Annotated[
    list[str] | None, _option("around-job", "Run each job inside this generator function. Can be repeated.", _NAME)
]
HttpPort = Annotated[
    int | None, _option("http-port", "Serve /healthz, /readyz and /metrics; 0 selects a free port.", min=0, max=65535)
]
HttpHost = Annotated[str, _option("http-host", "Address that --http-port listens on.", "ADDRESS")]
Reload = Annotated[bool, _option("reload", "Restart when a Python file below the current directory changes.")]
LogLevelOption = Annotated[LogLevel, _option("log-level", "Lowest level that is logged.")]


def worker_command(  # noqa: PLR0913 - the options of the command
    settings: Settings,
    function: Function,
    topic: Topics,
    group: GroupName,
    mode: ModeOption = Mode.QUEUE,
    concurrency: Concurrency = 1,
    processes: Processes = 1,
    ordered: Ordered = None,
    on_error: OnError = None,
    max_attempts: Attempts = None,
    time_limit: TimeLimit = None,
    max_jobs: MaxJobs = None,
    shutdown_timeout: ShutdownTimeout = "25s",
    on_startup: OnStartup = None,
    on_shutdown: OnShutdown = None,
    around_job: AroundJob = None,
    http_port: HttpPort = None,
    http_host: HttpHost = "127.0.0.1",
    reload: Reload = False,
    log_level: LogLevelOption = LogLevel.INFO,
) -> None:
    """Run a Python function for each record of a topic.

    MODULE is imported from the current directory or Python's path. A job is done when the function returns. If the
    function raises, the job is retried, and finally becomes a dead letter with its traceback.

    SIGTERM, SIGHUP or Ctrl-C lets running jobs finish. Another SIGTERM or Ctrl-C gives them back at once.
    """
    from logcluster.apps.worker.options import WorkerOptions
    from logcluster.cli.web_server import listen
    from logcluster.cli.worker.channel import Orders
    from logcluster.cli.worker.inheritance import inherited_connection
    from logcluster.cli.worker.logs import configure_logging
    from logcluster.cli.worker.running import RunningWorker
    from logcluster.cli.worker.supervisor import Supervisor

    if mode is Mode.QUEUE and (on_error is not None or max_attempts is not None):
        raise CommandFailed(
            "--on-error and --max-attempts require --mode group; a queue's retry policy is stored in the cluster",
            exit_code=ExitCode.USAGE,
            hint="see `logcluster queue policy --help`",
        )
    if reload and find_spec("watchfiles") is None:
        raise CommandFailed("--reload requires the package watchfiles", hint="pip install 'logcluster[worker]'")
    options = WorkerOptions(
        function=function,
        topics=list(dict.fromkeys(topic)),
        group=group,
        is_queue=mode is Mode.QUEUE,
        concurrency=concurrency,
        ordered="key" if ordered else None,
        on_error=(on_error or Action.DEAD_LETTER).value,
        attempts_max=max_attempts or (1 if on_error is Action.RETRY else 5),
        time_limit_ms=None if time_limit is None else wait_ms(time_limit),
        jobs_max=max_jobs,
        on_startup=on_startup or (),
        on_shutdown=on_shutdown or (),
        around_job=around_job or (),
    )
    _check(options)
    connection, environment = inherited_connection(settings, os.environ)
    supervisor = Supervisor(
        Orders(options, connection),
        process_count=processes,
        shutdown_timeout_ms=wait_ms(shutdown_timeout),
        log_level=log_level.value,
        environment=environment,
    )
    hint = "choose another with --http-host or --http-port"
    with nullcontext() if http_port is None else listen(http_host, http_port, hint=hint) as listener:
        configure_logging(log_level.value)
        if listener is not None:
            logger = logging.getLogger("logcluster.worker")
            logger.info("health and metrics are on %s, port %d", *listener.getsockname()[:2])
        failure = asyncio.run(RunningWorker(supervisor).run(group=group, listener=listener, reloads=reload))
    if failure is not None:
        raise CommandFailed(failure.message, exit_code=ExitCode(failure.exit_code), hint=failure.hint)


def _check(options: WorkerOptions) -> None:
    from logcluster.apps.worker.loading import split_name

    if options.time_limit_ms == 0:
        raise typer.BadParameter("--time-limit must be at least 1ms; omit it for no limit")
    if not options.group or not all(options.topics):
        raise typer.BadParameter("--topic and --group must not be empty")
    try:
        for name in (options.function, *options.on_startup, *options.on_shutdown, *options.around_job):
            split_name(name)
    except InvalidConfig as error:
        raise CommandFailed(error.message, exit_code=ExitCode.USAGE, hint=error.hint) from None
