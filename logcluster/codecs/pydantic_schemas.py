"""Finds where pydantic would not read what it writes, such as aliases for one direction and masked secrets."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from enum import Enum
from typing import Any, Final

from pydantic import TypeAdapter
from pydantic_core import SchemaValidator

from logcluster.model.errors import InvalidConfig

MASK: Final = b"**********"
"""What pydantic writes in place of a secret."""
_NOT_SCHEMAS: Final = frozenset({"metadata", "default", "serialization", "expected", "members", "custom_error_context"})


def reading_validator(adapter: TypeAdapter[Any]) -> Any:
    """The type's validator, which also accepts each field under the name that it is written with.

    Raises:
        TypeError: that needs another validator, which this version of pydantic cannot build.
    """
    changes: list[str] = []
    schema = _accepting_written_names(adapter.core_schema, changes)
    if not changes:
        return adapter.validator
    try:
        # By default, the validators of the classes would be reused, and the changes ignored.
        return SchemaValidator(schema, _use_prebuilt=False)
    except TypeError:
        raise TypeError(
            f"`{changes[0]}` is written and read under different names; use `alias=`, or upgrade pydantic"
        ) from None


def _accepting_written_names(node: Any, changes: list[str]) -> Any:
    """A copy of part of a core schema. Adds the names of what it changes to `changes`."""
    if type(node) in (list, tuple):
        return type(node)(_accepting_written_names(item, changes) for item in node)
    if not isinstance(node, dict):
        return node
    copy = node | {key: _accepting_written_names(child, changes) for key, child in _children(node)}
    if _is_schema(copy) and copy.get("config", {}).get("validate_by_alias") is False:
        copy["config"]["validate_by_alias"] = True
        changes.append("a field with an alias")
    for name, field in _fields(copy):
        written, paths = [field.get("serialization_alias", name)], _paths(field.get("validation_alias", name))
        if paths[0] != written and not field.get("serialization_exclude"):
            field["validation_alias"] = [written, *paths]
            changes.append(name)
    return copy


def _paths(alias: str | list[Any]) -> list[Any]:
    """A validation alias is a name, a path, or a list of paths."""
    if isinstance(alias, str):
        return [[alias]]
    return alias if isinstance(alias[0], list) else [alias]


def masked_fields(node: Any, name: str = "the value") -> Iterator[str]:
    """The fields of a core schema that hold secrets and have no serializer of the application."""
    if type(node) in (list, tuple):
        for item in node:
            yield from masked_fields(item, name)
    elif isinstance(node, dict):
        function = node.get("serialization", {}).get("function") if _is_schema(node) else None
        if getattr(function, "__name__", "").startswith("_serialize_secret") and _is_of_pydantic(function):
            yield name
        elif function is None or (_is_of_pydantic(function) and node["serialization"]["type"] == "function-wrap"):
            fields = [(key, field) for key, field in _fields(node) if not field.get("serialization_exclude")]
            others = [(name, child) for key, child in _children(node) if key != "fields" or not _is_schema(node)]
            for child_name, child in fields + others:
                yield from masked_fields(child, child_name)


def has_serializers(node: Any) -> bool:
    """Whether a function converts any part of a core schema when it is written."""
    if type(node) in (list, tuple):
        return any(map(has_serializers, node))
    if not isinstance(node, dict):
        return False
    return (_is_schema(node) and "serialization" in node) or any(has_serializers(one) for _, one in _children(node))


def check_readable(schema: Any, name: str, *, is_json: bool) -> None:
    """Raise `InvalidConfig` if a part of a core schema can never be read from what is written for it."""
    for node, config in plain_nodes(schema, {}):
        if reason := _unreadable(node) or (is_json and _unreadable_in_json(node, config)):
            raise InvalidConfig(f"{name} could not be read back: {reason[0]}", hint=reason[1])


def plain_nodes(node: Any, config: Any) -> Iterator[tuple[Any, Any]]:
    """The written parts of a core schema, with their configuration, except those that the application converts."""
    if type(node) in (list, tuple):
        for item in node:
            yield from plain_nodes(item, config)
    elif isinstance(node, dict):
        if _is_schema(node):
            is_converted = node["type"] in ("function-before", "function-wrap") or node.get("custom_init")
            decodes_bytes = node["type"] == "function-after" and node["schema"]["type"] == "bytes"
            if is_converted or decodes_bytes or "serialization" in node or node.get("serialization_exclude"):
                return
            config = node.get("config", config)
            yield node, config
        for _, child in _children(node):
            yield from plain_nodes(child, config)


def _unreadable(node: Any) -> tuple[str, str] | None:
    for name, field in _fields(node):
        is_required = field["schema"]["type"] != "default" and field.get("required", True)
        if (
            is_required
            and field.get("init") is not False
            and (field.get("serialization_exclude") or field.get("init_only"))
        ):
            return f"`{name}` is required, but is not written", "give the field a default"
    if node["type"] == "literal" and all(isinstance(one, Enum) and one != one.value for one in node["expected"]):
        return f"pydantic does not read Literal[{node['expected'][0]}] from its value", "use a StrEnum or an IntEnum"
    return None


def _unreadable_in_json(node: Any, config: Any) -> tuple[str, str] | None:
    if node["type"] == "bytes" and config.get("ser_json_bytes", "utf8") != config.get("val_json_bytes", "utf8"):
        return "bytes are written and read in different forms", "set `ser_json_bytes` and `val_json_bytes` alike"
    if node["type"] == "dict" and (keys := node.get("keys_schema")):
        has_no_text = keys["type"] == "literal" and not any(isinstance(one, str) for one in keys["expected"])
        if has_no_text or keys["type"] in ("tuple", "frozenset"):
            return f"a {keys['type']} cannot be read from the key of a JSON object", "use strings, numbers or enums"
    return None


def secrets_in(plain: object) -> list[object]:
    """The secret values in the result of `dump_python`."""
    if isinstance(plain, dict):
        return secrets_in(list(plain.items()))
    if isinstance(plain, list | tuple | set | frozenset | deque):
        return [secret for item in plain for secret in secrets_in(item)]
    reveal = getattr(plain, "get_secret_value", None)
    return [] if reveal is None else [reveal()]


def _is_of_pydantic(function: object) -> bool:
    return str(getattr(function, "__module__", "")).startswith("pydantic.")


def _is_schema(node: dict[Any, Any]) -> bool:
    """Other dictionaries map the application's names, which may be any word, to schemas."""
    return isinstance(node.get("type"), str)


def _children(node: dict[Any, Any]) -> list[tuple[Any, Any]]:
    return [(key, child) for key, child in node.items() if key not in _NOT_SCHEMAS or not _is_schema(node)]


def _fields(node: dict[Any, Any]) -> list[tuple[str, Any]]:
    """The named fields of a model, typed dict or dataclass."""
    if node.get("type") in ("model-fields", "typed-dict"):
        return list(node["fields"].items())
    return [(field["name"], field) for field in node["fields"]] if node.get("type") == "dataclass-args" else []
