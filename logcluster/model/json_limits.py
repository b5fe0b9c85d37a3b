"""Measures JSON without parsing it. A parser makes an object of some 60 bytes from three bytes of text."""

from __future__ import annotations

import json
from itertools import accumulate
from typing import Final

from logcluster.model.limits import KIB

_CHUNK_SIZE_BYTES: Final = 64 * KIB
_QUOTES_PER_VALUE_MAX: Final = 4
"""A member of an object has a name, and may be a string."""
_WHITE_SPACE: Final = b" \t\r\n"
_NOT_BRACKETS: Final = bytes(set(range(256)) - set(b"[]{}"))
_DEPTH_CHANGES: Final = bytes.maketrans(b"[{]}", b"\x01\x01\xff\xff")


def json_excess(document: str | bytes, *, values_max: int, depth_max: int) -> str | None:
    """Say which limit a document exceeds, as in "more than 10 values", or return None if it is safe to parse.

    Malformed JSON is measured correctly up to its first mistake, which is where a parser stops.

    Args:
        values_max: for the items of all arrays and the members of all objects together.
        depth_max: for arrays and objects within each other.
    """
    data = _as_utf8(document)
    openings = data.count(b"[") + data.count(b"{")
    if openings <= depth_max and openings + data.count(b",") <= values_max:
        return None
    if b'\\"' in data:
        data = data.replace(b"\\\\", b"__").replace(b'\\"', b"__")
    values = openings = quotes = depth = 0
    for start in range(0, len(data), _CHUNK_SIZE_BYTES):
        pieces = data[start : start + _CHUNK_SIZE_BYTES].split(b'"')
        outside = b"_".join(pieces[quotes % 2 :: 2]).translate(None, _WHITE_SPACE)
        quotes += len(pieces) - 1
        opened = outside.count(b"[") + outside.count(b"{")
        openings += opened
        values += outside.count(b",") + opened - outside.count(b"[]") - outside.count(b"{}")
        if max(values, openings - 1, quotes // _QUOTES_PER_VALUE_MAX) > values_max:
            return f"more than {values_max:,} values"
        changes = memoryview(outside.translate(_DEPTH_CHANGES, _NOT_BRACKETS)).cast("b")
        depths = list(accumulate(changes, initial=depth))
        if max(depths) > depth_max:
            return f"more than {depth_max} levels of nesting"
        if (depth := depths[-1]) < 0:
            break
    return None


def _as_utf8(document: str | bytes) -> bytes:
    if isinstance(document, bytes):
        encoding = json.detect_encoding(document)  # `json.loads` also takes UTF-16 and UTF-32
        if encoding.startswith("utf-8"):
            return document
        document = document.decode(encoding, errors="replace")
    return document.encode(errors="replace")
