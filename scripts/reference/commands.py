"""The generated sections of docs/reference/commands.md, from the same command tree that `--help` uses."""

from __future__ import annotations

import inspect
import re
import textwrap
from collections.abc import Iterator
from enum import Enum
from typing import Any, get_args

import typer.main

from logcluster.cli.app import app
from logcluster.cli.command import EXAMPLE_HEADING
from logcluster.cli.failures import EXIT_CODE_MEANINGS
from logcluster.cli.help_layout import is_global
from scripts.reference import table

_ROOT = "logcluster"
_LINE_LENGTH_MAX = 100
_BRACKETS = re.compile(r" \[(?:env var: (?P<variable>\w+))?(?:; )?(?:default: (?P<default>.*))?\]$")
"""A variable or default that the help states itself, because Typer does not know it."""
_LITERAL = re.compile(
    r"""
    `[^`]*`                                              # already code
    | (?<![\w-])(?:--?[a-zA-Z][\w-]*(?:\ json)?|\+N)     # options
    | '[\w:]*\*'                                         # wildcards
    | (?:%[a-zA-Z%]|\\(?:xNN|.))+ | \{\w+\}              # placeholders and escapes of templates
    | \$?\b[A-Z]+(?:_[A-Z]+)+[\w/]* | ~/[\w./]+\w        # variables and paths
    | \b\w+\*\w+
    """,
    re.VERBOSE,
)


def sections() -> dict[str, str]:
    """The global options, the exit codes, and a heading for every command and command group."""
    root: Any = typer.main.get_command(app)
    headings = root.sections()
    names = [name for section in headings.values() for name in section]
    return {
        "global options": _options(root, [option for option in root.params if is_global(option)]),
        "exit codes": table(("Code", "Meaning"), ([str(int(code)), text] for code, text in EXIT_CODE_MEANINGS.items())),
        "overview": "\n\n".join(_overview(root, title, section) for title, section in headings.items()),
        "commands": "\n\n".join(part for name in names for part in _command([name], root.commands[name])),
    }


def _overview(root: Any, title: str, names: list[str]) -> str:
    rows = ([f"[`{name}`](#{name})", _paragraphs(root.commands[name].help)[0]] for name in names)
    return table((title, "Purpose"), rows)


def _command(path: list[str], command: Any) -> Iterator[str]:
    """The blocks that document a command, or a group with all its commands."""
    description, _, examples = command.help.partition(EXAMPLE_HEADING)
    yield f"{'#' * (len(path) + 1)} {' '.join(path)}"
    for paragraph in _paragraphs(description):
        yield textwrap.fill(paragraph, _LINE_LENGTH_MAX, break_on_hyphens=False, break_long_words=False)
    if hasattr(command, "commands"):
        for name, child in command.commands.items():
            yield from _command([*path, name], child)
        return
    arguments = [parameter for parameter in command.params if parameter.param_type_name == "argument"]
    options = [parameter for parameter in command.params if parameter not in arguments and not is_global(parameter)]
    required = [f"{option.opts[-1]} {option.metavar}" for option in options if option.required]
    yield f"```text\n{' '.join([_ROOT, *path, *map(_usage, arguments), *required, '[OPTIONS]'])}\n```"
    if arguments:
        yield table(("Argument", "Description", "Default"), (_row(command, one) for one in arguments))
    if options:
        yield _options(command, options)
    yield f"```sh\n{textwrap.dedent(examples)}\n```"


def _options(command: Any, options: list[Any]) -> str:
    return table(("Option", "Description", "Default"), (_row(command, option) for option in options))


def _row(command: Any, parameter: Any) -> list[str]:
    # Read from the annotation, because Typer's own representation of types differs between its releases.
    value_type, declared = get_args(inspect.signature(command.callback).parameters[parameter.name].annotation)  # noqa: TID251
    while get_args(value_type):
        value_type = get_args(value_type)[0]
    description = _markdown(_BRACKETS.sub("", parameter.help))
    if issubclass(value_type, Enum):
        description += f" Values: {', '.join(f'`{member.value}`' for member in value_type)}."
    if declared.max is not None:
        description += f" Range: {declared.min} to {declared.max}."
    stated = _BRACKETS.search(parameter.help)
    variable = parameter.envvar or (stated and stated["variable"])
    default = _default(parameter, stated["default"] if stated else None)
    sources = ", otherwise ".join(filter(None, [variable and f"`{variable}`", default]))
    return [f"`{_name(parameter, value_type)}`", description, sources]


def _default(parameter: Any, stated: str | None) -> str:
    if stated:
        return _markdown(stated) if " " in stated or stated in {"all", "none", "unlimited"} else f"`{stated}`"
    if parameter.required:
        return "required"
    value = parameter.default.value if isinstance(parameter.default, Enum) else parameter.default
    return "" if value is None or value is False or value == "" else f"`{value}`"


def _name(parameter: Any, value_type: type) -> str:
    """An argument's placeholder, or an option's flags with the placeholder of its value."""
    if parameter.param_type_name == "argument":
        return _placeholder(parameter)
    flags = ", ".join([*sorted(parameter.opts, key=len), *parameter.secondary_opts])
    if value_type is bool:
        return flags
    word = "N" if value_type in (int, float) else max(parameter.opts, key=len).rpartition("-")[2].upper()
    return f"{flags} {parameter.metavar or word}"


def _placeholder(argument: Any) -> str:
    return str(argument.metavar or argument.name.upper()).removesuffix("...")


def _usage(argument: Any) -> str:
    name = _placeholder(argument) + ("" if argument.nargs == 1 else "...")
    return name if argument.required else f"[{name}]"


def _paragraphs(text: str) -> list[str]:
    return [_markdown(" ".join(paragraph.split())) for paragraph in text.split("\n\n")]


def _markdown(text: str) -> str:
    """Put options, wildcards and escapes in code font, so that Markdown does not interpret them."""
    return _LITERAL.sub(lambda found: f"`{found[0].strip('`')}`", text)
