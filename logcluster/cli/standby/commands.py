"""`logcluster standby`: follows another cluster, shows the lag, and promotes the copy."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Iterator
from contextlib import AsyncExitStack, contextmanager, suppress
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from logcluster.cli.admin.group_text import time_text
from logcluster.cli.backup import count_texts, stall_ms, topic_patterns, warn
from logcluster.cli.command import CommandFailed, ExitCode, command, new_group
from logcluster.cli.connection import client_within, open_client
from logcluster.cli.global_options import OutputFormat, Settings
from logcluster.cli.output import done, note, print_facts, print_json, print_table, require_yes
from logcluster.cli.terminal import echo
from logcluster.cli.values import duration_ms, wait_ms
from logcluster.model.errors import LogClusterError, StandbyRefused
from logcluster.model.text import count_text
from logcluster.runtime.clock import SystemClock

if TYPE_CHECKING:
    from logcluster.apps.standby import FollowOptions, Status

app = new_group("Keep this cluster up to date with another, and promote it.")

INTERVAL_MS_MIN: Final = 100
TOPICS_SHOWN_MAX: Final = 20

SourceOption = Annotated[
    str | None,
    typer.Option("--source", metavar="ADDRESS", help="The source: HOST:PORT, or kafka://HOST:PORT for Apache Kafka."),
]
SourceProfileOption = Annotated[
    str | None, typer.Option(metavar="NAME", help="Profile with the address, TLS files and credentials of the source.")
]
SourceConfigOption = Annotated[
    Path | None, typer.Option(metavar="FILE", help="Kafka client properties with TLS and SASL settings of the source.")
]
JsonOption = Annotated[bool, typer.Option("--json", help="The same as -o json.")]


@command(
    app,
    "follow",
    example="logcluster standby follow --source east:7070 --bootstrap west:7070\n"
    "logcluster standby follow --source-profile east --profile west\n"
    "logcluster standby follow --source kafka://kafka:9092 --topics 'orders.*'",
)
async def follow(  # noqa: PLR0913 - one argument for each option
    settings: Settings,
    address: SourceOption = None,
    source_profile: SourceProfileOption = None,
    source_config: SourceConfigOption = None,
    topics: Annotated[
        list[str] | None,
        typer.Option(metavar="PATTERN", help="Follow only these topics, and nothing cluster-wide. Repeatable."),
    ] = None,
    exclude: Annotated[
        list[str] | None, typer.Option(metavar="PATTERN", help="Do not follow these topics. Repeatable.")
    ] = None,
    interval: Annotated[str, typer.Option(metavar="DURATION", help="Time between two cuts of the source.")] = "250ms",
    once: Annotated[bool, typer.Option("--once", help="Exit when the standby has caught up.")] = False,
    recopy: Annotated[
        list[str] | None,
        typer.Option(metavar="PATTERN", help="Delete these topics and copy them again, if they have diverged."),
    ] = None,
    http_port: Annotated[
        int | None, typer.Option(min=0, max=65535, metavar="PORT", help="Serve /healthz, /readyz and /metrics.")
    ] = None,
    http_host: Annotated[
        str, typer.Option(metavar="ADDRESS", help="Address that --http-port listens on.")
    ] = "127.0.0.1",
    yes: Annotated[bool, typer.Option("-y", "--yes", help="Do not ask before --recopy deletes topics.")] = False,
    as_json: JsonOption = False,
) -> None:
    """Copy another cluster continuously, at the same offsets.

    The global --bootstrap or --profile names the standby. Its copies are read-only until `logcluster standby promote`.
    A new follower replaces a running one. Patterns are names or shell patterns, and may be separated by commas.

    With --http-port and without --once, it waits until the standby is up and accepts its user. /readyz says why.
    """
    from logcluster.apps import standby
    from logcluster.cli.standby.sources import open_source
    from logcluster.cli.standby.start import open_when_admitted
    from logcluster.cli.standby.watch import FollowerWatch

    settings = _with_json(settings, as_json)
    if (interval_ms := wait_ms(interval)) < INTERVAL_MS_MIN:
        raise typer.BadParameter(f"--interval must be at least {INTERVAL_MS_MIN}ms")
    if recopy and not once:
        raise typer.BadParameter("--recopy deletes topics, so it requires --once; afterwards, follow without both")
    options = standby.FollowOptions(
        topics=topic_patterns(topics), exclude=topic_patterns(exclude), interval_ms=interval_ms
    )
    options = _with_source(options, address, source_profile, source_config)
    require_yes(settings, "Delete the matching topics of this cluster that have diverged?", yes=yes or not recopy)
    watch = FollowerWatch()
    with _ending_on_sigterm(is_success=not once):
        async with AsyncExitStack() as stack:
            if http_port is not None:
                await watch.listen(stack, http_host, http_port)
            if http_port is None or once:
                client = await stack.enter_async_context(open_client(settings))
            else:
                client = await open_when_admitted(stack, partial(open_client, settings), watch.on_status, SystemClock())
            source = await stack.enter_async_context(open_source(settings, options, client.cluster_id or ""))
            status = await standby.follow(
                client,
                source,
                options,
                once=once,
                recopy=topic_patterns(recopy),
                timeout_ms=stall_ms(settings),
                on_status=watch.on_status,
            )
        done(
            settings, asdict(status), f"copied {count_text(len(status.topics), 'topic')} of cluster {status.source_id}"
        )


@command(app, "status", example="logcluster standby status\nlogcluster standby status --max-lag 30s")
async def status(
    settings: Settings,
    max_lag: Annotated[
        str | None, typer.Option(metavar="DURATION", help="Exit with code 1 if the lag is longer, or unknown.")
    ] = None,
    as_json: JsonOption = False,
) -> None:
    """Show the lag of the standby, and what holds it up.

    Needs neither the source nor a running follower. Exits with code 3 if the cluster has never been a standby.
    """
    from logcluster.apps.standby import read_status

    settings = _with_json(settings, as_json)
    lag_ms_max = None if max_lag is None else duration_ms(max_lag)
    async with client_within(settings) as client:
        found = await read_status(client)
    if found.state == "none":
        raise CommandFailed(
            "this cluster is not a standby",
            exit_code=ExitCode.NOT_FOUND,
            hint="the global --bootstrap or --profile must name the standby; `logcluster standby follow` creates one",
        )
    if settings.is_json:
        print_json(asdict(found))
    else:
        _print_status(settings, found)
    if lag_ms_max is not None and (found.lag_ms is None or found.lag_ms > lag_ms_max):
        raise CommandFailed(f"the standby is not within {max_lag} of its source")


@command(app, "promote", example="logcluster standby promote\nlogcluster standby promote --force")
async def promote(
    settings: Settings,
    force: Annotated[
        bool, typer.Option("--force", help="Do not contact the source, and give up what has not been copied.")
    ] = False,
    allow_loss: Annotated[
        bool, typer.Option("--allow-loss", help="Copy all records, but only warn of other state that would be lost.")
    ] = False,
    address: SourceOption = None,
    source_profile: SourceProfileOption = None,
    source_config: SourceConfigOption = None,
    yes: Annotated[bool, typer.Option("-y", "--yes", help="Do not ask for confirmation.")] = False,
    as_json: JsonOption = False,
) -> None:
    """Make this standby the primary, and stop its follower.

    Without --force, it first makes the source's topics read-only and copies the rest, so nothing is lost. The source
    defaults to that of the follower. After an interruption, run it again.
    """
    from logcluster.apps import standby
    from logcluster.apps.standby.journal import read_head
    from logcluster.apps.standby.promoting import FORCE_HINT
    from logcluster.apps.standby.status import DEMOTED
    from logcluster.cli.standby.sources import open_source

    settings = _with_json(settings, as_json)
    async with open_client(settings) as client, AsyncExitStack() as stack:
        found, source = await standby.read_status(client), None
        if found.state == "demoted" and not force:
            raise StandbyRefused(DEMOTED.message, hint=DEMOTED.hint)
        head = await read_head(client) if found.state == "promoting" else None
        is_resumed = head is not None and head.relies_on_source
        if is_resumed or found.state not in {"none", "promoting", "promoted"}:
            require_yes(settings, _question(found, is_forced=force), yes=yes or is_resumed)
            if not force:
                options = _with_source(found.options, address, source_profile, source_config)
                try:
                    source = await stack.enter_async_context(open_source(settings, options, client.cluster_id or ""))
                except LogClusterError as error:
                    hint = "; ".join(filter(None, [error.hint, FORCE_HINT]))
                    raise StandbyRefused(f"the cluster was not promoted: {error.message}", hint=hint) from error
        result = await standby.promote(client, source, timeout_ms=stall_ms(settings), allow_loss=allow_loss)
    warn(result.warnings)
    contents = ", ".join([count_text(len(result.topics), "topic"), *count_texts(result.counts)])
    loss = "not copied"
    if result.cut_time_ms is not None:
        is_complete = result.is_planned and source is not None  # otherwise it may have been reopened since
        loss = "copied completely" if is_complete else f"copied up to {time_text(result.cut_time_ms)}"
        loss += ", as far as it was followed" if found.options.topics or found.options.exclude else ""
    done(settings, asdict(result), f"promoted: {contents}; cluster {result.source_id} was {loss}")


def _with_json(settings: Settings, as_json: bool) -> Settings:
    return replace(settings, output=OutputFormat.JSON) if as_json else settings


def _with_source(options: FollowOptions, address: str | None, profile: str | None, path: Path | None) -> FollowOptions:
    """Apply the options that name a source. Another address or profile does not inherit the stored credentials."""
    from logcluster.cli.standby.sources import check_source_options

    if address or profile:
        options = replace(options, address=address or "", profile=profile or "", config_path="")
    if path is not None:
        options = replace(options, config_path=str(path.absolute()))
    check_source_options(options)
    return options


def _question(found: Status, *, is_forced: bool) -> str:
    if not is_forced:
        return f"Stop writes to cluster {found.source_id}, and make this cluster the primary?"
    since = "" if found.cut_time_ms is None else f" since {time_text(found.cut_time_ms)}"
    return f"Make this cluster the primary, and risk losing what cluster {found.source_id} has received{since}?"


def _print_status(settings: Settings, found: Status) -> None:
    origin = found.options.address or found.options.profile
    facts: dict[str, object] = {
        "state": found.state,
        "source": f"{found.source_id} ({origin})" if origin else found.source_id,
    }
    if found.state not in {"promoting", "promoted", "demoted"}:
        records = count_text(found.lag_records, "record")
        facts["lag"] = records if found.lag_ms is None else f"{found.lag_ms / 1000:.1f} s, {records}"
        facts["topics"] = len(found.topics)
    if found.cut_time_ms is not None:
        facts["complete_up_to"] = time_text(found.cut_time_ms)
    if found.problem is not None:
        facts["problem"] = found.problem.message
        facts |= {"hint": found.problem.hint} if found.problem.hint else {}
    print_facts(settings, facts)
    behind = sorted((topic for topic in found.topics if topic.lag_records), key=lambda topic: -topic.lag_records)
    if behind:
        echo()
        print_table(["name", "partitions", "lag_records"], map(asdict, behind[:TOPICS_SHOWN_MAX]))
    warn(found.warnings)


@contextmanager
def _ending_on_sigterm(*, is_success: bool) -> Iterator[None]:
    """Cancel the block on SIGTERM, so that the follower records its end in the journal."""
    loop, task, is_signalled = asyncio.get_running_loop(), asyncio.current_task(), False
    assert task is not None

    def stop() -> None:
        nonlocal is_signalled
        is_signalled = True
        task.cancel()

    with suppress(ValueError, RuntimeError):  # only the main thread receives signals
        loop.add_signal_handler(signal.SIGTERM, stop)
    try:
        yield
    except asyncio.CancelledError:
        if not is_signalled:
            raise
        if not is_success:
            raise CommandFailed("stopped before the standby had caught up") from None
        note("stopped")
