"""`logcluster top`: the command and its refresh loop.

`apps.overview.sampling` takes the snapshots, `apps.overview.view` compares them, and `text.py` prints the result. On a
terminal, the screen is redrawn. Otherwise, each snapshot is a block of text, or one line with -o json.
"""

from __future__ import annotations

import functools
import sys
from typing import TYPE_CHECKING, Annotated, Final

import typer

from logcluster.cli.command import command
from logcluster.cli.connection import open_client
from logcluster.cli.global_options import Settings
from logcluster.cli.output import print_json
from logcluster.cli.terminal import echo
from logcluster.cli.values import wait_ms

if TYPE_CHECKING:
    from logcluster.apps.overview.sampling import Sampler
    from logcluster.runtime.clock import Clock

INTERVAL_MS_MIN: Final = 100
FIRST_INTERVAL_MS: Final = 1_000
"""Between the first two snapshots: before the second one there is nothing to show."""


def register(app: typer.Typer) -> None:
    """Add the command to the root."""
    command(app, "top", example="logcluster top --interval 5s\nlogcluster top --once -o json")(top_command)


async def top_command(
    settings: Settings,
    interval_text: Annotated[
        str, typer.Option("--interval", metavar="DURATION", help="Time between snapshots.")
    ] = "2s",
    once: Annotated[
        bool, typer.Option("--once", help="Take two snapshots one second apart, print the result and exit.")
    ] = False,
    rows_max: Annotated[
        int, typer.Option("-n", "--max", min=1, help="Maximum number of rows in each table except that of the brokers.")
    ] = 10,
) -> None:
    """Show a live view of brokers, topics, groups and queues.

    The first lines show whether the cluster is healthy, and list problems and warnings. Rates are computed between two
    snapshots. `*` marks the active controller. LOOP-LAG is the mean delay of a broker's event loop, and LOOP-MAX an
    upper bound for the longest delay. Unknown values are shown as `-`.

    The tables fit the terminal, or else COLUMNS or 80 characters: less important columns are omitted, and long names
    are shortened. JSON has all fields. If the output is not a terminal, each snapshot is printed as a block of text.

    Each broker's `/metrics` is fetched in parallel from its advertised host and HTTP port, with a limit of two seconds.
    A broker that returns neither metrics nor its status over gRPC is `unreachable`. With `metrics.enabled = false`,
    request rates, byte rates and event-loop lag are unknown.

    The exit code does not reflect health; use `logcluster cluster health` for that. It is 5 if no broker responds at
    the start or with --once. If a later snapshot fails, the error is shown and the command continues.
    """
    interval_ms = wait_ms(interval_text)
    if interval_ms < INTERVAL_MS_MIN:
        raise typer.BadParameter(f"--interval must be at least {INTERVAL_MS_MIN} ms")
    from logcluster.apps.overview.sampling import Sampler
    from logcluster.cli.top.login import pages_for
    from logcluster.runtime.clock import SystemClock

    clock = SystemClock()
    async with (
        open_client(settings) as client,
        Sampler(client, clock, timeout_ms=settings.timeout_ms, pages=pages_for(settings)) as sampler,
    ):
        if once:
            await show_once(settings, sampler, clock, rows_max=rows_max)
        else:
            await watch(settings, sampler, clock, interval_ms=interval_ms, rows_max=rows_max)


async def show_once(settings: Settings, sampler: Sampler, clock: Clock, *, rows_max: int) -> None:
    """Two snapshots, compared and printed.

    Raises:
        LogClusterError: no broker describes the cluster.
    """
    from logcluster.apps.overview.view import compare_snapshots
    from logcluster.cli.top.text import print_view, view_json

    before = await sampler.sample()
    await clock.sleep_ms(FIRST_INTERVAL_MS)
    view = compare_snapshots(before, await sampler.sample())
    if settings.is_json:
        print_json(view_json(view, rows_max=rows_max))
    else:
        print_view(view, rows_max=rows_max)


async def watch(settings: Settings, sampler: Sampler, clock: Clock, *, interval_ms: int, rows_max: int) -> None:
    """Show every snapshot, compared with the one before. One that fails is shown as such, and the next one is taken."""
    from logcluster.apps.overview.baseline import Baseline
    from logcluster.apps.overview.health import not_responding
    from logcluster.apps.overview.steps import at_once
    from logcluster.apps.overview.view import compare_snapshots
    from logcluster.cli.admin.group_watch import open_screen, print_json_line
    from logcluster.cli.top.text import failed_json, print_verdict, print_view, view_json
    from logcluster.model.errors import LogClusterError

    screen = open_screen(settings)
    baseline = Baseline()
    at_once(baseline.advance(await sampler.sample()))
    pause_ms = min(interval_ms, FIRST_INTERVAL_MS)
    while True:
        await clock.sleep_ms(pause_ms)
        pause_ms = interval_ms
        try:
            after = await sampler.sample()
        except LogClusterError as error:
            now_ms, reason = clock.now_ms(), not_responding(error.message).found
            document, write = failed_json(now_ms, reason), functools.partial(print_verdict, now_ms, [reason])
        else:
            view = compare_snapshots(at_once(baseline.advance(after)), after)
            document = view_json(view, rows_max=rows_max) if settings.is_json else {"time_ms": view.time_ms}
            write = functools.partial(print_view, view, rows_max=rows_max)
        if settings.is_json:
            print_json_line(document)
        elif screen is not None:
            screen.draw(document["time_ms"], write)
        else:
            write()
            echo()
            sys.stdout.flush()
