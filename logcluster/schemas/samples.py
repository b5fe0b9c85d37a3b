"""Finds out what a pydantic class writes, by serializing a fixed sample of each field.

An annotation says what a field holds. A serializer may write another type, and need not declare it. No validator,
default factory or `__init__` runs here.
"""

from __future__ import annotations

import datetime
import decimal
import enum
import uuid
from contextlib import suppress
from types import GenericAlias, NoneType
from typing import Any, Final, Literal, get_args, get_origin

from logcluster.codecs.forms import alternatives, pydantic_fields

_TIME: Final = datetime.datetime(2001, 2, 3, 4, 5, 6, tzinfo=datetime.UTC)
_SCALARS: Final = (True, 1, 1.5, "a", b"a", decimal.Decimal("1.5"), uuid.UUID(int=1), _TIME, _TIME.date(), _TIME.time())
_SAMPLES: Final = {type(sample): sample for sample in (*_SCALARS, datetime.timedelta(seconds=1.5))}
_ARRAYS: Final = (list, set, frozenset, tuple)


def written_sample(cls: Any, mode: Literal["python", "json"]) -> Any:
    """Usually a dictionary by written name. It lacks the fields that have no sample, or whose serializer refuses it."""
    samples = {name: _sample(field.annotation) for name, field in (pydantic_fields(cls) or {}).items()}
    extra: object = {} if getattr(cls, "model_config", {}).get("extra") == "allow" else None
    state = {"__pydantic_fields_set__": set(samples), "__pydantic_extra__": extra, "__pydantic_private__": None}
    written: dict[str, Any] = {}
    try:
        instance = object.__new__(cls)
        for name, value in (samples | state if hasattr(cls, "model_fields") else samples).items():
            object.__setattr__(instance, name, value)
    except TypeError, AttributeError:  # such as an abstract class
        return written
    for name in (name for name, sample in samples.items() if sample is not None):
        with suppress(Exception):
            part = cls.__pydantic_serializer__.to_python(
                instance, mode=mode, include={name}, by_alias=True, round_trip=True, warnings=False
            )
            if not isinstance(part, dict):
                return part
            written |= part
    return written


def _only_member(form: Any) -> Any:
    members = [member for member, _ in alternatives(form) if member is not NoneType]
    return members[0] if len(members) == 1 else None


def _sample(form: Any, depth: int = 0) -> Any:
    """None if there is no typical value."""
    member = _only_member(form)
    origin, arguments = get_origin(member), get_args(member)
    if isinstance(member, enum.EnumMeta):
        return next(iter(member), None)
    if depth < 5 and origin in _ARRAYS and arguments and arguments[1:] in ((), (...,)):  # an alias may be recursive
        with suppress(TypeError):
            return None if (item := _sample(arguments[0], depth + 1)) is None else origin([item])
    if depth < 5 and origin is dict and arguments[:1] == (str,):
        return None if (item := _sample(arguments[1], depth + 1)) is None else {"a": item}
    return _SAMPLES.get(member) if isinstance(member, type) else None


def written_form(form: Any, written: Any) -> Any:
    """The type of a field whose sample was written like this. It is `form` itself if Avro takes the sample as that."""
    sample = _sample(form)
    if sample is None or written is None or _is_accepted(sample, written):
        return form
    found: Any = type(written)
    if isinstance(written, (*_ARRAYS, dict)):
        if not written:
            return form
        is_map = isinstance(written, dict)
        item = next(iter(written.values() if isinstance(written, dict) else written))
        inner: Any = type(item)
        if isinstance(sample, dict if is_map else _ARRAYS):
            declared = get_args(_only_member(form))[is_map]
            if (inner := written_form(declared, item)) is declared:
                return form
        elif is_map:
            return dict  # its entries may have any types
        found = GenericAlias(dict, (str, inner)) if is_map else GenericAlias(list, (inner,))
    return found | None if any(member is NoneType for member, _ in alternatives(form)) else found


def _is_accepted(sample: Any, written: Any) -> bool:
    if isinstance(sample, enum.Enum):
        values = [member.value for member in type(sample)]
        is_named = all(isinstance(value, str) and value.isidentifier() for value in values)
        return isinstance(written, type(sample)) or (
            written in values if is_named else type(written) is type(values[0])
        )
    if type(sample) in (uuid.UUID, datetime.date) and isinstance(written, str):
        return written.lower().replace("-", "") == str(sample).replace("-", "")
    if isinstance(sample, (*_ARRAYS, dict)):
        return False
    return isinstance(written, (float, int) if type(sample) is float else type(sample))
