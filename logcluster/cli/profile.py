"""`logcluster profile`: stores the address, credentials and TLS files of a cluster under a name."""

from __future__ import annotations

import fcntl
import os
import re
from collections.abc import Callable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Annotated, Any

import typer

from logcluster.cli.command import CommandFailed, ExitCode, command, new_group
from logcluster.cli.global_options import Settings, complete_profiles
from logcluster.cli.output import done, note, print_facts, print_rows
from logcluster.client.profiles.document import KEYS, Profiles, check_name, format_profiles, keys_of, profile_from
from logcluster.client.profiles.resolver import NODE_VARIABLES, PROFILE_VARIABLE, unknown_profile
from logcluster.client.profiles.settings import (
    BOOTSTRAP_DEFAULT,
    BOOTSTRAP_VARIABLE,
    FILES,
    VARIABLES,
    ConnectionSettings,
)
from logcluster.client.profiles.store import FILE_VARIABLE, profiles_path, read_profiles, with_absolute_paths
from logcluster.runtime.files import write_whole

app = new_group("Save the address, user and TLS files of a cluster.")

NameArgument = Annotated[
    str, typer.Argument(metavar="NAME", help="Name of the profile.", autocompletion=complete_profiles)
]


@command(
    app,
    "create",
    example="logcluster profile create prod --bootstrap broker-0:7070 --user alice --password-file alice.pw "
    "--tls-ca ca.crt\nlogcluster profile create local --use",
)
def create(
    settings: Settings,
    name: Annotated[str, typer.Argument(metavar="NAME", help="Name of the new profile.")],
    use: Annotated[bool, typer.Option("--use", help="Also make it the current profile.")] = False,
) -> None:
    """Create a profile from the global options.

    The profile stores --bootstrap, --registry-url, --user, --password-file, --token-file and the TLS options. It
    stores the paths of files, and never their content. Environment variables are not stored. Without --bootstrap, the
    profile connects to the local cluster. The first profile becomes the current one.
    """
    try:
        check_name(name)
    except ValueError as error:
        raise typer.BadParameter(str(error)) from None
    profile = _validated(keys_of(_given(settings)))

    def add(profiles: Profiles) -> Profiles:
        if name in profiles.by_name:
            raise CommandFailed(
                f"profile {name} already exists", hint=f"change it with `logcluster profile set {name}` and options"
            )
        return Profiles({**profiles.by_name, name: profile}, name if use or not profiles.by_name else profiles.current)

    profiles = _change(add)
    state = "it is now current" if profiles.current == name else f"select it with `logcluster profile use {name}`"
    done(settings, _facts(profiles, name), f"created profile {name} for {_address(profile)}; {state}")
    _warn_of_missing_files(profile)
    _warn_of_variables(name)


@command(
    app,
    "set",
    example="logcluster profile set prod --registry-url https://registry:7077\n"
    "logcluster profile set prod --unset registry-url",
)
def change(
    settings: Settings,
    name: NameArgument,
    unset: Annotated[
        list[str] | None,
        typer.Option("--unset", metavar="OPTION", help="Remove a setting, such as tls-ca. Can be repeated."),
    ] = None,
) -> None:
    """Change a profile to the global options that are given.

    Another --user removes the password file, and --token-file removes the user. --anonymous removes all three.
    """
    given = _given(settings)
    removed = {option.lstrip("-").replace("-", "_") for option in unset or ()}
    if unknown := sorted(removed - set(KEYS)):
        raise typer.BadParameter(f"cannot unset {unknown[0]!r}; use one of {', '.join(KEYS).replace('_', '-')}")
    if not removed and given == ConnectionSettings():
        raise typer.BadParameter("nothing to change; give an option such as --bootstrap, or --unset")

    def update(profiles: Profiles) -> Profiles:
        kept = replace(_existing(profiles, name), **dict.fromkeys(removed))  # type: ignore[arg-type]
        return replace(profiles, by_name={**profiles.by_name, name: _validated(keys_of(kept.overridden_by(given)))})

    profiles = _change(update)
    done(settings, _facts(profiles, name), f"changed profile {name}")
    _warn_of_missing_files(given)


@command(app, "use", example="logcluster profile use prod\nlogcluster profile use --none")
def use(
    settings: Settings,
    name: Annotated[
        str | None, typer.Argument(metavar="NAME", help="Name of the profile.", autocompletion=complete_profiles)
    ] = None,
    none: Annotated[bool, typer.Option("--none", help="Use no profile, and connect to the local cluster.")] = False,
) -> None:
    """Make a profile the current one.

    Commands and `logcluster.connect()` use the current profile if they are given no address and no other profile.
    """
    if none == (name is not None):
        raise typer.BadParameter("specify either a profile or --none")

    def choose(profiles: Profiles) -> Profiles:
        if name is not None:
            _existing(profiles, name)
        return replace(profiles, current=name)

    profiles = _change(choose)
    text = "using no profile" if name is None else f"using profile {name} for {_address(profiles.by_name[name])}"
    done(settings, {"current": name}, text)
    _warn_of_variables(name)


@command(app, "ls", example="logcluster profile ls")
def ls(settings: Settings) -> None:
    """List the profiles."""
    profiles = read_profiles(profiles_path(os.environ))
    rows = [_facts(profiles, name) for name in sorted(profiles.by_name)]
    print_rows(settings, rows, ["name", "current", "bootstrap", "user", "tls", "registry_url"])
    if rows:
        _warn_of_variables(profiles.current)


@command(app, "show", example="logcluster profile show\nlogcluster profile show prod -o json")
def show(
    settings: Settings,
    name: Annotated[
        str | None,
        typer.Argument(metavar="NAME", help="[default: the profile in use]", autocompletion=complete_profiles),
    ] = None,
) -> None:
    """Show the settings of a profile, and the file that contains it."""
    path = profiles_path(os.environ)
    profiles = read_profiles(path)
    chosen = name or settings.profile or os.environ.get(PROFILE_VARIABLE) or profiles.current
    if chosen is None:
        raise CommandFailed(
            "there is no current profile", exit_code=ExitCode.NOT_FOUND, hint="list them with `logcluster profile ls`"
        )
    _existing(profiles, chosen)
    print_facts(settings, {**_facts(profiles, chosen), "file": str(path)})
    if name is None and settings.profile is None:
        _warn_of_variables(chosen)


@command(app, "rm", example="logcluster profile rm staging")
def remove(settings: Settings, name: NameArgument) -> None:
    """Remove a profile.

    The files that it names stay. If it was the current profile, no profile is current afterwards.
    """

    def drop(profiles: Profiles) -> Profiles:
        _existing(profiles, name)
        others = {other: profile for other, profile in profiles.by_name.items() if other != name}
        return Profiles(others, None if profiles.current == name else profiles.current)

    current = _change(drop).current
    text = f"removed profile {name}{'' if current else '; no profile is current'}"
    done(settings, {"removed": name, "current": current}, text)


def _given(settings: Settings) -> ConnectionSettings:
    if settings.profile is not None:
        raise typer.BadParameter("--profile does not apply; give the name of the profile as the argument")
    if any(getattr(settings.options, name) == "" for name in FILES):
        raise typer.BadParameter("the name of a file is empty")
    return with_absolute_paths(settings.options, Path())


def _validated(keys: Mapping[str, Any]) -> ConnectionSettings:
    try:
        return profile_from(keys)
    except ValueError as error:
        key = rf"(?:^|(?<=requires ))(?:{'|'.join(KEYS)})\b"
        raise typer.BadParameter(re.sub(key, lambda found: f"--{found[0].replace('_', '-')}", str(error))) from None


def _existing(profiles: Profiles, name: str) -> ConnectionSettings:
    if name not in profiles.by_name:
        raise unknown_profile(name, profiles, profiles_path(os.environ))
    return profiles.by_name[name]


def _change(update: Callable[[Profiles], Profiles]) -> Profiles:
    """Rewrite the file under a lock, so that concurrent commands keep each other's changes."""
    path = profiles_path(os.environ)
    hint = f"set {FILE_VARIABLE} to a file in a directory that you can write to"
    if path is None:
        raise CommandFailed("there is no home directory to keep profiles in", hint=hint)
    before = read_profiles(path)
    if update(before) == before:
        return before
    path = Path(os.path.realpath(path))  # a link into a repository of dotfiles stays a link
    if os.path.exists(path) and not os.path.isfile(path):
        raise CommandFailed(f"cannot write to {path}: it is not a regular file", hint=hint)
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        directory = os.open(path.parent, os.O_RDONLY)
        try:
            fcntl.flock(directory, fcntl.LOCK_EX)
            profiles = update(read_profiles(path))
            write_whole(path, format_profiles(profiles), is_private=True)
        finally:
            os.close(directory)
    except OSError as error:
        raise CommandFailed(f"cannot write to {path}: {error.strerror}", hint=hint) from error
    return profiles


def _facts(profiles: Profiles, name: str) -> dict[str, object]:
    profile = profiles.by_name[name]
    values = {key: getattr(profile, key) for key in KEYS}
    return {"name": name, "current": name == profiles.current, **values, "tls": bool(profile.tls)}


def _address(profile: ConnectionSettings) -> str:
    return profile.bootstrap or f"the local cluster ({BOOTSTRAP_DEFAULT})"


def _warn_of_missing_files(profile: ConnectionSettings) -> None:
    """The path is not repeated, because it may be a secret that was given in place of its file."""
    for name in FILES:
        if (path := getattr(profile, name)) is not None and not os.path.isfile(path):
            note(f"warning: the file of --{name.replace('_', '-')} does not exist")


def _warn_of_variables(name: str | None) -> None:
    """Say what in this shell takes precedence over the current profile."""
    variables = [variable for variable in (*VARIABLES.values(), *NODE_VARIABLES) if os.environ.get(variable)]
    if os.environ.get(PROFILE_VARIABLE) not in {None, "", name}:
        variables.append(PROFILE_VARIABLE)
    if replacing := [one for one in variables if one in {BOOTSTRAP_VARIABLE, PROFILE_VARIABLE, *NODE_VARIABLES}]:
        note(f"note: commands ignore the current profile while {replacing[0]} is set")
    elif variables:
        note(f"note: these variables take precedence over profiles: {', '.join(variables)}")
