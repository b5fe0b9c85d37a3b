"""Parses command-line values: durations, sizes, settings and separators.

Log positions and times are parsed in `positions.py`.
"""

from __future__ import annotations

import os
import re
from typing import Final

import typer

from logcluster.model.units import parse_duration_ms, parse_size_bytes


def duration_ms(text: str, *, default_unit: str = "") -> int:
    """Read `500ms`, `10s`, `1h30m`, `7d` or `1w`.

    Raises:
        typer.BadParameter: it is none of these.
    """
    try:
        return parse_duration_ms(text, default_unit=default_unit)
    except ValueError as error:
        raise typer.BadParameter(str(error)) from None


def wait_ms(text: str) -> int:
    """Read a timeout or an interval. As in other commands, such as `timeout` and `watch`, a bare number is seconds."""
    return duration_ms(text, default_unit="s")


def size_bytes(text: str) -> int:
    """Read `100`, `64KiB`, `10MB`.

    Raises:
        typer.BadParameter: it is none of these.
    """
    try:
        return parse_size_bytes(text)
    except ValueError as error:
        raise typer.BadParameter(str(error)) from None


def settings_map(pairs: list[str] | None) -> dict[str, str]:
    """Read a list of `key=value`.

    Raises:
        typer.BadParameter: one has no `=` or no key, or a key stands twice.
    """
    found: dict[str, str] = {}
    for pair in pairs or []:
        key, separator, value = pair.partition("=")
        if not separator or not key:
            raise typer.BadParameter(f"{pair!r} is not key=value; for example -c retention.ms=86400000")
        if key in found:
            raise typer.BadParameter(f"{key} is given twice")
        found[key] = value
    return found


def header_pairs(texts: list[str] | None) -> list[tuple[str, bytes | None]]:
    """Read a list of `NAME=VALUE`; a name may stand more than once, as in a record.

    Raises:
        typer.BadParameter: one has no `=` or no name.
    """
    pairs: list[tuple[str, bytes | None]] = []
    for text in texts or []:
        name, separator, value = text.partition("=")
        if not separator or not name:
            raise typer.BadParameter(f"--header: {text!r} is not NAME=VALUE; for example --header source=import")
        pairs.append((name, os.fsencode(value)))
    return pairs


def separator_bytes(text: str) -> bytes:
    r"""Read a separator, with the escapes `\t`, `\n`, `\xNN`.

    Raises:
        typer.BadParameter: it is empty or an escape is unknown.
    """
    separator = unescape(text)
    if not separator:
        raise typer.BadParameter("the separator must not be empty")
    return separator


_ESCAPES: Final = {"n": b"\n", "t": b"\t", "r": b"\r", "0": b"\0", "\\": b"\\"}


def unescape(text: str) -> bytes:
    r"""Bytes of `text` in UTF-8, with `\n \t \r \0 \\ \xNN` replaced.

    Raises:
        typer.BadParameter: another escape, or one that is cut off.
    """
    result = bytearray()
    position = 0
    while position < len(text):
        if text[position] != "\\":
            result += text[position].encode()
            position += 1
            continue
        letter = text[position + 1 : position + 2]
        digits = text[position + 2 : position + 4]
        if letter in _ESCAPES:
            result += _ESCAPES[letter]
            position += 2
        elif letter == "x" and re.fullmatch(r"[0-9a-fA-F]{2}", digits):
            result.append(int(digits, 16))
            position += 4
        else:
            raise typer.BadParameter(
                f"unknown escape \\{letter} in {text!r}; valid escapes: \\n \\t \\r \\0 \\\\ \\xNN"
            )
    return bytes(result)
