"""`logcluster dlq`: lists, redrives and purges the records that groups could not process."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Annotated, Any

import typer

from logcluster.cli.admin.absence import (
    AllowPartialOption,
    explaining_offline,
    note_hidden,
    note_standby,
    note_unknown_source,
)
from logcluster.cli.admin.group_text import time_text
from logcluster.cli.admin.queue_names import (
    QueueArgument,
    name_json,
    require_group_name,
    resolve,
    resolve_topic,
    titles,
)
from logcluster.cli.admin.queue_text import bytes_text
from logcluster.cli.admin.topics import DryRunOption
from logcluster.cli.command import command, new_group
from logcluster.cli.connection import open_client
from logcluster.cli.global_options import Settings
from logcluster.cli.output import confirm, done, is_asked, note, print_rows, progress, require_yes
from logcluster.cli.properties_column import properties_cell, with_properties
from logcluster.cli.terminal import echo, hanging
from logcluster.cli.values import settings_map
from logcluster.model.text import count_text

if TYPE_CHECKING:
    from logcluster.client.client import Client
    from logcluster.client.redrive.settlement import OnProgress
    from logcluster.client.redrive.values import DeadLetter, DeadLetterListing, DeadLetterReceipt, DeadLetterSelection
    from logcluster.model.queue_names import QueueName

letters = new_group("Inspect, redrive and purge dead letters.")

LIST_COLUMNS = ["name", "kept_in", "undecided_count", "settled_count", "oldest", "protocol"]
SHOW_COLUMNS = ["from", "key", "reason", "failures", "time", "error", "value"]
TEXT_LENGTH_MAX = 60

TopicOption = Annotated[
    str | None, typer.Option("--topic", help="Dead-letter topic or queue. [default: from the queue's settings]")
]
WhereOption = Annotated[
    list[str] | None,
    typer.Option(
        "--where",
        metavar="NAME=VALUE",
        help=(
            "Filter by reason, topic (the source topic), key or error (a substring). Can be repeated; all "
            "filters must match."
        ),
    ),
]
YesOption = Annotated[bool, typer.Option("--yes", "-y", help="Skip the confirmation prompt.")]


@command(letters, "ls", example="logcluster dlq ls\nlogcluster dlq ls -o json")
async def ls(settings: Settings, allow_partial: AllowPartialOption = False) -> None:
    """List the queues and groups that have dead letters.

    UNDECIDED-COUNT is the number of dead letters that have been neither redriven nor purged. The command reads all dead
    letters to count them. An SQS dead-letter queue is listed under its own name. An AMQP dead-letter queue is
    left out while it has consumers.
    """
    async with open_client(settings) as client, explaining_offline(client, "queues", allow_partial=allow_partial):
        found = await client.dead_letters.groups(allow_partial=allow_partial)
        await note_hidden(client, "dead-letter topics")
        await note_standby(client)
    print_rows(settings, [_listing(listing, is_json=settings.is_json) for listing in found], LIST_COLUMNS)


@command(
    letters,
    "show",
    example="logcluster dlq show workers\nlogcluster dlq show workers --where error=Timeout -n 10 -o json",
)
async def show(
    settings: Settings,
    queue: QueueArgument,
    where: WhereOption = None,
    topic: TopicOption = None,
    limit: Annotated[int, typer.Option("-n", "--limit", min=1, help="Maximum number of dead letters to show.")] = 100,
    traceback: Annotated[
        bool, typer.Option("--traceback", help="Print each traceback below the table. JSON always includes them.")
    ] = False,
) -> None:
    """Show undecided dead letters and their history."""
    found: list[DeadLetter] = []
    has_more = False
    async with open_client(settings) as client:
        name, topic = await resolve(client, queue, has_letters=True), await resolve_topic(client, topic)
        async for letter in client.dead_letters.read(name.group, where=await _filters(client, where), topic=topic):
            if len(found) == limit:
                has_more = True
                break
            found.append(letter)
        if not found:
            await note_unknown_source(client, name.group, topic)
        shown = await titles(client, {letter.history.topic for letter in found})
    rows = [letter_facts(letter) if settings.is_json else _row(letter, shown) for letter in found]
    print_rows(settings, rows, with_properties(SHOW_COLUMNS, rows))
    if not settings.is_json:
        _print_tracebacks([letter for letter in found if letter.traceback], is_wanted=traceback)
    if has_more:
        note("more dead letters exist; increase --limit to show them")


@command(
    letters,
    "redrive",
    example="logcluster dlq redrive workers --dry-run\nlogcluster dlq redrive workers --only-group\n"
    "logcluster dlq redrive workers --where error=Timeout --rate 100",
)
async def redrive(
    settings: Settings,
    queue: QueueArgument,
    where: WhereOption = None,
    topic: TopicOption = None,
    only_group: Annotated[
        bool,
        typer.Option(
            "--only-group",
            help=(
                "Write no copies; return the original records, if they are still in the log, to this group's "
                "queue only."
            ),
        ),
    ] = False,
    to: Annotated[
        str | None,
        typer.Option(
            "--to",
            metavar="TOPIC",
            help="Write the copies to this existing topic or queue, such as a retry topic, instead of the source.",
        ),
    ] = None,
    allow_loss: Annotated[
        bool,
        typer.Option(
            "--allow-loss", help="Also write to compacted topics, where a copy replaces newer values of its key."
        ),
    ] = False,
    yes: YesOption = False,
    rate: Annotated[
        float | None,
        typer.Option("--rate", min=0.001, help="Maximum number of dead letters per second. [default: unlimited]"),
    ] = None,
    dry_run: DryRunOption = False,
) -> None:
    """Send dead letters back for processing.

    By default, a copy of each record is written to its source partition, where every reader of the topic receives it.
    The source topic must be one that the group reads, or be named with `--where topic=NAME`.

    Before writing copies, the command lists the other groups that will receive them (those that you may describe) and
    MQTT topics. On a terminal, it then asks for confirmation. Without --allow-loss, it writes no copy to a compacted
    topic. Afterwards it reports how many dead letters went to each topic, and why any
    were skipped. Skipped dead letters stay, and do not change the exit code; with `-o json`, `left` counts them.

    If the command is interrupted, run it again to continue. No copy is written twice; with --only-group, up to 500
    records may be delivered twice.

    The dead letters of an AMQP or SQS queue return to that queue only, and leave their dead-letter queue. Name the
    dead-letter queue to redrive those of all its sources. Repeat an interrupted command within five minutes, or up to
    500 messages may arrive twice.
    """
    if only_group and to is not None:
        raise typer.BadParameter("--only-group and --to cannot be combined")
    async with open_client(settings) as client:
        name, chosen = await resolve(client, queue, has_letters=True), await _filters(client, where)
        group, topic, to = name.group, await resolve_topic(client, topic), await resolve_topic(client, to)
        send = partial(
            client.dead_letters.redrive,
            group,
            where=chosen,
            topic=topic,
            only_group=only_group,
            to=to,
            rate=rate,
            allow_loss=allow_loss,
        )
        preview = select = None
        if dry_run or not only_group:
            with _reporting_progress(f"counting dead letters of {name}", "counted") as on_progress:
                preview, select, _ = await _preview(partial(send, on_progress=on_progress))
            receipt = preview
            _name_other_groups(name, preview.other_groups)
            _warn_of_copies(preview)
        if not dry_run:
            if preview and (preview.compacted_topics or preview.mqtt_topics):
                require_yes(settings, "Send the records anyway?", yes=yes)
            elif preview and preview.other_groups:
                require_yes(settings, "Also send the records to these groups?", yes=yes)
            with _reporting_progress(f"redriving dead letters of {name}", "redrove") as on_progress:
                receipt = await send(select=select, dry_run=False, on_progress=on_progress)
        if not receipt.count and not receipt.left:
            await note_unknown_source(client, group, topic)
        elif not receipt.count:
            await note_standby(client)
        shown = await titles(client, [group, receipt.topic, *receipt.topics])
    verb = "would redrive" if dry_run else "redrove"
    _report(settings, receipt, shown, verb, "to", **_side_effects(preview or receipt))
    _note_missing_permission(receipt, "read" if only_group else "write")


def _note_missing_permission(receipt: DeadLetterReceipt, operation: str) -> None:
    from logcluster.client.redrive.targets import DENIED

    if any(reason.startswith(DENIED) for reason in receipt.left):
        note(f"next: have an administrator run `logcluster acl add USER --operation {operation} --topic TOPIC`")


def _name_other_groups(name: QueueName, other_groups: Mapping[str, tuple[str, ...]]) -> None:
    for topic, groups in sorted(other_groups.items()):
        note(f"other groups read {topic} and will also receive the records: {', '.join(groups)}")
    if other_groups and name.protocol == "native":
        note(f"to reach only {name}, use --only-group (queues) or --to TOPIC (consumer groups)")


@command(
    letters,
    "purge",
    example="logcluster dlq purge workers --dry-run\nlogcluster dlq purge workers --where topic=old -y",
)
async def purge(
    settings: Settings,
    queue: QueueArgument,
    where: WhereOption = None,
    topic: TopicOption = None,
    yes: YesOption = False,
    dry_run: DryRunOption = False,
) -> None:
    """Discard dead letters permanently.

    On a terminal, asks for confirmation. If the command is interrupted, run it again to continue.

    Without a prompt, name an AMQP or SQS queue by its group, such as `sqs.orders`, and name an AMQP dead-letter queue
    with --topic.

    The records leave the log of a dead-letter topic only as far as the groups that read it have processed them, and
    only if you may describe all groups. A later purge deletes the rest.
    """
    async with open_client(settings) as client:
        chosen = await _filters(client, where)
        name, topic = await resolve(client, queue, has_letters=True), await resolve_topic(client, topic)
        group, select = name.group, None
        if not (dry_run or topic or is_asked(settings, yes=yes)):
            require_group_name(name, queue, "dlq purge")
        if not dry_run and is_asked(settings, yes=yes):
            count = partial(client.dead_letters.purge, group, where=chosen, topic=topic)
            counted, select, places = await _preview(count)
            kept_in = " and ".join((await titles(client, places)).values())
            if counted.count and not confirm(
                f"Purge {count_text(counted.count, 'dead letter')} of {name} from {kept_in}?", profile=settings.profile
            ):
                raise typer.Abort
        with _reporting_progress(f"purging dead letters of {name}", "purged") as on_progress:
            receipt = await client.dead_letters.purge(
                group, where=chosen, topic=topic, dry_run=dry_run, on_progress=on_progress, select=select
            )
        if not receipt.count and not receipt.left:
            await note_unknown_source(client, group, topic)
        shown = await titles(client, [group, receipt.topic, *receipt.topics])
    _report(settings, receipt, shown, "would purge" if dry_run else "purged", "from")


async def _preview(
    settle: Callable[..., Awaitable[DeadLetterReceipt]],
) -> tuple[DeadLetterReceipt, DeadLetterSelection, list[str]]:
    """Count what a redrive or purge would settle, and in which topics. The selection leaves out later dead letters."""
    from logcluster.client.redrive.values import DeadLetterSelection

    last_offsets: dict[tuple[str, int], int] = {}

    def note_offset(letter: DeadLetter) -> bool:
        last_offsets[letter.record.topic, letter.record.partition] = letter.record.offset
        return True

    def was_seen(letter: DeadLetter) -> bool:
        return letter.record.offset <= last_offsets.get((letter.record.topic, letter.record.partition), -1)

    counted = await settle(dry_run=True, select=DeadLetterSelection(matches=note_offset))
    return counted, DeadLetterSelection(matches=was_seen), sorted({topic for topic, _ in last_offsets})


async def _filters(client: Client, where: list[str] | None) -> dict[str, str]:
    chosen = settings_map(where or [])
    if topic := await resolve_topic(client, chosen.get("topic")):
        chosen["topic"] = topic
    return chosen


@contextmanager
def _reporting_progress(title: str, verb: str) -> Iterator[OnProgress]:
    """Show progress. If the block fails, report the work that was already done, because it is not rolled back."""
    count = 0
    with progress(title, unit="records") as bar:

        def on_progress(receipt: DeadLetterReceipt) -> None:
            nonlocal count
            count = 0 if receipt.is_dry_run else receipt.count
            bar.update(receipt.count)

        try:
            yield on_progress
        except BaseException:
            if count:
                note(f"{verb} {count_text(count, 'dead letter')} before stopping; run the command again to continue")
            raise


def _warn_of_copies(preview: DeadLetterReceipt) -> None:
    for name in preview.mqtt_topics:
        note(f"warning: MQTT subscribers of {name} will receive the messages again; to avoid that, use --only-group")
    for name in preview.compacted_topics:
        note(f"warning: {name} is compacted, so the copies replace any newer values of their keys")
    for name in preview.unchecked_topics:
        note(f"cannot tell whether {name} is compacted or has a length limit, because you may not read its settings")


def _side_effects(preview: DeadLetterReceipt) -> dict[str, object]:
    return {
        "other_groups": {name: list(groups) for name, groups in preview.other_groups.items()},
        "compacted_topics": list(preview.compacted_topics),
        "unchecked_topics": list(preview.unchecked_topics),
        "mqtt_topics": list(preview.mqtt_topics),
    }


def _report(
    settings: Settings,
    receipt: DeadLetterReceipt,
    shown: Mapping[str, str],
    verb: str,
    preposition: str,
    **more: object,
) -> None:
    counts = ", ".join(
        f"{count} {preposition} {shown[topic] or 'an unknown source'}"
        for topic, count in sorted(receipt.topics.items())
    )
    text = f"{verb} {count_text(receipt.count, 'dead letter')} of {shown[receipt.group]}"
    if receipt.topic != receipt.group and shown[receipt.topic] != receipt.topic:
        text += f" in {shown[receipt.topic]}"
    facts = {
        "group": receipt.group,
        "topic": receipt.topic,
        "count": receipt.count,
        "topics": dict(receipt.topics),
        "left": dict(receipt.left),
        "dry_run": receipt.is_dry_run,
        **more,
    }
    done(settings, facts, f"{text}: {counts}" if counts else text)
    for why, count in receipt.left.items():
        note(f"{count_text(count, 'dead letter')} skipped: {why}")


def _listing(listing: DeadLetterListing, *, is_json: bool) -> dict[str, object]:
    from logcluster.model.queue_names import native_name

    facts = {
        **name_json(listing.name or native_name(listing.group)),
        "topic": listing.topic,
        "undecided_count": listing.undecided_count,
        "settled_count": listing.settled_count,
    }
    if is_json:
        return {**facts, "oldest_ms": listing.oldest_ms}
    return {
        **facts,
        "name": listing.title,
        "kept_in": str(listing.holder or listing.topic),
        "oldest": None if listing.oldest_ms is None else time_text(listing.oldest_ms),
    }


def _text(data: bytes | None) -> str | None:
    return None if data is None else data.decode(errors="replace")


def letter_facts(letter: DeadLetter) -> dict[str, Any]:
    """All that is known of a letter, as JSON has it."""
    from logcluster.core.message.forms import properties_field

    record = letter.record
    return {
        "topic": record.topic,
        "partition": record.partition,
        "offset": record.offset,
        "key": _text(record.key),
        "value": _text(record.value),
        "headers": [{"key": name, "value": _text(value)} for name, value in record.headers],
        **properties_field(record),
        "history": letter.history._asdict(),
        "redrive_count": letter.redrive_count,
        "traceback": letter.traceback,
    }


def _print_tracebacks(found: list[DeadLetter], *, is_wanted: bool) -> None:
    if found and not is_wanted:
        note("add --traceback to show where they failed")
        return
    for letter in found:
        history = letter.history
        echo("", *hanging(f"{history.topic}-{history.partition}@{history.offset}:\n{letter.traceback}", "  "))


def _row(letter: DeadLetter, shown: Mapping[str, str]) -> dict[str, object]:
    from logcluster.client.redrive.held import key_of

    history = letter.history
    error = " ".join(history.error.split())
    is_named = history.offset < 0 or shown[history.topic] != history.topic
    return {
        "from": (shown[history.topic] or None) if is_named else f"{history.topic}-{history.partition}@{history.offset}",
        "key": _text(key_of(letter.record)),
        "reason": history.reason or None,
        "failures": None if history.offset < 0 else history.failure_count,
        "time": time_text(history.time_ms),
        "error": (error if len(error) <= TEXT_LENGTH_MAX else error[: TEXT_LENGTH_MAX - 1] + "…") or None,
        "value": bytes_text(letter.record.value),
        "properties": properties_cell(letter.record),
    }
