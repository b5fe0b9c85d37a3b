"""JSON codecs: msgspec for dataclasses, Structs and built-in types, and pydantic for its own models."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final, get_args, get_origin

import msgspec
import msgspec.inspect
from typing_extensions import is_typeddict

from logcluster.codecs.fidelity import Shape
from logcluster.codecs.forms import alternatives, is_pydantic, type_name
from logcluster.codecs.large_integers import exact_decoder
from logcluster.codecs.numbers import NULL, non_finite_in
from logcluster.codecs.protocols import Codec

_NOT_KEYS: Final = (
    msgspec.inspect.BoolType,
    msgspec.inspect.CollectionType,
    msgspec.inspect.DataclassType,
    msgspec.inspect.NamedTupleType,
    msgspec.inspect.StructType,
    msgspec.inspect.TupleType,
)


class MsgspecCodec:
    """JSON that msgspec validates against a type."""

    def __init__(self, form: Any) -> None:
        self._check = _instance_check(form)
        self._shape = Shape(form)
        self._encode = msgspec.json.Encoder().encode
        self._decode = msgspec.json.Decoder(form).decode
        self.decode: Callable[[bytes], Any] = self._decode
        if any(isinstance(part, msgspec.inspect.FloatType) for part in _parts(msgspec.inspect.type_info(form), set())):
            self.decode = exact_decoder(self._decode, partial(msgspec.to_builtins, str_keys=True, enc_hook=_opaque))

    def encode(self, value: Any, /) -> bytes:
        self._check(value)
        data = self._encode(value)
        check_finite(value, data)
        # Neither a dataclass nor the encoder checks fields, and readers would refuse the record.
        read = self._decode(data)
        # Equality suffices, because msgspec has no unions whose members are written alike.
        if type(read) is not type(value) or read != value:
            self._shape.check(value, read)
        return data


def check_finite(value: object, data: bytes) -> None:
    """Raise `ValueError` if msgspec wrote `null` for NaN or an infinity when it encoded `value` as `data`."""
    if NULL in data and (lost := non_finite_in(msgspec.to_builtins(value, enc_hook=_opaque))):
        raise lost[0].error()


def _opaque(_value: object) -> None:
    """Stands in for what only the JSON encoder knows, such as `msgspec.Raw`."""


def json_codec(form: Any) -> Codec[Any]:
    """The JSON codec for a type.

    Raises:
        Exception: the type has no JSON form, or its annotations cannot be resolved.
    """
    if is_written_by_pydantic(form):
        return _pydantic_codec(form)
    for part in _parts(msgspec.inspect.type_info(form), set()):
        # msgspec accepts any class here, and would fail only on the first record.
        if isinstance(part, msgspec.inspect.CustomType) and part.cls is not object:
            raise TypeError(f"{type_name(part.cls)} has no JSON form")
        if isinstance(part, msgspec.inspect.DictType) and isinstance(part.key_type, _NOT_KEYS):
            raise TypeError("the keys of a dictionary must be written as strings or numbers")
    return MsgspecCodec(form)


def is_written_by_pydantic(form: Any) -> bool:
    """Whether a type has a class of pydantic at any depth."""
    return _names_pydantic(form) or any(
        is_pydantic(getattr(part, "cls", None)) for part in _parts(msgspec.inspect.type_info(form), set())
    )


def _pydantic_codec(form: Any) -> Codec[Any]:
    from logcluster.codecs.pydantic_codec import PydanticCodec

    return PydanticCodec(form, _instance_check(form))


def _names_pydantic(form: Any) -> bool:
    return any(is_pydantic(member) or any(map(_names_pydantic, get_args(member))) for member, _ in alternatives(form))


def _parts(info: object, seen: set[int]) -> Iterator[object]:
    """Everything in msgspec's description of a type, which may be recursive."""
    if isinstance(info, tuple):
        for item in info:
            yield from _parts(item, seen)
    elif isinstance(info, msgspec.inspect.Field):
        yield from _parts(info.type, seen)
    elif isinstance(info, msgspec.inspect.Type) and id(info) not in seen:
        seen.add(id(info))
        yield info
        yield from _parts(msgspec.structs.astuple(info), seen)


def _instance_check(form: Any) -> Callable[[object], None]:
    """A check of the outermost class. JSON alone would accept a dict, or another class, with the same fields."""
    classes = tuple(_class_of(member) for member, _ in alternatives(form))
    if float in classes:
        classes += (int,)
    name = type_name(form)

    def check(value: object) -> None:
        if not isinstance(value, classes):
            raise TypeError(f"expected {name}, got {type(value).__name__}")

    return check


def _class_of(member: Any) -> type:
    origin = get_origin(member) or member
    if is_typeddict(origin):
        return dict
    return origin if inspect.isclass(origin) and origin is not Any else object
