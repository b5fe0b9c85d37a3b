"""Live views of a group's lag, state and events.

On a terminal, the screen is redrawn when something changes. Otherwise, and with -o json, each change is one line, so
the output can be piped and stored. All loops run until Ctrl-C or an error.
"""

from __future__ import annotations

import functools
import sys
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from logcluster.apps.overview.group_names import partitions_text
from logcluster.apps.overview.lag_causes import diagnose
from logcluster.cli.admin.group_text import (
    LAG_COLUMNS,
    MEMBER_COLUMNS,
    event_json,
    event_line,
    group_json,
    group_line,
    lag_json,
    lag_row,
    member_row,
    time_text,
    total_json,
    total_line,
)
from logcluster.cli.global_options import Settings
from logcluster.cli.output import note, print_table
from logcluster.cli.terminal import clear_screen, echo, echo_json
from logcluster.client.admin.lag import LagReport, LagSample, compare
from logcluster.model.errors import LogClusterError

if TYPE_CHECKING:
    from logcluster.apps.overview.lag_findings import Cause
    from logcluster.client.admin.group_descriptions import GroupEvent, GroupFacts
    from logcluster.client.client import Client
    from logcluster.runtime.clock import Clock

EVENTS_SHOWN: Final = 12


class Screen:
    """A terminal that is redrawn only when its content changes."""

    def __init__(self) -> None:
        self._shown: object = None

    def draw(self, content: object, write: Callable[[], None]) -> None:
        """Let `write` fill the emptied screen, unless `content`, which it shows, is what is there."""
        if content != self._shown:
            self._shown = content
            clear_screen()
            write()
            sys.stdout.flush()


def open_screen(settings: Settings) -> Screen | None:
    """Return a `Screen` if standard output is a terminal and the format is not JSON."""
    return Screen() if sys.stdout.isatty() and not settings.is_json else None


def print_json_line(value: object) -> None:
    """One JSON document on one line, at once."""
    echo_json(value)
    sys.stdout.flush()


async def lag_sample(client: Client, group: str, clock: Clock) -> LagSample:
    """Take one sample of a group's lag."""
    lags = await client.admin.groups.lag(group)
    return LagSample(at_ms=clock.monotonic_ms(), lags=tuple(lags))


async def lag_report(
    client: Client, group: str, clock: Clock, *, interval_ms: int
) -> tuple[LagReport, list[Cause] | None]:
    """Compare two samples taken `interval_ms` apart, and explain the lag. With 0, there is one sample and no trend."""
    first = await lag_sample(client, group, clock)
    if interval_ms == 0:
        return compare(first, first), await lag_causes(client, group)
    dated = replace(first, at_ms=clock.now_ms())
    await clock.sleep_ms(interval_ms)
    report = compare(first, await lag_sample(client, group, clock))
    return report, await lag_causes(client, group, [dated])


async def lag_causes(client: Client, group: str, earlier: Sequence[LagSample] = ()) -> list[Cause] | None:
    """Explain a group's lag. If that fails, say so and return None, because the figures are useful without it."""
    try:
        progress = await client.admin.groups.progress(group)
        events = await client.admin.groups.events(group)
    except LogClusterError as error:
        note(f"warning: cannot tell why the group lags: {error.message}")
        return None
    return diagnose(progress, events, earlier, window_ms_min=0)


def report_json(group: str, report: LagReport) -> dict[str, object]:
    """A report as one document."""
    partitions = [lag_json(lag, trend) for lag, trend in zip(report.lags, report.trends, strict=True)]
    return {"group": group, **total_json(report.total, report.trend), "partitions": partitions}


def print_report(group: str, report: LagReport) -> None:
    """A report as a table under a line that sums it up."""
    echo(f"{group}   {total_line(report.total, report)}", "")
    print_table(LAG_COLUMNS, [lag_row(lag, trend) for lag, trend in zip(report.lags, report.trends, strict=True)])


async def watch_lag(settings: Settings, client: Client, group: str, clock: Clock, *, interval_ms: int) -> None:
    """Show the lag after every interval."""
    screen = open_screen(settings)
    before = await lag_sample(client, group, clock)
    while True:
        await clock.sleep_ms(interval_ms)
        after = await lag_sample(client, group, clock)
        report = compare(before, after)
        now_ms = clock.now_ms()
        if settings.is_json:
            print_json_line({"time_ms": now_ms, **report_json(group, report)})
        elif screen is not None:
            screen.draw(report, functools.partial(print_report, group, report))
        else:
            echo(f"{time_text(now_ms)[:19]}  {group}  {total_line(report.total, report)}")
            sys.stdout.flush()
        before = after


async def follow_events(
    settings: Settings, client: Client, group: str, clock: Clock, *, after: int, interval_ms: int
) -> None:
    """Print events after a sequence number as they come."""
    while True:
        await clock.sleep_ms(interval_ms)
        events = await client.admin.groups.events(group, after=after)
        for event in events:
            print_event(settings, event)
            after = event.sequence


def print_event(settings: Settings, event: GroupEvent) -> None:
    """One event, as a line."""
    if settings.is_json:
        print_json_line(event_json(event))
    else:
        echo(event_line(event))
        sys.stdout.flush()


async def watch_group(settings: Settings, client: Client, group: str, clock: Clock, *, interval_ms: int) -> None:
    """Show state, members and events as they change."""
    screen = open_screen(settings)
    events = await client.admin.groups.events(group, limit=EVENTS_SHOWN)
    last_sequence = events[-1].sequence if events else 0
    shown: object = None
    is_first = True
    while True:
        (facts,) = await client.admin.groups.describe(group)
        if not is_first:
            new = await client.admin.groups.events(group, after=last_sequence)
            last_sequence = new[-1].sequence if new else last_sequence
            events = [*events, *new][-EVENTS_SHOWN:]
            if screen is None:
                for event in new:
                    print_event(settings, event)
        now_ms = clock.now_ms()
        rows = [member_row(member, now_ms=now_ms) for member in facts.members]
        state = _what_matters(facts)
        if screen is not None:
            screen.draw((state, rows, events), functools.partial(_print_group, facts, rows, events))
        elif state != shown:
            _print_state(settings, facts, rows, now_ms=now_ms)
        shown, is_first = state, False
        await clock.sleep_ms(interval_ms)


def _what_matters(facts: GroupFacts) -> object:
    """What must change for a new line; heartbeats and offsets always do."""
    members = [
        (member.member_id, member.member_epoch, member.state, member.assignment, member.is_connected,
         member.processing_since_ms)
        for member in facts.members
    ]  # fmt: skip
    return facts.state, facts.group_epoch, facts.assignment_epoch, facts.coordinator_id, members


def _print_state(settings: Settings, facts: GroupFacts, rows: Sequence[dict[str, object]], *, now_ms: int) -> None:
    if settings.is_json:
        print_json_line({"time_ms": now_ms, **group_json(facts)})
        return
    members = "; ".join(f"{row['member']} {row['state']} {row['partitions']}" for row in rows)
    echo(f"{time_text(now_ms)[:19]}  {group_line(facts)}" + (f"   {members}" if members else ""))
    sys.stdout.flush()


def _print_group(facts: GroupFacts, rows: Sequence[dict[str, object]], events: Sequence[GroupEvent]) -> None:
    """State, members and the newest events, on an empty screen."""
    echo(group_line(facts), "")
    if rows:
        print_table(MEMBER_COLUMNS, rows)
    else:
        offsets = partitions_text((offset.topic, offset.partition) for offset in facts.offsets)
        echo(f"no members; committed offsets: {offsets}")
    echo()
    for event in events:
        echo(event_line(event))
