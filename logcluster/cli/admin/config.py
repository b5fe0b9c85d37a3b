"""`logcluster config`: shows the settings of the nodes, and changes the dynamic ones."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Annotated, Final

import typer

from logcluster.cli.admin.topics import DryRunOption
from logcluster.cli.command import command, new_group
from logcluster.cli.completion import complete_brokers
from logcluster.cli.connection import client_within
from logcluster.cli.global_options import Settings
from logcluster.cli.output import done, note, print_json, print_table

if TYPE_CHECKING:
    from logcluster.client.admin.node_settings import ClusterSettings, SettingFacts, SettingValue

configs = new_group("Show and change the settings of running nodes.")

COLUMNS: Final = ["name", "value", "source", "default", "dynamic", "nodes"]
CELL_CHARACTERS_MAX: Final = 40
"""In the table of all settings, where one long path would push every other column off the screen."""


def complete_names(incomplete: str) -> list[str]:
    """Complete the name of a node setting."""
    try:
        from logcluster.config.dynamic import named_settings
    except ImportError:  # the server extra is not installed
        return []
    return [name for name in named_settings() if name.startswith(incomplete)]


BrokerOption = Annotated[
    int | None,
    typer.Option(
        "--broker",
        metavar="ID",
        min=0,
        max=2**31 - 1,
        help="Only this broker or controller. [default: the whole cluster]",
        autocompletion=complete_brokers,
    ),
]


@command(
    configs,
    "show",
    example="logcluster config show\nlogcluster config show log.level --broker 1\nlogcluster config show --dynamic",
)
async def show(
    settings: Settings,
    names: Annotated[
        list[str] | None,
        typer.Argument(metavar="KEY", help="Settings to show. [default: all]", autocompletion=complete_names),
    ] = None,
    broker: BrokerOption = None,
    dynamic: Annotated[bool, typer.Option("--dynamic", help="Only settings that `config set` can change.")] = False,
) -> None:
    """Show the settings in effect, with source and default.

    A setting has one row for each value that some node uses. From the highest precedence to the lowest, the source is
    `broker` (set with --broker), `cluster`, `command line`, `environment`, `file` or `default`. Nodes that do not
    respond are named on standard error.
    """
    async with client_within(settings) as client:
        found = await client.admin.describe_settings(names or (), broker_id=broker)
    chosen = [facts for facts in found.settings.values() if facts.is_dynamic or not dynamic]
    if settings.is_json:
        print_json([setting_json(facts, found) for facts in chosen])
    else:
        is_cut = not names and broker is None
        print_table(COLUMNS, [row for facts in chosen for row in _rows(facts, is_cut=is_cut, broker=broker)])
    for node_id, reason in found.unreachable.items():
        note(f"warning: node {node_id} is not shown: {reason}")
    _warn_of_ignored(found)


def _by_value(facts: SettingFacts) -> list[tuple[SettingValue, list[int]]]:
    """Group the nodes by value and source, with the overrides last and otherwise the most common value first."""
    groups: dict[SettingValue, list[int]] = {}
    for node_id, value in facts.nodes.items():
        groups.setdefault(value, []).append(node_id)
    return sorted(groups.items(), key=lambda item: (item[0].source == "broker", -len(item[1])))


def _rows(facts: SettingFacts, *, is_cut: bool, broker: int | None) -> list[dict[str, object]]:
    groups = _by_value(facts)
    return [
        {
            "name": facts.name,
            "value": (_cut(value.value) if is_cut else value.value) or '""',
            "source": value.source,
            "default": '""' if facts.default_value == "" else facts.default_value,
            "dynamic": facts.is_dynamic,
            "nodes": "all" if len(groups) == 1 and broker is None else node_ids,
        }
        for value, node_ids in groups
    ]


def _cut(text: str) -> str:
    return text if len(text) <= CELL_CHARACTERS_MAX else f"...{text[3 - CELL_CHARACTERS_MAX :]}"


def setting_json(facts: SettingFacts, found: ClusterSettings) -> dict[str, object]:
    """One setting with its stable field names. `value` and `source` are those of most nodes without an override."""
    groups = _by_value(facts)
    usual = groups[0][0] if groups else None
    return {
        "name": facts.name,
        "value": usual and usual.value,
        "source": usual and usual.source,
        "default": facts.default_value,
        "dynamic": facts.is_dynamic,
        "per_broker": facts.is_per_broker,
        "cluster_value": found.cluster.get(facts.name),
        "differs": len({value.value for value, _ in groups}) > 1,
        "nodes": [
            {
                "node_id": node_id,
                "value": facts.nodes[node_id].value if node_id in facts.nodes else None,
                "source": facts.nodes[node_id].source if node_id in facts.nodes else None,
                "override": found.overrides.get(node_id, {}).get(facts.name),
                "problem": found.unreachable.get(node_id) or found.ignored.get(node_id, {}).get(facts.name),
            }
            for node_id in sorted({*facts.nodes, *found.unreachable})
        ],
    }


@command(
    configs,
    "set",
    example="logcluster config set broker.retention_check_interval_ms=60000\n"
    "logcluster config set log.retention.ms=2592000000\n"
    "logcluster config set log.level debug --broker 1",
)
async def set_(
    settings: Settings,
    words: Annotated[
        list[str],
        typer.Argument(
            metavar="KEY=VALUE",
            help="Settings to change, as KEY=VALUE or as KEY VALUE.",
            autocompletion=complete_names,
        ),
    ],
    broker: BrokerOption = None,
    dry_run: DryRunOption = False,
) -> None:
    """Change dynamic settings without a restart.

    Either all values are stored or none. They survive restarts, and take precedence over node.toml, the environment and
    --set. The command returns when they are in effect. It names each node that does not respond within four seconds,
    or that cannot use a value, and still exits with code 0.

    Topic defaults, such as log.retention.ms, also apply to the existing topics that do not set their own value.
    """
    values = _pairs(words)
    async with client_within(settings) as client:
        found = await client.admin.alter_settings(values, broker_id=broker, validate_only=dry_run)
    stored = found.cluster if broker is None else found.overrides.get(broker, {})
    if not dry_run:
        values = {name: stored.get(name, text) for name, text in values.items()}
    shown = ", ".join(f"{name}={text}" for name, text in values.items())
    text = f"{'would set' if dry_run else 'set'} {shown} for {_whom(broker)}"
    _report(settings, found, {"set": values}, text, broker=broker, dry_run=dry_run)


@command(configs, "unset", example="logcluster config unset log.level\nlogcluster config unset log.level --broker 1")
async def unset(
    settings: Settings,
    names: Annotated[
        list[str], typer.Argument(metavar="KEY", help="Settings to restore.", autocompletion=complete_names)
    ],
    broker: BrokerOption = None,
    dry_run: DryRunOption = False,
) -> None:
    """Remove dynamic values.

    Nodes then use the next source: the cluster-wide value, their own configuration, or the default. Removing a value
    that is not set succeeds. Without --broker, the overrides of single brokers remain.
    """
    async with client_within(settings) as client:
        found = await client.admin.alter_settings(unset=names, broker_id=broker, validate_only=dry_run)
    text = f"{'would unset' if dry_run else 'unset'} {', '.join(names)} for {_whom(broker)}"
    now = [
        f"{facts.name}={value.value} ({value.source})"
        for facts in found.settings.values()
        for value, _ in _by_value(facts)[:1]
    ]
    if now and not dry_run:
        text += f"; now {', '.join(now)}"
    _report(settings, found, {"unset": names}, text, broker=broker, dry_run=dry_run)


def _pairs(words: Sequence[str]) -> dict[str, str]:
    """Read `KEY=VALUE` and `KEY VALUE`, in any mixture."""
    values: dict[str, str] = {}
    rest = iter(words)
    for word in rest:
        name, separator, text = word.partition("=")
        value = text if separator else next(rest, None)
        if value is None or not name or (not separator and value.startswith("=")):
            raise typer.BadParameter(f"expected KEY=VALUE or KEY VALUE, but got {' '.join(words)!r}")
        if name in values:
            raise typer.BadParameter(f"{name} is given twice")
        values[name] = value
    return values


def _whom(broker: int | None) -> str:
    return "the cluster" if broker is None else f"broker {broker}"


def _report(
    settings: Settings,
    found: ClusterSettings,
    change: dict[str, object],
    text: str,
    *,
    broker: int | None,
    dry_run: bool,
) -> None:
    facts = {
        "broker_id": broker,
        **change,
        "dry_run": dry_run,
        "settings": [setting_json(one, found) for one in found.settings.values()],
        "unreachable": list(found.unreachable),
    }
    done(settings, facts, text)
    if dry_run:
        return
    for node_id, reason in found.unreachable.items():
        note(f"warning: node {node_id} was not reached, and applies the change when it is back: {reason}")
    _warn_of_ignored(found)
    for node_id, overrides in found.overrides.items() if broker is None else ():
        for name in overrides.keys() & found.settings.keys():
            remove = f"logcluster config unset {name} --broker {node_id}"
            note(f"note: broker {node_id} keeps its override {name}={overrides[name]}; remove it with `{remove}`")


def _warn_of_ignored(found: ClusterSettings) -> None:
    for node_id, reasons in found.ignored.items():
        for name, reason in reasons.items():
            note(f"warning: node {node_id} ignores the dynamic value of {name}: {reason}")
