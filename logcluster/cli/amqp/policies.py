"""`logcluster amqp policy`."""

from __future__ import annotations

from enum import StrEnum
from typing import Annotated

import typer

from logcluster.apps.routing.entries import key_of
from logcluster.apps.routing.export import policy_fields
from logcluster.apps.routing.pitfalls import missing_targets, unmatched_types
from logcluster.cli.amqp import values
from logcluster.cli.amqp.values import IfExists, Row, VirtualHost, VirtualHostFilter
from logcluster.cli.command import command, new_group
from logcluster.cli.connection import client_within
from logcluster.cli.global_options import Settings
from logcluster.cli.output import done, note, print_rows
from logcluster.cli.terminal import echo
from logcluster.core.catalog.policies import PolicySet, check_policy
from logcluster.model.errors import NotFound
from logcluster.model.routing.entries import DEFAULT_VIRTUAL_HOST, Definitions, Exchange, NamedQueue, Policy
from logcluster.model.routing.table_json import table_from_json, table_to_plain
from logcluster.model.text import count_text

group = new_group("Change the limits and dead-lettering of existing queues.")
Name = Annotated[str, typer.Argument(metavar="POLICY", help="Name of the policy.")]
Operator = Annotated[bool, typer.Option("--operator", help="An operator policy, which caps the limits of the others.")]
DryRun = Annotated[bool, typer.Option("--dry-run", help="Only show the queues and exchanges that would change.")]


class Target(StrEnum):
    """The values of `--apply-to`."""

    ALL = "all"
    QUEUES = "queues"
    CLASSIC_QUEUES = "classic_queues"
    QUORUM_QUEUES = "quorum_queues"
    EXCHANGES = "exchanges"
    VIRTUAL_HOST = "virtual_host"


@command(
    group,
    "set",
    example="logcluster amqp policy set short '^jobs' max-length=1000 dead-letter-exchange=failed\n"
    """logcluster amqp policy set ttl '^mail$' '{"message-ttl": 60000}' --apply-to queues --dry-run""",
)
async def set_policy(
    settings: Settings,
    name: Name,
    pattern: Annotated[str, typer.Argument(metavar="PATTERN", help="Regular expression to search for in names.")],
    definition: Annotated[list[str], typer.Argument(metavar="KEY=VALUE...", help="The settings, or one JSON object.")],
    virtual_host: VirtualHost = DEFAULT_VIRTUAL_HOST,
    apply_to: Annotated[
        Target, typer.Option("--apply-to", metavar="KIND", help=f"One of {', '.join(Target)}.")
    ] = Target.ALL,
    priority: Annotated[int, typer.Option("--priority", help="Only the highest matching policy applies.")] = 0,
    operator: Operator = False,
    dry_run: DryRun = False,
) -> None:
    """Create a policy, or replace it as a whole.

    The keys are max-length, max-length-bytes, overflow, message-ttl, expires, delivery-limit, consumer-timeout,
    dead-letter-exchange, dead-letter-routing-key and alternate-exchange. A length limit applies at once to the
    messages that are already queued.
    """
    is_json = len(definition) == 1 and definition[0].lstrip().startswith("{")
    policy = Policy(
        virtual_host=virtual_host,
        name=name,
        pattern=pattern,
        apply_to=apply_to.value,
        priority=priority,
        definition=table_from_json(definition[0]) if is_json else values.arguments_of(definition),
        is_operator=operator,
    )
    check_policy(policy)
    async with client_within(settings) as client:
        listing = await values.read(client, virtual_host, with_bindings=False)
        if not dry_run:
            await client.admin.routing.set_policy(policy)
    policies = [policy, *(one for one in listing.policies if key_of(one) != key_of(policy))]
    text = f"{'dry run: would set' if dry_run else 'set'} {key_of(policy)}"
    _report(settings, _row(policy) | {"dry_run": dry_run}, text, listing, policies)
    for remark in unmatched_types(policy):
        note(f"note: {remark}")
    for warning in missing_targets(policy.definition, listing):
        note(f"warning: {warning}")
    values.note_hidden(listing)


@command(group, "ls", example="logcluster amqp policy ls")
async def list_policies(settings: Settings, virtual_host: VirtualHostFilter = None) -> None:
    """List the policies. `amqp queue ls` shows which one each queue has."""
    async with client_within(settings) as client:
        listing = await values.read(client, virtual_host, with_bindings=False)
    rows = [_row(one) for one in sorted(listing.policies, key=lambda one: (one.virtual_host, -one.priority, one.name))]
    if not settings.is_json:
        rows = [row | {"definition": values.arguments_text(row["definition"])} for row in rows]
    print_rows(settings, rows, ["vhost", "name", "pattern", "apply_to", "priority", "operator", "definition"])
    values.note_hidden(listing)


@command(group, "delete", example="logcluster amqp policy delete short")
async def delete(
    settings: Settings,
    name: Name,
    virtual_host: VirtualHost = DEFAULT_VIRTUAL_HOST,
    operator: Operator = False,
    if_exists: IfExists = False,
    dry_run: DryRun = False,
) -> None:
    """Delete a policy. Its queues and exchanges get the next policy that matches them."""
    key = key_of(Policy(virtual_host=virtual_host, name=name, pattern="", is_operator=operator))
    async with client_within(settings) as client:
        listing = await client.admin.routing.definitions(virtual_host, with_bindings=False)
        others = [one for one in listing.policies if key_of(one) != key]
        exists = len(others) < len(listing.policies)
        if (exists or listing.is_partial) and not dry_run:  # the broker refuses a caller from whom it hides policies
            await client.admin.routing.delete_policy(name, virtual_host=virtual_host, is_operator=operator)
    if not exists and not if_exists:
        raise NotFound(f"{key} does not exist", hint="see `logcluster amqp policy ls`")
    facts: Row = {"vhost": virtual_host, "name": name, "deleted": exists and not dry_run, "dry_run": dry_run}
    text = f"{'dry run: would delete' if dry_run else 'deleted'} {key}" if exists else f"{key} does not exist"
    _report(settings, facts, text, listing, others)
    values.note_hidden(listing)


def _row(policy: Policy) -> Row:
    fields = {key.replace("-", "_"): value for key, value in policy_fields(policy).items()}
    return fields | {"operator": policy.is_operator}


def _report(settings: Settings, facts: Row, text: str, before: Definitions, policies: list[Policy]) -> None:
    """Name the entries for which these policies differ from the former ones."""
    after = PolicySet(policies)
    entries: list[Exchange | NamedQueue] = [*before.queues, *before.exchanges]
    names: dict[str, list[str]] = {"queue": [], "exchange": []}
    for entry in sorted(entries, key=key_of):
        if (applied := after.applied_to(entry)) != entry.policy:
            names[key_of(entry).kind].append(entry.name)
            if not settings.is_json:
                definition = applied and values.arguments_text(table_to_plain(applied.definition))
                echo(f"~ {key_of(entry)}: {definition or 'only its own arguments'}")
    counts = " and ".join(count_text(len(found), kind) for kind, found in names.items())
    done(settings, facts | {f"{kind}s": found for kind, found in names.items()}, f"{text}; this affects {counts}")
