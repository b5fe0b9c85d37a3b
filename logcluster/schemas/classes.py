"""The fields of dataclasses, msgspec Structs and pydantic models, and conversions between them and plain values."""

from __future__ import annotations

import dataclasses
import datetime
import decimal
import enum
import uuid
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import lru_cache, partial
from typing import Any, Final, Literal, NamedTuple, get_args, get_type_hints

import msgspec

from logcluster.codecs.forms import alternatives, pydantic_fields

NO_DEFAULT: Final = object()
_LOGICAL_TYPES: Final = (bytes, bytearray, datetime.datetime, datetime.date, datetime.time, uuid.UUID, decimal.Decimal)
"""The types that Avro represents itself."""
_EMPTY_FACTORIES: Final = (list, dict, set, frozenset, tuple)


class Field(NamedTuple):
    """A field of a class."""

    name: str
    """As it is written."""
    annotation: Any
    default: Any = NO_DEFAULT
    is_excluded: bool = False


def is_pydantic(cls: object) -> bool:
    """Whether this is a pydantic model class. Does not import pydantic."""
    return isinstance(cls, type) and hasattr(cls, "__pydantic_validator__") and hasattr(cls, "model_fields")


def is_model(cls: object) -> bool:
    """Whether this is a dataclass, a Struct or a pydantic model."""
    return isinstance(cls, type) and (
        dataclasses.is_dataclass(cls) or issubclass(cls, msgspec.Struct) or is_pydantic(cls)
    )


def fields_of(cls: Any) -> list[Field]:
    """The fields in their order. The tag of a Struct counts as its first field."""
    if is_pydantic(cls):
        return [
            Field(
                field.serialization_alias or name,
                field.annotation,
                NO_DEFAULT if field.is_required() else _default(field.default, field.default_factory),
                bool(field.exclude),
            )
            for name, field in cls.model_fields.items()
        ]
    if dataclasses.is_dataclass(cls):
        hints = get_type_hints(cls, include_extras=True)
        return [
            Field(field.name, hints[field.name], _default(field.default, field.default_factory))
            for field in dataclasses.fields(cls)
        ]
    config = cls.__struct_config__
    tag = [] if config.tag is None else [Field(config.tag_field, Literal[config.tag])]
    return tag + [
        Field(field.encode_name, field.type, _default(field.default, field.default_factory))
        for field in msgspec.structs.fields(cls)
    ]


@lru_cache(maxsize=1024)
def attribute_names(cls: Any) -> dict[str, str]:
    """The attribute of each field, by the name that it is written with. Empty for a class without fields."""
    if (fields := pydantic_fields(cls)) is not None:
        return {field.serialization_alias or name: name for name, field in fields.items()}
    if dataclasses.is_dataclass(cls):
        return {field.name: field.name for field in dataclasses.fields(cls)}
    return dict(zip(getattr(cls, "__struct_encode_fields__", ()), getattr(cls, "__struct_fields__", ()), strict=True))


def union_members(cls: type) -> dict[str, Callable[[Any], Any]]:
    """By name, a function for each class that pydantic would have to guess among the members of a union.

    It builds an instance from a plain value. A value that does not fit is left for pydantic: releases up to 0.13.0
    stored a class under the name of the first one with the same fields.
    """
    return {
        member.__name__: partial(_load_if_valid, member)
        for member, is_guessed in _members(cls, False, [])
        if is_guessed and (is_model(member) or isinstance(member, enum.EnumMeta))
    }


def _members(form: Any, is_in_pydantic: bool, seen: list[object]) -> Iterator[tuple[Any, bool]]:
    """The types at any depth, and whether each is in a union that pydantic reads."""
    members = [member for member, _ in alternatives(form) if member is not type(None)]
    for member in members:
        yield member, is_in_pydantic and len(members) > 1
        if (member, is_in_pydantic) in seen:
            continue
        seen.append((member, is_in_pydantic))
        inner = get_args(member)
        if is_model(member):
            with suppress(NameError):
                inner = tuple(field.annotation for field in fields_of(member))
        for argument in inner:
            yield from _members(argument, is_in_pydantic or is_pydantic(member), seen)


def _load_if_valid(cls: Any, plain: Any) -> Any:
    try:
        return _pydantic_loader(cls)(plain)
    except ValueError:
        return plain


def _default(value: Any, factory: Any) -> Any:
    if type(value).__name__ == "FieldInfo":  # pydantic's `Field` in a dataclass
        return NO_DEFAULT if value.is_required() else _default(value.default, value.default_factory)
    if callable(factory):
        # Other factories, such as `uuid4`, would give a different schema in every process.
        return factory() if factory in _EMPTY_FACTORIES else NO_DEFAULT
    return NO_DEFAULT if value is dataclasses.MISSING or value is msgspec.NODEFAULT else value


def to_plain(value: Any) -> Any:
    """Turn instances, enums and sets into dictionaries, strings and lists, and keep what Avro represents itself."""
    return msgspec.to_builtins(value, builtin_types=_LOGICAL_TYPES, enc_hook=_dump_pydantic)


def has_excluded_fields(cls: Any) -> bool:
    """Whether pydantic leaves out a field at any depth, so that Avro writes its default instead."""
    tables = (pydantic_fields(member) or {} for member, _ in _members(cls, False, []))
    return any(field.exclude or getattr(field, "exclude_if", None) for table in tables for field in table.values())


def plain_writer(cls: Any) -> Callable[[Any], Any]:
    """`to_plain`, or a slower one for Structs with `omit_defaults`, since not all defaults have a form in Avro."""
    configs = (getattr(member, "__struct_config__", None) for member, _ in _members(cls, False, []))
    return _with_all_fields if any(config and config.omit_defaults for config in configs) else to_plain


def _with_all_fields(value: Any) -> Any:
    if isinstance(value, list | tuple | set | frozenset):
        return list(map(_with_all_fields, value))
    if isinstance(value, dict):
        return {to_plain(key): _with_all_fields(item) for key, item in value.items()}
    if dataclasses.is_dataclass(value):
        return {field.name: _with_all_fields(getattr(value, field.name)) for field in dataclasses.fields(value)}
    if not isinstance(value, msgspec.Struct) or (config := value.__struct_config__).array_like:
        return to_plain(value)
    fields = zip(value.__struct_encode_fields__, msgspec.structs.astuple(value), strict=True)
    tag = {} if config.tag is None else {config.tag_field: config.tag}
    return tag | {name: _with_all_fields(item) for name, item in fields if item is not msgspec.UNSET}


def _dump_pydantic(value: Any) -> Any:
    if not is_pydantic(type(value)):
        raise TypeError(f"a value of type {type(value).__name__} cannot be written as Avro")
    return value.model_dump(by_alias=True, round_trip=True)


def from_plain(cls: Any) -> Callable[[Any], Any]:
    """The function that validates plain values and builds an instance of a class.

    Raises:
        TypeError: The class has a field that cannot be validated, such as a union of dataclasses.
    """
    if is_pydantic(cls):
        return _pydantic_loader(cls)
    msgspec.json.Decoder(cls)  # raises now for a type that would fail on the first record
    return partial(msgspec.convert, type=cls, dec_hook=_load_pydantic)


def _load_pydantic(cls: Any, value: Any) -> Any:
    if not is_pydantic(cls):
        raise TypeError(f"a field of type {cls!r} cannot be read from Avro")
    return _pydantic_loader(cls)(value)


@lru_cache(maxsize=1024)
def _pydantic_loader(cls: Any) -> Callable[[Any], Any]:
    from pydantic import TypeAdapter

    from logcluster.codecs.pydantic_schemas import reading_validator

    return partial(reading_validator(TypeAdapter(cls)).validate_python, strict=False)
