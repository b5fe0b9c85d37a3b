"""`topic empty` and `topic delete-records`: show what a topic would lose and keep, and delete exactly that."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from dataclasses import asdict
from typing import TYPE_CHECKING, Annotated, Final

import typer

from logcluster.cli.command import CommandFailed
from logcluster.cli.connection import client_within
from logcluster.cli.global_options import Settings
from logcluster.cli.output import ask, done, note
from logcluster.cli.positions import position, say_local_day
from logcluster.client.admin.reset_command import reset_command
from logcluster.model.errors import OffsetOutOfRange
from logcluster.model.text import count_text, list_text
from logcluster.runtime.clock import SystemClock

if TYPE_CHECKING:
    from logcluster.client.admin.emptying import EmptiedTopic
    from logcluster.client.admin.group_descriptions import LastRecords
    from logcluster.client.records import Point

EXAMPLE: Final = "logcluster topic empty orders --dry-run\nlogcluster topic empty orders --partition 0 --yes"
DELETE_RECORDS_EXAMPLE: Final = (
    "logcluster topic delete-records orders --partition 0 --before 1500 --dry-run\n"
    "logcluster topic delete-records orders --before -7d"
)

TopicArgument = Annotated[str, typer.Argument(metavar="NAME", help="Name of the topic.")]
YesOption = Annotated[bool, typer.Option("-y", "--yes", help="Skip the confirmation prompt.")]
DryRunOption = Annotated[bool, typer.Option("--dry-run", help="Show what would happen without changing anything.")]


async def empty(
    settings: Settings,
    topic: TopicArgument,
    partitions: Annotated[
        list[int] | None, typer.Option("-p", "--partition", min=0, help="Empty only this partition. Can be repeated.")
    ] = None,
    yes: YesOption = False,
    dry_run: DryRunOption = False,
) -> None:
    """Delete the records of a topic, and keep the topic.

    The command first counts the records, and names the groups and queues that lose some. On a terminal, it then asks
    you to confirm by typing the name. Records that are written after the count stay, and so do delayed records and
    records from the first open transaction on. Offsets continue where they were.
    """
    await _delete(settings, topic, partitions, None, yes=yes, dry_run=dry_run)


async def delete_records(
    settings: Settings,
    topic: TopicArgument,
    before: Annotated[
        str,
        typer.Option(
            "--before",
            metavar="POSITION",
            help="The first record to keep: an offset, end-5 (keeps the last five of each partition), or a time such "
            "as -7d, today or 2026-11-22T08:00.",
        ),
    ],
    partitions: Annotated[
        list[int] | None,
        typer.Option(
            "-p",
            "--partition",
            min=0,
            help="Delete only from this partition. Can be repeated. An offset requires it, unless there is only one.",
        ),
    ] = None,
    yes: YesOption = False,
    dry_run: DryRunOption = False,
) -> None:
    """Delete the records before an offset or a time.

    The command first shows the offsets that it would delete, and names the groups and queues that have not read them.
    On a terminal, it then asks you to confirm by typing the name. Records from the first open transaction on stay.
    """
    now_ms = SystemClock().now_ms()
    found = position(before, now_ms=now_ms)
    say_local_day(settings, "--before", before, now_ms=now_ms)
    try:
        await _delete(settings, topic, partitions, found.point, yes=yes, dry_run=dry_run)
    except OffsetOutOfRange as error:
        if found.looks_like_a_time:
            raise OffsetOutOfRange(error.message, hint=found.hint) from error
        raise


async def _delete(
    settings: Settings,
    topic: str,
    partitions: list[int] | None,
    before: Point | LastRecords | None,
    *,
    yes: bool,
    dry_run: bool,
) -> None:
    async with client_within(settings) as client:
        plan = await client.admin.empty_topic(topic, partitions=partitions or None, before=before, dry_run=True)
    if not settings.is_json:
        for one in plan.partitions:
            if before is not None and one.record_count:
                note(f"partition {one.partition}: offsets {one.start_offset} to {one.before_offset - 1}")
        for line in consequences(plan, is_partial=before is not None):
            note(line)
    amount = f"{'up to ' if plan.is_compacted and plan.record_count else ''}{count_text(plan.record_count, 'record')}"
    what = f"{amount} of {topic}"
    if partitions:
        what += f" ({list_text('partition', [one.partition for one in plan.partitions])})"
    if plan.record_count and not dry_run:
        question = f"This deletes {what}. Type the topic name to confirm"
        if not (yes or settings.is_json) and sys.stdin.isatty() and ask(question, profile=settings.profile) != topic:
            raise CommandFailed("nothing was deleted: the name does not match")
        async with client_within(settings) as client:
            await client.admin.empty_topic(topic, plan=plan)
    facts: dict[str, object] = {
        "name": topic,
        "dry_run": dry_run,
        "record_count": plan.record_count,
        "partitions": [{**asdict(one), "record_count": one.record_count} for one in plan.partitions],
        "compacted": plan.is_compacted,
        "groups": plan.groups,
        "uncommitted_groups": None if plan.groups is None else list(plan.uncommitted_groups),
        "queues": plan.queues,
        "delayed_count": plan.delayed_count,
    }
    done(settings, facts, f"{'would delete' if dry_run else 'deleted'} {what}")


def consequences(plan: EmptiedTopic, *, is_partial: bool = False) -> Iterator[str]:
    """Yield a line for everything that the deletion affects or leaves."""
    if plan.record_count:
        if plan.is_compacted:
            keys = "every key that has no later record" if is_partial else "every key"
            yield f"warning: the topic is compacted; the latest value of {keys} is deleted, without tombstones"
        for group, numbers in plan.visible_groups.items():
            command = reset_command(group, [(plan.topic, number) for number in numbers])
            yield (
                f"warning: group {group} has not read all of these records, and its consumers may fail with "
                f"OffsetOutOfRange; afterwards, stop them and run {command}"
            )
        for group, numbers in plan.uncommitted_groups.items():
            yield (
                f"warning: group {group} may not have read these records; it has no committed offset in "
                f"{list_text('partition', numbers)}"
            )
        for group in plan.visible_queues:
            lost = "those of these records that it has not finished" if is_partial else "its unfinished records"
            yield f"warning: the queue of {group} loses {lost}; they do not become dead letters"
    for one in plan.partitions:
        if one.kept_count:
            yield (
                f"note: partition {one.partition} keeps {count_text(one.kept_count, 'record')} from offset "
                f"{one.before_offset} on, where an open transaction starts; see `logcluster txn ls`"
            )
    if plan.delayed_count and not is_partial:
        yield (
            f"note: {count_text(plan.delayed_count, 'delayed record')} will still be delivered; see "
            f"`logcluster schedule ls {plan.topic}`"
        )
    facts = {"settings": plan.is_compacted, "groups": plan.groups, "queues": plan.queues}
    if unknown := [name for name, fact in {**facts, "delayed records": plan.delayed_count}.items() if fact is None]:
        yield f"note: could not check the topic's {', '.join(unknown)}; a permission or a coordinator is missing"
    if plan.record_count and (plan.groups is None or plan.queues is None):
        yield "warning: groups and queues that are not shown may lose unread records and unfinished jobs"
