"""Lays out `--help` so that a command's own options are not lost among the global ones."""

from __future__ import annotations

import textwrap
from typing import Any, Final

from typer.core import TyperCommand, TyperGroup

from logcluster.cli.usage_errors import reporting_usage_errors

GLOBAL_PANEL: Final = "Global options"
"""The `rich_help_panel` of the options that every command accepts. Plain help uses it as a section title."""
_SEE_ROOT: Final = "`logcluster --help` describes them."


class Command(TyperCommand):
    """A command whose help only names the global options, after its own."""

    def format_options(self, ctx: Any, formatter: Any) -> None:
        _write_parameters(self, ctx, formatter)


class Group(TyperGroup):
    """A command group whose help lists the commands before the options. It also reports usage errors."""

    def make_context(self, *args: Any, **kwargs: Any) -> Any:
        with reporting_usage_errors():
            return super().make_context(*args, **kwargs)

    def invoke(self, ctx: Any) -> Any:
        with reporting_usage_errors():
            return super().invoke(ctx)

    def format_options(self, ctx: Any, formatter: Any) -> None:
        self.format_commands(ctx, formatter)
        _write_parameters(self, ctx, formatter)


def is_global(parameter: object) -> bool:
    """Return whether a parameter is one of the options that every command accepts."""
    return getattr(parameter, "rich_help_panel", None) == GLOBAL_PANEL


def _write_parameters(command: TyperCommand | TyperGroup, context: Any, formatter: Any) -> None:
    sections: dict[str, list[tuple[str, str]]] = {"Arguments": [], "Options": [], GLOBAL_PANEL: []}
    for parameter in command.get_params(context):
        record = parameter.get_help_record(context)
        if record is not None:
            own = "Arguments" if parameter.param_type_name == "argument" else "Options"
            sections[GLOBAL_PANEL if is_global(parameter) else own].append(record)
    for title, records in sections.items():
        if records:
            with formatter.section(title):
                if title == GLOBAL_PANEL and context.parent is not None:
                    _write_global_names(command, formatter)
                else:
                    formatter.write_dl(records)


def _write_global_names(command: TyperCommand | TyperGroup, formatter: Any) -> None:
    """Only the help of the root command describes the global options."""
    names = ", ".join("/".join(option.opts) for option in command.params if is_global(option))
    indent = " " * formatter.current_indent
    for line in [*textwrap.wrap(names, formatter.width - len(indent), break_on_hyphens=False), _SEE_ROOT]:
        formatter.write(f"{indent}{line}\n")
