"""Reads the signatures of an application's functions, whose annotations may name types that are never imported."""

from __future__ import annotations

import dataclasses
import inspect
from annotationlib import Format
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from types import SimpleNamespace
from typing import Any, Final, ForwardRef, TypeVar, get_args, get_origin, get_type_hints

from logcluster.codecs.forms import alternatives, is_pydantic, type_name
from logcluster.model.errors import InvalidConfig

UNTYPED: Final[tuple[Any, Any]] = (bytes | None, bytes)
_RECORD_CLASSES: Final = frozenset({"ConsumerRecord", "BlockingRecord"})
"""By name, because the client imports this package."""

# Annotations are evaluated on access, which by default raises for a name that is not defined.
_signature = partial(inspect.signature, annotation_format=Format.FORWARDREF)  # noqa: TID251


def why_not_callable(function: Callable[..., object], *, argument_count: int) -> str | None:
    """Return why a function cannot be called with this many positional arguments, or `None` if it can."""
    try:
        # A decorator may supply arguments.
        _signature(function, follow_wrapped=False).bind(*[None] * argument_count)
    except ValueError:
        pass  # some builtins have no signature
    except TypeError as error:
        return str(error)
    return None


def handler_types(function: Callable[..., object]) -> tuple[Any, Any]:
    """Return the `value_type` and `key_type` that the annotation of a handler's argument names.

    Args:
        function: A handler whose argument is annotated as `Delivery[Order]`, `BlockingDelivery[Order, str]`,
            `ConsumerRecord[Annotated[Order, codec]]` or similar. It may be a partial, a method or a callable object.

    Returns:
        The two types. Where the annotation names none, they are the client's defaults, `bytes | None` and `bytes`.

    Raises:
        InvalidConfig: The annotation cannot be evaluated, or is the class of a value instead of a record.
    """
    for member, _ in alternatives(_annotation(function)):
        origin = get_origin(member) or member
        if _is_record_class(origin):
            named = (*get_args(member), None, None)
            value_type, key_type = (
                default if form is None or isinstance(form, TypeVar) else form
                for form, default in zip(named, UNTYPED, strict=False)
            )
            return value_type, key_type
        if dataclasses.is_dataclass(origin) or is_pydantic(origin) or hasattr(origin, "__struct_fields__"):
            name = type_name(origin)
            raise InvalidConfig(
                f"the handler's argument is annotated as {name}, but a handler receives a record",
                hint=f"annotate it as `logcluster.Delivery[{name}]`, and read its `value`",
            )
    return UNTYPED


def _is_record_class(origin: object) -> bool:
    return inspect.isclass(origin) and any(
        base.__name__ in _RECORD_CLASSES and base.__module__.startswith("logcluster.") for base in origin.__mro__
    )


def _annotation(function: Callable[..., object]) -> object:
    """The evaluated annotation of the first parameter. The others may name types that exist only for type checkers."""
    try:
        parameter = next(iter(_signature(function).parameters.values()))
    except TypeError, ValueError, StopIteration:
        return None
    if parameter.annotation is parameter.empty:
        return None
    holder = SimpleNamespace(__annotations__={"record": parameter.annotation})
    try:
        return get_type_hints(holder, *_namespaces(function), include_extras=True)["record"]
    except Exception as error:
        text = parameter.annotation
        text = text.__forward_arg__ if isinstance(text, ForwardRef) else text
        if isinstance(text, str) and "[" not in text:
            return None  # such as a `Delivery` that is imported under `TYPE_CHECKING`
        raise InvalidConfig(
            f"the annotation of the handler's argument `{parameter.name}` cannot be evaluated: {error}",
            hint="define or import its types at the top level of the module, outside `if TYPE_CHECKING`",
        ) from error


def _namespaces(function: Any) -> tuple[dict[str, Any], dict[str, Any]]:
    """The global and enclosing names of the function that carries the annotations."""
    while isinstance(function := inspect.unwrap(function), partial):
        function = function.func
    if not inspect.isroutine(function):
        function = inspect.unwrap(function.__init__ if inspect.isclass(function) else type(function).__call__)
    enclosing: dict[str, Any] = {}
    with suppress(TypeError, ValueError):
        enclosing.update(inspect.getclosurevars(function).nonlocals)
    return getattr(function, "__globals__", {}), enclosing
