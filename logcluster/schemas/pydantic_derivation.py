"""The JSON Schema of what `PydanticCodec` writes. Importing this module imports pydantic."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

import msgspec
from pydantic import TypeAdapter
from pydantic.json_schema import GenerateJsonSchema, JsonRef

from logcluster.codecs.forms import pydantic_fields
from logcluster.schemas.classes import is_pydantic
from logcluster.schemas.samples import written_sample

_TYPES: Final = {bool: "boolean", int: "integer", float: "number", str: "string", list: "array", dict: "object"}
_ANY_TYPE: Final = frozenset({"null", *_TYPES.values()})


def pydantic_json_schema(cls: Any) -> Any:
    """The schema of a model, or of a dataclass that pydantic writes."""
    options: Any = {"by_alias": True, "mode": "serialization", "schema_generator": _Generator}
    if is_pydantic(cls):
        return cls.model_json_schema(**options)
    schema = TypeAdapter(cls).json_schema(**options)
    # Releases up to 0.13.0 registered msgspec's schema for every dataclass. It stays wherever it fits.
    with suppress(TypeError, NameError, RuntimeError, KeyError):
        earlier = msgspec.json.schema(cls)
        written = {cls.__name__: schema} | schema.get("$defs", {})
        if all(_fits(written[name], one) for name, one in earlier["$defs"].items() if name in written):
            return earlier
    return schema


def _fits(written: Any, described: Any) -> bool:
    fields, allowed = written.get("properties", {}), described.get("properties", {})
    fields = {name: field for name, field in fields.items() if name in allowed or not field.get("readOnly")}
    return set(described.get("required", ())) <= fields.keys() <= allowed.keys() and all(
        _types(field) & _types(allowed[name]) - {"null"} or _types(field) == {"null"} for name, field in fields.items()
    )


def _types(schema: Any, resolve: Callable[[JsonRef], Any] = lambda _: None) -> frozenset[str]:
    """The JSON types that a schema may allow."""
    if "$ref" in schema:
        with suppress(KeyError):
            return _types(resolve(schema["$ref"]) or {})
    if "anyOf" in schema:
        return frozenset(kind for member in schema["anyOf"] for kind in _types(member, resolve))
    if not isinstance(kind := schema.get("type"), str):
        return _ANY_TYPE
    return frozenset({kind, "integer"} if kind == "number" else {kind})


def _with_optional_computed(schema: Any, described: Any) -> Any:
    """Computed fields are not written. Removing them would be incompatible with a schema of release 0.13.0."""
    computed = {field.get("alias") or field["property_name"] for field in schema.get("computed_fields") or ()}
    if "required" in described:
        described["required"] = [name for name in described["required"] if name not in computed]
    return described


class _Generator(GenerateJsonSchema):
    """Differs from pydantic's only where that would reject what is written, so that other schemas stay the same."""

    def model_fields_schema(self, schema: Any) -> Any:
        return _with_optional_computed(schema, super().model_fields_schema(schema))

    def dataclass_args_schema(self, schema: Any) -> Any:
        return _with_optional_computed(schema, super().dataclass_args_schema(schema))

    def json_schema(self, schema: Any) -> Any:
        described = super().json_schema(schema)
        return described if "string" in self._types(described) else {"type": "string"}

    def dict_schema(self, schema: Any) -> Any:
        described = super().dict_schema(schema)
        if "string" not in self._types(described.get("propertyNames", {})):
            del described["propertyNames"]
        return described

    def model_schema(self, schema: Any) -> Any:
        described = super().model_schema(schema)
        return described if schema.get("root_model") else self._as_written(schema["cls"], described)

    def dataclass_schema(self, schema: Any) -> Any:
        return self._as_written(schema["cls"], super().dataclass_schema(schema))

    def _types(self, schema: Any) -> frozenset[str]:
        return _types(schema, self.get_schema_from_definitions)

    def _as_written(self, cls: Any, described: Any) -> Any:
        """Allow for serializers that declare no return type."""
        if "properties" not in described or pydantic_fields(cls) is None:
            return described
        written, properties = written_sample(cls, "json"), described["properties"]
        if not isinstance(written, dict):
            return {"title": cls.__name__}
        for name, value in written.items():
            if name in properties:
                properties[name] = self._allowing(value, properties[name])
            elif not described.get("additionalProperties"):
                properties[name] = {}
                described["required"] = [one for one in described.get("required", ()) if one in written]
        return described

    def _allowing(self, value: Any, schema: Any) -> Any:
        """The schema, or a wider one if it has no room for a value of this kind."""
        allowed, kind = self._types(schema), _TYPES.get(type(value))
        if kind is None or (kind == "number" and "integer" in allowed and value.is_integer()):
            return schema
        target = (
            self.get_schema_from_definitions(schema["$ref"]) if schema.get("$ref") in self.json_to_defs_refs else {}
        )
        if kind not in allowed or value not in (target or {}).get("enum", [value]):
            return {"type": [kind, "null"] if "null" in allowed else kind}
        if "anyOf" in schema:
            members = [self._allowing(value, one) if kind in self._types(one) else one for one in schema["anyOf"]]
            return schema | {"anyOf": members}
        key = "items" if kind == "array" else "additionalProperties"
        if kind in {"array", "object"} and value and isinstance(schema.get(key), dict):
            return schema | {key: self._allowing(next(iter(value if kind == "array" else value.values())), schema[key])}
        return schema
