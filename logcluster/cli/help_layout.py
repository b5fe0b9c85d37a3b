"""Lays out `--help` so that a command's own options are not lost among the global ones."""

from __future__ import annotations

from typing import Any, Final

from typer.core import TyperCommand, TyperGroup

GLOBAL_PANEL: Final = "Global options"
"""The `rich_help_panel` of the options that every command accepts. Plain help uses it as a section title."""


class Command(TyperCommand):
    """A command whose help lists the global options last."""

    def format_options(self, ctx: Any, formatter: Any) -> None:
        _write_parameters(self, ctx, formatter)


class Group(TyperGroup):
    """A command group whose help lists the commands before the options."""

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
                formatter.write_dl(records)
