"""`logcluster amqp queue`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from logcluster.apps.routing.export import binding_fields
from logcluster.cli.amqp import values
from logcluster.cli.amqp.values import Arguments, IfExists, Transient, VirtualHost, VirtualHostFilter, Yes, named
from logcluster.cli.command import command, new_group
from logcluster.cli.connection import client_within, open_client
from logcluster.cli.global_options import Settings
from logcluster.cli.output import done, note, print_facts, print_json, require_yes
from logcluster.cli.terminal import echo
from logcluster.model.errors import GroupAuthorizationFailed, LogClusterError, QueueNotFound, VirtualHostNotFound
from logcluster.model.routing.entries import DEFAULT_VIRTUAL_HOST, NamedQueue, QueueCounts
from logcluster.model.text import count_text

if TYPE_CHECKING:
    from logcluster.client.client import Client

group = new_group("Manage the queues of AMQP clients.")
Name = Annotated[str, typer.Argument(metavar="QUEUE", help="Name of the queue, as AMQP clients know it.")]
COLUMNS = ["vhost", "name", "topic", "ready", "unacknowledged", "consumers", "arguments"]
_ABSENCES = (QueueNotFound, VirtualHostNotFound)


@command(
    group,
    "declare",
    example="logcluster amqp queue declare jobs\n"
    "logcluster amqp queue declare mail --arg x-message-ttl=60000 --arg x-dead-letter-exchange=failed",
)
async def declare(
    settings: Settings,
    name: Name,
    virtual_host: VirtualHost = DEFAULT_VIRTUAL_HOST,
    transient: Transient = False,
    auto_delete: Annotated[
        bool, typer.Option("--auto-delete", help="Delete it when its last consumer leaves.")
    ] = False,
    arguments: Arguments = None,
) -> None:
    """Create a queue, or check that the existing one is equivalent.

    Clients that declare the queue too must give the same flags and arguments.
    """
    queue = NamedQueue(
        virtual_host=virtual_host,
        name=name,
        is_durable=not transient,
        is_auto_delete=auto_delete,
        arguments=values.arguments_of(arguments),
    )
    async with client_within(settings) as client:
        queue = await client.admin.routing.declare_queue(queue)
    text = f"declared {named('queue', name, virtual_host)}; its messages are in topic {queue.topic}"
    done(settings, values.queue_row(queue), text)


@command(group, "ls", example="logcluster amqp queue ls\nlogcluster amqp queue ls --vhost shop --no-counts")
async def list_queues(
    settings: Settings,
    virtual_host: VirtualHostFilter = None,
    no_counts: Annotated[
        bool, typer.Option("--no-counts", help="Do not count messages, which is slow for thousands of queues.")
    ] = False,
) -> None:
    """List the queues with their messages and consumers.

    An exclusive queue has no topic. --timeout applies to each request.
    """
    async with open_client(settings) as client:
        listing = await values.read(client, virtual_host, with_bindings=False)
        queues = sorted(listing.queues, key=lambda queue: (queue.virtual_host, queue.name))
        counted = [] if no_counts else await client.admin.routing.count(queues)
    if no_counts:
        values.print_entries(settings, [values.queue_row(queue) for queue in queues], [*COLUMNS[:3], "arguments"])
    else:
        pairs = [pair for pair in zip(queues, counted, strict=True) if not isinstance(pair[1], _ABSENCES)]
        rows = [values.queue_row(queue) | values.counts_row(counts) for queue, counts in pairs]
        values.print_entries(settings, rows, COLUMNS)
        if errors := [row["error"] for row in rows if row["error"]]:
            note(f"warning: {count_text(len(errors), 'queue')} could not be counted: {errors[0]}")
    values.note_hidden(listing)


@command(group, "describe", example="logcluster amqp queue describe jobs")
async def describe(settings: Settings, name: Name, virtual_host: VirtualHost = DEFAULT_VIRTUAL_HOST) -> None:
    """Show a queue with its counts and bindings."""
    async with client_within(settings) as client:
        listing = await client.admin.routing.definitions(virtual_host)
        counts = await _count(client, name, virtual_host)
        queue = next((queue for queue in listing.queues if queue.name == name), None)
        is_paused = queue is not None and await _is_paused(client, queue)
    if queue is None or isinstance(counts, _ABSENCES):
        raise _not_found(name, virtual_host) if isinstance(counts, (QueueCounts, *_ABSENCES)) else counts
    facts = values.queue_row(queue) | values.counts_row(counts) | {"paused": is_paused}
    bindings = [
        binding_fields(binding)
        for binding in listing.bindings
        if (binding.destination_type, binding.destination) == ("queue", name)
    ]
    if settings.is_json:
        print_json(facts | {"bindings": bindings})
    else:
        facts["arguments"] = values.arguments_text(facts["arguments"])
        facts["effective_policy_definition"] = values.arguments_text(facts["effective_policy_definition"])
        optional = ("owner", "error", "paused", *values.applied_row(queue))
        print_facts(settings, {key: value for key, value in facts.items() if value or key not in optional})
        if bindings:
            echo("")
            values.print_entries(settings, bindings, ["source", "routing_key", "arguments"])
    values.note_hidden(listing)


@command(group, "purge", example="logcluster amqp queue purge jobs --yes")
async def purge(
    settings: Settings, name: Name, virtual_host: VirtualHost = DEFAULT_VIRTUAL_HOST, yes: Yes = False
) -> None:
    """Remove the ready messages of a queue. Unacknowledged messages stay."""
    what = named("queue", name, virtual_host)
    async with client_within(settings) as client:
        counts = await _count(client, name, virtual_host)
    if isinstance(counts, _ABSENCES):
        raise _not_found(name, virtual_host)
    ready = count_text(counts.ready_count, "ready message") if isinstance(counts, QueueCounts) else "all ready messages"
    require_yes(settings, f"Remove {ready} from {what}?", yes=yes)
    async with client_within(settings) as client:
        count = await client.admin.routing.purge_queue(name, virtual_host=virtual_host)
    facts = {"vhost": virtual_host, "name": name, "purged": count}
    done(settings, facts, f"removed {count_text(count, 'message')} from {what}")


@command(group, "delete", example="logcluster amqp queue delete jobs --if-empty")
async def delete(
    settings: Settings,
    name: Name,
    virtual_host: VirtualHost = DEFAULT_VIRTUAL_HOST,
    if_unused: Annotated[bool, typer.Option("--if-unused", help="Fail if it has consumers.")] = False,
    if_empty: Annotated[bool, typer.Option("--if-empty", help="Fail if it has any unfinished messages.")] = False,
    if_exists: IfExists = False,
    yes: Yes = False,
) -> None:
    """Delete a queue with its messages, topic and bindings."""
    what, facts = named("queue", name, virtual_host), {"vhost": virtual_host, "name": name}
    async with client_within(settings) as client:
        counts = await _count(client, name, virtual_host)
    if isinstance(counts, _ABSENCES):
        if not if_exists:
            raise _not_found(name, virtual_host)
        done(settings, {**facts, "deleted": False}, f"{what} does not exist")
        return
    contents = "all its messages"
    if isinstance(counts, QueueCounts):
        messages = count_text(counts.ready_count + counts.unacknowledged_count, "message")
        contents = f"{messages} and {count_text(counts.consumer_count, 'consumer')}"
    require_yes(settings, f"Delete {what} with {contents}?", yes=yes)
    async with client_within(settings) as client:
        await client.admin.routing.delete_queue(name, virtual_host=virtual_host, if_unused=if_unused, if_empty=if_empty)
    done(settings, {**facts, "deleted": True}, f"deleted {what}")


async def _count(client: Client, name: str, virtual_host: str) -> QueueCounts | LogClusterError:
    return (await client.admin.routing.count([NamedQueue(virtual_host=virtual_host, name=name)]))[0]


async def _is_paused(client: Client, queue: NamedQueue) -> bool | None:
    """Return None if the caller may not read the settings of the queue's group."""
    if queue.owner is not None:
        return False
    try:
        config = await client.admin.describe_group_config(queue.topic)
    except GroupAuthorizationFailed:
        return None
    return config["queue.paused"].value == "true"


def _not_found(name: str, virtual_host: str) -> QueueNotFound:
    return QueueNotFound(f"{named('queue', name, virtual_host)} does not exist", hint="see `logcluster amqp queue ls`")
