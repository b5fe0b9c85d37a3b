"""`logcluster acl`: adds, lists, removes and checks ACLs."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Annotated, Any

import typer

from logcluster.cli.admin.acl_text import (
    Resource,
    operations_of,
    pairs_of,
    pattern_of,
    principal_filter_of,
    principal_of,
    resources_of,
    rule_json,
)
from logcluster.cli.admin.topics import DryRunOption
from logcluster.cli.command import CommandFailed, ExitCode, command, new_group
from logcluster.cli.completion import complete_operations, complete_principals
from logcluster.cli.connection import client_within
from logcluster.cli.global_options import Settings
from logcluster.cli.output import note, print_json, print_rows, require_yes
from logcluster.core.rights.anonymous import anonymous_copies
from logcluster.core.rights.wording import resource_text, rule_text, word
from logcluster.model.caller import ANONYMOUS, KAFKAS_ANONYMOUS
from logcluster.model.errors import LogClusterError
from logcluster.model.principals import principal_key
from logcluster.model.rights import ANONYMOUS_PRINCIPAL, ANY, EVERYBODY, ROLE, USER, Acl, Permission
from logcluster.model.text import count_text

if TYPE_CHECKING:
    from logcluster.client.client import Client

acls = new_group("Manage access control lists (ACLs).")

COLUMNS = ["principal", "permission", "operation", "resource_type", "resource_name", "pattern_type", "host"]

OperationsOption = Annotated[
    list[str] | None,
    typer.Option(
        "--operation",
        metavar="NAME",
        help=(
            "Operation: read, write, create, delete, alter, describe, describe-configs, alter-configs, "
            "idempotent-write (cluster only) or all. Can be repeated or separated by commas."
        ),
        autocompletion=complete_operations,
    ),
]
TopicsOption = Annotated[
    list[str] | None,
    typer.Option("--topic", metavar="NAME", help="Topic name, or '*' for all topics. Can be repeated."),
]
GroupsOption = Annotated[
    list[str] | None,
    typer.Option("--group", metavar="NAME", help="Group name, or '*' for all groups. Can be repeated."),
]
IdsOption = Annotated[
    list[str] | None,
    typer.Option("--transactional-id", metavar="ID", help="Transactional id, or '*' for all ids. Can be repeated."),
]
MqttTopicsOption = Annotated[
    list[str] | None,
    typer.Option(
        "--mqtt-topic",
        metavar="FILTER",
        help="MQTT topic filter, or '*' for all MQTT topics. In an ACL, a level may be ${user} or ${client_id}; put "
        "such a filter in single quotes. Can be repeated.",
    ),
]
ClusterOption = Annotated[bool, typer.Option("--cluster", help="The cluster resource.")]
PrefixOption = Annotated[bool, typer.Option("--prefix", help="Treat the resource names as prefixes.")]
YesOption = Annotated[bool, typer.Option("--yes", "-y", help="Skip the confirmation prompt.")]


@command(
    acls,
    "add",
    example="logcluster acl add alice --operation read --topic orders --group billing\n"
    "logcluster acl add Role:billing --operation read,write --topic billing. --prefix\n"
    "logcluster acl add Role:device --operation read,write --mqtt-topic 'devices/${user}/#'\n"
    "logcluster acl add 'User:*' --operation delete --topic '*' --deny",
)
async def add(  # noqa: PLR0913 - one argument for each option
    settings: Settings,
    principals: Annotated[
        list[str],
        typer.Argument(
            metavar="PRINCIPAL",
            help="Users (alice), roles (Role:billing), 'User:*' for all authenticated users, or anonymous.",
            autocompletion=complete_principals,
        ),
    ],
    operations: OperationsOption = None,
    topics: TopicsOption = None,
    groups: GroupsOption = None,
    transactional_ids: IdsOption = None,
    mqtt_topics: MqttTopicsOption = None,
    cluster: ClusterOption = False,
    prefix: PrefixOption = False,
    host: Annotated[
        str, typer.Option("--host", metavar="ADDRESS", help="Apply the ACLs only to clients at this IP address.")
    ] = ANY,
    deny: Annotated[bool, typer.Option("--deny", help="Deny the operations instead of allowing them.")] = False,
) -> None:
    """Allow or deny operations on resources.

    Adds one ACL for each combination of principal, operation and resource that supports the operation. A consumer needs
    `read` on its topic and its group; a producer needs `write` on its topic. Deny ACLs take precedence over allow ACLs.
    """
    wanted = operations_of(operations or ())
    resources = resources_of(topics, groups, transactional_ids, mqtt_topics, cluster=cluster)
    if not wanted:
        raise typer.BadParameter("an operation is required, for example --operation read")
    if not resources:
        raise typer.BadParameter(
            "a resource is required: --topic, --group, --transactional-id, --mqtt-topic or --cluster"
        )
    permission = Permission.DENY if deny else Permission.ALLOW
    rules = [
        Acl(
            who,
            host,
            permission,
            operation,
            resource.resource_type,
            pattern_of(resource, is_prefix=prefix),
            resource.name,
        )
        for who in dict.fromkeys(principal_of(text) for text in principals)
        for operation, resource in pairs_of(wanted, resources)
    ]
    async with client_within(settings) as client:
        await client.admin.create_acls(rules)
        unknown = [name for name in await _unknown_users(client, rules) if name not in (ANONYMOUS, KAFKAS_ANONYMOUS)]
    print_rows(settings, [rule_json(rule) for rule in rules], COLUMNS)
    if unknown:
        note(
            f"no user is named {', '.join(unknown)}; check the spelling, unless this is a future user or the "
            "principal of a certificate or token"
        )


@command(acls, "ls", example="logcluster acl ls\nlogcluster acl ls --topic orders\nlogcluster acl ls alice -o json")
async def ls(
    settings: Settings,
    principals: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="PRINCIPAL", help="List only the ACLs of these principals.", autocompletion=complete_principals
        ),
    ] = None,
    operations: OperationsOption = None,
    topics: TopicsOption = None,
    groups: GroupsOption = None,
    transactional_ids: IdsOption = None,
    mqtt_topics: MqttTopicsOption = None,
    cluster: ClusterOption = False,
    prefix: PrefixOption = False,
) -> None:
    """List ACLs.

    With a resource option such as --topic, lists every ACL that applies to the resource, including wildcard and prefix
    ACLs.
    """
    resources = resources_of(topics, groups, transactional_ids, mqtt_topics, cluster=cluster)
    filters = _filters(principals, operations, resources, prefix=prefix, is_match=not prefix)
    async with client_within(settings) as client:
        found = await _rules(client, filters)
    print_rows(settings, [rule_json(rule) for rule in found], COLUMNS)


@command(
    acls,
    "rm",
    example="logcluster acl rm alice --topic orders\nlogcluster acl rm 'User:*' --dry-run\n"
    "logcluster acl rm Role:billing --operation write --topic billing. --prefix --yes",
)
async def rm(  # noqa: PLR0913 - one argument for each option
    settings: Settings,
    principals: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="PRINCIPAL", help="Remove only the ACLs of these principals.", autocompletion=complete_principals
        ),
    ] = None,
    operations: OperationsOption = None,
    topics: TopicsOption = None,
    groups: GroupsOption = None,
    transactional_ids: IdsOption = None,
    mqtt_topics: MqttTopicsOption = None,
    cluster: ClusterOption = False,
    prefix: PrefixOption = False,
    yes: YesOption = False,
    dry_run: DryRunOption = False,
) -> None:
    """Remove the ACLs that match the given filters.

    Filters that are omitted match everything. Names must match exactly as `acl ls` shows them: `--topic orders` does
    not remove an ACL for '*'. Prints the matching ACLs and, on a terminal, asks for confirmation.

    Removing a permission of 'User:*' also removes the same ACL of `anonymous`, through which any user could keep it.
    """
    resources = resources_of(topics, groups, transactional_ids, mqtt_topics, cluster=cluster)
    filters = _filters(principals, operations, resources, prefix=prefix, is_match=False)
    if filters == [{}]:
        raise typer.BadParameter("at least one filter is required: a principal, an operation or a resource")
    async with client_within(settings) as client:
        found = await _rules(client, filters)
        found += await _anonymous_copies(client, found)
        names = [str(one["principal"]).removeprefix(USER) for one in filters if one.keys() == {"principal"}]
        if not found and names and await are_deleted_users(client, names):
            print_rows(settings, [], COLUMNS)
            note(f"nothing to remove: {', '.join(names)} has no ACL and is not a user")
            return
    if not found:
        raise CommandFailed(
            "no ACL matches these filters", exit_code=ExitCode.NOT_FOUND, hint="list all ACLs with `logcluster acl ls`"
        )
    print_rows(settings, [rule_json(rule) for rule in found], COLUMNS)
    if dry_run:
        return
    require_yes(settings, f"Remove {count_text(len(found), 'ACL')}?", yes=yes)
    async with client_within(settings) as client:
        for rule in found:
            await client.admin.delete_acls(**rule._asdict())
    note(f"removed {count_text(len(found), 'ACL')}")


@command(
    acls,
    "check",
    example="logcluster acl check alice --operation read,write --topic orders\n"
    "logcluster acl check --operation read --group billing",
)
async def check(
    settings: Settings,
    principal: Annotated[
        str | None,
        typer.Argument(
            metavar="PRINCIPAL",
            help="Principal to check. [default: the current user]",
            autocompletion=complete_principals,
        ),
    ] = None,
    operations: OperationsOption = None,
    topics: TopicsOption = None,
    groups: GroupsOption = None,
    transactional_ids: IdsOption = None,
    mqtt_topics: MqttTopicsOption = None,
    cluster: ClusterOption = False,
    host: Annotated[
        str, typer.Option("--host", metavar="ADDRESS", help="Check as if the client connected from this IP address.")
    ] = "",
    client_id: Annotated[
        str, typer.Option("--client-id", metavar="ID", help="MQTT client ID, for ACLs with ${client_id}.")
    ] = "",
) -> None:
    """Check whether a principal may perform an operation.

    Shows the ACL that decides each result. Exits with code 1 if any operation is denied.
    """
    wanted = operations_of(operations or ())
    resources = resources_of(topics, groups, transactional_ids, mqtt_topics, cluster=cluster)
    if not wanted or not resources:
        raise typer.BadParameter(
            "an operation and a resource are required, for example --operation read --topic orders"
        )
    who = "" if principal is None else principal_of(principal)
    rows: list[dict[str, Any]] = []
    async with client_within(settings) as client:
        for operation, resource in pairs_of(wanted, resources):
            answer = await client.admin.check_acl(
                operation, resource.resource_type, resource.name, principal=who, host=host, client_id=client_id
            )
            rows.append(
                {
                    "allowed": answer.is_allowed,
                    "principal": who or None,
                    "operation": word(operation),
                    "resource_type": word(resource.resource_type),
                    "resource_name": resource.name,
                    "reason": answer.reason,
                    "rule": None if answer.rule is None else rule_json(answer.rule),
                    "resource": resource_text(resource.resource_type, resource.name),
                    "decided_by": answer.reason if answer.rule is None else rule_text(answer.rule),
                    "has_other_cause": answer.has_other_cause,
                }
            )
        if not who and not all(row["allowed"] for row in rows):
            who = USER + (await client.admin.who_am_i()).principal
    _print_answers(settings, rows, who)


def _print_answers(settings: Settings, rows: Sequence[dict[str, Any]], who: str) -> None:
    """Print the results of `acl check`.

    Raises:
        CommandFailed: An operation is denied. The hint explains how to allow it.
    """
    if settings.is_json:
        not_in_json = ("resource", "decided_by", "has_other_cause")
        print_json([{name: value for name, value in row.items() if name not in not_in_json} for row in rows])
    else:
        print_rows(settings, rows, ["allowed", "operation", "resource", "decided_by"])
    refused = [row for row in rows if not row["allowed"]]
    if not refused:
        return
    first = refused[0]
    if first["rule"] is not None:
        hint = "remove the deny ACL with `logcluster acl rm`"
    elif first["has_other_cause"]:
        hint = "an ACL on this resource would not change that; see the reason above"
    else:
        name = "" if first["resource_type"] == "cluster" else f" {shlex.quote(first['resource_name'])}"
        whom = shlex.quote(who)
        hint = (
            f"allow it with `logcluster acl add {whom} --operation {first['operation']} "
            f"--{first['resource_type']}{name}`"
        )
    what = ", ".join(f"the {row['operation']} permission on {row['resource']}" for row in refused)
    raise CommandFailed(f"{who.removeprefix(USER)} lacks {what}", hint=hint)


def _filters(
    principals: Sequence[str] | None,
    operations: Sequence[str] | None,
    resources: Sequence[Resource],
    *,
    prefix: bool,
    is_match: bool,
) -> list[dict[str, Any]]:
    """Arguments of `client.admin.acls`, one for each combination; what was not named does not matter."""
    whose: list[dict[str, Any]] = [{"principal": principal_filter_of(text)} for text in principals or ()]
    which: list[dict[str, Any]] = [{"operation": operation} for operation in operations_of(operations or ())]
    about: list[dict[str, Any]] = [
        {"resource_type": resource.resource_type, "resource_name": resource.name}
        | ({"is_match": True} if is_match else {"pattern_type": pattern_of(resource, is_prefix=prefix)})
        for resource in resources
    ]
    return [{**one, **two, **three} for one in whose or [{}] for two in which or [{}] for three in about or [{}]]


async def are_deleted_users(client: Client, names: list[str]) -> bool:
    """Whether these may be the names of deleted users. Removing their rules succeeds, as the deletion has done it."""
    taken = {ANY, ANONYMOUS, KAFKAS_ANONYMOUS, *(principal_key(user.name) for user in await client.admin.users())}
    return not any(name.startswith(ROLE) or principal_key(name) in taken for name in names)


async def _rules(client: Client, filters: Sequence[dict[str, Any]]) -> list[Acl]:
    found: dict[Acl, None] = {}
    for one in filters:
        found |= dict.fromkeys(await client.admin.acls(**one))
    return sorted(found, key=lambda rule: (rule.principal, rule.resource_type, rule.resource_name, rule.operation))


async def _anonymous_copies(client: Client, rules: Sequence[Acl]) -> list[Acl]:
    """Return the further ACLs that allow anonymous clients the same as one of `rules` allows `User:*`."""
    copies = anonymous_copies(rules).difference(rules)
    return sorted(copies.intersection(await client.admin.acls(principal=ANONYMOUS_PRINCIPAL))) if copies else []


async def _unknown_users(client: Client, rules: Sequence[Acl]) -> list[str]:
    """Return the users in `rules` that do not exist, or nothing if the users cannot be listed."""
    named = {rule.principal.removeprefix(USER) for rule in rules if rule.principal.startswith(USER)}
    named = {name for name in named if "=" not in name}  # the subject of a certificate is not misspelt as a user
    with suppress(LogClusterError):
        return sorted(named - {EVERYBODY.removeprefix(USER)} - {user.name for user in await client.admin.users()})
    return []
