"""`logcluster schedule`: lists and cancels scheduled records."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from logcluster.cli.admin.group_text import count_text, time_text
from logcluster.cli.command import Settings, command, new_group
from logcluster.cli.connection import client_within
from logcluster.cli.output import done, note, print_rows

if TYPE_CHECKING:
    from logcluster.client.admin.schedules import ScheduleListing

schedules = new_group("List and cancel scheduled records.")

COLUMNS = ["deliver_at", "schedule_id", "key", "size_bytes"]


@command(schedules, "ls", example="logcluster schedule ls reminders\nlogcluster schedule ls reminders -n 10 -o json")
async def ls(
    settings: Settings,
    topic: Annotated[str, typer.Argument(metavar="TOPIC", help="Name of the destination topic.")],
    partition: Annotated[int | None, typer.Option("-p", "--partition", min=0, help="List only this partition.")] = None,
    limit: Annotated[int, typer.Option("-n", "--limit", min=1, help="Maximum number of records to list.")] = 100,
) -> None:
    """List scheduled records that are not yet delivered.

    Within each partition, records are sorted by delivery time.
    """
    found: list[ScheduleListing] = []
    async with client_within(settings) as client:
        counts = await client.admin.schedules.count(topic)
        async for listing in client.admin.schedules.list(topic, partition=partition):
            found.append(listing)
            if len(found) == limit:
                break
    print_rows(settings, [_json(listing) if settings.is_json else _text(listing) for listing in found], COLUMNS)
    count = sum(counts.values()) if partition is None else counts.get(partition, 0)
    if count > len(found):
        note(f"{count_text(count, 'record')} in total; increase --limit to show more")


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
        for schedule_id in schedule_ids:
            await client.admin.schedules.cancel(schedule_id)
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
