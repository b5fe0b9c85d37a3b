"""Finds the codec for a `value_type` or `key_type`. msgspec and pydantic are imported only for types that need them."""

from __future__ import annotations

import inspect
from types import NoneType
from typing import Any, Final, NamedTuple, get_origin

from logcluster.codecs.annotations import why_not_callable
from logcluster.codecs.forms import alternatives, type_name
from logcluster.codecs.plain import BytesCodec, TextCodec
from logcluster.codecs.protocols import Codec, TopicCodec
from logcluster.model.errors import InvalidConfig

_HINT: Final = (
    "use bytes, str, a JSON type such as dict or list[int], a dataclass, a msgspec Struct, a pydantic model, "
    "or an object with the methods `encode` and `decode`"
)


class Format(NamedTuple):
    """How the keys or the values of records are converted."""

    codec: Codec[Any] | TopicCodec[Any]
    allows_none: bool
    name: str
    """The type, for error messages."""
    is_thread_safe: bool = False
    """The codec was derived from the type. One that the application has chosen runs only on the event loop."""

    @property
    def is_raw(self) -> bool:
        """Whether there is nothing to convert or check."""
        return self.allows_none and isinstance(self.codec, BytesCodec)


RAW: Final = Format(BytesCodec(), True, "bytes", is_thread_safe=True)


def codec_for(type_or_codec: object) -> Codec[Any] | TopicCodec[Any]:
    """Return the codec that the client uses for a `value_type` or `key_type`.

    Args:
        type_or_codec: A type, a codec, or `Annotated[type, codec]`. A codec is returned unchanged.

    Raises:
        InvalidConfig: The type is not supported.
    """
    return format_of(type_or_codec, is_writer=True).codec


def format_of(form: object, *, is_key: bool = False, is_writer: bool = False) -> Format:
    """The format for a `value_type` or `key_type`; None means bytes. A key may always be missing.

    Raises:
        InvalidConfig: the type is not supported.
    """
    if form is None:
        return RAW
    option = "key_type" if is_key else "value_type"
    if _is_codec(form):
        _check_methods(form)
        return Format(form, is_key, type_name(form))  # type: ignore[arg-type]
    if isinstance(form, str | bytes):
        raise InvalidConfig(f"{option} must be a type or a codec, not the text {form!r}", hint=_HINT)
    members = list(alternatives(form))
    if any(get_origin(member) is None and not inspect.isclass(member) for member, _ in members):
        raise InvalidConfig(f"{option} must be a type or a codec, not an instance of {type(form).__name__}", hint=_HINT)
    allows_none = is_key or any(member in (NoneType, Any, object) for member, _ in members)
    members = [(member, metadata) for member, metadata in members if member is not NoneType]
    try:
        codec = _codec_of(form, members)
        if is_writer and hasattr(codec, "check_writable"):  # a reader may use the type for other writers' records
            codec.check_writable()
        is_derived = not any(item is codec for _, metadata in members for item in metadata)
        return Format(codec, allows_none, type_name(form), is_thread_safe=is_derived)
    except InvalidConfig:
        raise
    except Exception as error:
        raise InvalidConfig(f"{option}={type_name(form)} is not supported: {error}", hint=_HINT) from error


def _codec_of(form: object, members: list[tuple[Any, tuple[object, ...]]]) -> Any:
    codecs = [next((item for item in reversed(metadata) if _is_codec(item)), None) for _, metadata in members]
    if not codecs:
        raise TypeError("it allows only tombstones")
    if any(codec is not codecs[0] for codec in codecs):
        raise TypeError("the members of a union must have the same codec")
    if codecs[0] is not None:
        _check_methods(codecs[0])
        return codecs[0]
    classes = [member for member, _ in members]
    if classes == [bytes]:
        return BytesCodec()
    if classes == [str]:
        return TextCodec()
    from logcluster.codecs.json_codecs import json_codec

    try:
        return json_codec(form)
    except TypeError:
        if inspect.isclass(form) and isinstance(form, Codec | TopicCodec):
            raise TypeError(f"it is the class of a codec; pass an instance, `{_construction(form)}`") from None
        raise


def _construction(cls: Any) -> str:
    return f"{type_name(cls)}({'' if cls.__init__ is object.__init__ else '...'})"


def _check_methods(codec: object) -> None:
    """Refuse a codec that would fail on every record, which would be blamed for it."""
    for name in ("bind",) if isinstance(codec, TopicCodec) else ("encode", "decode"):
        method, subject = getattr(codec, name), f"the method `{name}` of the codec {type_name(codec)}"
        if inspect.iscoroutinefunction(method) or inspect.isasyncgenfunction(method):
            raise InvalidConfig(
                f"{subject} is async", hint="define it with `def`; a codec that must wait can raise `LookupNeeded`"
            )
        if reason := why_not_callable(method, argument_count=1):
            raise InvalidConfig(
                f"{subject} cannot be called with one argument: {reason}",
                hint="define `encode(self, value)` and `decode(self, data)`, or `bind(self, context)`",
            )


def _is_codec(item: object) -> bool:
    """A class, or a generic alias of one, may have such methods too, but is a type."""
    return not inspect.isclass(item) and get_origin(item) is None and isinstance(item, Codec | TopicCodec)
