"""Takes type expressions apart, such as `Annotated[Order, codec] | None`. Pure."""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from types import NoneType, UnionType
from typing import Annotated, Any, Union, get_args, get_origin


def alternatives(form: Any) -> Iterator[tuple[Any, tuple[object, ...]]]:
    """Each member of a union, or the type itself, without aliases and with its `Annotated` metadata."""
    origin = get_origin(form)
    if origin is Annotated:
        for member, metadata in alternatives(form.__origin__):
            yield member, (*metadata, *form.__metadata__)
    elif origin is Union or origin is UnionType:
        for argument in get_args(form):
            yield from alternatives(argument)
    elif type(form).__name__ == "TypeAliasType":
        yield from alternatives(form.__value__)
    elif type(form).__name__ == "NewType":
        yield from alternatives(form.__supertype__)
    else:
        yield NoneType if form is None else form, ()


def is_pydantic(form: object) -> bool:
    """Whether this is a pydantic model or dataclass. Does not import pydantic."""
    return inspect.isclass(form) and hasattr(form, "__pydantic_validator__")


def pydantic_fields(cls: Any) -> dict[str, Any] | None:
    """The fields of a pydantic model or dataclass. Before pydantic 2.10, models have only `model_fields`."""
    if not is_pydantic(cls):
        return None
    fields: dict[str, Any] = cls.__pydantic_fields__ if hasattr(cls, "__pydantic_fields__") else cls.model_fields
    return fields


def plain_class(cls: type) -> type:
    """A class without its type arguments. pydantic makes a subclass for each `Box[int]`."""
    return getattr(cls, "__pydantic_generic_metadata__", {}).get("origin") or cls


def type_name(form: object) -> str:
    """A type or codec as an error message names it."""
    if get_origin(form) is None:
        return getattr(form, "__name__", type(form).__name__)
    if get_origin(form) in {Annotated, Union, UnionType}:
        return " | ".join("None" if member is NoneType else type_name(member) for member, _ in alternatives(form))
    return repr(form).replace("typing.", "")
