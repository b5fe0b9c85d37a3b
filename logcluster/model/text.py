"""Decodes text files, and formats counts and sizes for messages."""

from __future__ import annotations

import json
import re
from collections.abc import Collection
from typing import Final

_UNITS: Final = ("KiB", "MiB", "GiB", "TiB")
_STEP: Final = 1024


def decode_text(data: bytes, errors: str = "strict") -> str:
    """Decode UTF-8, UTF-16 or UTF-32, with or without a byte order mark, and convert line endings to line feeds.

    Raises:
        UnicodeDecodeError: `errors` is `strict`, and the data is invalid, for example in a legacy code page.
    """
    return re.sub(r"\r\n?", "\n", data.decode(json.detect_encoding(data), errors))


def count_text(count: int, noun: str, plural: str = "") -> str:
    """A number of things, such as `1 member` or `2,000 records`. `plural` is for irregular nouns."""
    return f"{count:,} {noun if count == 1 else plural or noun + 's'}"


def list_text(noun: str, items: Collection[object]) -> str:
    """A noun and the items that it names, such as `broker 1` or `brokers 1, 2`."""
    return f"{noun}{'' if len(items) == 1 else 's'} {', '.join(map(str, items))}"


def format_size(size_bytes: float) -> str:
    """A size in binary units, such as `512 B` or `1.5 GiB`."""
    size, unit = size_bytes, "B"
    for larger in _UNITS:
        if size < _STEP:
            break
        size, unit = size / _STEP, larger
    return f"{size:.0f} B" if unit == "B" else f"{size:.1f} {unit}"
