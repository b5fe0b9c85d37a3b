"""The lines of a dump: any record becomes plain values by reflection, and is printed as JSON or as `name=value`."""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Iterable, Mapping
from enum import Enum
from typing import Final

from logcluster.cli.global_options import Settings
from logcluster.cli.terminal import echo, echo_json
from logcluster.model.printable import printable_json

Line = dict[str, object]
"""Has at least the field `type`."""

_WORD: Final = re.compile(r"[A-Za-z0-9_./:@*-]+")


def plain(value: object) -> object:
    """Convert a value for JSON. Fields declared with `repr=False`, such as password verifiers, are omitted."""
    if isinstance(value, Enum):
        return value.name.lower()
    if value is None or isinstance(value, str | int | float):
        return value
    if isinstance(value, bytes | bytearray | memoryview):
        return value.hex()
    if dataclasses.is_dataclass(value):
        return {field.name: plain(getattr(value, field.name)) for field in dataclasses.fields(value) if field.repr}
    if hasattr(value, "_asdict"):
        return plain(value._asdict())
    if isinstance(value, Mapping):
        return {_key(key): plain(item) for key, item in value.items()}
    return [plain(item) for item in value] if isinstance(value, Iterable) else str(value)


def _key(key: object) -> str:
    converted = plain(key)
    return converted if isinstance(converted, str) else printable_json(converted)


def described(record: object) -> Line:
    """Return the class name and the fields of a record."""
    return {"record": type(record).__name__, "fields": plain(record)}


def print_line(settings: Settings, line: Line) -> None:
    """Print one line. In the text form, missing values are left out, and text that is not one word is quoted."""
    if settings.is_json:
        echo_json(line)
        return
    fields = line.get("fields")
    pairs = [(name, value) for name, value in line.items() if name not in {"type", "fields"}]
    pairs += fields.items() if isinstance(fields, dict) else ()
    words = (f"{name}={_text(value)}" for name, value in pairs if value is not None and value != [])
    echo(" ".join(("  record" if line["type"] == "record" else str(line["type"]), *words)))


def _text(value: object) -> str:
    return value if isinstance(value, str) and _WORD.fullmatch(value) else printable_json(value)
