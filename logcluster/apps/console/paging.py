"""Filters, sorts and pages the rows of a list, as its query string says."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from logcluster.apps.console.fields import Fields

PAGE_SIZE: Final = 50


@dataclass(frozen=True, slots=True)
class Page[Row]:
    """One page of a list. `total` counts the rows of all pages, and `parameter` is the one that selects the page."""

    rows: Sequence[Row]
    number: int
    size: int
    total: int
    parameter: str = "page"
    sort: str = ""
    """The column that the rows are sorted by, with a leading `-` if descending."""

    @property
    def first(self) -> int:
        """The position of the first row, from 1."""
        return (self.number - 1) * self.size + 1

    @property
    def last(self) -> int:
        return min(self.total, self.number * self.size)


def page_of[Row](
    rows: Sequence[Row], query: Fields, *, size: int = PAGE_SIZE, parameter: str = "page", sort: str = ""
) -> Page[Row]:
    """The requested page, or the last one if the list has become shorter."""
    number = min(query.integer(parameter, low=1) or 1, max(1, -(-len(rows) // size)))
    return Page(rows[(number - 1) * size : number * size], number, size, len(rows), parameter, sort)


def listing[Row](
    rows: Iterable[Row],
    query: Fields,
    *,
    text: Callable[[Row], str],
    columns: Mapping[str, Callable[[Row], Any]],
    default_sort: str,
) -> Page[Row]:
    """Apply the parameters `q`, `sort` and `page`.

    Args:
        text: The text of a row in which `q` is searched, ignoring case. It also orders rows that are equal.
        columns: The sort key of each column. Rows whose key is None are last in both directions.
        default_sort: A column, with a leading `-` for descending order.
    """
    sort = query.choice("sort", list(dict.fromkeys([default_sort, *columns, *(f"-{name}" for name in columns)])))
    key, wanted = columns[sort.removeprefix("-")], query.text("q").casefold()
    matching = sorted((row for row in rows if wanted in text(row).casefold()), key=text)
    known = sorted((row for row in matching if key(row) is not None), key=key, reverse=sort.startswith("-"))
    return page_of([*known, *(row for row in matching if key(row) is None)], query, sort=sort)
