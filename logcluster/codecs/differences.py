"""Finds contents that a reader would not get back, such as a number that a validator converts a second time. Pure.

Changes of class are left to `fidelity`. Fields that are excluded from writing or from comparison do not count.
"""

from __future__ import annotations

import dataclasses
import datetime
from collections import deque
from collections.abc import Iterable
from contextlib import suppress
from enum import Enum
from typing import Any, Final

import msgspec

from logcluster.codecs.forms import plain_class, pydantic_fields

_SEQUENCES: Final = (list, tuple, deque)
_ROUNDED: Final = (float, datetime.datetime, datetime.time)
_HINT: Final = "validators and `__post_init__` must keep their own results"


def check_equal(sent: Any, read: Any, path: tuple[object, ...] = (), *, may_round: bool = False) -> None:
    """Raise `ValueError` at the first difference. The message shows no contents, which may be secret.

    Args:
        may_round: the application's own schema decides how floats and times are stored.
    """
    with suppress(ArithmeticError, TypeError, ValueError):  # arrays and signalling NaNs cannot be compared
        if sent == read:
            return
    if (parts := _parts(sent, read)) is not None:
        for name, item, kept in parts:
            check_equal(item, kept, path if name is None else (*path, name), may_round=may_round)
    elif not (may_round and isinstance(sent, _ROUNDED)) and (reason := _difference(sent, read)):
        place = f"`{'.'.join(map(str, path))}`" if path else "the value"
        raise ValueError(f"{place} would be read as another value; {reason}")


def _parts(sent: Any, read: Any) -> Iterable[tuple[object, Any, Any]] | None:
    """The corresponding parts, each with its place; None if the values have no parts."""
    if isinstance(sent, _SEQUENCES) and isinstance(read, _SEQUENCES):
        return [(None, len(sent), len(read)), *zip(range(len(sent)), sent, read, strict=False)]
    if isinstance(sent, dict) and isinstance(read, dict):
        lost = [entry for entry in sent.items() if entry[0] not in read]
        gained = [entry for entry in read.items() if entry[0] not in sent]
        return [*((key, item, read[key]) for key, item in sent.items() if key in read), (None, lost, gained)]
    if isinstance(sent, set | frozenset) and isinstance(read, set | frozenset):
        return [(None, sorted(sent - read, key=repr), sorted(read - sent, key=repr))]
    cls = type(sent)
    if plain_class(cls) is not plain_class(type(read)) or (names := _compared_fields(cls)) is None:
        return None
    return [(name, getattr(sent, name, None), getattr(read, name, None)) for name in names]


def _compared_fields(cls: Any) -> Iterable[str] | None:
    fields = pydantic_fields(cls)
    excluded = {name for name, field in (fields or {}).items() if field.exclude}
    if dataclasses.is_dataclass(cls):
        return [field.name for field in dataclasses.fields(cls) if field.compare and field.name not in excluded]
    if fields is not None:
        return [name for name in (*fields, "model_extra") if name not in excluded]
    if hasattr(cls, "__attrs_attrs__"):
        return [field.name for field in cls.__attrs_attrs__ if field.eq]
    return getattr(cls, "__struct_fields__", None)


def _difference(sent: Any, read: Any) -> str:
    """The remedy for two unequal values without parts; empty if they count as the same."""
    if isinstance(sent, datetime.datetime) and isinstance(read, datetime.datetime):
        if (sent.tzinfo is None) != (read.tzinfo is None):
            return _HINT
        # A time in the repeated hour of a clock change never equals one of another zone.
        return f"an offset must be whole minutes, {_HINT}" if sent - read else ""
    if isinstance(sent, msgspec.Raw) or (isinstance(sent, Enum) and sent.value is read):
        return ""  # read in their JSON form, which may be null
    if sent is None or read is None:
        return _HINT
    has_equality = isinstance(sent, Enum) or any("__eq__" in vars(base) for base in type(sent).__mro__[:-1])
    if type(sent) is type(read) and has_equality:
        with suppress(ArithmeticError, TypeError, ValueError):
            if sent == sent or read == read:  # noqa: PLR0124 - unless both are NaN
                return _HINT
    return ""
