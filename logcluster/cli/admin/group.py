"""`logcluster group`: shows the members, lag and events of consumer groups, and resets their offsets.

This module defines the commands. `group_text.py` formats the output, and `group_watch.py` has the live views.
"""

from __future__ import annotations

import sys
from enum import StrEnum
from typing import TYPE_CHECKING, Annotated, Final

import typer

from logcluster.cli.admin.absence import AllowPartialOption, explaining_offline, naming_other_kind, note_hidden
from logcluster.cli.admin.group_reset import check_reset_offset, plain_offset, reset_point, reset_topics
from logcluster.cli.admin.group_text import (
    CHANGE_COLUMNS,
    GROUP_COLUMNS,
    MEMBER_COLUMNS,
    OFFSET_COLUMNS,
    cause_lines,
    causes_json,
    change_json,
    change_row,
    event_json,
    group_json,
    group_line,
    lag_json,
    lag_row,
    listing_row,
    member_row,
    owner_names,
    total_json,
    total_line,
)
from logcluster.cli.admin.group_watch import (
    follow_events,
    lag_causes,
    lag_report,
    print_event,
    print_report,
    report_json,
    watch_group,
    watch_lag,
)
from logcluster.cli.admin.topic_tiering import note_problems, problem_rows
from logcluster.cli.command import CommandFailed, ExitCode, command, new_group
from logcluster.cli.connection import client_within, open_client
from logcluster.cli.global_options import Settings
from logcluster.cli.output import ask, confirm, done, note, print_json, print_rows, print_table
from logcluster.cli.positions import say_local_day
from logcluster.cli.terminal import echo
from logcluster.cli.values import wait_ms
from logcluster.client.admin.lag import total_lag
from logcluster.model.errors import RequestTimedOut
from logcluster.model.text import count_text
from logcluster.runtime.clock import SystemClock

if TYPE_CHECKING:
    from logcluster.client.admin.group_descriptions import OffsetChange

groups = new_group("Inspect and manage consumer groups.")

INTERVAL_MS_MIN: Final = 10


class GroupStateChoice(StrEnum):
    """The value of `group ls --state`."""

    EMPTY = "empty"
    ASSIGNING = "assigning"
    RECONCILING = "reconciling"
    STABLE = "stable"


GroupArgument = Annotated[str, typer.Argument(metavar="GROUP", help="Name of the group.")]
YesOption = Annotated[bool, typer.Option("-y", "--yes", help="Skip the confirmation prompt.")]


def interval(text: str, *, is_watch: bool) -> int:
    """Read --interval, in ms.

    Raises:
        typer.BadParameter: it is no duration, or too short to watch by.
    """
    found_ms = wait_ms(text)
    if is_watch and found_ms < INTERVAL_MS_MIN:
        raise typer.BadParameter(f"--interval must be at least {INTERVAL_MS_MIN} ms")
    return found_ms


@command(groups, "ls", example="logcluster group ls --state stable --state reconciling")
async def ls(
    settings: Settings,
    states: Annotated[
        list[GroupStateChoice] | None, typer.Option("--state", help="List only groups in this state. Can be repeated.")
    ] = None,
    allow_partial: AllowPartialOption = False,
) -> None:
    """List the consumer groups.

    Includes the groups of Kafka clients; KIND shows the group protocol.
    """
    async with client_within(settings) as client, explaining_offline(client, "groups", allow_partial=allow_partial):
        found = await client.admin.groups.list(
            states=[state.value for state in states or ()], allow_partial=allow_partial
        )
        if not found:
            await note_hidden(client, "groups")
    print_rows(settings, [listing_row(listing) for listing in found], GROUP_COLUMNS)


@command(groups, "describe", example="logcluster group describe billing -o json")
async def describe(settings: Settings, group: GroupArgument) -> None:
    """Show a group's state, members, offsets and lag.

    PENDING lists partitions that are assigned to a member but not yet released by their previous owner. LAST-HEARTBEAT
    is the time since the member's last heartbeat. PROCESSING shows how long the application has gone without requesting
    records, which reveals a stuck handler. If the group lags, the last lines say why and name the record to look at.
    """
    clock = SystemClock()
    async with client_within(settings) as client, naming_other_kind(client, group):
        (facts,) = await client.admin.groups.describe(group)
        lags = await client.admin.groups.lag(group)
        causes = await lag_causes(client, group)
        behind = {(lag.topic, lag.partition) for lag in lags if lag.records and not settings.is_json}
        note_problems(await problem_rows(settings, client, behind))
    total = total_lag(lags)
    owned = list(zip(lags, owner_names(facts, lags), strict=True))
    if settings.is_json:
        offsets = {(offset.topic, offset.partition): offset for offset in facts.offsets}
        rows = []
        for lag, owner in owned:
            offset = offsets.get((lag.topic, lag.partition))
            rows.append(
                lag_json(lag)
                | {
                    "member": owner,
                    "leader_epoch": offset.leader_epoch if offset is not None else None,
                    "metadata": offset.metadata if offset is not None else None,
                    "commit_time_ms": offset.commit_time_ms if offset is not None else None,
                }
            )
        print_json({**group_json(facts), **total_json(total), "offsets": rows, **causes_json(causes)})
        return
    echo(group_line(facts), "")
    if facts.members:
        print_table(MEMBER_COLUMNS, [member_row(member, now_ms=clock.now_ms()) for member in facts.members])
    else:
        echo("no members")
    echo()
    if lags:
        print_table(OFFSET_COLUMNS, [lag_row(lag) | {"member": owner} for lag, owner in owned])
        echo("", total_line(total))
    else:
        echo("no committed offsets")
    for line in cause_lines(causes):
        echo(line)


@command(groups, "lag", example="logcluster group lag billing\nlogcluster group lag billing --watch --interval 5s")
async def lag_command(
    settings: Settings,
    group: GroupArgument,
    watch: Annotated[bool, typer.Option("--watch", help="Refresh after every interval, until Ctrl-C.")] = False,
    interval_text: Annotated[
        str,
        typer.Option(
            "--interval",
            metavar="DURATION",
            help="Time between two samples. With 0, one sample is taken and no trend is shown.",
        ),
    ] = "2s",
) -> None:
    """Show a group's lag, its trend and the time to catch up.

    Rates are computed from two samples. LAG-TIME is the age of the first unread record. CATCH-UP is `never` if records
    arrive at least as fast as they are consumed, or if nothing was committed between the samples (stalled). Without
    --watch, the last lines say why the group lags.
    """
    interval_ms = interval(interval_text, is_watch=watch)
    clock = SystemClock()
    if watch:
        async with open_client(settings) as client, naming_other_kind(client, group):
            await watch_lag(settings, client, group, clock, interval_ms=interval_ms)
        return
    async with client_within(settings, pause_ms=interval_ms) as client, naming_other_kind(client, group):
        report, causes = await lag_report(client, group, clock, interval_ms=interval_ms)
    if settings.is_json:
        print_json(report_json(group, report) | causes_json(causes))
        return
    print_report(group, report)
    for line in cause_lines(causes):
        echo(line)


@command(
    groups,
    "reset",
    example="logcluster group reset billing --to beginning --dry-run\n"
    "logcluster group reset billing --to -1h30m --topic orders --topic payments:0,3 --yes",
)
async def reset(
    settings: Settings,
    group: GroupArgument,
    to: Annotated[
        str,
        typer.Option(
            "--to",
            metavar="POSITION",
            help=(
                "New position: beginning, end, end-5 (the last five records of each partition), an offset, a "
                "time (-15m, yesterday, 2026-11-22T08:00, @1700000000), or +N or -N records from the "
                "committed offset."
            ),
        ),
    ],
    topics: Annotated[
        list[str] | None,
        typer.Option(
            "--topic",
            metavar="TOPIC[:P,P]",
            help="Reset only this topic, or only the listed partitions of it. Can be repeated.",
        ),
    ] = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Show the new offsets without changing anything.")] = False,
    yes: YesOption = False,
) -> None:
    """Reset a group's committed offsets.

    The group must have no members. By default, all partitions with a committed offset are reset; --topic also includes
    partitions without one. A position outside a partition's log is replaced by the nearest valid offset. On a terminal,
    asks for confirmation.
    """
    from logcluster.client.records import Timestamp

    clock = SystemClock()
    point, chosen = reset_point(to, now_ms=clock.now_ms()), reset_topics(topics)
    say_local_day(settings, "--to", to, now_ms=clock.now_ms())
    offset = plain_offset(to)
    is_asking = not (dry_run or yes or settings.is_json) and sys.stdin.isatty()
    is_sent = False
    try:
        async with client_within(settings) as client, naming_other_kind(client, group):
            # A lookup by time may wait for the object store. Doing it first shows that nothing was changed.
            if is_asking or dry_run or offset is not None or isinstance(point, Timestamp):
                changes = await client.admin.groups.reset(group, to=point, topics=chosen, dry_run=True)
                if offset is not None:
                    check_reset_offset(offset, changes)
            if not (is_asking or dry_run):
                is_sent = True
                changes = await client.admin.groups.reset(group, to=point, topics=chosen, dry_run=False)
    except RequestTimedOut as error:
        if is_sent:
            raise
        raise RequestTimedOut(
            f"{error.message}; nothing was changed", hint=error.hint, waiting_for="offsets"
        ) from error
    if is_asking:
        print_table(CHANGE_COLUMNS, [change_row(change) for change in changes])
        if not changes or not confirm(f"Reset these offsets of {group}?", profile=settings.profile):
            raise CommandFailed("nothing was changed", exit_code=ExitCode.FAILED)
        # A new client, so that the time at the prompt does not count against --timeout.
        async with client_within(settings) as client, naming_other_kind(client, group):
            await client.admin.groups.apply_reset(group, changes)
    _print_changes(settings, group, changes, dry_run=dry_run)


def _print_changes(settings: Settings, group: str, changes: list[OffsetChange], *, dry_run: bool) -> None:
    if settings.is_json:
        print_json({"group": group, "dry_run": dry_run, "changes": [change_json(change) for change in changes]})
        return
    if changes:
        print_table(CHANGE_COLUMNS, [change_row(change) for change in changes])
    verb = "would set" if dry_run else "set"
    note(
        f"{verb} {count_text(len(changes), 'offset')} of {group}"
        + ("" if changes else ": the group has no committed offsets; select partitions with --topic")
    )


@command(groups, "delete", example="logcluster group delete billing --yes")
async def delete(settings: Settings, group: GroupArgument, yes: YesOption = False) -> None:
    """Delete a group with its offsets and events.

    The group must have no members. On a terminal, asks you to confirm by typing the name.
    """
    if not yes and not settings.is_json and sys.stdin.isatty():
        typed = ask(
            f"This deletes the committed offsets of {group}. Type the group name to confirm", profile=settings.profile
        )
        if typed != group:
            raise CommandFailed("not deleted: the name does not match", exit_code=ExitCode.FAILED)
    async with client_within(settings) as client, naming_other_kind(client, group):
        await client.admin.groups.delete(group)
    done(settings, {"group": group, "deleted": True}, f"deleted {group}")


@command(groups, "watch", example="logcluster group watch billing")
async def watch_command(
    settings: Settings,
    group: GroupArgument,
    interval_text: Annotated[
        str, typer.Option("--interval", metavar="DURATION", help="Time between refreshes.")
    ] = "500ms",
) -> None:
    """Watch a group's members and events until Ctrl-C.

    If the output is not a terminal, prints one line for each change.
    """
    interval_ms = interval(interval_text, is_watch=True)
    async with open_client(settings) as client, naming_other_kind(client, group):
        await watch_group(settings, client, group, SystemClock(), interval_ms=interval_ms)


@command(groups, "events", example="logcluster group events billing -n 20\nlogcluster group events billing --follow")
async def events_command(
    settings: Settings,
    group: GroupArgument,
    count: Annotated[
        int,
        typer.Option("-n", "--max", min=0, help="Number of most recent events to show; 0 shows all retained events."),
    ] = 50,
    follow: Annotated[bool, typer.Option("--follow", help="Keep printing new events until Ctrl-C.")] = False,
    interval_text: Annotated[
        str, typer.Option("--interval", metavar="DURATION", help="Polling interval for --follow.")
    ] = "500ms",
) -> None:
    """Show a group's joins, departures and rebalances.

    Events are printed oldest first, each with its reason. With -o json, the output is an array, or one object per line
    with --follow.
    """
    interval_ms = interval(interval_text, is_watch=follow)
    async with open_client(settings) if follow else client_within(settings) as client, naming_other_kind(client, group):
        found = await client.admin.groups.events(group, limit=count)
        if settings.is_json and not follow:
            print_json([event_json(event) for event in found])
            return
        for event in found:
            print_event(settings, event)
        if follow:
            after = found[-1].sequence if found else 0
            await follow_events(settings, client, group, SystemClock(), after=after, interval_ms=interval_ms)
