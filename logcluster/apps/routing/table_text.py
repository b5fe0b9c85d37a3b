"""Reads and writes arguments and headers as `KEY=VALUE` pairs, as people type them. Pure."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Final

from logcluster.model.abbreviation import abbreviated
from logcluster.model.errors import InvalidRequest
from logcluster.model.routing.entries import FieldValue, Table
from logcluster.model.routing.table_json import table_from_json, table_from_plain, table_to_plain

TEXT_LENGTH_MAX: Final = 512 * 1024
"""Four times the largest table that a message can have."""


def pairs_of(table: Table) -> list[str]:
    """Return sorted pairs with JSON values, so that 1 and "1" differ."""
    return [f"{key}={json.dumps(value, ensure_ascii=False)}" for key, value in sorted(table_to_plain(table).items())]


def table_from_texts(texts: Mapping[str, str]) -> dict[str, FieldValue]:
    """Read each value as JSON if it is valid JSON, and otherwise as text.

    Raises:
        InvalidRequest: a tagged value is malformed.
    """
    return table_from_plain({key: _value_of(text) for key, text in texts.items()})


def table_from_lines(text: str) -> dict[str, FieldValue]:
    """Read one pair per line, or one JSON object.

    Raises:
        InvalidRequest: the text is too long, a line is not a pair, a key is repeated, or a value is malformed.
    """
    if len(text) > TEXT_LENGTH_MAX:
        raise InvalidRequest(f"the text has {len(text):,} characters; the limit is {TEXT_LENGTH_MAX:,}")
    if text.lstrip().startswith("{"):
        return table_from_json(text)
    texts: dict[str, str] = {}
    for number, line in enumerate(re.split(r"\r\n?|\n", text), 1):
        key, separator, value = (part.strip() for part in line.partition("="))
        if line.strip() and not (key and separator):
            raise InvalidRequest(f"line {number} is not KEY=VALUE")
        if key in texts:
            raise InvalidRequest(f"{abbreviated(key, 60)!r} is given twice")
        if key:
            texts[key] = value
    return table_from_texts(texts)


def _value_of(text: str) -> object:
    try:
        return json.loads(text, parse_constant=str)
    except ValueError, RecursionError:
        return text
