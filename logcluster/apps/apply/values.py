"""Converts the nodes of a document to typed values. Every function raises `InvalidValueError` for a mistake."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from decimal import Decimal
from difflib import get_close_matches
from typing import Final

from logcluster.apps.apply.document import Entry, InvalidValueError, Items, Node, Scalar, Table, is_null
from logcluster.core.metadata.config_keys import INT64_MAX, ConfigKey
from logcluster.model.abbreviation import abbreviated
from logcluster.model.units import parse_duration_ms, parse_size_bytes

_NUMBER: Final = re.compile(r"[+-]?(?:[0-9]+(?:_[0-9]+)*(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][+-]?[0-9]{1,2})?")
_LEADING_ZERO: Final = re.compile(r"[+-]?0[0-9_]+")
_NUMBER_LENGTH_MAX: Final = 64
_BOOLEANS: Final = {"true": True, "yes": True, "on": True, "false": False, "no": False, "off": False}


def shown(text: str) -> str:
    """Quote text from the file for a message."""
    return repr(abbreviated(text))


def closest(name: str, known: Iterable[str]) -> str | None:
    """Return the known name that `name` probably misspells."""
    return next(iter(get_close_matches(name.lower(), known, n=1)), None)


def suggestion(name: str, known: Iterable[str]) -> str:
    """Return the hint for a name that is not among `known`."""
    known = list(known)
    close = closest(name, known)
    return f"did you mean {close}?" if close else f"use one of {', '.join(known)}"


def _wrong_type(node: Node, what: str, wanted: str) -> InvalidValueError:
    # The value is not repeated: `alice: secret` is a likely mistake.
    found = "a mapping" if isinstance(node, Table) else "a list" if isinstance(node, Items) else "a single value"
    return InvalidValueError(node.line, f"{what} must be {wanted}, but is {'empty' if is_null(node) else found}")


def entries_of(node: Node, what: str) -> Mapping[str, Entry]:
    """Read a mapping; null is an empty one."""
    if isinstance(node, Table):
        return node.entries
    if is_null(node):
        return {}
    raise _wrong_type(node, what, "a mapping")


def items_of(node: Node, what: str) -> tuple[Node, ...]:
    """Read a list."""
    if isinstance(node, Items):
        return node.items
    raise _wrong_type(node, what, "a list")


def text_of(node: Node, what: str) -> str:
    """Read a single value as it is written."""
    if isinstance(node, Scalar) and node.text is not None:
        return node.text
    raise _wrong_type(node, what, "a single value")


def texts_of(node: Node, what: str) -> tuple[str, ...]:
    """Read a list of values, or one value."""
    return tuple(text_of(item, what) for item in (node.items if isinstance(node, Items) else (node,)))


def boolean_of(node: Node, what: str) -> bool:
    """Read true or false, also as YAML's yes, no, on and off."""
    text = text_of(node, what)
    if text.lower() not in _BOOLEANS:
        raise InvalidValueError(node.line, f"{what} must be true or false, not {shown(text)}")
    return _BOOLEANS[text.lower()]


def number_of(node: Node, what: str) -> Decimal:
    """Read a number. It may have a unit if `what` is the name of a duration or size."""
    text = text_of(node, what).strip()
    if _LEADING_ZERO.fullmatch(text):
        message = f"{what} is {shown(text)}, which some programs read as an octal number"
        raise InvalidValueError(node.line, message, "remove the leading zero")
    if len(text) <= _NUMBER_LENGTH_MAX and _NUMBER.fullmatch(text):
        return Decimal(text)
    try:
        if what.endswith(".ms"):
            return Decimal(parse_duration_ms(text))
        if what.endswith(("bytes", "byte_rate")):
            return Decimal(parse_size_bytes(text))
    except ValueError as error:
        raise InvalidValueError(node.line, f"{what}: {error}") from None
    raise InvalidValueError(node.line, f"{what} must be a number, not {shown(text)}")


def integer_of(node: Node, what: str) -> int:
    """Read a whole number, also in the form 6.048e+08, which Helm writes."""
    value = number_of(node, what)
    if value != int(value):
        raise InvalidValueError(node.line, f"{what} must be a whole number, not {value}")
    # Helm's floating point numbers round the largest integer up.
    return INT64_MAX if float(value) == float(INT64_MAX) and value > INT64_MAX else int(value)


def count_of(node: Node, what: str, count_max: int) -> int:
    """Read a whole number from 1 to `count_max`."""
    count = integer_of(node, what)
    if not 1 <= count <= count_max:
        raise InvalidValueError(node.line, f"{what} must be from 1 to {count_max}, not {count}")
    return count


def setting_of(node: Node, key: ConfigKey) -> str | None:
    """Read a topic or queue setting as the text that the cluster stores. Null, which restores the default, is None."""
    if isinstance(node, Scalar) and node.is_blank:
        raise InvalidValueError(node.line, f"{key.name} has no value", "to restore the default, write null")
    if is_null(node):
        return None
    match key.parse.type_name:
        case "integer":
            text = str(integer_of(node, key.name))
        case "number":
            text = f"{number_of(node, key.name):f}"
        case "boolean":
            text = str(boolean_of(node, key.name)).lower()
        case "list":
            text = ",".join(_list_parts(node, key.name))
        case _:
            text = text_of(node, key.name)
    try:
        key.parse(text)
    except ValueError as error:
        raise InvalidValueError(node.line, f"{key.name}={shown(text)} {error}") from None
    return text


def _list_parts(node: Node, name: str) -> list[str]:
    if isinstance(node, Table) and name == "queue.retry.errors":
        parts = [f"{error}={text_of(entry.value, name)}" for error, entry in node.entries.items()]
    else:
        parts = [part.strip() for text in texts_of(node, name) if text.strip() for part in text.split(",")]
    if name.endswith(".ms"):
        return [str(integer_of(Scalar(node.line, part), name)) for part in parts]
    if name == "queue.retry.errors":
        return [_error_action(part, node.line) for part in parts]
    return parts


def _error_action(part: str, line: int) -> str:
    error, _, action = (piece.strip() for piece in part.partition("="))
    try:
        return f"{error}={integer_of(Scalar(line, action), 'delay.ms')}"
    except InvalidValueError:
        return part  # `reject`, or a mistake that the setting's parser explains
