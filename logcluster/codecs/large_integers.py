"""Refuses JSON whose large integers a decoder has silently rounded by way of a float. Pure."""

from __future__ import annotations

from collections.abc import Callable
from decimal import Decimal
from typing import Any, Final

import msgspec

_EXACT_MAX: Final = 2**53
_CHARACTER_KINDS: Final = bytes(b"0. "[0 if byte in b"0123456789" else 1 if byte in b"." else 2] for byte in range(256))
_LONG_NUMBER: Final = b" " + b"0" * len(str(_EXACT_MAX))
"""In `_CHARACTER_KINDS`, which is many times faster than a regular expression."""


def _number(text: str) -> float | Decimal:
    return Decimal(text) if abs(number := float(text)) >= _EXACT_MAX else number


_decode_exactly: Final = msgspec.json.Decoder(float_hook=_number).decode


def exact_decoder(decode: Callable[[bytes], Any], to_plain: Callable[[Any], Any]) -> Callable[[bytes], Any]:
    """Add the check to `decode`. `to_plain` gives a decoded value the structure of its JSON."""

    def decode_and_check(data: bytes) -> Any:
        value = decode(data)
        if _LONG_NUMBER in (b" " + data).translate(_CHARACTER_KINDS):
            try:
                stored, read = _decode_exactly(data), to_plain(value)
            except ValueError, TypeError:  # a type that is only read need not be writable
                return value
            _compare(stored, read, ())
        return value

    return decode_and_check


def _compare(stored: Any, read: Any, path: tuple[object, ...]) -> None:
    if stored == read:
        return
    if isinstance(stored, dict) and isinstance(read, dict):
        for key in stored.keys() & read.keys():
            _compare(stored[key], read[key], (*path, key))
    elif isinstance(stored, list) and isinstance(read, list | tuple):
        for index, pair in enumerate(zip(stored, read, strict=False)):
            _compare(*pair, (*path, index))
    elif _is_rounded(stored, read):
        place = f"`{'.'.join(map(str, path))}`" if path else "the value"
        raise ValueError(f"{place} is {stored}, but would be read as {read}; declare it as `int`, and write it as one")


def _is_rounded(stored: Any, read: Any) -> bool:
    if isinstance(stored, int) and isinstance(read, float):
        # Go and JavaScript write a large float as its shortest digits, padded with zeros.
        return read == float(Decimal(stored)) and Decimal(repr(read)) != stored
    # pydantic reads `9007199254740993.0` into an `int`.
    return isinstance(stored, Decimal) and isinstance(read, int) and read == float(stored)
