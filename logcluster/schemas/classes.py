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

from logcluster.codecs.forms import alternatives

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
            )
            for name, field in cls.model_fields.items()
        ]
    if dataclasses.is_dataclass(cls):
        hints = get_type_hints(cls)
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
    if hasattr(cls, "__pydantic_fields__"):
        return {field.serialization_alias or name: name for name, field in cls.__pydantic_fields__.items()}
    if dataclasses.is_dataclass(cls):
        return {field.name: field.name for field in dataclasses.fields(cls)}
    return dict(zip(getattr(cls, "__struct_encode_fields__", ()), getattr(cls, "__struct_fields__", ()), strict=True))


def union_members(cls: type) -> dict[str, Callable[[Any], Any]]:
    """By name, a function for each class that pydantic would have to guess among the members of a union.

    It builds an instance from a plain value. A value that does not fit is left for pydantic: releases up to 0.13.0
    stored a class under the name of the first one with the same fields.
    """
    return {member.__name__: partial(_load_if_valid, member) for member in _union_members(cls, False, [])}


def _union_members(form: Any, is_in_pydantic: bool, seen: list[object]) -> Iterator[type]:
    members = [member for member, _ in alternatives(form) if member is not type(None)]
    for member in members:
        if is_in_pydantic and len(members) > 1 and (is_model(member) or isinstance(member, enum.EnumMeta)):
            yield member
        if (member, is_in_pydantic) in seen:
            continue
        seen.append((member, is_in_pydantic))
        inner = get_args(member)
        if is_model(member):
            with suppress(NameError):
                inner = tuple(field.annotation for field in fields_of(member))
        for argument in inner:
            yield from _union_members(argument, is_in_pydantic or is_pydantic(member), seen)


def _load_if_valid(cls: Any, plain: Any) -> Any:
    try:
        return _pydantic_loader(cls)(plain)
    except ValueError:
        return plain


def _default(value: Any, factory: Any) -> Any:
    if callable(factory):
        # Other factories, such as `uuid4`, would give a different schema in every process.
        return factory() if factory in _EMPTY_FACTORIES else NO_DEFAULT
    return NO_DEFAULT if value is dataclasses.MISSING or value is msgspec.NODEFAULT else value


def to_plain(value: Any) -> Any:
    """Turn instances, enums and sets into dictionaries, strings and lists, and keep what Avro represents itself."""
    return msgspec.to_builtins(value, builtin_types=_LOGICAL_TYPES, enc_hook=_dump_pydantic)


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
