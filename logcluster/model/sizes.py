"""Formats byte counts for messages."""

from __future__ import annotations

from typing import Final

_UNITS: Final = ("KiB", "MiB", "GiB", "TiB")
_STEP: Final = 1024


def format_size(size_bytes: float) -> str:
    """A size in binary units, such as `512 B` or `1.5 GiB`."""
    size, unit = size_bytes, "B"
    for larger in _UNITS:
        if size < _STEP:
            break
        size, unit = size / _STEP, larger
    return f"{size:.0f} B" if unit == "B" else f"{size:.1f} {unit}"
