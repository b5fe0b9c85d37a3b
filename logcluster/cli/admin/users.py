"""`logcluster user`: who is known by name, passwords and roles."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from typing import TYPE_CHECKING, Annotated

import typer

from logcluster.cli.admin.acl import COLUMNS as RULE_COLUMNS
from logcluster.cli.admin.acl_text import rule_json, rules_for_everybody
from logcluster.cli.admin.group_text import count_text
from logcluster.cli.admin.quota import COLUMNS as QUOTA_COLUMNS, quota_rows
from logcluster.cli.command import Settings, command, new_group
from logcluster.cli.completion import complete_roles, complete_users
from logcluster.cli.connection import client_within
from logcluster.cli.output import done, note, print_facts, print_json, print_rows, print_table, require_yes
from logcluster.cli.passwords import NewPasswordFileOption, login_options, new_password, without_strange_password
from logcluster.cli.terminal import echo
from logcluster.model.caller import KAFKAS_ANONYMOUS
from logcluster.model.errors import LogClusterError, UserNotFound
from logcluster.model.rights import EVERYBODY, ROLE, USER, Acl

if TYPE_CHECKING:
    from logcluster.client.admin.rights import UserFacts
    from logcluster.client.client import Client

users = new_group("Users: create, list, describe, alter, change passwords, delete.")

COLUMNS = ["name", "superuser", "roles", "mechanisms"]
WHAT_CHANGES = (
    "This is the first user of the cluster, and may do everything. From now on others get in with a right only: "
    "clients that do not say who they are will be refused."
)

NameArgument = Annotated[str, typer.Argument(metavar="NAME", help="The user.", autocompletion=complete_users)]
RolesOption = Annotated[
    list[str] | None,
    typer.Option("--role", metavar="NAME", help="A role; may be repeated.", autocompletion=complete_roles),
]
YesOption = Annotated[bool, typer.Option("--yes", "-y", help="Do not ask.")]
PasswordOption = Annotated[str | None, NewPasswordFileOption]


@command(
    users,
    "create",
    example="logcluster user create admin --keep-open\n"
    "logcluster user create billing --role billing --new-password-file billing.password",
)
async def create(
    settings: Settings,
    name: Annotated[str, typer.Argument(metavar="NAME", help="Of the new user.")],
    roles: RolesOption = None,
    superuser: Annotated[bool, typer.Option("--superuser", help="May do everything; no rule is asked.")] = False,
    new_password_file: PasswordOption = None,
    no_password: Annotated[
        bool, typer.Option("--no-password", help="Somebody who comes with a certificate or a token.")
    ] = False,
    keep_open: Annotated[
        bool,
        typer.Option("--keep-open", help="With the first user: first add rules that let everybody go on as before."),
    ] = False,
    yes: YesOption = False,
) -> None:
    """Create a user. The first one is a super user, and from then on nobody gets in without a right.

    --keep-open adds rules for 'User:*' before: clients that do not say who they are go on, but cannot alter the
    cluster. `logcluster acl rm 'User:*'` closes the door when all have users.
    """
    if no_password and new_password_file is not None:
        raise typer.BadParameter("--no-password and --new-password-file contradict one another")
    settings, new_password_file = without_strange_password(settings, new_password_file)
    async with client_within(settings) as client:
        is_first = not await client.admin.users()
        kept = [] if not is_first else await client.admin.acls(principal=EVERYBODY)
    if is_first and not keep_open:
        note(WHAT_CHANGES if not kept else f"{WHAT_CHANGES} But there are rules for {EVERYBODY} already.")
        require_yes(settings, "Go on? (--keep-open lets existing clients in until you say otherwise)", yes=yes)
    if keep_open and not is_first:
        note("there are users already: --keep-open changes nothing")
    password = None if no_password else new_password(name, new_password_file)
    async with client_within(settings) as client:
        opened = await _open_for_everybody(client, kept) if keep_open and is_first else []
        try:
            is_super = await client.admin.create_user(name, password, superuser=superuser, roles=tuple(roles or ()))
        except LogClusterError as error:
            if error.definite:
                await _close_again(client, opened)
            raise
    facts = {"name": name, "superuser": is_super, "roles": roles or [], "first": is_first, "kept_open": bool(opened)}
    done(settings, facts, f"created {'super user' if is_super else 'user'} {name}")
    if opened:
        note(
            f"everybody goes on by {count_text(len(opened), 'rule')} for {EVERYBODY}: `logcluster acl ls '{EVERYBODY}'`"
        )
        note(f"when all clients have users: `logcluster --user {name} acl rm '{EVERYBODY}'`")


async def _open_for_everybody(client: Client, existing: Sequence[Acl]) -> list[Acl]:
    """Add what existing clients need, before anybody asks for it; returns the rules that are new."""
    new = [rule for rule in rules_for_everybody() if rule not in existing]
    await client.admin.create_acls(new)
    return new


async def _close_again(client: Client, opened: Sequence[Acl]) -> None:
    """There is no user after all: rules that nobody asked for would open the door behind the next first one."""
    for rule in opened:
        await client.admin.delete_acls(**rule._asdict())


@command(users, "ls", example="logcluster user ls -o json")
async def ls(settings: Settings) -> None:
    """List the users. Without any, everybody may do everything."""
    async with client_within(settings) as client:
        found = await client.admin.users()
    print_rows(settings, [user_json(user) for user in found], COLUMNS)
    if not found:
        note("there are no users, so everybody may do everything; see `logcluster user create --help`")


@command(users, "describe", example="logcluster user describe alice")
async def describe(settings: Settings, name: NameArgument) -> None:
    """Show a user with all rules and quotas that are for it, its roles, or everybody."""
    async with client_within(settings) as client:
        user = await _user(client, name)
        principals = [USER + name, *(ROLE + role for role in user.roles), EVERYBODY]
        rules = [rule for principal in principals for rule in await client.admin.acls(principal=principal)]
        quotas = quota_rows(await client.admin.quotas(), user=name)
    facts = user_json(user)
    if settings.is_json:
        print_json({**facts, "rules": [rule_json(rule) for rule in rules], "quotas": quotas})
        return
    print_facts(settings, facts)
    if rules:
        echo()
        print_table(RULE_COLUMNS, [rule_json(rule) for rule in rules])
    if quotas:
        echo()
        print_table(QUOTA_COLUMNS, quotas)


@command(
    users,
    "alter",
    example="logcluster user alter alice --role billing --remove-role sales\nlogcluster user alter bob --superuser",
)
async def alter(
    settings: Settings,
    name: NameArgument,
    roles: RolesOption = None,
    remove_roles: Annotated[
        list[str] | None,
        typer.Option(
            "--remove-role", metavar="NAME", help="A role to take away; may be repeated.", autocompletion=complete_roles
        ),
    ] = None,
    superuser: Annotated[
        bool | None, typer.Option("--superuser/--no-superuser", help="Whether the user may do everything.")
    ] = None,
) -> None:
    """Give a user roles or take them away, or make it a super user. Holds at once, for open connections too."""
    if superuser is None and not roles and not remove_roles:
        raise typer.BadParameter("nothing to change; give --role, --remove-role, --superuser or --no-superuser")
    async with client_within(settings) as client:
        await client.admin.alter_user(
            name, superuser=superuser, add_roles=tuple(roles or ()), remove_roles=tuple(remove_roles or ())
        )
        user = await _user(client, name)
    text = f"changed {name}: {'super user, ' if user.is_super else ''}roles {', '.join(user.roles) or 'none'}"
    done(settings, user_json(user), text)


@command(
    users, "passwd", example="logcluster user passwd alice\nlogcluster user passwd alice --new-password-file alice.new"
)
async def passwd(settings: Settings, name: NameArgument, new_password_file: PasswordOption = None) -> None:
    """Set a user's password. Connections that came in by the old one end, and have to come in again."""
    settings, new_password_file = without_strange_password(settings, new_password_file)
    login_options(settings)  # who is asked for two passwords is asked for the own one first
    password = new_password(name, new_password_file)
    async with client_within(settings) as client:
        await client.admin.set_password(name, password)
    done(settings, {"name": name, "password_changed": True}, f"changed the password of {name}")


@command(
    users, "delete", example="logcluster user delete alice --yes\nlogcluster user delete admin --open-cluster --yes"
)
async def delete(
    settings: Settings,
    name: NameArgument,
    yes: YesOption = False,
    open_cluster: Annotated[
        bool, typer.Option("--open-cluster", help="Even the last user: then everybody may do everything again.")
    ] = False,
) -> None:
    """Delete a user; its connections end. The last super user stays, unless --open-cluster is given."""
    consequence = " With the last one gone, everybody may do everything." if open_cluster else ""
    require_yes(settings, f"Delete user {name}?{consequence}", yes=yes)
    async with client_within(settings) as client:
        rules = await client.admin.acls(principal=USER + name)
        await client.admin.delete_user(name, open_cluster=open_cluster)
    done(settings, {"name": name, "deleted": True}, f"deleted user {name}")
    if rules and name == KAFKAS_ANONYMOUS:
        note(f"{USER}{name} now names anonymous callers: its deny rules apply to them, its former allow rules do not")
    elif rules:
        left = f"{count_text(len(rules), 'rule')} for {USER}{name} stay"
        note(
            f"{left}, and would apply to a new user of this name: `logcluster acl rm {shlex.quote(name)}` removes them"
        )


@command(users, "whoami", example="logcluster user whoami\nlogcluster --user alice user whoami -o json")
async def whoami(settings: Settings) -> None:
    """Show who you are to the cluster: your name, roles, and the address that it sees."""
    async with client_within(settings) as client:
        found = await client.admin.who_am_i()
    print_facts(
        settings,
        {
            "principal": found.principal,
            "superuser": found.is_super,
            "roles": list(found.roles),
            "address": found.address,
            "rights_apply": found.rights_apply,
        },
    )


async def _user(client: Client, name: str) -> UserFacts:
    found = [user for user in await client.admin.users() if user.name == name]
    if not found:
        raise UserNotFound(f"there is no user {name!r}")
    return found[0]


def user_json(user: UserFacts) -> dict[str, object]:
    """One user with its stable field names."""
    return {
        "name": user.name,
        "superuser": user.is_super,
        "roles": list(user.roles),
        "mechanisms": list(user.mechanisms),
    }
