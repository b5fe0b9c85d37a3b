"""The conditions of `consume --where`, on a record's key, value, headers, properties and JSON fields. Pure."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterable, Sequence
from decimal import Decimal
from typing import Final

import typer

from logcluster.cli.data.decoding import DecodedRecord, Part
from logcluster.core.message.forms import FIELD_NAMES, Entry, field_entries, header_entries, protocol_properties
from logcluster.record.json_lines import RecordView
from logcluster.record.needle import Needle

_CONDITION: Final = re.compile(r"([^=~]+?)(!?)([=~])(.*)", re.DOTALL)
_PARTS: Final[dict[str, Part]] = {"key": "key", "value": "value"}
_PROPERTIES: Final = ("protocol", *FIELD_NAMES)
_ABSENT: Final = object()
_JSON: Final = json.JSONDecoder(parse_float=Decimal)


class Where:
    """Conditions, all of which a record must meet.

    Raises:
        typer.BadParameter: A condition is malformed.
    """

    def __init__(self, conditions: Iterable[str]) -> None:
        # Parsing JSON costs the most, so it comes last.
        self._conditions = sorted(map(_Condition, conditions), key=lambda one: one.is_field)
        self.parts: frozenset[Part] = frozenset(one.part for one in self._conditions if one.part is not None)
        """The parts that the conditions read, apart from headers."""

    def matches(self, record: RecordView) -> bool:
        """Return whether the record meets all conditions."""
        documents: dict[Part, object] = {}
        return all(one.is_met(record, documents) != one.is_negated for one in self._conditions)


class _Condition:
    """One NAME=TEXT or NAME~TEXT."""

    def __init__(self, condition: str) -> None:
        match = _CONDITION.fullmatch(condition)
        if match is None:
            raise _invalid(f"{condition!r} is not NAME=TEXT or NAME~TEXT; for example --where key=42")
        name, negation, operator, text = match.groups()
        source, dot, path = name.partition(".")
        self._path: str = path
        self.part = _PARTS.get(source)
        if (self.part is None and not (source in {"header", "properties"} and dot)) or (dot and not self._path):
            raise _invalid(
                f"cannot filter by {name!r}; use key, value, header.NAME, properties.NAME, key.FIELD or value.FIELD"
            )
        self._is_property = source == "properties"
        if self._is_property and self._path not in _PROPERTIES:
            raise _invalid(
                f"{self._path!r} is not a message property; use header.NAME, or one of {', '.join(_PROPERTIES)}"
            )
        if name[-1] in "<> " or (dot and self.part and operator + text[:1] in {"==", "=~"}):
            raise _invalid(f"{condition!r} has no valid operator; use =, !=, ~ or !~ without spaces around it")
        self.is_negated = bool(negation)
        self.is_field = self.part is not None and bool(dot)
        self._steps = self._path.split(".")
        self._text, self._data = text, os.fsencode(text)
        self._literal = _parsed(self._data)
        try:
            self._needle = Needle(text) if operator == "~" else None
        except UnicodeEncodeError:
            raise _invalid("the text after ~ must be UTF-8") from None

    def is_met(self, record: RecordView, documents: dict[Part, object]) -> bool:
        """Evaluate the condition without its negation. `documents` keeps the parsed JSON of this record."""
        part = self.part
        if part is None:
            headers = () if self._is_property else record.headers
            return any(name == self._path and self._is_met_by_bytes(value) for name, value in headers) or any(
                entry.name == self._path and self._is_met_by_bytes(entry.data) for entry in self._entries(record)
            )
        data = record.key if part == "key" else record.value
        if not self.is_field and not (isinstance(record, DecodedRecord) and part in record.decoded):
            return self._is_met_by_bytes(data)
        if part not in documents:
            documents[part] = _parsed(data)
        return self._is_met_by_json(_field(documents[part], self._steps) if self.is_field else documents[part])

    def _entries(self, record: RecordView) -> Iterable[Entry]:
        found = protocol_properties(record.stored if isinstance(record, DecodedRecord) else record)
        if found is None:
            return ()
        return (
            [Entry("protocol", found.protocol), *field_entries(found)] if self._is_property else header_entries(found)
        )

    def _is_met_by_bytes(self, data: bytes | None) -> bool:
        return data == self._data if self._needle is None else self._needle.is_in(data)

    def _is_met_by_json(self, found: object) -> bool:
        if found is _ABSENT:
            return False
        if self._needle is not None:
            try:
                text = found if isinstance(found, str) else json.dumps(found, ensure_ascii=False, default=float)
            except RecursionError:
                return False
            return self._needle.is_in(text.encode(errors="replace"))
        # In Python, True equals 1.
        return found == self._text or (
            found == self._literal and isinstance(found, bool) == isinstance(self._literal, bool)
        )


def _invalid(message: str) -> typer.BadParameter:
    return typer.BadParameter(message, param_hint="--where")


def _parsed(data: bytes | None) -> object:
    try:
        return _ABSENT if data is None else _JSON.decode(data.decode())
    except ValueError, ArithmeticError, RecursionError:
        return _ABSENT


def _field(document: object, steps: Sequence[str]) -> object:
    """Follow names and array indexes. The last name may contain dots itself, as in `http.status`."""
    for index, step in enumerate(steps):
        if isinstance(document, dict):
            if step not in document:
                return document.get(".".join(steps[index:]), _ABSENT)
            document = document[step]
        elif isinstance(document, list) and re.fullmatch("[0-9]{1,9}", step) and int(step) < len(document):
            document = document[int(step)]
        else:
            return _ABSENT
    return document
