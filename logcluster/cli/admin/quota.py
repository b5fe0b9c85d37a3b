"""`logcluster quota`: sets, lists and removes quotas."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Annotated

import typer

from logcluster.cli.admin.acl import are_deleted_users
from logcluster.cli.admin.topics import DryRunOption
from logcluster.cli.command import CommandFailed, ExitCode, command, new_group
from logcluster.cli.completion import complete_quotas, complete_users
from logcluster.cli.connection import client_within
from logcluster.cli.global_options import Settings
from logcluster.cli.output import done, print_rows
from logcluster.cli.values import settings_map, size_bytes
from logcluster.core.rights.wording import QUOTAS_IN_BYTES, entity_text
from logcluster.model.caller import ANONYMOUS, KAFKAS_ANONYMOUS
from logcluster.model.principals import principal_key
from logcluster.model.rights import (
    ANY,
    CONNECTION_CREATION_RATE,
    QUOTA_NAMES,
    STORAGE_BYTES,
    QuotaKey,
)

quotas = new_group("Manage rate and storage quotas.")

COLUMNS = ["user", "client_id", "address", "topic_prefix", "quota", "value"]

ForUserOption = Annotated[
    str | None,
    typer.Option(
        "--for-user",
        metavar="NAME",
        help="User name, or '*' for every user without its own quota.",
        autocompletion=complete_users,
    ),
]
ForClientOption = Annotated[
    str | None,
    typer.Option("--for-client-id", metavar="ID", help="Client id, or '*' for every client id without its own quota."),
]
ForAddressOption = Annotated[
    str | None,
    typer.Option(
        "--for-address",
        metavar="ADDRESS",
        help=f"IP address, or '*' for every address without its own quota. Only for {CONNECTION_CREATION_RATE}.",
    ),
]
ForPrefixOption = Annotated[
    str | None,
    typer.Option(
        "--for-topic-prefix",
        metavar="TEXT",
        help=f"Topic name prefix, or '*' for all topics together. Only for {STORAGE_BYTES}.",
    ),
]


@command(
    quotas,
    "set",
    example="logcluster quota set --for-user billing producer_byte_rate=10MB consumer_byte_rate=20MB\n"
    "logcluster quota set --for-user '*' request_percentage=50\n"
    "logcluster quota set --for-topic-prefix logs. storage_bytes=500GB",
)
async def set_(
    settings: Settings,
    values: Annotated[
        list[str],
        typer.Argument(
            metavar="NAME=VALUE",
            help=f"Quotas to set: {', '.join(QUOTA_NAMES)}. Byte values accept units, such as 10MB.",
            autocompletion=complete_quotas,
        ),
    ],
    for_user: ForUserOption = None,
    for_client_id: ForClientOption = None,
    for_address: ForAddressOption = None,
    for_topic_prefix: ForPrefixOption = None,
    dry_run: DryRunOption = False,
) -> None:
    """Set quotas.

    Rate quotas apply per broker. Clients that exceed them are throttled, not disconnected.
    """
    key = _key(for_user, for_client_id, for_address, for_topic_prefix)
    wanted = {_name(name): _number(name, text) for name, text in settings_map(values).items()}
    async with client_within(settings) as client:
        await client.admin.set_quotas({key: wanted}, validate_only=dry_run)
    shown = ", ".join(f"{name}={_plain(value):,}" for name, value in wanted.items())
    facts = {**_entity_json(key), "set": wanted, "dry_run": dry_run}
    done(settings, facts, f"{'would set' if dry_run else 'set'} {shown} for {entity_text(key)}")


@command(quotas, "ls", example="logcluster quota ls\nlogcluster quota ls -o json")
async def ls(settings: Settings) -> None:
    """List the quotas.

    `*` marks a default, which applies to every user, client id or address without its own quota.
    """
    async with client_within(settings) as client:
        found = await client.admin.quotas()
    print_rows(settings, quota_rows(found), COLUMNS)


@command(
    quotas,
    "rm",
    example="logcluster quota rm --for-user billing\nlogcluster quota rm --for-user '*' producer_byte_rate",
)
async def rm(
    settings: Settings,
    names: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="NAME", help="Names of the quotas to remove. [default: all]", autocompletion=complete_quotas
        ),
    ] = None,
    for_user: ForUserOption = None,
    for_client_id: ForClientOption = None,
    for_address: ForAddressOption = None,
    for_topic_prefix: ForPrefixOption = None,
) -> None:
    """Remove quotas.

    Affects only the quotas of exactly the given user, client id, address or topic prefix.
    """
    key = _key(for_user, for_client_id, for_address, for_topic_prefix)
    chosen = [_name(name) for name in names or ()]
    async with client_within(settings) as client:
        quotas = await client.admin.quotas()
        if key.user == KAFKAS_ANONYMOUS and key not in quotas:
            users = await client.admin.users()
            if all(user.name != KAFKAS_ANONYMOUS for user in users):
                key = key._replace(user=ANONYMOUS)
        existing = quotas.get(key, {})
        if not existing and key.user and await are_deleted_users(client, [key.user]):
            facts = {**_entity_json(key), "removed": []}
            done(settings, facts, f"nothing to remove: {key.user} has no quota and is not a user")
            return
        missing = [name for name in chosen if name not in existing]
        if missing or not existing:
            what = ", ".join(missing) or "quota"
            raise CommandFailed(
                f"{entity_text(key)} has no {what}",
                exit_code=ExitCode.NOT_FOUND,
                hint="list all quotas with `logcluster quota ls`",
            )
        removed = chosen or list(existing)
        await client.admin.set_quotas({key: dict.fromkeys(removed)})
    done(settings, {**_entity_json(key), "removed": removed}, f"removed {', '.join(removed)} for {entity_text(key)}")


def quota_rows(found: Mapping[QuotaKey, Mapping[str, float]], *, user: str | None = None) -> list[dict[str, object]]:
    """Every quota with its stable field names.

    Args:
        user: only what is for this one by name.
    """
    return [
        {**_entity_json(key), "quota": name, "value": _plain(value)}
        for key, values in found.items()
        if user is None or (key.user is not None and principal_key(key.user) == principal_key(user))
        for name, value in sorted(values.items())
    ]


def _key(user: str | None, client_id: str | None, address: str | None, topic_prefix: str | None) -> QuotaKey:
    """Build the key of a quota. `*` becomes the empty string, which denotes the default quota.

    Raises:
        typer.BadParameter: No option is given, or a name is empty.
    """
    given = (user, client_id, address, topic_prefix)
    if all(text is None for text in given):
        raise typer.BadParameter("one of --for-user, --for-client-id, --for-address or --for-topic-prefix is required")
    if "" in given:
        raise typer.BadParameter("a name must not be empty; use '*' to set a default quota")
    return QuotaKey(*("" if text == ANY else text for text in given))


def _name(text: str) -> str:
    if text not in QUOTA_NAMES:
        raise typer.BadParameter(f"unknown quota {text!r}; valid quotas: {', '.join(QUOTA_NAMES)}")
    return text


def _number(name: str, text: str) -> float:
    if name in QUOTAS_IN_BYTES:
        return float(size_bytes(text))
    try:
        value = float(text)
    except ValueError:
        value = math.nan
    if not math.isfinite(value) or value < 0:
        raise typer.BadParameter(f"{name} must be a non-negative number, not {text!r}")
    return value


def _plain(value: float) -> int | float:
    return int(value) if value.is_integer() else value


def _entity_json(key: QuotaKey) -> dict[str, object]:
    return {name: ANY if text == "" else text for name, text in key._asdict().items()}
