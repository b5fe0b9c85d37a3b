"""`logcluster topic`: create, list, describe, alter, empty and delete topics."""

from __future__ import annotations

from typing import Annotated, Any, Final

import typer

from logcluster.apps.overview.text import election_obstacle
from logcluster.cli.admin import topic_empty, topic_tiering
from logcluster.cli.admin.absence import note_hidden
from logcluster.cli.admin.moves import ThrottleOption, WaitOption, change_replication_factor, throttle_rate
from logcluster.cli.admin.topic_schedules import count_scheduled
from logcluster.cli.command import CommandFailed, ExitCode, command, new_group
from logcluster.cli.completion import complete_setting_names, complete_settings, complete_topics
from logcluster.cli.connection import client_within, config_rows, move_columns, topic_row
from logcluster.cli.global_options import Settings
from logcluster.cli.output import ask, done, note, print_json, print_rows, print_table
from logcluster.cli.terminal import echo
from logcluster.cli.values import settings_map
from logcluster.model.cloud.queues import TOPIC_PREFIX
from logcluster.model.errors import TopicAuthorizationFailed
from logcluster.model.internal_topics import SCHEMAS_TOPIC, SCHEMAS_TOPIC_WARNING
from logcluster.model.routing.entries import is_resource_name
from logcluster.model.routing.holding import (
    is_holding_topic,
)
from logcluster.model.text import count_text

topics = new_group("Create, inspect, change and delete topics.")

REPLICAS_DEFAULT: Final = 3
"""The cluster's default. The cluster applies it; this copy is used only to report a dry run."""

NewNameArgument = Annotated[str, typer.Argument(metavar="NAME", help="Name of the topic.")]
NameArgument = Annotated[str, typer.Argument(metavar="NAME", help="Name of the topic.", autocompletion=complete_topics)]
ConfigOption = Annotated[
    list[str] | None,
    typer.Option(
        "-c",
        "--config",
        metavar="KEY=VALUE",
        help="Topic setting, such as retention.ms=86400000. Can be repeated.",
        autocompletion=complete_settings,
    ),
]
DryRunOption = Annotated[bool, typer.Option("--dry-run", help="Show what would happen without changing anything.")]
_READ_ONLY = "read-only: the topic belongs to a standby; see `logcluster standby status`"


@command(topics, "create", example="logcluster topic create orders -p 6 -r 3 -c retention.ms=86400000")
async def create(
    settings: Settings,
    name: NewNameArgument,
    partitions: Annotated[int, typer.Option("-p", "--partitions", help="Number of partitions.")] = 3,
    replicas: Annotated[
        int | None,
        typer.Option(
            "-r", "--replicas", help="Replication factor. [default: 3, or the number of brokers if there are fewer]"
        ),
    ] = None,
    config: ConfigOption = None,
    if_not_exists: Annotated[
        bool, typer.Option("--if-not-exists", help="Succeed if the topic already exists.")
    ] = False,
    dry_run: DryRunOption = False,
) -> None:
    """Create a topic.

    Returns when every partition has a leader.
    """
    values = settings_map(config)
    async with client_within(settings) as client:
        if dry_run and replicas is None:
            replicas = min(REPLICAS_DEFAULT, sum(not broker.is_gateway for broker in await client.admin.list_brokers()))
        facts = await client.admin.create_topic(
            name,
            partitions=partitions,
            replication_factor=replicas,
            config=values,
            exist_ok=if_not_exists,
            validate_only=dry_run,
        )
    row = topic_row(facts)
    if dry_run:
        row |= {"partitions": partitions, "replication_factor": replicas}
    _note_capped_minimum(values, row)
    verb = "would create" if dry_run else "created"
    text = f"{verb} {name}   {_shape(row)}"
    done(settings, {**row, "dry_run": dry_run}, text if dry_run else f"{text}   (try: logcluster produce {name})")


@command(topics, "ls", example="logcluster topic ls --internal -o json")
async def ls(
    settings: Settings,
    internal: Annotated[bool, typer.Option("--internal", help="Include internal topics.")] = False,
) -> None:
    """List the topics."""
    async with client_within(settings) as client:
        found = await client.admin.list_topics(include_internal=internal)
        if not found:
            await note_hidden(client, "topics")
    rows = [topic_row(facts) for facts in found.values()]
    print_rows(settings, rows, ["name", "partitions", "replication_factor", "under_replicated", "offline"])


@command(topics, "describe", example="logcluster topic describe orders -o json")
async def describe(settings: Settings, name: NameArgument) -> None:
    """Show a topic's partitions, offsets and settings."""
    async with client_within(settings) as client:
        facts = await client.admin.describe_topic(name)
        try:
            config = await client.admin.describe_config(name)
        except TopicAuthorizationFailed as error:
            note(f"settings are not shown: {error.message}")
            config = {}
        is_led = all(partition.leader_id is not None for partition in facts.partitions)
        starts = await client.admin.list_offsets(name, "earliest") if is_led else None
        ends = await client.admin.list_offsets(name, "latest") if is_led else None
        leaders = await topic_tiering.ask_leaders(settings, client, [facts])
    rows, remotes = topic_tiering.partition_rows(facts, leaders), topic_tiering.remote_rows(facts, leaders)
    for index, row in enumerate(rows):
        row["log_start_offset"] = starts[index] if starts else None
        row["high_watermark"] = ends[index] if ends else None
        if remotes:
            row |= remotes[index]
    entries = config_rows(config)
    for row, entry in zip(entries, config.values(), strict=True):
        row["source"] = "topic" if not entry.is_default else "cluster" if entry.has_cluster_default else "default"
    if settings.is_json:
        print_json({**topic_row(facts), "partitions": rows, "config": entries})
        return
    summary = topic_row(facts)
    echo(
        f"{name}   {_shape(summary)}   id {summary['topic_id']}",
        *([_READ_ONLY] if facts.is_read_only else []),
        "",
    )
    columns = ["partition", "leader", "leader_epoch", "replicas", "in_sync_replicas", "log_start_offset"]
    print_table([*columns, "high_watermark", "state", *move_columns(rows)], rows)
    for partition in facts.partitions:
        if obstacle := election_obstacle(partition):
            note(f"partition {partition.partition} has no leader ({obstacle})")
    echo()
    if remotes:
        topic_tiering.print_remote(rows)
        topic_tiering.note_problems(rows)
        echo()
    print_table(["key", "value", "is_default", "source"], entries)


@command(
    topics,
    "alter",
    example="logcluster topic alter orders -c retention.ms=3600000 -p 12\n"
    "logcluster topic alter orders --unset retention.ms\n"
    "logcluster topic alter orders -r 3 --wait",
)
async def alter(
    settings: Settings,
    name: NameArgument,
    config: ConfigOption = None,
    unset: Annotated[
        list[str] | None,
        typer.Option(
            "--unset",
            metavar="KEY",
            help="Reset a setting to its default. Can be repeated.",
            autocompletion=complete_setting_names,
        ),
    ] = None,
    partitions: Annotated[
        int | None, typer.Option("-p", "--partitions", help="New total number of partitions. It can only be increased.")
    ] = None,
    dry_run: DryRunOption = False,
    replicas: Annotated[int | None, typer.Option("-r", "--replicas", help="New replication factor.")] = None,
    throttle: ThrottleOption = None,
    wait: WaitOption = False,
) -> None:
    """Change a topic's settings, replicas or partition count.

    Adding partitions changes which partition a key maps to. It is refused while a queue that is ordered by key has
    unfinished records.

    A new replication factor starts a move for each partition; see `logcluster partition moves`. New replicas are
    spread over racks, machines and brokers. Leaders and in-sync replicas are the last to be removed.
    """
    changes, rate = settings_map(config), throttle_rate(throttle)
    if not changes and not unset and partitions is None and replicas is None:
        raise typer.BadParameter("nothing to change; specify -c KEY=VALUE, --unset KEY, -p N or -r N")
    if replicas is None and rate is not None:
        raise typer.BadParameter("--throttle requires -r")
    async with client_within(settings) as client:
        if replicas is not None and (changes or unset or partitions is not None):
            # An impossible replication factor must not leave the other changes applied.
            await client.admin.set_replication_factor(name, replicas, validate_only=True)
        if changes or unset:
            await client.admin.alter_topic(name, changes, unset=unset or (), validate_only=dry_run)
        if partitions is not None:
            await client.admin.create_partitions(name, partitions, validate_only=dry_run)
        facts = await client.admin.describe_topic(name)
    row = {**topic_row(facts), "set": changes, "unset": unset or [], "dry_run": dry_run}
    _note_capped_minimum(changes, row if replicas is None else {"replication_factor": replicas})
    parts = [f"{key}={value}" for key, value in changes.items()]
    parts += [f"{key} reset to its default" for key in unset or ()]
    if partitions is not None:
        parts.append(f"{partitions} partitions")
    if replicas is None or (parts and not settings.is_json):
        done(settings, row, f"{'would change' if dry_run else 'changed'} {name}: {', '.join(parts)}")
    if replicas is not None:
        await change_replication_factor(settings, name, replicas, row, rate=rate, wait=wait, dry_run=dry_run)


command(topics, "empty", example=topic_empty.EXAMPLE)(topic_empty.empty)
command(topics, "delete-records", example=topic_empty.DELETE_RECORDS_EXAMPLE)(topic_empty.delete_records)


@command(topics, "delete", example="logcluster topic delete orders --yes")
async def delete(
    settings: Settings,
    name: NameArgument,
    yes: Annotated[bool, typer.Option("-y", "--yes", help="Skip the confirmation prompt.")] = False,
    if_exists: Annotated[bool, typer.Option("--if-exists", help="Succeed if the topic does not exist.")] = False,
) -> None:
    """Delete a topic and its records.

    Its delayed records and recurring schedules are deleted too. On a terminal, the command asks you to confirm by
    typing the name.
    """
    if name == SCHEMAS_TOPIC:
        note(f"warning: {SCHEMAS_TOPIC_WARNING}")
    if is_holding_topic(name):
        note("warning: deleting the topic of a delayed-message exchange also deletes the exchange and its bindings")
    elif is_resource_name(name):
        note("warning: deleting the topic of an AMQP queue also deletes the queue and its bindings")
    if name.startswith(TOPIC_PREFIX):
        note("warning: deleting the topic of an SQS or MNS queue also deletes the queue")
    await _confirm(settings, name, yes=yes)
    async with client_within(settings) as client:
        scheduled = await count_scheduled(client, name, command_timeout_ms=settings.timeout_ms)
        await client.admin.delete_topic(name, missing_ok=if_exists)
    done(settings, {"name": name, "deleted": True, **scheduled._asdict()}, f"deleted {name}{scheduled.clause}")


def _note_capped_minimum(values: dict[str, str], row: dict[str, object]) -> None:
    """Note a `min.insync.replicas` that the brokers accept but cap at the replication factor."""
    wanted, replicas = values.get("min.insync.replicas", "").strip(), row["replication_factor"]
    if wanted.isdecimal() and isinstance(replicas, int) and int(wanted) > replicas:
        note(f"note: min.insync.replicas={wanted} exceeds the replication factor, so the effective value is {replicas}")


def _shape(row: dict[str, Any]) -> str:
    """For example, `6 partitions x 1 replica`."""
    return f"{count_text(row['partitions'], 'partition')} x {count_text(row['replication_factor'], 'replica')}"


async def _confirm(settings: Settings, name: str, *, yes: bool) -> None:
    import sys

    if yes or settings.is_json or not sys.stdin.isatty():
        return
    async with client_within(settings) as client:
        scheduled = await count_scheduled(client, name, command_timeout_ms=settings.timeout_ms)
    lost = "every schema of the registry" if name == SCHEMAS_TOPIC else f"all records of {name}"
    typed = ask(f"This deletes {lost}{scheduled.clause}. Type the topic name to confirm", profile=settings.profile)
    if typed != name:
        raise CommandFailed("not deleted: the name does not match", exit_code=ExitCode.FAILED)
