"""`logcluster user key`: manages the access keys with which users sign SQS and MNS requests."""

from __future__ import annotations

from dataclasses import asdict
from typing import Annotated

import typer

from logcluster.cli.admin.group_text import time_text
from logcluster.cli.command import command, new_group
from logcluster.cli.completion import complete_users
from logcluster.cli.connection import client_within
from logcluster.cli.global_options import Settings
from logcluster.cli.output import done, note, print_json, print_rows, require_yes
from logcluster.cli.terminal import echo
from logcluster.model.errors import InvalidRequest

keys = new_group("Manage the access keys of SQS and MNS clients.")

UserArgument = Annotated[str, typer.Argument(metavar="USER", help="User name.", autocompletion=complete_users)]


@command(keys, "create", example="logcluster user key create billing")
async def create(settings: Settings, name: UserArgument) -> None:
    """Create an access key and print its secret.

    The secret is shown only once. The output sets the environment variables that the AWS SDKs read. To rotate a key,
    create another, move the clients to it, and delete the old one.
    """
    async with client_within(settings) as client:
        key = await client.admin.create_access_key(name)
    if settings.is_json:
        print_json({"user": name, "key_id": key.key_id, "secret": key.secret})
        return
    echo(f"AWS_ACCESS_KEY_ID={key.key_id}")
    echo(f"AWS_SECRET_ACCESS_KEY={key.secret}")
    note("store the secret now: it cannot be shown again")


@command(keys, "ls", example="logcluster user key ls\nlogcluster user key ls billing -o json")
async def ls(
    settings: Settings,
    name: Annotated[
        str | None, typer.Argument(metavar="[USER]", help="List only this user's keys.", autocompletion=complete_users)
    ] = None,
) -> None:
    """List access keys, without their secrets."""
    async with client_within(settings) as client:
        found = await client.admin.access_keys(name)
    rows = [asdict(key) if settings.is_json else asdict(key) | {"created": time_text(key.created_ms)} for key in found]
    print_rows(settings, rows, ["user", "key_id", "created"])


@command(keys, "delete", example="logcluster user key delete billing LCAKQ4ZT7M2XH5RD3WNB --yes")
async def delete(
    settings: Settings,
    name: UserArgument,
    key_id: Annotated[str, typer.Argument(metavar="KEY_ID", help="ID of the access key.")],
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Skip the confirmation prompt.")] = False,
) -> None:
    """Delete an access key.

    Further requests that are signed with it are refused, also on open connections.
    """
    require_yes(settings, f"Delete access key {key_id} of {name}?", yes=yes)
    async with client_within(settings) as client:
        if not await client.admin.delete_access_key(name, key_id):
            raise InvalidRequest(f"user {name!r} has no access key with that ID", hint="see `logcluster user key ls`")
    done(settings, {"user": name, "key_id": key_id, "deleted": True}, f"deleted access key {key_id} of {name}")
