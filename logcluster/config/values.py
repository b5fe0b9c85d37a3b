"""Validates each value of a configuration separately, so that all errors are reported at once."""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Mapping
from difflib import get_close_matches
from functools import cache
from typing import Any, Final, get_type_hints

import msgspec
from msgspec import inspect

from logcluster.model.abbreviation import truncated
from logcluster.model.errors import InvalidConfig
from logcluster.model.ids import Endpoint

SETTINGS_HINT: Final = "see docs/reference/settings.md for valid settings and values"
_SHOWN_CHARACTERS_MAX: Final = 60
_WITH_UNIT: Final = re.compile(r"[0-9][0-9.]* ?[A-Za-z]+")

Tree = dict[str, dict[str, Any]]


@cache
def section_types(root: type[msgspec.Struct]) -> dict[str, type[msgspec.Struct]]:
    """The sections of a configuration by name."""
    return {name: found for name, found in get_type_hints(root).items() if name in root.__struct_fields__}


@cache
def _fields(section: type[msgspec.Struct]) -> tuple[msgspec.structs.FieldInfo, ...]:
    return msgspec.structs.fields(section)


@cache
def _hints(section: type[msgspec.Struct]) -> dict[str, Any]:
    """The types of its fields, with their limits."""
    return get_type_hints(section, include_extras=True)


def take_values(tree: Mapping[str, Any], root: type[msgspec.Struct]) -> tuple[Tree, dict[str, InvalidConfig]]:
    """Return the valid values, and the error of each invalid one by `section.key`."""
    good: Tree = {}
    wrong: dict[str, InvalidConfig] = {}
    sections = section_types(root)
    for name in tree:
        if name not in sections:
            wrong[name] = _unknown(f"section [{name}]" if isinstance(tree[name], dict) else name, name, root)
    for name, section in sections.items():
        values = tree.get(name, {})
        good[name] = {}
        if not isinstance(values, dict):
            wrong[name] = InvalidConfig(
                f"{name} is a section, not a value", hint=f"write [{name}] on its own line, followed by its keys"
            )
            continue
        for key in values:
            if key not in section.__struct_fields__:
                wrong[f"{name}.{key}"] = _unknown(f"{name}.{key}", key, root, name)
        hints = _hints(section)
        for field in _fields(section):
            key = f"{name}.{field.name}"
            if field.name not in values:
                if field.required:
                    wrong[key] = InvalidConfig(f"{key} is missing", hint=SETTINGS_HINT)
                continue
            try:
                msgspec.convert(values[field.name], hints[field.name])
                good[name][field.name] = values[field.name]
            except msgspec.ValidationError:
                value = values[field.name]
                is_quoted = isinstance(value, str) and value.strip("-").isdigit()
                hint = "write numbers without quotation marks" if is_quoted else SETTINGS_HINT
                if isinstance(value, str) and _WITH_UNIT.fullmatch(value):
                    hint = "write the number without quotation marks and without a unit"
                wrong[key] = InvalidConfig(
                    f"{key} = {shown(value)}: must be {expected(key, hints[field.name])}", hint=hint
                )
    return good, wrong


def _unknown(what: str, name: str, root: type[msgspec.Struct], section: str = "") -> InvalidConfig:
    """Return the error for an unknown name, with the closest known name as a hint."""
    sections = section_types(root)
    keys = {part: found.__struct_fields__ for part, found in sections.items()}
    if section:
        elsewhere = [f"{part}.{name}" for part, names in keys.items() if name in names]
        near = elsewhere or [f"{section}.{close}" for close in _close(name, keys[section])]
        near = near or _close(f"{section}.{name}", [f"{part}.{key}" for part, names in keys.items() for key in names])
    else:
        elsewhere = [f"{part}.{name}" for part, names in keys.items() if name in names]
        near = elsewhere or [f"[{close}]" for close in _close(name, sections)]
    hint = f"did you mean {near[0]}?" if near else SETTINGS_HINT
    return InvalidConfig(f"{what} is unknown", hint=hint)


def _close(name: str, known: Collection[str]) -> list[str]:
    return get_close_matches(name.lower(), list(known), n=1)


def shown(value: object) -> str:
    """Format a value as it would appear in a file, truncated if it is long."""
    text = json.dumps(value, ensure_ascii=False, default=str)
    return truncated(text, _SHOWN_CHARACTERS_MAX)


def expected(key: str, annotation: object) -> str:
    """Describe the values that a setting accepts."""
    words = re.split(r"[._]", key)
    unit = " of bytes" if "bytes" in words else " of milliseconds" if "ms" in words else ""
    return _described(inspect.type_info(annotation), unit)


def _described(kind: inspect.Type, unit: str = "") -> str:
    match kind:
        case inspect.Metadata():
            return _described(kind.type, unit)
        case inspect.UnionType():
            return " or ".join(_described(one, unit) for one in kind.types if not isinstance(one, inspect.NoneType))
        case inspect.LiteralType():
            return " or ".join(map(json.dumps, kind.values))
        case inspect.IntType():
            high = kind.le if kind.lt is None else kind.lt - 1
            return f"a whole number{unit}{_limits(kind.ge, high)}"
        case inspect.FloatType():
            return f"a number{unit}{_limits(kind.ge, kind.le)}"
        case inspect.BoolType():
            return "true or false, without quotation marks"
        case inspect.StrType():
            return f"a quoted string{_limits(kind.min_length, kind.max_length, 'length ')}"
        case inspect.VarTupleType():
            length = _limits(kind.min_length, kind.max_length, "length ")
            return f"a list{length} in which each entry is {_described(kind.item_type)}"
    return "of another type"


def _limits(low: float | None, high: float | None, what: str = "") -> str:
    if low is None:
        return "" if high is None else f" ({what}at most {high})"
    return f" ({what}at least {low})" if high is None else f" ({what}{low} to {high})"


def parse_voter(text: str) -> tuple[int, Endpoint]:
    """Parse one entry of `quorum.voters`.

    Raises:
        InvalidConfig: the entry is not `ID@HOST:PORT`.
    """
    id_text, separator, address = text.partition("@")
    if not separator or not id_text.isdigit():
        raise InvalidConfig(f"quorum.voters: {text!r} must have the form ID@HOST:PORT", hint=SETTINGS_HINT)
    try:
        return int(id_text), Endpoint.parse(address)
    except ValueError as error:
        raise InvalidConfig(f"quorum.voters: {error}", hint=SETTINGS_HINT) from error
