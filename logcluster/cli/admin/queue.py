"""`logcluster queue`: shows the backlog and workers of a group's queues, and manages delivery.

This module defines the commands. `queue_text.py` formats the output.
"""

from __future__ import annotations

import functools
import shlex
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Annotated

import typer

from logcluster.apps.overview.long_deliveries import long_delivery_hint, long_delivery_texts
from logcluster.cli.admin import queue_list
from logcluster.cli.admin.absence import (
    AllowPartialOption,
    explaining_offline,
    naming_other_kind,
    note_hidden,
    note_namesakes,
    note_no_queue,
    note_standby,
)
from logcluster.cli.admin.group import YesOption, interval
from logcluster.cli.admin.group_text import time_text
from logcluster.cli.admin.group_watch import open_screen, print_json_line
from logcluster.cli.admin.queue_names import QueueArgument, name_json, refuse_exclusive, require_group_name, resolve
from logcluster.cli.admin.queue_text import (
    PARTITION_COLUMNS,
    RECORD_COLUMNS,
    SESSION_COLUMNS,
    describe_json,
    limit_lines,
    offsets_text,
    partition_row,
    policy_line,
    queued_json,
    queued_row,
    session_row,
    stall_lines,
    topic_limits,
    total_json,
    total_line,
)
from logcluster.cli.admin.topics import DryRunOption
from logcluster.cli.command import CommandFailed, ExitCode, command, new_group
from logcluster.cli.completion import complete_group_setting_names, complete_group_settings, complete_queue_groups
from logcluster.cli.connection import client_within, config_rows, open_client
from logcluster.cli.global_options import Settings
from logcluster.cli.output import ask, done, is_asked, note, print_json, print_rows, print_table
from logcluster.cli.properties_column import with_properties
from logcluster.cli.terminal import echo
from logcluster.cli.values import settings_map
from logcluster.model.errors import InvalidRequest, TopicAuthorizationFailed, UnknownTopicOrPartition
from logcluster.model.text import count_text
from logcluster.runtime.clock import SystemClock

if TYPE_CHECKING:
    from logcluster.client.admin.queue_descriptions import Decision, QueueFacts
    from logcluster.client.client import Client
    from logcluster.model.queue_names import QueueName

queues = new_group("Inspect and manage queues.")
policies = new_group("Manage a group's retry, lock and dead-letter settings.")
queues.add_typer(policies, name="policy")

PAUSED = "queue.paused"

GroupArgument = Annotated[
    str,
    typer.Argument(metavar="GROUP", help="Name of the group.", autocompletion=complete_queue_groups),
]
TopicArgument = Annotated[str, typer.Argument(metavar="TOPIC", help="Name of the topic.")]
PartitionArgument = Annotated[int, typer.Argument(metavar="PARTITION", min=0, help="Partition number.")]
OffsetsArgument = Annotated[
    list[int], typer.Argument(metavar="OFFSET...", min=0, help="Offsets of the records, as shown by `queue peek`.")
]


@command(queues, "ls", example="logcluster queue ls\nlogcluster queue ls --no-counts -o json")
async def ls(
    settings: Settings,
    allow_partial: AllowPartialOption = False,
    no_counts: Annotated[
        bool, typer.Option("--no-counts", help="List only the names. Counting is slow for thousands of queues.")
    ] = False,
) -> None:
    """List the queues of all protocols, with their backlog.

    A group has a row for each of its topics. The other commands take the name in QUEUE, or the one in GROUP, which
    ACLs and metrics use. SQS receivers cannot be counted: they are `active` for a minute after a request. `logcluster
    top` also shows rates. --timeout applies to each request.
    """
    async with open_client(settings) as client, explaining_offline(client, "queues", allow_partial=allow_partial):
        directory = await client.admin.queues.directory(allow_partial=allow_partial)
        if directory.amqp_error:
            note(f"note: {directory.amqp_error}")
        if not directory.names:
            await note_hidden(client, "queues")
            await note_standby(client)
        rows = queue_list.name_rows(directory) if no_counts else await queue_list.counted_rows(client, directory)
    if not settings.is_json:
        rows = [queue_list.table_row(row, directory) for row in rows]
    print_rows(settings, rows, queue_list.NAME_COLUMNS if no_counts else queue_list.COLUMNS)


@asynccontextmanager
async def _opened(settings: Settings, queue: str, action: str = "") -> AsyncIterator[tuple[Client, QueueName]]:
    """Connect, and find the queue. With an action, refuse an exclusive one."""
    async with client_within(settings) as client, naming_other_kind(client, queue):
        name = await resolve(client, queue)
        if action:
            refuse_exclusive(name, action)
        yield client, name


async def _find(settings: Settings, queue: str, action: str) -> QueueName:
    """Find the queue before a prompt, which must not count against the time limit."""
    async with _opened(settings, queue, action) as (_, name):
        return name


@command(queues, "describe", example="logcluster queue describe workers\nlogcluster queue describe workers -o json")
async def describe(settings: Settings, queue: QueueArgument) -> None:
    """Show a queue's backlog, consumers, limits and policy.

    DEPTH counts all unfinished records: available, in flight, delayed after a failure, and being moved to the
    dead-letter topic (ARCHIVING).

    With `queue.end.action=block`, a partition stops at a record that has failed too often. BLOCKED-AT shows its offset.
    Resolve it with `queue retry`, `queue drop` or `queue dead-letter`.
    """
    async with _opened(settings, queue) as (client, name):
        facts = await client.admin.queues.describe(name)
        policy = {} if name.is_exclusive else await client.admin.describe_group_config(name.group)
        limits = {} if name.is_exclusive else await _limits(client, facts)
    now_ms = SystemClock().now_ms()
    if settings.is_json:
        print_json(describe_json(facts, policy, now_ms=now_ms) | {"limits": limits})
        return
    echo(f"{name}   {total_line(facts, now_ms=now_ms)}")
    if name.protocol != "native":
        echo(
            f"{name.kind}, " + ("exclusive and in memory" if name.is_exclusive else f"in topic and group {name.group}")
        )
    if name.is_exclusive:
        return
    echo(policy_line(policy), *limit_lines(limits), "")
    print_table(PARTITION_COLUMNS, [partition_row(item, now_ms=now_ms) for item in facts.partitions])
    if facts.sessions and name.protocol != "amqp":  # `amqp connections` lists the consumers behind the broker's session
        echo()
        print_table(SESSION_COLUMNS, [session_row(session) for session in facts.sessions])
    if facts.stalls:
        echo("", *stall_lines(facts.stalls))
    if texts := long_delivery_texts(facts):
        echo("", *texts, f"  hint: {long_delivery_hint(facts)}")
    for partition, error in facts.failures.items():
        note(f"the state of {partition} is unknown: {error.message}")


async def _limits(client: Client, facts: QueueFacts) -> dict[str, dict[str, str] | None]:
    """The limits by topic. They are None if the user may not read the topic's settings, or it was just deleted."""
    limits: dict[str, dict[str, str] | None] = {}
    for topic in dict.fromkeys(item.topic for item in facts.partitions):
        try:
            if found := topic_limits(facts.group, await client.admin.describe_config(topic)):
                limits[topic] = found
        except TopicAuthorizationFailed, UnknownTopicOrPartition:
            limits[topic] = None
    return limits


@command(queues, "lag", example="logcluster queue lag workers\nlogcluster queue lag workers --watch --interval 5s")
async def lag(
    settings: Settings,
    queue: QueueArgument,
    watch: Annotated[bool, typer.Option("--watch", help="Refresh after every interval, until Ctrl-C.")] = False,
    interval_text: Annotated[
        str, typer.Option("--interval", metavar="DURATION", help="Time between refreshes with --watch.")
    ] = "2s",
) -> None:
    """Summarize the backlog of a queue in one line."""
    interval_ms = interval(interval_text, is_watch=watch)
    clock = SystemClock()
    if not watch:
        async with _opened(settings, queue) as (client, name):
            facts = await client.admin.queues.describe(name)
        if settings.is_json:
            print_json(total_json(facts, now_ms=clock.now_ms()))
        else:
            echo(f"{name}  {total_line(facts, now_ms=clock.now_ms())}")
        return
    screen = open_screen(settings)
    async with open_client(settings) as client, naming_other_kind(client, queue):
        name = await resolve(client, queue)
        while True:
            facts = await client.admin.queues.describe(name)
            now_ms = clock.now_ms()
            if settings.is_json:
                print_json_line({"time_ms": now_ms, **total_json(facts, now_ms=now_ms)})
            elif screen is not None:
                screen.draw((facts, now_ms), functools.partial(_draw, facts, now_ms))
            else:
                echo(f"{time_text(now_ms)[:19]}  {name}  {total_line(facts, now_ms=now_ms)}")
                sys.stdout.flush()
            await clock.sleep_ms(interval_ms)


def _draw(facts: QueueFacts, now_ms: int) -> None:
    echo(f"{facts.title}   {total_line(facts, now_ms=now_ms)}", "")
    print_table(PARTITION_COLUMNS, [partition_row(item, now_ms=now_ms) for item in facts.partitions])


@command(queues, "peek", example="logcluster queue peek orders\nlogcluster queue peek workers jobs -p 3 -n 50")
async def peek(
    settings: Settings,
    queue: QueueArgument,
    topic: Annotated[
        str | None, typer.Argument(metavar="[TOPIC]", help="Name of the topic, if the group reads several.")
    ] = None,
    partition: Annotated[int | None, typer.Option("-p", "--partition", min=0, help="Show only this partition.")] = None,
    limit: Annotated[int, typer.Option("-n", "--limit", min=1, help="Maximum number of records to show.")] = 10,
    from_offset: Annotated[int, typer.Option("--from-offset", min=0, help="Skip records before this offset.")] = 0,
) -> None:
    """Show unfinished records without consuming them.

    Shows each record's state, delivery count and last failure reason. A record that stops its partition has the state
    `blocked`.
    """
    async with _opened(settings, queue, "peek at") as (client, name):
        topic = await _topic_of(client, name, topic)
        peek_at = functools.partial(client.admin.queues.peek, partition=partition, from_offset=from_offset, limit=limit)
        found = [] if await _is_unused(client, name) else await peek_at(name.group, topic)
    now_ms = SystemClock().now_ms()
    rows = [queued_json(item) if settings.is_json else queued_row(item, now_ms=now_ms) for item in found]
    print_rows(settings, rows, with_properties(RECORD_COLUMNS, rows))


async def _topic_of(client: Client, name: QueueName, given: str | None) -> str:
    """The topic that was given, which may be the queue's own name, or else the only one of the queue."""
    if name.protocol != "native" and given in (None, name.name):
        return name.group
    if given is not None:
        return given
    facts = await client.admin.queues.describe(name)
    topics = sorted({one.topic for one in facts.partitions} | {one.topic for one in facts.failures})
    if len(topics) != 1:
        raise typer.BadParameter(f"{name} reads several topics, so name one of them: {', '.join(topics)}")
    return topics[0]


@command(queues, "retry", example="logcluster queue retry workers jobs 0 1234")
async def retry(
    settings: Settings,
    group: QueueArgument,
    topic: TopicArgument,
    partition: PartitionArgument,
    offsets: OffsetsArgument,
) -> None:
    """Redeliver records immediately.

    Applies to records that block their partition, are delayed, or are waiting to be dead-lettered.
    """
    await _decide(settings, group, topic, partition, offsets, "retry")


@command(queues, "drop", example="logcluster queue drop workers jobs 0 1234")
async def drop(
    settings: Settings,
    group: QueueArgument,
    topic: TopicArgument,
    partition: PartitionArgument,
    offsets: OffsetsArgument,
) -> None:
    """Mark records as finished without processing them.

    The records remain in their topic.
    """
    await _decide(settings, group, topic, partition, offsets, "drop")


@command(queues, "dead-letter", example="logcluster queue dead-letter workers jobs 0 1234")
async def dead_letter(
    settings: Settings,
    group: QueueArgument,
    topic: TopicArgument,
    partition: PartitionArgument,
    offsets: OffsetsArgument,
) -> None:
    """Dead-letter records, regardless of the policy.

    Copies the records to the group's dead-letter topic and marks them as finished.
    """
    await _decide(settings, group, topic, partition, offsets, "dead-letter")


async def _decide(
    settings: Settings, queue: str, topic: str, partition: int, offsets: list[int], decision: Decision
) -> None:
    async with _opened(settings, queue, "change") as (client, name):
        group, topic = name.group, await _topic_of(client, name, topic)
        await client.admin.queues.decide(group, topic, partition, *offsets, decision=decision)
    said = {"retry": "will be delivered", "drop": "dropped", "dead-letter": "will be dead-lettered"}[decision]
    facts = {"group": group, "topic": topic, "partition": partition, "offsets": offsets, "decision": decision}
    done(settings, facts, f"{topic}-{partition}, {offsets_text(offsets)}: {said}")


@command(queues, "purge", example="logcluster queue purge orders\nlogcluster queue purge workers --topic jobs --yes")
async def purge(
    settings: Settings,
    queue: QueueArgument,
    topics: Annotated[
        list[str] | None, typer.Option("--topic", help="Purge only the queue on this topic. Can be repeated.")
    ] = None,
    yes: YesOption = False,
) -> None:
    """Discard the records that wait in a queue.

    Records that consumers hold, or that are being dead-lettered, are not affected. Purged records remain in their topic
    for the other groups that read it. On a terminal, asks you to confirm by typing the name. Without a prompt, name an
    AMQP or SQS queue by its group, such as `amqp.orders`.
    """
    name = await _find(settings, queue, "purge")
    if not is_asked(settings, yes=yes):
        require_group_name(name, queue, "queue purge")
    _confirm(settings, queue, f"This discards the waiting records of {name.kind} {name}", "not purged", yes=yes)
    async with client_within(settings) as client, naming_other_kind(client, queue):
        count = 0 if await _is_unused(client, name) else await client.admin.queues.purge(name.group, *(topics or ()))
    facts = {**name_json(name), "topics": topics or [], "purged": count}
    done(settings, facts, f"purged {count_text(count, 'record')} from {_noun(name)}")


def _noun(name: QueueName) -> str:
    return f"the queues of {name}" if name.protocol == "native" else f"{name.kind} {name}"


async def _is_unused(client: Client, name: QueueName) -> bool:
    """An AMQP queue has no state until its first message arrives."""
    if name.protocol != "amqp":
        return False
    return (await client.admin.queues.describe(name)).state == "idle"


@command(queues, "reset", example="logcluster queue reset workers jobs 0 1234 --yes")
async def reset(
    settings: Settings,
    group: QueueArgument,
    topic: TopicArgument,
    partition: PartitionArgument,
    offset: Annotated[int, typer.Argument(min=0, max=2**63 - 1, help="First offset to deliver.")],
    yes: YesOption = False,
) -> None:
    """Restart a partition's queue at an offset.

    The group must have no workers. Earlier records count as finished, and all others are delivered again. On a
    terminal, asks you to confirm by typing the name.
    """
    _confirm(settings, group, f"This discards the progress of {group} in {topic}-{partition}", "not reset", yes=yes)
    async with _opened(settings, group, "reset") as (client, name):
        group, topic = name.group, await _topic_of(client, name, topic)
        await client.admin.queues.reset(group, topic, partition, offset)
    facts = {"group": group, "topic": topic, "partition": partition, "offset": offset}
    done(settings, facts, f"the queue of {group} in {topic}-{partition} restarts at offset {offset}")


async def _refuse_unless_empty(settings: Settings, name: QueueName) -> None:
    """A script that has deleted a group's queue must not delete a namesake's messages when it runs again."""
    async with client_within(settings) as client:
        # In this order, a delayed message that becomes due meanwhile is seen at least once.
        delayed = await client.admin.schedules.count(name.group)
        ends = await client.admin.list_offsets(name.group)
        facts = await client.admin.queues.describe(name)
    # The depth leaves out the messages behind an open transaction.
    has_uncommitted = any(one.end_offset < ends[one.partition] for one in facts.partitions)
    if facts.state != "idle" or has_uncommitted or any(delayed.values()):
        raise InvalidRequest(
            f"{name.kind} {name} is not empty, so it is deleted without a prompt only by the name of its group",
            hint=f"run `logcluster queue delete {name.group} --yes`",
        )


def _confirm(settings: Settings, group: str, effect: str, refusal: str, *, yes: bool) -> None:
    if not is_asked(settings, yes=yes):
        return
    if ask(f"{effect}. Type the name to confirm", profile=settings.profile) != group:
        raise CommandFailed(f"{refusal}: the name does not match", exit_code=ExitCode.FAILED)


@command(queues, "delete", example="logcluster queue delete workers --topic jobs --yes")
async def delete(
    settings: Settings,
    queue: QueueArgument,
    topics: Annotated[
        list[str] | None, typer.Option("--topic", help="Delete only the queue on this topic. Can be repeated.")
    ] = None,
    yes: YesOption = False,
) -> None:
    """Delete a queue.

    An AMQP or SQS queue is deleted with its messages, and its consumers are cancelled. Without a prompt, one that has
    messages must be named by its group, such as `amqp.orders`.

    Of a group, only the delivery state is deleted, and it must have no workers. The policy is kept, and so are the
    records, unless their topic has `queue.delete.finished`. The next worker starts at `queue.auto.offset.reset`.

    On a terminal, asks you to confirm by typing the name.
    """
    name = await _find(settings, queue, "delete")
    is_group = name.protocol == "native"
    if topics and not is_group:
        raise typer.BadParameter(f"--topic does not apply to an {name.kind}")
    if not is_group and queue != name.group and not is_asked(settings, yes=yes):
        await _refuse_unless_empty(settings, name)
    what = f"the delivery state of {name}" if is_group else f"{name.kind} {name} with all its messages"
    _confirm(settings, queue, f"This deletes {what}", "not deleted", yes=yes)
    async with client_within(settings) as client, naming_other_kind(client, queue):
        await client.admin.queues.remove(name, *(topics or ()))
    done(settings, {**name_json(name), "topics": topics or [], "deleted": True}, f"deleted {_noun(name)}")


@command(policies, "show", example="logcluster queue policy show workers\nlogcluster queue policy show workers -o json")
async def show(settings: Settings, queue: QueueArgument) -> None:
    """Show a queue's settings, including defaults."""
    async with _opened(settings, queue, "show the policy of") as (client, name):
        entries = config_rows(await client.admin.describe_group_config(name.group))
    if settings.is_json:
        print_json({"group": name.group, "config": entries})
    else:
        print_table(["key", "value", "is_default"], entries)


@command(
    policies,
    "set",
    example="logcluster queue policy set workers -c queue.delivery.count.limit=5 -c queue.retry.delays.ms=1000,60000",
)
async def set_(
    settings: Settings,
    group: GroupArgument,
    config: Annotated[
        list[str],
        typer.Option(
            "-c",
            "--config",
            metavar="KEY=VALUE",
            help="Group setting, such as queue.end.action=drop. Can be repeated.",
            autocompletion=complete_group_settings,
        ),
    ],
    dry_run: DryRunOption = False,
) -> None:
    """Change a group's settings.

    Changes apply immediately to all queues of the group, including running workers. The group does not need to exist
    yet.
    """
    changes = settings_map(config)
    async with client_within(settings) as client:
        await client.admin.alter_group_config(group, set=changes, validate_only=dry_run)
        await note_namesakes(client, group)
    _changed(settings, group, [f"{key}={value}" for key, value in changes.items()], changes, [], dry_run)


@command(policies, "unset", example="logcluster queue policy unset workers queue.retry.delays.ms")
async def unset(
    settings: Settings,
    group: GroupArgument,
    keys: Annotated[
        list[str],
        typer.Argument(metavar="KEY...", help="Names of the settings.", autocompletion=complete_group_setting_names),
    ],
    dry_run: DryRunOption = False,
) -> None:
    """Reset group settings to their defaults."""
    async with client_within(settings) as client:
        await client.admin.alter_group_config(group, unset=keys, validate_only=dry_run)
        await note_namesakes(client, group)
    _changed(settings, group, [f"{key} reset to its default" for key in keys], {}, keys, dry_run)


def _changed(
    settings: Settings, group: str, texts: list[str], changes: dict[str, str], unset_keys: list[str], is_dry_run: bool
) -> None:
    verb = "would change" if is_dry_run else "changed"
    facts = {"group": group, "set": changes, "unset": unset_keys, "dry_run": is_dry_run}
    done(settings, facts, f"{verb} {group}: {', '.join(texts)}")


@command(queues, "pause", example="logcluster queue pause workers")
async def pause(settings: Settings, queue: QueueArgument) -> None:
    """Stop delivering the records of a queue.

    Consumers can finish the records that they have already received.
    """
    async with _opened(settings, queue, "pause") as (client, name):
        await client.admin.alter_group_config(name.group, set={PAUSED: True})
        await note_no_queue(client, name.group)
    text = f"paused {name}   (resume it: logcluster queue resume {shlex.quote(queue)})"
    done(settings, {"group": name.group, "paused": True}, text)


@command(queues, "resume", example="logcluster queue resume workers")
async def resume(settings: Settings, queue: QueueArgument) -> None:
    """Resume delivering the records of a queue."""
    async with _opened(settings, queue, "resume") as (client, name):
        await client.admin.alter_group_config(name.group, unset=[PAUSED])
    done(settings, {"group": name.group, "paused": False}, f"resumed {name}")
