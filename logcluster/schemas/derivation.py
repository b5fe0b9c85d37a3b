"""Derives Avro schemas and JSON Schemas from Python classes.

Pure. A class gives the same schema in every process and whichever module defines it, so that a restart or a move never
registers a new version.
"""

from __future__ import annotations

import datetime
import decimal
import enum
import math
import re
import types
import uuid
from collections import abc
from contextlib import suppress
from typing import Annotated, Any, Final, Literal, Union, get_args, get_origin

import msgspec

from logcluster.codecs.forms import alternatives
from logcluster.codecs.json_codecs import is_written_by_pydantic
from logcluster.model.errors import InvalidConfig
from logcluster.schemas.classes import NO_DEFAULT, Field, fields_of, is_model, is_pydantic, to_plain
from logcluster.schemas.samples import written_form, written_sample

_SCALARS: Final[dict[object, Any]] = {
    None: "null",
    types.NoneType: "null",
    bool: "boolean",
    int: "long",
    float: "double",
    str: "string",
    bytes: "bytes",
    datetime.datetime: {"type": "long", "logicalType": "timestamp-micros"},
    datetime.date: {"type": "int", "logicalType": "date"},
    datetime.time: {"type": "long", "logicalType": "time-micros"},
    uuid.UUID: {"type": "string", "logicalType": "uuid"},
    decimal.Decimal: {"type": "bytes", "logicalType": "decimal", "precision": 38, "scale": 9},
}
_LOCAL_TIME: Final = {"type": "long", "logicalType": "local-timestamp-micros"}
_PYDANTIC_TIMES: Final = {"AwareDatetime": _SCALARS[datetime.datetime], "NaiveDatetime": _LOCAL_TIME}
_ARRAYS: Final = (list, set, frozenset, abc.Sequence, abc.MutableSequence, abc.Set)
_MAPS: Final = (dict, abc.Mapping, abc.MutableMapping)
_ALSO_ACCEPTS: Final = {"double": "long", "array": "bytes"}
"""Types that would take, and change, the values of another branch of a union."""
_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_DIALECT: Final = "https://json-schema.org/draft/2020-12/schema"


def avro_schema_of(cls: type) -> Any:
    """The Avro schema of a class, as JSON values.

    Raises:
        InvalidConfig: The type of a field has no counterpart in Avro.
    """
    try:
        return _AvroDerivation().schema(cls, cls.__name__)
    except RecursionError:
        raise _unsupported(cls.__name__, "only a class can refer to itself") from None


class _AvroDerivation:
    """Builds one schema, in which each named type is defined at its first use."""

    def __init__(self) -> None:
        self._defined: dict[str, type] = {}
        self._is_in_model = False
        """Whether pydantic reads the current field."""

    def schema(self, annotation: Any, path: str) -> Any:
        origin, arguments = get_origin(annotation), get_args(annotation)
        if origin is Annotated:
            is_naive = any(isinstance(one, msgspec.Meta) and one.tz is False for one in arguments)
            return _LOCAL_TIME if is_naive and arguments[0] is datetime.datetime else self.schema(arguments[0], path)
        if self._is_in_model and getattr(annotation, "__name__", "") in _PYDANTIC_TIMES:
            return _PYDANTIC_TIMES[annotation.__name__]
        if (inner := _unaliased(annotation)) is not annotation:
            return self.schema(inner, path)
        if origin in {Union, types.UnionType}:
            return self._union(arguments, path)
        if origin is Literal:
            return self._union(tuple(dict.fromkeys(map(type, arguments))), path)
        if arguments and (origin in _ARRAYS or (origin is tuple and arguments[1:] == (...,))):
            return {"type": "array", "items": self.schema(arguments[0], path)}
        if origin in _MAPS and arguments and _members(arguments[0]) == [str]:
            return {"type": "map", "values": self.schema(arguments[1], path)}
        if origin is None and annotation in _SCALARS:
            return _SCALARS[annotation]
        if isinstance(annotation, enum.EnumMeta):
            return self._enum(annotation, path)
        if is_model(annotation):
            return self._record(annotation, path)
        raise _unsupported(path, f"Avro has no counterpart of {getattr(annotation, '__name__', annotation)!r}")

    def _union(self, members: tuple[Any, ...], path: str) -> Any:
        branches: dict[str, Any] = {}
        for member in members:
            schema = self.schema(member, path)
            for branch in schema if isinstance(schema, list) else [schema]:
                kind = branch if isinstance(branch, str) else branch.get("name", branch["type"])
                if branches.setdefault(kind, branch) != branch and kind not in self._defined:
                    raise _unsupported(path, f"two members of the union are both written as Avro's {kind}")
        ordered = list(branches.values())
        if len(branches.keys() - {"null"}) > 1:
            ordered.sort(key=_breadth)
        return ordered if len(ordered) > 1 else ordered[0]

    def _define(self, cls: type, path: str) -> bool:
        """Whether this is the first use of the class."""
        name = _checked_name(cls.__name__, path)
        is_new = name not in self._defined
        if self._defined.setdefault(name, cls) is not cls:
            raise _unsupported(path, f"two different classes are named {name}")
        return is_new

    def _enum(self, cls: Any, path: str) -> Any:
        values = [member.value for member in cls]
        if not all(isinstance(value, str) and _NAME.fullmatch(value) for value in values):
            return self._union(tuple(dict.fromkeys(map(type, values))), path)
        return {"type": "enum", "name": cls.__name__, "symbols": values} if self._define(cls, path) else cls.__name__

    def _record(self, cls: type, path: str) -> Any:
        if not self._define(cls, path):
            return cls.__name__
        if issubclass(cls, msgspec.Struct) and cls.__struct_config__.array_like:
            raise _unsupported(path, "a Struct with array_like=True has no field names")
        if not is_pydantic(cls) and any(map(_is_excluded, getattr(cls, "__dataclass_fields__", {}).values())):
            raise _unsupported(path, "only a model can exclude a field")
        try:
            fields = _written_fields(cls, path) if is_pydantic(cls) else fields_of(cls)
        except NameError as error:
            raise _unsupported(path, f"an annotation cannot be resolved: {error}") from None
        was_in_model, self._is_in_model = self._is_in_model, is_pydantic(cls)
        described = [self._field(field, path) for field in fields if not field.is_excluded or self._has_default(field)]
        self._is_in_model = was_in_model
        return {"type": "record", "name": cls.__name__, "fields": described}

    def _has_default(self, field: Field) -> bool:
        """An excluded field stays in the schema if its default can be written in its place, as in release 0.13.0."""
        trial = _AvroDerivation()
        trial._defined = dict(self._defined)
        with suppress(InvalidConfig, TypeError):
            return "default" in trial._field(field, "")
        return False

    def _field(self, field: Field, path: str) -> dict[str, Any]:
        path = f"{path}.{field.name}"
        schema = self.schema(field.annotation, path)
        described = {"name": _checked_name(field.name, path), "type": schema}
        if field.default is NO_DEFAULT:
            return described
        branches = schema if isinstance(schema, list) else [schema]
        for branch in branches:
            default = self._default(to_plain(field.default), branch)
            # Avro requires the branch of the default to come first.
            if default is not NO_DEFAULT and _ALSO_ACCEPTS.get(_kind(branch)) not in branches:
                ordered = [branch, *(other for other in branches if other is not branch)]
                return {**described, "type": ordered if len(ordered) > 1 else branch, "default": default}
        return described

    def _default(self, value: Any, schema: Any) -> Any:
        """The value in the JSON form of Avro's defaults, or `NO_DEFAULT` if it has none for this schema."""
        if isinstance(schema, list):
            return self._default(value, schema[0])
        kind = _kind(schema)
        if kind == "array" and isinstance(value, list | tuple):
            items = [self._default(item, schema["items"]) for item in value]
            return NO_DEFAULT if NO_DEFAULT in items else items
        if kind == "map" and isinstance(value, dict):
            entries = {key: self._default(item, schema["values"]) for key, item in value.items()}
            return NO_DEFAULT if NO_DEFAULT in entries.values() else entries
        if kind == "enum" or isinstance(self._defined.get(kind), enum.EnumMeta):
            return value if isinstance(value, str) else NO_DEFAULT
        if kind == "double" and type(value) in {int, float}:
            return float(value) if math.isfinite(value) else NO_DEFAULT
        if _SCALARS.get(type(value)) == kind:
            return value.decode("latin-1") if isinstance(value, bytes) else value
        return NO_DEFAULT


def _written_fields(cls: Any, path: str) -> list[Field]:
    """The fields of a pydantic model, with the types that their serializers write."""
    from logcluster.codecs.pydantic_schemas import check_readable, plain_nodes

    cls.model_rebuild()
    fields, written = fields_of(cls), written_sample(cls, "python")
    if cls.__pydantic_root_model__ or not isinstance(written, dict) or written.keys() - {one.name for one in fields}:
        raise _unsupported(path, f"{cls.__name__} is not written as its fields")
    check_readable(cls.__pydantic_core_schema__, path, is_json=False)
    for node, _ in plain_nodes(cls.__pydantic_core_schema__, {}):
        if node["type"] == "dataclass" and node["schema"]["type"] == "dataclass-args":
            names = {
                one.get("serialization_alias", one["name"])
                for one in node["schema"]["fields"]
                if not one.get("init_only")
            }
            own = fields_of(node["cls"])
            if not {one.name for one in own if one.default is NO_DEFAULT} <= names <= {one.name for one in own}:
                raise _unsupported(path, f"pydantic renames or omits fields of the dataclass {node['cls'].__name__}")
    for index, (field, name) in enumerate(zip(fields, cls.model_fields, strict=True)):
        if field.is_excluded:
            if _is_read_as_extra(cls, name, field.name):
                fields[index] = field._replace(default=NO_DEFAULT)
        elif (form := written_form(field.annotation, written.get(field.name))) is not field.annotation:
            fields[index] = Field(field.name, form, None if field.default is None else NO_DEFAULT)
        elif _has_set_of_classes(form) and not cls.__pydantic_decorators__.field_serializers:
            raise _unsupported(f"{path}.{field.name}", "pydantic cannot convert a set of instances")
    return fields


def _is_read_as_extra(cls: Any, name: str, written: str) -> bool:
    config, alias = cls.model_config, cls.model_fields[name].validation_alias or name
    is_by_name = written == name and (config.get("populate_by_name") or config.get("validate_by_name"))
    is_accepted = is_by_name or written in getattr(alias, "choices", [alias])
    return config.get("extra") in {"allow", "forbid"} and not is_accepted


def _has_set_of_classes(form: Any, *, is_in_set: bool = False) -> bool:
    return any(
        (is_in_set and is_model(member))
        or any(
            _has_set_of_classes(inner, is_in_set=is_in_set or get_origin(member) in (set, frozenset, abc.Set))
            for inner in get_args(member)
        )
        for member in _members(form)
    )


def _is_excluded(field: Any) -> bool:
    return type(field.default).__name__ == "FieldInfo" and bool(field.default.exclude)


def _members(form: Any) -> list[Any]:
    return [member for member, _ in alternatives(form)]


def _kind(schema: Any) -> str:
    kind: str = schema if isinstance(schema, str) else schema.get("logicalType", schema["type"])
    return kind


def _breadth(branch: Any) -> int:
    """A value is written as the first branch that accepts it, so branches that accept other types come last."""
    if isinstance(branch, dict) and "logicalType" in branch:  # takes raw numbers or strings; a date also datetimes
        return 3 if _kind(branch) == "date" else 2
    return int(_kind(branch) in _ALSO_ACCEPTS)


def _unaliased(annotation: Any) -> Any:
    """What a `NewType` or a `type` statement stands for."""
    return getattr(annotation, "__supertype__", None) or getattr(annotation, "__value__", annotation)


def _checked_name(name: str, path: str) -> str:
    if not _NAME.fullmatch(name):
        raise _unsupported(path, f"{name!r} is not a valid name in Avro")
    return name


def _unsupported(path: str, reason: str) -> InvalidConfig:
    return InvalidConfig(
        f"cannot derive an Avro schema for {path}: {reason}",
        hint="change the class, or give the schema yourself: Avro(CLASS, schema=TEXT)",
    )


def json_schema_of(cls: Any) -> dict[str, Any]:
    """The JSON Schema of a class.

    Its objects allow no other properties. Otherwise adding an optional field would be incompatible, because old data
    could have had a property of that name with any type.

    Raises:
        InvalidConfig: The type of a field has no counterpart in JSON.
    """
    try:
        if is_written_by_pydantic(cls):
            from logcluster.schemas.pydantic_derivation import pydantic_json_schema

            schema = pydantic_json_schema(cls)
        else:
            schema = msgspec.json.schema(cls)
    except (TypeError, NameError, RuntimeError, KeyError) as error:  # KeyError: same-named classes in msgspec 0.22
        raise InvalidConfig(
            f"cannot derive a JSON Schema for {cls.__name__}: {error}",
            hint="change the class, or give the schema yourself: JsonSchema(CLASS, schema=TEXT)",
        ) from None
    definitions = schema.pop("$defs", {})
    for described in (schema, *definitions.values()):
        if "properties" in described:
            described.setdefault("additionalProperties", False)
    if (root := schema.pop("$ref", None)) is not None:
        name = root.rpartition("/")[2]
        is_recursive = msgspec.json.encode(root) in msgspec.json.encode(definitions)
        schema |= definitions[name] if is_recursive else definitions.pop(name)
    return {"$schema": _DIALECT, **schema, **({"$defs": definitions} if definitions else {})}
