"""The only module that writes text for commands. It escapes control characters in everything that it prints.

The record contents that `consume` prints are data and bypass this module.
"""

from __future__ import annotations

import typer

from logcluster.model.printable import printable, printable_json


def echo(*lines: str, err: bool = False, nl: bool = True, fg: str | None = None, bold: bool = False) -> None:
    """Print each argument as one line; line breaks within an argument are escaped like other controls.

    Args:
        err: write to standard error.
        nl: end the last line.
        fg: the colour, on a terminal.
    """
    text = "\n".join(map(printable, lines))
    typer.echo(typer.style(text, fg=fg, bold=bold or None) if fg or bold else text, err=err, nl=nl)


def echo_json(value: object, *, indent: int | None = None, err: bool = False) -> None:
    """Print one JSON document; on one line unless it is indented."""
    typer.echo(printable_json(value, indent=indent), err=err)


def clear_screen() -> None:
    """Empty the terminal and move the cursor to the top."""
    typer.echo("\x1b[H\x1b[2J", nl=False)


def hanging(text: str, indent: str) -> list[str]:
    """The lines of a message, with all but the first indented so that none can pass for a message of its own."""
    first, *others = text.split("\n")
    return [first, *(indent + line for line in others)]


def echo_error(message: str, *, remark: str = "", hint: str = "") -> None:
    """Print an error to standard error, followed by a remark and a hint if there are any."""
    indent = " " * len("error: ")
    echo("error: ", fg="red", bold=True, err=True, nl=False)
    echo(*hanging(message, indent), err=True)
    if remark:
        echo(f"{indent}{remark}", err=True)
    if hint:
        echo(*hanging(f"next:  {hint}", indent), err=True)
