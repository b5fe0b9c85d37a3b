"""The template filters behind `templates/messages/record.html`. They escape everything that comes from a record."""

from __future__ import annotations

import re
from collections.abc import Callable
from html import escape
from typing import Any, Final, NamedTuple

from markupsafe import Markup

from logcluster.apps.console.records.displays import Display, as_hex, as_json, as_text, is_binary, one_line
from logcluster.apps.console.records.properties import described, described_retained, listed, listed_retained
from logcluster.apps.console.records.rows import Excerpt, excerpt
from logcluster.record.needle import Needle

_HEADER_SIZE_BYTES_MAX: Final = 2_048


class View(NamedTuple):
    """One way to show a key or value."""

    label: str
    html: Markup
    is_complete: bool


def short_line(data: bytes | Excerpt, needle: Needle | None = None) -> Markup:
    """The beginning of the bytes, or an excerpt, on one line and with the matches of the needle marked."""
    part = data if isinstance(data, Excerpt) else excerpt(data)
    assert part is not None
    is_end = part.position + len(part.data) >= part.size_bytes
    text = one_line(part.data, is_start=not part.position, is_end=is_end)
    if needle is None:
        return Markup.escape(text)
    parts = re.split(f"({re.escape(needle.text)})", text, flags=0 if needle.matches_case else re.IGNORECASE)
    return Markup().join(Markup("<mark>{}</mark>").format(one) if at % 2 else one for at, one in enumerate(parts))


def header_line(data: bytes) -> str:
    """The value of a header on one line, which is long enough for an error message or a token."""
    return one_line(data[:_HEADER_SIZE_BYTES_MAX], is_end=len(data) <= _HEADER_SIZE_BYTES_MAX)


def decoded_line(json_text: str, needle: Needle | None = None) -> Markup:
    """As `short_line`, for the decoded form of a key or value."""
    return short_line(excerpt(json_text.encode(), needle) or b"", needle)


def byte_views(data: bytes, json_text: str = "") -> list[View]:
    """The ways to show the bytes, the most suitable first. `json_text` is their decoded form, if they have one."""
    displays = [("JSON", as_json(data)), ("Text", as_text(data)), ("Hex", as_hex(data))]
    if is_binary(data):
        displays.reverse()
    if decoded := json_text.encode():
        displays.insert(0, ("Decoded", as_json(decoded) or as_text(decoded)))
    return [View(label, _html(display), display.is_complete) for label, display in displays if display is not None]


def _html(display: Display) -> Markup:
    pieces = (
        f'<span class="token-{kind}">{escape(text, quote=False)}</span>' if kind else escape(text, quote=False)
        for kind, text in display.pieces
    )
    return Markup("".join(pieces))


RECORD_FILTERS: Final[dict[str, Callable[..., Any]]] = {
    one.__name__: one
    for one in (
        short_line,
        decoded_line,
        header_line,
        byte_views,
        listed,
        described,
        listed_retained,
        described_retained,
    )
}
