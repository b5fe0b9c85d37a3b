"""The root command, and the table that maps each command to its module.

Each command group has its own module with a `typer.Typer`. Only the module of the invoked command is imported, because
importing all of them takes longer than most commands run. Help is plain text, because importing Rich would double that
time.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping, Sequence
from importlib import import_module
from typing import Annotated, Any, Final, NamedTuple

import typer

from logcluster.cli.command import report_os_error, taking_global_options
from logcluster.cli.failures import silence
from logcluster.cli.global_options import Settings
from logcluster.cli.help_layout import Group
from logcluster.cli.local_node import CONFIG_VARIABLE
from logcluster.cli.terminal import echo

COMPLETION_VARIABLE: Final = "_LOGCLUSTER_COMPLETE"
"""Set by a shell that requests completions."""
EPILOG: Final = "Get started: logcluster dev up -n 3 --detach"
NODE_EPILOG: Final = "Check this node: logcluster node status"


class Part(NamedTuple):
    """The top-level commands that one module provides."""

    names: tuple[str, ...]
    module: str
    attribute: str
    """A group, or `register`, which adds the commands to the root."""


SECTIONS: Final = {
    "Everyday commands": (
        Part(("dev",), ".dev", "app"),
        Part(("produce", "consume"), ".data.commands", "register"),
        Part(("topic",), ".admin.topics", "topics"),
        Part(("group",), ".admin.group", "groups"),
        Part(("queue",), ".admin.queue", "queues"),
        Part(("dlq",), ".admin.dlq", "letters"),
        Part(("worker",), ".worker.commands", "register"),
        Part(("profile",), ".profile", "app"),
    ),
    "Monitoring": (
        Part(("top",), ".top.commands", "register"),
        Part(("console",), ".console", "register"),
        Part(("doctor",), ".doctor.commands", "register"),
        Part(("debug",), ".debug.commands", "app"),
    ),
    "Protocols and features": (
        Part(("amqp",), ".amqp.commands", "app"),
        Part(("mqtt",), ".admin.mqtt", "app"),
        Part(("schedule",), ".admin.schedule", "schedules"),
        Part(("txn",), ".admin.txn", "transactions"),
        Part(("schema",), ".schema", "schemas"),
        Part(("registry",), ".registry", "register"),
    ),
    "Cluster administration": (
        Part(("serve",), ".serve.commands", "register"),
        Part(("cluster",), ".admin.brokers", "clusters"),
        Part(("broker",), ".admin.brokers", "brokers"),
        Part(("node",), ".admin.node_status", "nodes"),
        Part(("partition",), ".admin.brokers", "partitions"),
        Part(("config",), ".admin.config", "configs"),
        Part(("apply",), ".apply", "register"),
    ),
    "Security": (
        Part(("user",), ".admin.users", "users"),
        Part(("acl",), ".admin.acl", "acls"),
        Part(("quota",), ".admin.quota", "quotas"),
        Part(("certificate",), ".admin.certificates", "certificates"),
    ),
    "Disaster recovery": (
        Part(("backup",), ".backup", "app"),
        Part(("standby",), ".standby.commands", "app"),
    ),
    "Deployment and testing": (
        Part(("generate",), ".generate.commands", "app"),
        Part(("kubernetes",), ".kubernetes.commands", "app"),
        Part(("bench",), ".bench.commands", "app"),
        Part(("sim",), "logcluster_sim.cli.commands", "app"),
    ),
}
"""The headings of the help and of the command reference, with their commands."""
PARTS: Final = tuple(part for parts in SECTIONS.values() for part in parts)


class Root(Group):
    """The root command, whose help lists the commands under headings."""

    def sections(self) -> dict[str, list[str]]:
        """The names of the loaded commands, by heading."""
        return {
            title: [name for part in parts for name in part.names if name in self.commands]
            for title, parts in SECTIONS.items()
        }

    def format_commands(self, ctx: Any, formatter: Any) -> None:
        width = max(map(len, self.commands))
        limit = formatter.width - 6 - width
        for title, names in self.sections().items():
            if names:
                with formatter.section(title):
                    formatter.write_dl(
                        [(name.ljust(width), self.commands[name].get_short_help_str(limit)) for name in names]
                    )


def _print_version(value: bool) -> None:
    if value:
        from logcluster import __version__
        from logcluster.runtime.build import running_build
        from logcluster.runtime.interpreter import running_interpreter

        echo(f"logcluster {__version__}", str(running_interpreter()), f"{running_build()} build")
        raise typer.Exit


VersionOption = Annotated[
    bool, typer.Option("--version", callback=_print_version, is_eager=True, help="Print the version and exit.")
]


def build(name: str | None = None) -> typer.Typer:
    """The command line, with all commands or the one of that name only; with all, too, if there is none."""
    root = typer.Typer(
        name="logcluster",
        cls=Root,
        help="Run, use and administer logcluster, a replicated commit log and queue.",
        no_args_is_help=True,
        rich_markup_mode=None,
        pretty_exceptions_enable=False,
        context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 110},
        epilog=NODE_EPILOG if os.environ.get(CONFIG_VARIABLE) else EPILOG,
    )
    root.callback()(taking_global_options({"version": VersionOption}))
    for part in [part for part in PARTS if name in part.names] or PARTS:
        found = getattr(import_module(part.module, __package__), part.attribute)
        if part.attribute == "register":
            found(root)
        else:
            root.add_typer(found, name=part.names[0])
    return root


def named_command(arguments: Sequence[str], environment: Mapping[str, str]) -> str | None:
    """The first word of a command line, or of the one that is being completed behind that word."""
    if COMPLETION_VARIABLE not in environment:
        return arguments[0] if arguments else None
    # bash says which word the cursor is in; other shells give the line up to there.
    line = environment.get("COMP_WORDS")
    if line is not None:
        is_behind = environment.get("COMP_CWORD", "0") not in {"0", "1"}
    else:
        line = environment.get("_TYPER_COMPLETE_ARGS", "")
        is_behind = len(line.split()) > 2 or line[-1:].isspace()
    words = line.split()
    return words[1] if is_behind and len(words) > 1 else None


def main() -> None:
    """Run any command line except a plain `serve`, which `logcluster.__main__` starts directly."""
    if COMPLETION_VARIABLE in os.environ:
        silence(sys.stderr)  # a shell that waits for names would show it
    try:
        build(named_command(sys.argv[1:], os.environ))(prog_name="logcluster")
    except OSError as error:
        # Outside of a command: the help or the version could not be printed.
        sys.exit(report_os_error(Settings(), error))
