"""RabbitMQ's query parameters for filtering, sorting, paging and selecting columns."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Any, Final

import re2
from starlette.responses import Response

from logcluster.apps.console.fields import Fields, InvalidInput
from logcluster.apps.console.management.call import Call, Refusal, Row, hidden, respond

PAGE_SIZE_DEFAULT: Final = 100
PAGE_SIZE_MAX: Final = 500
COLUMNS_MAX: Final = 200
PATTERN_LENGTH_MAX: Final = 4_000
_OPTIONS: Final = re2.Options()
_OPTIONS.log_errors = False
_OPTIONS.case_sensitive = False
_OPTIONS.never_capture = True
_OPTIONS.max_mem = 1 << 19


def columns_of(query: Fields) -> list[list[str]]:
    """The selected columns, each as a path of keys. None selected means all."""
    columns = [name.split(".") for name in query.text("columns").split(",") if name]
    if len(columns) > COLUMNS_MAX:
        raise InvalidInput(f"at most {COLUMNS_MAX} columns can be selected")
    return columns


def wants(query: Fields, *prefixes: str) -> bool:
    """Whether the response depends on a field that starts with one of the prefixes."""
    names = [path[0] for path in columns_of(query)]
    return not names or any(name.startswith(prefixes) for name in (*names, query.text("sort")))


def one(call: Call, row: Row) -> Response:
    """Respond with an object."""
    return respond(_selected(row, columns_of(call.query)))


async def many(
    call: Call, rows: Iterable[Row], complete: Callable[[list[Row]], Awaitable[list[Row]]] | None = None
) -> Response:
    """Respond with a list, or with one page of it.

    Args:
        complete: Adds the costly fields. It gets only the page, unless the rows are sorted by such a field.
    """
    query, found = call.query, list(rows)
    total_count, columns, order = len(found), columns_of(query), query.text("sort").split(".")
    page, size = _paging(query)
    if page and query.raw("name"):  # RabbitMQ filters only when it pages
        found = _matching(found, query.raw("name"), is_regex=query.flag("use_regex"))
    if not found and call.is_partial:
        raise hidden("an empty list might be wrong")
    if complete and found and order[0] and order[0] not in found[0]:
        found, complete = await complete(found), None
    found.sort(
        key=lambda row: (_sort_key(row, order), row.get("vhost", ""), row.get("name", "")),
        reverse=query.flag("sort_reverse"),
    )
    count = len(found)
    if page:
        found = found[(page - 1) * size : page * size]
        if not found and page > 1:
            raise Refusal("page_out_of_range", f"there is no page {page}: the list has {count} items")
    items = [_selected(row, columns) for row in (await complete(found) if complete else found)]
    if not page:
        return respond(items)
    counts = {"total_count": total_count, "filtered_count": count, "item_count": len(items)}
    return respond({"items": items, "page": page, "page_size": size, "page_count": -(-count // size), **counts})


def _paging(query: Fields) -> tuple[int | None, int]:
    try:
        return query.integer("page", low=1), query.integer("page_size", low=1, high=PAGE_SIZE_MAX) or PAGE_SIZE_DEFAULT
    except InvalidInput as error:
        raise Refusal("invalid_pagination_parameters", error.message) from None


def _matching(rows: list[Row], text: str, *, is_regex: bool) -> list[Row]:
    if len(text) > PATTERN_LENGTH_MAX:
        raise InvalidInput(f"name is longer than {PATTERN_LENGTH_MAX} characters")
    try:
        # RE2 takes linear time, whatever the expression.
        pattern = re2.compile(text if is_regex else re2.escape(text), _OPTIONS)  # type: ignore[no-untyped-call]
    except re2.error:
        raise InvalidInput("name is not a valid RE2 expression", hint="RE2 has no lookaround") from None
    return [row for row in rows if pattern.search(row.get("name", ""))]


def _sort_key(value: Any, path: Sequence[str]) -> tuple[int, Any]:
    for key in path:
        if not isinstance(value, dict) or (value := value.get(key)) is None:
            return 0, 0
    return (1, value) if isinstance(value, int | float) else (2, str(value))


def _selected(value: Any, paths: Sequence[Sequence[str]]) -> Any:
    if not paths or not all(paths):
        return value
    if isinstance(value, list):
        return [_selected(item, paths) for item in value]
    if not isinstance(value, dict):
        return value
    below: dict[str, list[Sequence[str]]] = {}
    for path in paths:
        if path[0] in value:
            below.setdefault(path[0], []).append(path[1:])
    return {key: _selected(value[key], rest) for key, rest in below.items()}
