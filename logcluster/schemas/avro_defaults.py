"""Turns the JSON defaults of an Avro schema into values of their types.

Pure. fastavro takes a default as it is in JSON when it writes. When it reads, it applies the logical type only from
release 1.17, and not exactly (see `avro_logical`).
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

from logcluster.schemas.avro_limits import DEPTH_MAX, VALUES_MIN
from logcluster.schemas.formats.avro_logical import logical_attributes, logical_value
from logcluster.schemas.formats.avro_schema import ParsedAvro

_JSON_TYPES: Final[Mapping[str, tuple[type, ...]]] = {
    "null": (type(None),),
    "boolean": (bool,),
    "int": (int,),
    "long": (int,),
    "float": (int, float, str),
    "double": (int, float, str),
    "array": (list,),
    "map": (dict,),
    "record": (dict,),
    "error": (dict,),
}
"""The defaults of all other types are strings."""
_COERCED: Final = frozenset({"float", "double", "array", "map", "record", "error"})
"""fastavro's reader forces the default of a union into its first branch, if that has one of these types."""


def with_defaults(parsed: ParsedAvro, *, for_reading: bool) -> Any:
    """The schema for fastavro, with converted defaults. One that does not match its type stays as it is."""
    schema, named = parsed.for_fastavro(_without_logical_type if for_reading else None)
    for name, definition in named.items():
        originals = parsed.named_types.get(name, {}).get("fields", ())
        for field, original in zip(definition.get("fields", ()), originals, strict=False):
            if "default" not in original:
                continue
            defaults = _Defaults(parsed.named_types, is_logical=for_reading)
            kind = original["type"]
            with suppress(ValueError):
                index, field["default"] = defaults.first_match(kind, original["default"], 0)
                if for_reading and index and defaults.definition(kind[0])["type"] in _COERCED:
                    field["type"].insert(0, field["type"].pop(index))
    return schema


def _without_logical_type(schema: dict[str, Any], _field: tuple[str, ...]) -> dict[str, Any]:
    """Stored values get the writer's logical type. fastavro would apply the reader's only to a converted default."""
    return {key: value for key, value in schema.items() if key != "logicalType"}


class _Defaults:
    """Converts one default. Its methods raise `ValueError` if the default does not match the type."""

    def __init__(self, named: Mapping[str, Any], *, is_logical: bool) -> None:
        self._named = named
        self._is_logical = is_logical
        self._steps_left = VALUES_MIN

    def definition(self, schema: Any) -> Any:
        return self._named.get(schema, {"type": schema}) if isinstance(schema, str) else schema

    def first_match(self, schema: Any, default: Any, depth: int) -> tuple[int, Any]:
        """The index of the first branch that the default matches, and its value."""
        self._steps_left -= 1
        if depth < DEPTH_MAX and self._steps_left >= 0:  # the default of a record may contain itself
            for index, branch in enumerate(schema if isinstance(schema, list) else [schema]):
                with suppress(ValueError, ArithmeticError):
                    return index, self._value(self.definition(branch), default, depth + 1)
        raise ValueError("the default matches no branch")

    def _value(self, schema: Any, default: Any, depth: int) -> Any:
        kind, value = schema["type"], default
        if type(default) not in _JSON_TYPES.get(kind, (str,)) or (kind == "enum" and default not in schema["symbols"]):
            raise ValueError("the default has another type")
        if kind == "array":
            return [self.first_match(schema["items"], item, depth)[1] for item in default]
        if kind == "map":
            return {key: self.first_match(schema["values"], item, depth)[1] for key, item in default.items()}
        if kind in {"record", "error"}:
            return {
                one["name"]: self.first_match(one["type"], default.get(one["name"], one.get("default", ...)), depth)[1]
                for one in schema["fields"]
            }
        if kind in {"float", "double"}:
            if isinstance(default, str) and default not in {"NaN", "Infinity", "-Infinity"}:
                raise ValueError("the default is not a number")
            return float(default)
        if kind in {"bytes", "fixed"}:
            value = default.encode("latin-1")
            if kind == "fixed" and len(value) != schema["size"]:
                raise ValueError("the default has another size")
        logical = logical_attributes(schema) if self._is_logical else {}
        return logical_value(value, schema | logical) if logical else value
