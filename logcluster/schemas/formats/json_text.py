"""Reads and writes the JSON text of Avro schemas and JSON Schemas."""

from __future__ import annotations

import json
import math
import re
from typing import Any, Final

from logcluster.model.json_limits import json_excess
from logcluster.schemas.formats.limits import JSON_NESTING_MAX
from logcluster.schemas.formats.parsed import InvalidSchema

_PROTOBUF: Final = re.compile(r"^(?:syntax ?=|edition ?=|message \w)", re.MULTILINE)
_ADVICE_LENGTH_MAX: Final = 4_096


def load_json(text: str) -> Any:
    """Parse `text`, after checking its nesting."""
    if excess := json_excess(text, values_max=len(text), depth_max=JSON_NESTING_MAX):
        raise InvalidSchema(f"the schema has {excess}")
    try:
        document = json.loads(text, parse_float=_finite, parse_constant=_finite, parse_int=_integer)
        dump_json(document).encode()
    except json.JSONDecodeError as error:
        raise InvalidSchema(
            f"the schema is not valid JSON: line {error.lineno}, column {error.colno}: {error.msg}{_advice(text)}"
        ) from None
    except UnicodeEncodeError:
        raise InvalidSchema("the schema contains an unpaired surrogate, which is not valid Unicode") from None
    return document


def _advice(text: str) -> str:
    start = text[:_ADVICE_LENGTH_MAX].strip()
    if "\n" not in start and start.endswith((".avsc", ".json", ".proto")):
        return "; it looks like a file name, so give the file's contents instead"
    return "; it looks like Protobuf, which needs the schema type PROTOBUF" if _PROTOBUF.search(start) else ""


def _finite(literal: str) -> float:
    number = float(literal)
    if not math.isfinite(number):
        raise InvalidSchema(f"the schema contains the number {literal}, which is not a finite 64-bit float")
    return number


def _integer(literal: str) -> int:
    _finite(literal)
    return int(literal)


def dump_json(document: Any, *, sort_keys: bool = False) -> str:
    """Write `document` without white space, with its keys in order if `sort_keys` is set."""
    return json.dumps(document, ensure_ascii=False, separators=(",", ":"), sort_keys=sort_keys)


def quote(value: Any) -> str:
    """Return `value` as JSON that is short enough for a message."""
    text = dump_json(value)
    return text if len(text) <= 80 else f"{text[:77]}..."
