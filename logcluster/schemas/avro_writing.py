"""Chooses the branches of Avro's unions, and refuses the values that a type would change. Pure.

fastavro takes the first branch that accepts a value, whatever its class, and converts without asking: a large integer
to a float, or a datetime to its date. The steps here name each branch for it, and exist only where a schema needs one.
"""

from __future__ import annotations

import datetime
import enum
import math
import struct
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

import fastavro

from logcluster.schemas.classes import attribute_names, is_model

Step = Callable[[Any, Any], Any]
"""Takes a valid plain value, and the object that it came from or None. Returns what fastavro is to write."""
_RECORDS: Final = ("record", "error")
_FORMATS: Final = {"float": "<f", "double": "<d"}


class WritingSteps:
    """Builds the steps for a schema in fastavro's form.

    Args:
        names_branches: Whether a tuple means `(name of a union's branch, value)`, instead of an array.
    """

    def __init__(self, named: Mapping[str, Any], *, names_branches: bool) -> None:
        self._named = named
        self._names_branches = names_branches
        self._steps: dict[str, Step | None] = {}

    def step(self, schema: Any, field: str = "the value") -> Step | None:
        """The step for a type; None if fastavro writes all its values correctly."""
        if isinstance(schema, list):
            return self._union(schema, field)
        definition = self._definition(schema)
        kind = definition["type"]
        if kind in _RECORDS:
            return self._record(definition)
        if kind in {"array", "map"}:
            inner = self.step(definition["items" if kind == "array" else "values"], field)
            return inner and partial(_each_item if kind == "array" else _each_entry, inner)
        if kind in _FORMATS:
            return partial(_number, kind, field)
        logical = definition.get("logicalType", "")
        if logical.startswith("timestamp-"):
            return partial(_instant, logical, field)
        return partial(_time, logical, field) if logical.startswith(("date", "time-", "local-")) else None

    def _definition(self, schema: Any) -> Any:
        return self._named.get(schema, {"type": schema}) if isinstance(schema, str) else schema

    def _record(self, definition: Any) -> Step | None:
        name = definition["name"]
        if name not in self._steps:
            steps: dict[str, Step] = {}
            self._steps[name] = partial(_each_field, steps)  # for the fields that refer to this record
            for field in definition["fields"]:
                if step := self.step(field["type"], f"{name}.{field['name']}"):
                    steps[field["name"]] = step
            if not steps:
                self._steps[name] = None
        return self._steps[name]

    def _union(self, schema: list[Any], field: str) -> Step | None:
        branches = [(self._definition(one), self.step(one, field)) for one in schema]
        branches = [(definition, step) for definition, step in branches if definition["type"] != "null"]
        if len(branches) < 2 and not any(step or one["type"] == "array" for one, step in branches):
            return None

        def choose(plain: Any, source: Any) -> Any:
            candidates = branches
            if self._names_branches and isinstance(plain, tuple):
                name, plain = plain
                candidates = [branch for branch in branches if _name(branch[0]) == name]
            if plain is None:
                return None
            if len(candidates) > 1:
                candidates = [branch for branch in candidates if self._accepts(branch[0], plain)]
                candidates.sort(key=lambda branch: _rank(branch[0], plain, source))
            errors = []
            for definition, step in candidates:
                try:
                    return _name(definition), plain if step is None else step(plain, source)
                except ValueError as error:
                    errors.append(error)
            raise errors[0] if errors else ValueError(f"{field} matches no branch of its union")

        return choose

    def _accepts(self, definition: Any, plain: Any) -> bool:
        schema = definition | {"__fastavro_parsed": True, "__named_schemas": self._named}
        options: Any = {"disable_tuple_notation": not self._names_branches}
        with suppress(ValueError):
            return fastavro.validate(plain, schema, raise_errors=False, **options)
        return False


def _name(definition: Any) -> str:
    return str(definition.get("name", definition["type"]))


def _rank(definition: Any, plain: Any, source: Any) -> float:
    """How badly a branch that accepts a value fits it. Of equal ones, the first is taken."""
    kind, has_class = definition["type"], isinstance(source, enum.Enum) or is_model(type(source))
    if kind in {*_RECORDS, "enum"} and source is not None:
        if not has_class:
            return 3
        if definition["name"].rpartition(".")[2] == type(source).__name__:
            return -1
    if kind in _RECORDS:
        names = {field["name"] for field in definition["fields"]}
        return len(names - plain.keys()) / (len(names) + 1) if plain.keys() - {"-type"} <= names else 4
    if kind in _FORMATS:
        return 2.5 if kind == "float" else 2
    is_raw = "logicalType" in definition and isinstance(plain, int | str | bytes)
    return int(is_raw or kind == "map" or (kind == "array" and isinstance(plain, bytes | bytearray)))


def _each_field(steps: Mapping[str, Step], plain: Any, source: Any) -> Any:
    result, attributes = dict(plain), attribute_names(source.__class__)
    for name, step in steps.items():
        if name in result:
            result[name] = step(result[name], getattr(source, attributes[name], None) if name in attributes else None)
    return result


def _each_item(step: Step, plain: Any, source: Any) -> Any:
    is_aligned = isinstance(source, Sequence | set | frozenset) and len(source) == len(plain)
    return list(map(step, plain, source if is_aligned else [None] * len(plain), strict=False))


def _each_entry(step: Step, plain: Any, source: Any) -> Any:
    sources = source if isinstance(source, Mapping) else {}
    return {key: step(item, sources.get(key)) for key, item in plain.items()}


def _number(kind: str, field: str, plain: Any, _source: Any) -> Any:
    """A float may be rounded to the precision of its type. An integer must be kept exactly."""
    if kind == "double" and type(plain) is float:
        return plain
    with suppress(OverflowError, struct.error):
        (stored,) = struct.unpack(_FORMATS[kind], struct.pack(_FORMATS[kind], plain))
        if stored == plain or (not isinstance(plain, int) and (stored or math.isnan(plain))):
            return plain
    raise ValueError(f"{field} is {plain!r:.80}, which Avro's {kind} cannot hold")


def _instant(logical: str, field: str, plain: Any, _source: Any) -> Any:
    if isinstance(plain, datetime.datetime) and plain.utcoffset() is None:
        raise ValueError(
            f"{field} has no time zone, which Avro's {logical} needs; call `astimezone()` if it is local time, or "
            f"declare the field as `Annotated[datetime, msgspec.Meta(tz=False)]`, `NaiveDatetime` or local-{logical}"
        )
    return plain


def _time(logical: str, field: str, plain: Any, _source: Any) -> Any:
    if logical == "date" and isinstance(plain, datetime.datetime):
        raise ValueError(f"{field} has a time of day, which Avro's date cannot hold")
    if getattr(plain, "tzinfo", None) is not None:
        raise ValueError(f"{field} has a time zone, which Avro's {logical} cannot hold")
    return plain
