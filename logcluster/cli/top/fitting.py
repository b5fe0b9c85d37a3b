"""Fits the tables and sentences of `logcluster top` into the width of the terminal."""

from __future__ import annotations

import shutil
import textwrap
from collections.abc import Sequence
from typing import Final

from logcluster.cli.output import cell
from logcluster.model.printable import printable

WIDTH_DEFAULT: Final = 80
NAME_WIDTH_MIN: Final = 24
"""Optional columns are dropped before a name is shortened to less than this."""
_GAP: Final = 2
_ELLIPSIS: Final = "..."

Row = dict[str, object]


def terminal_width() -> int:
    """Return `COLUMNS`, the width of the terminal, or 80."""
    return max(40, shutil.get_terminal_size((WIDTH_DEFAULT, 24)).columns)


def fit_table(
    columns: Sequence[str], rows: Sequence[Row], *, optional: Sequence[str], width: int
) -> tuple[list[str], list[Row]]:
    """Drop optional columns, and shorten the names in the first column, until the table fits.

    Args:
        optional: The columns that may be dropped, the least important first.
    """
    widths = {name: max(len(name), *(len(cell(row.get(name))) for row in rows), 0) for name in columns}
    first, *others = columns

    def room() -> int:
        return width - sum(widths[name] + _GAP for name in others)

    for name in optional:
        if room() < min(widths[first], NAME_WIDTH_MIN):
            others.remove(name)
    size = max(room(), len(first), 2 + len(_ELLIPSIS))
    if widths[first] > size:
        rows = [{**row, first: _shortened(cell(row[first]), size)} for row in rows]
    return [first, *others], list(rows)


def _shortened(text: str, size: int) -> str:
    """Keep both ends, because names often differ only in their suffix."""
    if len(text) <= size:
        return text
    tail = (size - len(_ELLIPSIS)) // 2
    return text[: size - len(_ELLIPSIS) - tail] + _ELLIPSIS + text[-tail:]


def wrapped(text: str, width: int) -> list[str]:
    """Break a sentence into lines."""
    return textwrap.wrap(printable(text), width, break_on_hyphens=False) or [""]
