"""Builds and reads the console's addresses, in which any name fits into one path segment."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Final
from urllib.parse import quote, unquote, urlencode

_DOT_SEGMENTS: Final = {".": "@.", "..": "@.."}
"""Browsers resolve these segments even if they are percent-encoded. A real `@` is always encoded."""
_LOCAL_ADDRESS: Final = re.compile(r"/(?![/\\])[!-~]*")


def address(base_path: str, segments: Iterable[object], query: Mapping[str, object] | None = None) -> str:
    """The address of a page. Parameters that are None, False or empty are omitted; a list repeats its parameter."""
    path = "/".join(_DOT_SEGMENTS.get(text, quote(text, safe="", errors="replace")) for text in map(str, segments))
    return with_query(f"{base_path}/{path}", query or {})


def with_query(path: str, query: Mapping[str, object]) -> str:
    """Append the parameters to a path that is already encoded."""
    pairs = [
        (name, "1" if value is True else str(value))
        for name, values in query.items()
        for value in (values if isinstance(values, list | tuple) else [values])
        if value is not None and value is not False and value != ""
    ]
    return f"{path}?{urlencode(pairs, errors='replace')}" if pairs else path


def segment_text(segment: str) -> str:
    """The name that a path segment stands for."""
    return segment[1:] if segment in _DOT_SEGMENTS.values() else unquote(segment)


def local_address(base_path: str, text: str) -> str:
    """The text if it is an address of this console, otherwise the overview's. It never leads to another site."""
    is_local = _LOCAL_ADDRESS.fullmatch(text) and text.startswith(f"{base_path}/")
    return text if is_local else f"{base_path}/"
