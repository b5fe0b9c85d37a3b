"""Lays out the text of a schema, and compares two versions. Pure."""

from __future__ import annotations

import difflib
from itertools import islice
from typing import Final, NamedTuple

from logcluster.schemas.descriptions import Schema
from logcluster.schemas.rendering import indented_json

LENGTH_MAX: Final = 256 * 1024
DIFF_LINES_MAX: Final = 3_000
"""The time of a comparison grows at least with the square of this."""


class SchemaText(NamedTuple):
    """As much of a schema as a page shows."""

    text: str
    is_complete: bool


def readable(schema: Schema) -> SchemaText:
    """Registries store Avro and JSON schemas on one line."""
    text = schema.text
    if schema.schema_type != "PROTOBUF" and len(text) <= LENGTH_MAX:
        text = indented_json(text)
    return SchemaText(text[:LENGTH_MAX], len(text) <= LENGTH_MAX)


def changes_between(old: Schema, new: Schema) -> list[str] | None:
    """The lines of a unified diff of the texts and references, or None if the schemas are too large to compare."""
    sides = []
    for schema in (old, new):
        text, is_complete = readable(schema)
        references = [f"reference {one.name}: {one.subject}, version {one.version}" for one in schema.references]
        sides.append(lines := [*references, *text.splitlines()])
        if not is_complete or len(lines) > DIFF_LINES_MAX:
            return None
    return list(islice(difflib.unified_diff(sides[0], sides[1], n=5, lineterm=""), 2, None))
