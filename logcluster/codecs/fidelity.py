"""Compares a value with what a reader would get, so that a codec can refuse what it would change. Pure.

This module looks for changes of class, and `differences` for changes within a class. Where a type allows anything, as
in `dict[str, Any]`, a value may become its JSON form.
"""

from __future__ import annotations

import dataclasses
import datetime
import inspect
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Set
from contextlib import suppress
from decimal import Decimal
from enum import Enum
from functools import cached_property, lru_cache
from types import NoneType
from typing import Any, Final, Literal, get_args, get_origin, get_type_hints

from typing_extensions import is_typeddict

from logcluster.codecs.differences import check_equal
from logcluster.codecs.forms import alternatives, plain_class, pydantic_fields, type_name

_SAFE: Final = frozenset({str, int, bool, bytes})
"""A field of one of these types needs no comparison."""
_SCALARS: Final = _SAFE | {float, NoneType, datetime.datetime, datetime.date, Decimal}
_SEQUENCES: Final = (list, tuple, deque)
_PYDANTIC_MARKERS: Final = {
    **dict.fromkeys(("AwareDatetime", "NaiveDatetime", "PastDatetime", "FutureDatetime"), datetime.datetime),
    **dict.fromkeys(("PastDate", "FutureDate"), datetime.date),
}
"""Classes that only constrain a value of another class."""
_UNION_HINT: Final = "name its class in the type, and let the members of a union differ, for example in a Literal field"


class _ChangeError(Exception):
    def __init__(self, reason: str) -> None:
        self.reason = reason
        self.path: list[object] = []


class Shape:
    """What some type expressions allow at one place of a value."""

    def __init__(self, *forms: Any) -> None:
        self._members = [member for form in forms for member, _ in alternatives(form) if member is not NoneType]
        self.classes = {cls for member in self._members for cls in _classes_of(member)}
        self._records = tuple(cls for cls in self.classes if _is_record(cls))

    def check(
        self, sent: object, read: object, *, may_round: bool = False, serialize: Callable[[Any], object] | None = None
    ) -> None:
        """Raise `ValueError` if `read`, which was decoded from the encoding of `sent`, is something else.

        Args:
            serialize: applies the application's own serializers, which may shorten a value on purpose.
        """
        try:
            self._compare(sent, read)
        except _ChangeError as change:
            place = f"`{'.'.join(map(str, reversed(change.path)))}`" if change.path else "the value"
            raise ValueError(f"{place} {change.reason}") from None
        try:
            check_equal(sent, read, may_round=may_round)
        except ValueError:
            if serialize is not None:
                with suppress(ValueError):
                    check_equal(serialize(sent), serialize(read), may_round=may_round)
                    return
            raise

    def _compare(self, sent: Any, read: Any) -> None:
        kind: Any = type(sent)
        other = type(read)
        if kind is not other and plain_class(kind) is not plain_class(other):
            if read is not None and self._is_changed(sent, read):
                raise _ChangeError(f"is a {kind.__name__}, but would be read as a {other.__name__}; {_UNION_HINT}")
            if kind is int and other is float and sent != read:
                raise _ChangeError(f"is {sent}, but would be read as the float {read!r}")
        elif (fields := _fields(kind)) is not None:
            for name, shape in fields.items():
                item, kept = getattr(sent, name, None), getattr(read, name, None)
                if type(item) is not type(kept) or type(item) not in _SCALARS:  # saves most of the calls
                    shape._compare_at(name, item, kept)
            return
        if isinstance(sent, _SEQUENCES) and isinstance(read, _SEQUENCES):
            if not self._items.is_safe:
                for index, (item, kept) in enumerate(zip(sent, read, strict=False)):
                    self._named_items.get(index, self._items)._compare_at(index, item, kept)
        elif isinstance(sent, dict) and isinstance(read, dict):
            self._compare_entries(sent, read)
        elif isinstance(sent, set | frozenset) and isinstance(read, set | frozenset) and not self._items.is_safe:
            self._compare_members(sent, read)

    def _compare_at(self, place: object, sent: object, read: object) -> None:
        try:
            self._compare(sent, read)
        except _ChangeError as change:
            change.path.append(place)
            raise

    def _is_changed(self, sent: object, read: object) -> bool:
        """Whether it matters that the two have different classes."""
        if isinstance(sent, self._records) or (type(sent) in self.classes and len(self.classes) > 1):
            return True
        return all(_is_record(type(one)) or isinstance(one, Enum) for one in (sent, read))

    def _compare_entries(self, sent: dict[Any, Any], read: dict[Any, Any]) -> None:
        if len(read) < len(sent):
            raise _ChangeError(f"has {len(sent)} keys, of which only {len(read)} would be read")
        if self._keys.is_safe and self._items.is_safe:
            return
        for (key, item), entry in zip(sent.items(), read.items(), strict=False):
            kept_key, kept = (key, read[key]) if key != entry[0] and key in read else entry
            self._keys._compare_at(key, key, kept_key)
            self._named_items.get(key, self._items)._compare_at(key, item, kept)

    def _compare_members(self, sent: Set[Any], read: Set[Any]) -> None:
        equals = {kept: kept for kept in read}
        others = {type(kept): kept for kept in read - sent}
        for item in sent:
            kept = equals.get(item, others.get(type(item), next(iter(others.values()), item)))
            self._items._compare(item, kept)

    @cached_property
    def is_safe(self) -> bool:
        """Whether no value of this shape can change."""
        if len(self._members) != 1 or len(self.classes) != 1:
            return False
        arguments = get_args(self._members[0])
        is_flat = bool(arguments) and all(type(form) is type and form in _SAFE for form in arguments)
        return self.classes <= _SAFE or (is_flat and self.classes <= {list, set, dict})

    @cached_property
    def _keys(self) -> Shape:
        return Shape(*(get_args(member)[0] for member in self._members if _is_mapping(member)))

    @cached_property
    def _items(self) -> Shape:
        containers = (member for member in self._members if _is_subclass(get_origin(member), Iterable))
        forms = [form for member in containers for form in get_args(member)[int(_is_mapping(member)) :] if form != ...]
        is_open = any(member in (Any, object) or is_typeddict(member) for member in self._members)
        return Shape() if is_open else Shape(*forms)

    @cached_property
    def _named_items(self) -> dict[Any, Shape]:
        """The keys of typed dictionaries, and the positions of tuples, which have a type each."""
        tables: list[dict[Any, Any]] = [_hints(member) for member in self._members if is_typeddict(member)]
        tuples = (get_args(member) for member in self._members if get_origin(member) is tuple)
        tables += [dict(enumerate(forms)) for forms in tuples if ... not in forms]
        return {name: Shape(*(one[name] for one in tables if name in one)) for table in tables for name in table}


def _classes_of(member: Any) -> Iterable[type]:
    origin = get_origin(member) or member
    if origin is Literal:
        return {type(value) for value in get_args(member) if value is not None}
    if is_typeddict(origin):
        return (dict,)
    if getattr(origin, "__module__", None) == "pydantic.types" and (name := type_name(origin)) in _PYDANTIC_MARKERS:
        return (_PYDANTIC_MARKERS[name],)
    return (plain_class(origin),) if inspect.isclass(origin) else ()


def _is_subclass(cls: Any, base: Any) -> bool:
    return inspect.isclass(cls) and issubclass(cls, base)


def _is_mapping(member: Any) -> bool:
    return _is_subclass(get_origin(member), Mapping) and bool(get_args(member))


def _is_record(cls: type) -> bool:
    markers = (
        "__pydantic_validator__",
        "__dataclass_fields__",
        "__struct_fields__",
        "__attrs_attrs__",
        "_field_defaults",
    )
    return any(hasattr(cls, marker) for marker in markers)


@lru_cache(maxsize=1024)
def _fields(cls: Any) -> dict[str, Shape] | None:
    """The fields that have to be compared; None if the class has no fields."""
    if not _is_record(cls):
        return None
    if (fields := pydantic_fields(cls)) is not None:
        forms = {name: field.annotation for name, field in fields.items() if not field.exclude}
    else:
        hints = _hints(cls)
        names = [field.name for field in dataclasses.fields(cls)] if dataclasses.is_dataclass(cls) else hints
        forms = {name: hints.get(name, Any) for name in names}
    return {name: shape for name, form in forms.items() if not (shape := Shape(form)).is_safe}


def _hints(cls: type) -> dict[str, Any]:
    try:
        return get_type_hints(cls)
    except NameError, TypeError:  # pydantic also resolves the names of enclosing functions
        return {}
