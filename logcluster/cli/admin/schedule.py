"""`logcluster schedule`: manages recurring schedules, and lists and cancels scheduled records."""

from __future__ import annotations

from datetime import UTC, datetime, tzinfo
from enum import StrEnum
from typing import TYPE_CHECKING, Annotated

import typer

from logcluster.cli.admin.absence import note_standby
from logcluster.cli.admin.group_text import time_text
from logcluster.cli.command import command, new_group
from logcluster.cli.connection import client_within
from logcluster.cli.global_options import Settings
from logcluster.cli.output import done, note, print_facts, print_json, print_rows
from logcluster.cli.terminal import echo
from logcluster.cli.values import header_pairs
from logcluster.model.text import count_text

if TYPE_CHECKING:
    from logcluster.client.admin.schedules import ScheduleListing
    from logcluster.client.schedules.recurring import RecurringSchedule

schedules = new_group("Manage recurring schedules and scheduled records.")

COLUMNS = ["deliver_at", "schedule_id", "key", "size_bytes"]
RECURRING_COLUMNS = ["name", "cron", "timezone", "topic", "next", "last_fired", "problem"]
Name = Annotated[str, typer.Argument(metavar="NAME", help="Name of the recurring schedule.")]


class MissedRule(StrEnum):
    """The values of `--missed`."""

    LATEST = "latest"
    ALL = "all"
    SKIP = "skip"


@command(
    schedules,
    "create",
    example="logcluster schedule create nightly --cron '0 3 * * *' --timezone Europe/Berlin --topic reports\n"
    "logcluster schedule create cleanup --cron @hourly --topic jobs --value '{}' --replace",
)
async def create(
    settings: Settings,
    name: Name,
    cron: Annotated[
        str,
        typer.Option(
            "--cron",
            metavar="EXPRESSION",
            help=(
                "Minute, hour, day of month, month and day of week, in quotes; or a nickname such as @daily. With six "
                "fields, the first is seconds."
            ),
        ),
    ],
    topic: Annotated[str, typer.Option("--topic", metavar="TOPIC", help="Name of the destination topic.")],
    timezone: Annotated[
        str, typer.Option("--timezone", metavar="ZONE", help="IANA time zone of the expression.")
    ] = "UTC",
    value: Annotated[str, typer.Option("--value", help="Value of each record. Empty by default.")] = "",
    key: Annotated[str | None, typer.Option("--key", help="Key of each record.")] = None,
    headers: Annotated[
        list[str] | None,
        typer.Option("-H", "--header", metavar="NAME=VALUE", help="Add a header to each record. Can be repeated."),
    ] = None,
    missed: Annotated[
        MissedRule,
        typer.Option("--missed", help="Which occurrences to fire once they are a minute late. `all` fires up to 100."),
    ] = MissedRule.LATEST,
    replace: Annotated[bool, typer.Option("--replace", help="Replace a different schedule of this name.")] = False,
) -> None:
    """Create a recurring schedule, and print its next three times.

    The cluster writes one record to the topic for each occurrence. Creating the same schedule again has no effect.
    """
    pairs = header_pairs(headers)
    async with client_within(settings) as client:
        schedule = await client.admin.schedules.create(
            name,
            cron=cron,
            topic=topic,
            timezone=timezone,
            value=value.encode(errors="surrogateescape"),
            key=None if key is None else key.encode(errors="surrogateescape"),
            headers=pairs,
            missed=missed.value,
            replace=replace,
        )
    if len(cron.split()) == 6 and not settings.is_json:
        note("note: the expression has six fields, so the first is seconds and the second is minutes")
    done(settings, _recurring_json(schedule), f"schedule {name} writes to topic {topic}; next times ({timezone}):")
    if not settings.is_json:
        for time_ms in schedule.next_times_ms[:3]:
            echo(f"  {_zoned_text(time_ms, timezone)}")


@command(schedules, "describe", example="logcluster schedule describe nightly")
async def describe(settings: Settings, name: Name) -> None:
    """Show a recurring schedule with its last and next times."""
    async with client_within(settings) as client:
        schedule = await client.admin.schedules.describe_recurring(name)
    if settings.is_json:
        print_json({**_recurring_json(schedule), "record": _record_json(schedule)})
        return
    facts = _recurring_text(schedule)
    del facts["next"]
    if schedule.record is None:
        facts["record"] = "hidden, because you may not read the topic"
    else:
        headers = [f"{header}={_decoded(value) or ''}" for header, value in schedule.record.headers]
        facts |= {"key": _decoded(schedule.record.key), "value": _decoded(schedule.record.value), "headers": headers}
    print_facts(settings, facts)
    echo("next times:")
    for time_ms in schedule.next_times_ms:
        echo(f"  {_zoned_text(time_ms, schedule.timezone)}")


@command(schedules, "delete", example="logcluster schedule delete nightly")
async def delete(settings: Settings, name: Name) -> None:
    """Delete a recurring schedule.

    The records that it has written stay in the topic.
    """
    async with client_within(settings) as client:
        await client.admin.schedules.delete(name)
    done(settings, {"deleted": name}, f"deleted schedule {name}")


@command(
    schedules,
    "ls",
    example="logcluster schedule ls\nlogcluster schedule ls reminders\nlogcluster schedule ls reminders -n 10 -o json",
)
async def ls(
    settings: Settings,
    topic: Annotated[str | None, typer.Argument(metavar="[TOPIC]", help="Name of the destination topic.")] = None,
    partition: Annotated[int | None, typer.Option("-p", "--partition", min=0, help="List only this partition.")] = None,
    limit: Annotated[int, typer.Option("-n", "--limit", min=1, help="Maximum number of records to list.")] = 100,
    recurring: Annotated[bool, typer.Option("--recurring", help="List the recurring schedules of TOPIC.")] = False,
) -> None:
    """List recurring schedules, or the scheduled records of a topic.

    Without TOPIC, lists all recurring schedules. With TOPIC, lists its records that are not yet delivered, sorted by
    delivery time within each partition.
    """
    if topic is None or recurring:
        if partition is not None:
            raise typer.BadParameter("applies only to the scheduled records of a topic", param_hint="--partition")
        async with client_within(settings) as client:
            listed = await client.admin.schedules.list_recurring(topic)
            if not listed:
                await note_standby(client)
        row = _recurring_json if settings.is_json else _recurring_text
        print_rows(settings, [row(schedule) for schedule in listed], RECURRING_COLUMNS)
        if not listed and topic is None and not settings.is_json:
            note("no recurring schedules; to list the delayed records of a topic, use `logcluster schedule ls TOPIC`")
        return
    found: list[ScheduleListing] = []
    async with client_within(settings) as client:
        counts = await client.admin.schedules.count(topic)
        async for listing in client.admin.schedules.list(topic, partition=partition):
            found.append(listing)
            if len(found) == limit:
                break
        if not found:
            await note_standby(client)
    print_rows(settings, [_json(listing) if settings.is_json else _text(listing) for listing in found], COLUMNS)
    count = sum(counts.values()) if partition is None else counts.get(partition, 0)
    if count > len(found) == limit:
        note(f"{count_text(count, 'record')} in total; increase --limit to show more")
    elif count > len(found):
        note(f"{count_text(count, 'record')} in total; the others are being delivered, or wait for room in the topic")


@command(
    schedules, "cancel", example="logcluster schedule cancel reminders-0-1790000000000-0f9a2c1e5b7d4c559a523c1f0a7be001"
)
async def cancel(
    settings: Settings,
    schedule_ids: Annotated[
        list[str],
        typer.Argument(metavar="ID...", help="Schedule ids, from `schedule ls` or the producer's acknowledgement."),
    ],
) -> None:
    """Cancel scheduled records.

    Stops with exit code 1 at the first record that has been delivered or is being delivered.
    """
    async with client_within(settings) as client:
        for count, schedule_id in enumerate(schedule_ids):
            try:
                await client.admin.schedules.cancel(schedule_id)
            except BaseException:  # also a timeout, which arrives as a cancellation
                if count:
                    note(f"note: cancelled {count_text(count, 'record')}, and stopped at {schedule_id}")
                raise
    done(settings, {"cancelled": schedule_ids}, f"cancelled {count_text(len(schedule_ids), 'record')}")


def _json(listing: ScheduleListing) -> dict[str, object]:
    return {
        "schedule_id": listing.schedule_id,
        "topic": listing.topic,
        "partition": listing.partition,
        "deliver_at_ms": listing.deliver_at_ms,
        "key": None if listing.key is None else listing.key.decode(errors="replace"),
        "size_bytes": len(listing.value or b""),
    }


def _text(listing: ScheduleListing) -> dict[str, object]:
    return {**_json(listing), "deliver_at": time_text(listing.deliver_at_ms), "key": _json(listing)["key"] or "-"}


def _recurring_json(schedule: RecurringSchedule) -> dict[str, object]:
    return {
        "name": schedule.name,
        "cron": schedule.cron,
        "timezone": schedule.timezone,
        "topic": schedule.topic,
        "missed": schedule.missed,
        "next_times_ms": list(schedule.next_times_ms),
        "last_fired_ms": schedule.last_fired_ms,
        "fired_count": schedule.fired_count,
        "problem": schedule.problem,
    }


def _recurring_text(schedule: RecurringSchedule) -> dict[str, object]:
    facts = {name: value for name, value in _recurring_json(schedule).items() if not name.endswith("_ms")}
    times = {"last_fired": schedule.last_fired_ms, "next": next(iter(schedule.next_times_ms), None)}
    return facts | {name: time_ms and _zoned_text(time_ms, schedule.timezone) for name, time_ms in times.items()}


def _record_json(schedule: RecurringSchedule) -> dict[str, object] | None:
    record = schedule.record
    if record is None:
        return None
    headers = [{"key": name, "value": _decoded(value)} for name, value in record.headers]
    return {"key": _decoded(record.key), "value": _decoded(record.value), "headers": headers}


def _decoded(data: bytes | None) -> str | None:
    return None if data is None else data.decode(errors="replace")


def _zoned_text(time_ms: int, timezone: str) -> str:
    """A time in the schedule's zone, or in UTC if this machine does not know the zone."""
    from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

    zone: tzinfo
    try:
        zone = ZoneInfo(timezone)
    except ZoneInfoNotFoundError, ValueError, OSError:
        zone = UTC
    return f"{datetime.fromtimestamp(time_ms // 1000, zone):%a %Y-%m-%d %H:%M:%S %z}"
