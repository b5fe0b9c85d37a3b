"""The configuration of a node, parsed once into frozen sections.

Environment variables (`LOGCLUSTER_SECTION_KEY`) override `node.toml`, the file that `LOGCLUSTER_OVERRIDES` names
overrides both, and `--set` overrides everything. An unknown key or an invalid value fails at startup, with the key, the
value and the limit.

`sections` and `node` define the settings, `file` reads TOML, `overrides` applies the other sources, `values` validates
each value, and `checks` finds conflicts between values.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import msgspec

from logcluster.config.checks import find_conflicts
from logcluster.config.file import read_toml
from logcluster.config.node import NodeConfig
from logcluster.config.overrides import (
    ENVIRONMENT_PREFIX,
    apply_override,
    apply_overrides_file,
    apply_variable,
    resolve_placeholders,
    setting_types,
)
from logcluster.config.values import Tree, take_values
from logcluster.model.errors import InvalidConfig

_STAND_INS: Final[Tree] = {
    "cluster": {"id": "?"},
    "node": {"id": 0},
    "quorum": {"voters": ["0@127.0.0.1:7071"]},
    "data": {"dir": "."},
}
"""Placeholders for required settings that are missing or invalid, so that the others can still be checked."""


@dataclass(frozen=True, slots=True)
class Examined:
    """A configuration together with all of its errors.

    Attributes:
        config: None if the file cannot be read. Invalid values are replaced by defaults or placeholders.
        wrong: the keys of the invalid values, as `section.key`.
        sources: `file`, `environment` or `command line`, for each setting that one of them gives.
    """

    config: NodeConfig | None
    mistakes: tuple[InvalidConfig, ...]
    wrong: frozenset[str] = frozenset()
    sources: Mapping[str, str] = field(default_factory=dict)

    def require(self) -> NodeConfig:
        """Return the configuration, or raise one error that lists all its mistakes, as `load` does."""
        if self.config is not None and not self.mistakes:
            return self.config
        first, *others = self.mistakes
        if not others:
            raise first
        raise InvalidConfig(
            "\n".join(mistake.message for mistake in self.mistakes),
            hint=f"{first.hint}; run `logcluster serve --check` for advice on each error",
        ) from first


def load(
    path: Path | None, overrides: Iterable[str] = (), *, environment: Mapping[str, str] | None = None
) -> NodeConfig:
    """Read a `node.toml` and apply the environment and `section.key=value` overrides on top.

    Args:
        path: the file; None starts from nothing.
        environment: where `LOGCLUSTER_SECTION_KEY` and `LOGCLUSTER_OVERRIDES` are looked for; None: nowhere.
        overrides: each `section.key=value`, where the value is TOML (`7`, `true`, `["a"]`) or plain text.

    Raises:
        InvalidConfig: the file cannot be read or parsed, a key is unknown, a value is not allowed, or keys
            contradict each other; the message names key and limit.
    """
    return examine(path, overrides, environment=environment).require()


def examine(
    path: Path | None, overrides: Iterable[str] = (), *, environment: Mapping[str, str] | None = None
) -> Examined:
    """Load a configuration like `load`, but collect all errors instead of raising the first."""
    try:
        tree = {} if path is None else read_toml(path)
    except InvalidConfig as error:
        return Examined(None, (error,))
    mistakes: list[InvalidConfig] = []
    variables = environment or {}
    sources = {f"{section}.{key}": "file" for section, keys in tree.items() if isinstance(keys, dict) for key in keys}
    for name in sorted(variables):
        with _collecting(mistakes):
            apply_variable(tree, NodeConfig, name, variables[name])
    sources |= {key: "environment" for key, name in environment_variables().items() if variables.get(name)}
    with _collecting(mistakes):
        sources |= dict.fromkeys(apply_overrides_file(tree, variables), "file")
    for override in overrides:
        with _collecting(mistakes):
            apply_override(tree, override)
            sources[override.partition("=")[0].strip()] = "command line"
    wrong: set[str] = set()
    try:
        resolve_placeholders(tree, variables)
    except InvalidConfig as error:  # about the node's id
        mistakes.append(error)
        wrong.add("node.id")
        tree["node"]["id"] = _STAND_INS["node"]["id"]
        resolve_placeholders(tree, variables)
    values, problems = take_values(tree, NodeConfig)
    mistakes += problems.values()
    wrong |= problems.keys()
    for section, stand_ins in _STAND_INS.items():
        values[section] = stand_ins | values[section]
    config = msgspec.convert(values, NodeConfig)
    mistakes += [error for keys, error in find_conflicts(config) if wrong.isdisjoint(keys)]
    if config.node.process is not None:
        config = config.of_process(config.node.process)
    return Examined(config, tuple(mistakes), frozenset(wrong), sources)


@contextmanager
def _collecting(mistakes: list[InvalidConfig]) -> Iterator[None]:
    try:
        yield
    except InvalidConfig as error:
        mistakes.append(error)


def environment_variables() -> dict[str, str]:
    """The environment variable of every setting, by `section.key`."""
    return {
        f"{section}.{key}": f"{ENVIRONMENT_PREFIX}{section}_{key}".upper()
        for section, keys in setting_types(NodeConfig).items()
        for key in keys
    }
