"""Reads passwords from a file, from standard input or from a hidden prompt, but never from an argument."""

from __future__ import annotations

import functools
import os
import sys
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import typer

from logcluster.cli.failures import CommandFailed, ExitCode
from logcluster.cli.global_options import Settings
from logcluster.cli.output import ask

TERMINAL: Final = "/dev/tty"
STANDARD_INPUT: Final = "-"
FILE_BYTES_MAX: Final = 64 * 1024


def login_options(settings: Settings) -> dict[str, Any]:
    """Return the credentials for `logcluster.connect`. Prompts once for the password of a user without a file.

    Raises:
        CommandFailed: There is no terminal to prompt on, or the options conflict.
    """
    if settings.token_file is not None:
        if settings.user is not None:
            raise CommandFailed(
                "both a user and a token are configured; only one is allowed",
                exit_code=ExitCode.USAGE,
                hint="unset LOGCLUSTER_USER or LOGCLUSTER_TOKEN_FILE",
            )
        return {"token_file": settings.token_file}
    if settings.user is None:
        if settings.password_file is not None:
            raise CommandFailed(
                "a password file is given without a user",
                exit_code=ExitCode.USAGE,
                hint="add --user NAME; to set a user's new password, use --new-password-file",
            )
        return {}
    if settings.password_file is not None:
        return {"user": settings.user, "password_file": settings.password_file}
    return {"user": settings.user, "password": _typed_password(settings.user, settings.profile)}


@functools.cache
def _typed_password(user: str, profile: str | None) -> str:
    """Prompt on the terminal, because standard input may carry records."""
    if not has_terminal():
        raise CommandFailed(
            f"no password for {user}{f' (profile {profile})' if profile else ''}, and no terminal to prompt for one",
            exit_code=ExitCode.USAGE,
            hint="use --password-file FILE, or set LOGCLUSTER_PASSWORD_FILE",
        )
    return str(ask(f"Password for {user}", profile=profile, hide_input=True))


def has_terminal() -> bool:
    """Return whether there is a terminal to prompt on, regardless of where standard input comes from."""
    try:
        os.close(os.open(TERMINAL, os.O_RDWR | os.O_NOCTTY))
    except OSError:
        return False
    return True


def first_line(path: str | Path) -> str:
    """A secret as all files of secrets hold it: what comes after the first line does not count."""
    with Path(path).open("rb") as file:
        return file.readline(FILE_BYTES_MAX).decode("utf-8-sig").rstrip("\r\n")


def split_new_password_file(settings: Settings, new_password_file: str | None) -> tuple[Settings, str | None]:
    """Treat a password file that is given without a user as the file with the new password."""
    if settings.user is None and settings.password_file is not None and new_password_file is None:
        return replace(settings, password_file=None), settings.password_file
    return settings, new_password_file


def new_password(name: str, path: str | None) -> str:
    """What a user's password is to be: the first line of a file or of standard input, or typed twice.

    Args:
        path: of the file; `-` is standard input, and so is None unless that is a terminal.

    Raises:
        CommandFailed: there is none.
        OSError: the file cannot be read.
    """
    if path is None and sys.stdin.isatty():
        return str(ask(f"New password for {name}", hide_input=True, confirmation_prompt="Repeat the password"))
    is_piped = path is None or path == STANDARD_INPUT
    source = "standard input" if is_piped else str(path)
    try:
        if path is None or is_piped:
            password = sys.stdin.buffer.readline(FILE_BYTES_MAX).decode("utf-8-sig").rstrip("\r\n")
        else:
            password = first_line(path)
    except UnicodeDecodeError as error:
        raise CommandFailed(f"the password in {source} is not UTF-8", exit_code=ExitCode.USAGE) from error
    if not password:
        raise CommandFailed(
            f"no password for {name} in {source}",
            exit_code=ExitCode.USAGE,
            hint="put the password on the first line of a file and use --new-password-file FILE",
        )
    return password


NewPasswordFileOption = typer.Option(
    "--new-password-file",
    metavar="FILE",
    help=(
        "File whose first line is the new password, or - for standard input. [default: prompt on a terminal, "
        "otherwise standard input]"
    ),
)
