"""The tables of docs/reference/settings.md: one for each section of `node.toml`, one for topics, one for groups.

The description of a node setting is the docstring below its field in `logcluster/config/sections.py`.
"""

from __future__ import annotations

import ast
import json
from collections.abc import Iterator, Mapping
from inspect import getdoc, getsource
from itertools import pairwise

import msgspec
from msgspec import inspect

from logcluster.config.dynamic import all_settings
from logcluster.config.node import NodeConfig
from logcluster.config.sections import Scope
from logcluster.config.values import section_types
from logcluster.core.metadata.config_keys import INT64_MAX, ConfigKey
from logcluster.core.metadata.group_config import GROUP_CONFIG_KEYS
from logcluster.core.metadata.topic_config import CONFIG_KEYS
from logcluster.core.metadata.topic_defaults import TOPIC_KEYS
from scripts.reference import table

HEADER = ("Setting", "Type", "Default", "Allowed values", "Description")
_DYNAMIC = {
    None: "",
    Scope.BROKER: " [Dynamic](#dynamic-settings).",
    Scope.CLUSTER: " [Dynamic](#dynamic-settings), cluster-wide only.",
}
_UNITS = {
    "_ms": ((86_400_000, "day"), (3_600_000, "hour"), (60_000, "minute")),
    "bytes": ((1 << 30, "GiB"), (1 << 20, "MiB")),
}


def sections() -> dict[str, str]:
    """Return the tables by marker name."""
    node = {name: _node_table(name, section) for name, section in section_types(NodeConfig).items()}
    return {
        **node,
        "topic defaults": table(
            ("Cluster setting", "Topic setting"), ((f"`{name}`", f"`{key}`") for name, key in TOPIC_KEYS.items())
        ),
        "topic settings": table(HEADER, _stored_rows(CONFIG_KEYS)),
        "group settings": table(HEADER, _stored_rows(GROUP_CONFIG_KEYS)),
    }


def _node_table(name: str, section: type[msgspec.Struct]) -> str:
    info = inspect.type_info(section)
    assert isinstance(info, inspect.StructType)
    descriptions, rows = _field_docstrings(section), []
    for field in info.fields:
        key = f"{name}.{field.name}"
        if field.name not in descriptions:
            raise ValueError(f"{key} needs a docstring below its field")
        type_name, allowed = _describe(field.type)
        default = "required" if field.required else _default(key, field.default)
        rows.append(
            (f"`{key}`", type_name, default, allowed, descriptions[field.name] + _DYNAMIC[all_settings()[key].scope])
        )
    return f"{getdoc(section)}\n\n{table(HEADER, rows)}"


def _field_docstrings(section: type[msgspec.Struct]) -> dict[str, str]:
    (definition,) = ast.parse(getsource(section)).body
    assert isinstance(definition, ast.ClassDef)
    return {
        ast.unparse(field.target): ast.literal_eval(following.value)
        for field, following in pairwise(definition.body)
        if isinstance(field, ast.AnnAssign) and isinstance(following, ast.Expr)
    }


def _describe(kind: inspect.Type) -> tuple[str, str]:
    """Return the name of a type and its allowed values."""
    match kind:
        case inspect.BoolType():
            return "boolean", ""
        case inspect.IntType():
            return "integer", _range(kind.ge, kind.le if kind.lt is None else kind.lt - 1)
        case inspect.StrType():
            return "string", _range(kind.min_length, kind.max_length, " characters") if kind.max_length else ""
        case inspect.LiteralType():
            return "string", ", ".join(f"`{value}`" for value in kind.values)
        case inspect.VarTupleType():
            return "list", _describe(kind.item_type)[1] or _range(kind.min_length, kind.max_length, " entries")
        case inspect.UnionType(types=(required, inspect.NoneType())):
            return _describe(required)
    raise ValueError(f"the settings reference cannot describe {kind}")


def _range(low: int | None, high: int | None, unit: str = "") -> str:
    if high is None:
        return "" if low is None else f"at least {low}{unit}"
    return f"at most {high}{unit}" if low is None else f"{low} to {high}{unit}"


def _default(key: str, value: object) -> str:
    if value is None:
        return "unset"
    if value in ("", ()):
        return "empty"
    if value == INT64_MAX:
        return "no limit (2⁶³ − 1)"
    text = f"`{value if isinstance(value, str) else json.dumps(value)}`"
    return text + _readable(key, value) if isinstance(value, int) else text


def _readable(key: str, value: int) -> str:
    """Repeat a long duration or a large size in a larger unit."""
    for marker, units in _UNITS.items():
        for size, unit in units if marker in key.replace(".", "_") else ():
            count, rest = divmod(value, size)
            if count > 0 and not rest:
                return f" ({count} {unit}{'s' if count > 1 and unit.islower() else ''})"
    return ""


def _stored_rows(keys: Mapping[str, ConfigKey]) -> Iterator[tuple[str, ...]]:
    for name, key in keys.items():
        yield (
            f"`{name}`",
            key.parse.type_name,
            _default(name, key.parse(key.default)),
            key.parse.allowed,
            key.description,
        )
