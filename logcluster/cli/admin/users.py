"""`logcluster user`: manages users, passwords and roles."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from typing import TYPE_CHECKING, Annotated

import typer

from logcluster.cli.admin.acl import COLUMNS as RULE_COLUMNS
from logcluster.cli.admin.acl_text import rule_json
from logcluster.cli.admin.group_text import time_text
from logcluster.cli.admin.quota import COLUMNS as QUOTA_COLUMNS, quota_rows
from logcluster.cli.admin.user_keys import keys
from logcluster.cli.command import command, new_group
from logcluster.cli.completion import complete_roles, complete_users
from logcluster.cli.connection import client_within
from logcluster.cli.global_options import Settings
from logcluster.cli.output import done, note, print_facts, print_json, print_rows, print_table, require_yes
from logcluster.cli.passwords import NewPasswordFileOption, login_options, new_password, split_new_password_file
from logcluster.cli.terminal import echo
from logcluster.cli.values import duration_ms
from logcluster.model.denials import restated
from logcluster.model.errors import LogClusterError, UserNotFound
from logcluster.model.limits import OLD_PASSWORD_MS_MAX
from logcluster.model.principals import principal_key
from logcluster.model.rights import EVERYBODY, ROLE, USER, Acl, AclOperation, ResourceType
from logcluster.model.text import count_text

if TYPE_CHECKING:
    from logcluster.client.admin.rights import UserFacts
    from logcluster.client.client import Client

users = new_group("Manage users, passwords and roles.")
users.add_typer(keys, name="key")

COLUMNS = ["name", "superuser", "roles", "mechanisms"]
WHAT_CHANGES = (
    "This is the cluster's first user and will be a super user. From now on, all other clients need ACLs, and "
    "anonymous clients will be denied."
)

NameArgument = Annotated[str, typer.Argument(metavar="NAME", help="User name.", autocompletion=complete_users)]
RolesOption = Annotated[
    list[str] | None,
    typer.Option("--role", metavar="NAME", help="Role to assign. Can be repeated.", autocompletion=complete_roles),
]
YesOption = Annotated[bool, typer.Option("--yes", "-y", help="Skip the confirmation prompt.")]
PasswordOption = Annotated[str | None, NewPasswordFileOption]


@command(
    users,
    "create",
    example="logcluster user create admin --keep-open\n"
    "logcluster user create billing --role billing --new-password-file billing.password",
)
async def create(
    settings: Settings,
    name: Annotated[str, typer.Argument(metavar="NAME", help="Name of the new user.")],
    roles: RolesOption = None,
    superuser: Annotated[bool, typer.Option("--superuser", help="Create a super user, who bypasses all ACLs.")] = False,
    new_password_file: PasswordOption = None,
    no_password: Annotated[
        bool,
        typer.Option("--no-password", help="Set no password; the user authenticates with a certificate or a token."),
    ] = False,
    keep_open: Annotated[
        bool,
        typer.Option("--keep-open", help="For the first user only: add ACLs so that existing clients keep working."),
    ] = False,
    yes: YesOption = False,
) -> None:
    """Create a user.

    The first user is always a super user, and creating it enables access control: all other clients then need ACLs.

    With --keep-open, ACLs for 'User:*' and `anonymous` let all clients keep their access, except that they cannot alter
    the cluster. When all clients have credentials and ACLs, remove both with `logcluster acl rm 'User:*'`.
    """
    from logcluster.client.admin.rights import acls_for_everybody, open_for_everybody  # the client is slow to import

    if no_password and new_password_file is not None:
        raise typer.BadParameter("--no-password and --new-password-file cannot be combined")
    settings, new_password_file = split_new_password_file(settings, new_password_file)
    async with client_within(settings) as client:
        try:
            is_first = not await client.admin.users()
        except LogClusterError as error:
            raise restated(error, AclOperation.ALTER, ResourceType.CLUSTER) from None
        kept = [] if not is_first else await acls_for_everybody(client.admin.acls)
    if is_first and not keep_open:
        note(
            WHAT_CHANGES
            if not kept
            else f"{WHAT_CHANGES} However, ACLs for {kept[-1].principal} already exist and will apply."
        )
        require_yes(settings, "Continue? (use --keep-open to let existing clients keep working)", yes=yes)
    if keep_open and not is_first:
        note("--keep-open has no effect because users already exist")
    password = None if no_password else new_password(name, new_password_file)
    async with client_within(settings) as client:
        opened = await open_for_everybody(client.admin.create_acls, kept) if keep_open and is_first else []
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
            f"added {count_text(len(opened), 'ACL')} so that existing clients keep working: "
            f"`logcluster acl ls '{EVERYBODY}' anonymous`"
        )
        note(f"when all clients have credentials, remove them: `logcluster --user {name} acl rm '{EVERYBODY}'`")


async def _close_again(client: Client, opened: Sequence[Acl]) -> None:
    """Remove the ACLs after the user could not be created. They would leave the cluster open after the next attempt."""
    for rule in opened:
        await client.admin.delete_acls(**rule._asdict())


@command(users, "ls", example="logcluster user ls -o json")
async def ls(settings: Settings) -> None:
    """List the users.

    While there are no users, ACLs are not enforced.
    """
    async with client_within(settings) as client:
        found = await client.admin.users()
    rows, columns = [user_json(user) for user in found], COLUMNS
    if not settings.is_json and any(user.old_password_until_ms for user in found):
        columns = [*COLUMNS, "old_password_until"]
        for row, user in zip(rows, found, strict=True):
            row["old_password_until"] = user.old_password_until_ms and time_text(user.old_password_until_ms)
    print_rows(settings, rows, columns)
    if not found:
        note("there are no users, so ACLs are not enforced; see `logcluster user create --help`")


@command(users, "describe", example="logcluster user describe alice")
async def describe(settings: Settings, name: NameArgument) -> None:
    """Show a user's roles, ACLs and quotas.

    Includes the ACLs of the user's roles and those for 'User:*'.
    """
    async with client_within(settings) as client:
        user = await _user(client, name)
        principals = [USER + name, *(ROLE + role for role in user.roles), EVERYBODY]
        rules = [rule for principal in principals for rule in await client.admin.acls(principal=principal)]
        quotas = quota_rows(await client.admin.quotas(), user=name)
    facts = user_json(user)
    if settings.is_json:
        print_json({**facts, "rules": [rule_json(rule) for rule in rules], "quotas": quotas})
        return
    del facts["old_password_until_ms"]
    if user.old_password_until_ms is not None:
        facts["old password valid until"] = time_text(user.old_password_until_ms)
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
            "--remove-role", metavar="NAME", help="Role to remove. Can be repeated.", autocompletion=complete_roles
        ),
    ] = None,
    superuser: Annotated[
        bool | None, typer.Option("--superuser/--no-superuser", help="Grant or revoke super user status.")
    ] = None,
) -> None:
    """Change a user's roles or super user status.

    Changes apply immediately, including to open connections.
    """
    if superuser is None and not roles and not remove_roles:
        raise typer.BadParameter("nothing to change; specify --role, --remove-role, --superuser or --no-superuser")
    async with client_within(settings) as client:
        await client.admin.alter_user(
            name, superuser=superuser, add_roles=tuple(roles or ()), remove_roles=tuple(remove_roles or ())
        )
        user = await _user(client, name)
    text = f"changed {name}: {'super user, ' if user.is_super else ''}roles {', '.join(user.roles) or 'none'}"
    done(settings, user_json(user), text)


@command(
    users,
    "passwd",
    example="logcluster user passwd alice\nlogcluster user passwd shop --new-password-file shop.new --keep-old 1h",
)
async def passwd(
    settings: Settings,
    name: NameArgument,
    new_password_file: PasswordOption = None,
    keep_old: Annotated[
        str | None,
        typer.Option(
            "--keep-old", metavar="DURATION", help="Keep the old password valid for this long, such as 1h. Up to 30d."
        ),
    ] = None,
) -> None:
    """Change a user's password.

    The old password ends at once, or after --keep-old. Connections that authenticated with it are then closed. A
    password that an earlier change has kept ends at once.
    """
    keep_old_ms = 0 if keep_old is None else duration_ms(keep_old)
    if keep_old_ms > OLD_PASSWORD_MS_MAX:
        raise typer.BadParameter("--keep-old must be at most 30d")
    settings, new_password_file = split_new_password_file(settings, new_password_file)
    login_options(settings)  # prompt for the caller's password before the new one
    password = new_password(name, new_password_file)
    async with client_within(settings) as client:
        await client.admin.set_password(name, password, keep_old_ms=keep_old_ms)
        until_ms = (await _user(client, name)).old_password_until_ms if keep_old_ms else None
    facts = {"name": name, "password_changed": True, "old_password_until_ms": until_ms}
    done(settings, facts, f"changed the password of {name}")
    if until_ms is not None:
        note(f"the old password stays valid until {time_text(until_ms)}")
    elif not keep_old_ms:
        note("the old password has ended; to give running clients time at the next change, use `--keep-old 1h`")


@command(
    users, "delete", example="logcluster user delete alice --yes\nlogcluster user delete admin --open-cluster --yes"
)
async def delete(
    settings: Settings,
    name: NameArgument,
    yes: YesOption = False,
    open_cluster: Annotated[
        bool, typer.Option("--open-cluster", help="Allow deleting the last user, which disables access control.")
    ] = False,
) -> None:
    """Delete a user with its ACLs and quotas.

    Its connections are closed. Its deny ACLs stay if a token or a certificate could still use the name. The last super
    user can be deleted only with --open-cluster.
    """
    consequence = " Deleting the last user disables access control." if open_cluster else ""
    require_yes(settings, f"Delete user {name}?{consequence}", yes=yes)
    async with client_within(settings) as client:
        is_self = principal_key((await client.admin.who_am_i()).principal) == principal_key(name)
        await client.admin.delete_user(name, open_cluster=open_cluster)
        kept = [] if is_self else await client.admin.acls(principal=USER + name)
    done(settings, {"name": name, "deleted": True}, f"deleted user {name}")
    if kept:
        note(
            f"kept {count_text(len(kept), 'ACL')} for {USER}{name}, for a token, a certificate or a new user with this "
            f"name; to remove: `logcluster acl rm {shlex.quote(name)}`"
        )


@command(users, "whoami", example="logcluster user whoami\nlogcluster --user alice user whoami -o json")
async def whoami(settings: Settings) -> None:
    """Show your principal, roles and address.

    The address is the one from which the broker sees you connect.
    """
    async with client_within(settings) as client:
        found = await client.admin.who_am_i()
    print_facts(
        settings,
        {
            "principal": found.principal,
            "superuser": found.is_super,
            "roles": list(found.roles),
            "address": found.address,
            "rights_apply" if settings.is_json else "ACLs enforced": found.rights_apply,
        },
    )


async def _user(client: Client, name: str) -> UserFacts:
    found = [user for user in await client.admin.users() if user.name == name]
    if not found:
        raise UserNotFound(f"user {name!r} does not exist")
    return found[0]


def user_json(user: UserFacts) -> dict[str, object]:
    """One user with its stable field names."""
    return {
        "name": user.name,
        "superuser": user.is_super,
        "roles": list(user.roles),
        "mechanisms": list(user.mechanisms),
        "old_password_until_ms": user.old_password_until_ms,
    }
