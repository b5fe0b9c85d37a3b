"""Validates each value of a configuration separately, so that all errors are reported at once."""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping
from difflib import get_close_matches
from functools import cache
from typing import Any, Final, get_type_hints

import msgspec

from logcluster.model.errors import InvalidConfig
from logcluster.model.ids import Endpoint

_HINT: Final = "see docs/reference/settings.md for valid settings and values"
_SHOWN_CHARACTERS_MAX: Final = 60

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
                    wrong[key] = InvalidConfig(f"{key} is missing", hint=_HINT)
                continue
            try:
                msgspec.convert(values[field.name], hints[field.name])
                good[name][field.name] = values[field.name]
            except msgspec.ValidationError as error:
                value = values[field.name]
                is_quoted = isinstance(value, str) and value.strip("-").isdigit()
                hint = "write numbers without quotation marks" if is_quoted else _HINT
                wrong[key] = InvalidConfig(f"{key} = {shown(value)}: {_readable(str(error))}", hint=hint)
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
    hint = f"did you mean {near[0]}?" if near else _HINT
    return InvalidConfig(f"{what} is unknown", hint=hint)


def _close(name: str, known: Collection[str]) -> list[str]:
    return get_close_matches(name.lower(), list(known), n=1)


def shown(value: object) -> str:
    """Format a value as it would appear in a file, truncated if it is long."""
    text = json.dumps(value, ensure_ascii=False, default=str)
    return text if len(text) <= _SHOWN_CHARACTERS_MAX else text[:_SHOWN_CHARACTERS_MAX] + "..."


def _readable(message: str) -> str:
    """Turn msgspec's "Expected `int` <= 9 - at `$[1]`" into "entry 2: expected `int` <= 9"."""
    text, _, where = message.rpartition(" - at ")
    text = text or message
    text = text[0].lower() + text[1:]
    index = where.strip("`$[]")
    return f"entry {int(index) + 1}: {text}" if index.isdigit() else text


def parse_voter(text: str) -> tuple[int, Endpoint]:
    """Parse one entry of `quorum.voters`.

    Raises:
        InvalidConfig: the entry is not `ID@HOST:PORT`.
    """
    id_text, separator, address = text.partition("@")
    if not separator or not id_text.isdigit():
        raise InvalidConfig(f"quorum.voters: {text!r} must have the form ID@HOST:PORT")
    try:
        return int(id_text), Endpoint.parse(address)
    except ValueError as error:
        raise InvalidConfig(f"quorum.voters: {error}") from error
