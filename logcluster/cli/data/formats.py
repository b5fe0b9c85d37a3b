"""Formats consumed records for standard output, by a template as in kcat and rpk.

A template is compiled once into a list of pieces, which are joined for each record. The help of `consume --format`
lists the placeholders.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Callable
from typing import Final

import typer

from logcluster.cli.data.decoding import DecodedRecord, Part
from logcluster.cli.values import unescape
from logcluster.core.amqp.messages import PROPERTIES_HEADER
from logcluster.core.message.forms import field_entries, header_entries, message_json_line, properties_json
from logcluster.core.message.reading import properties_of
from logcluster.model.printable import printable, printable_json, printable_json_text
from logcluster.record.json_lines import RecordView

Formatter = Callable[[RecordView], bytes]


def _stored(record: RecordView) -> RecordView:
    return record.stored if isinstance(record, DecodedRecord) else record


def _stored_headers(record: RecordView) -> bytes:
    return b",".join(key.encode() + b"=" + (value or b"") for key, value in record.headers)


def _headers(record: RecordView) -> bytes:
    """The stored headers, with JSON in place of AMQP's binary properties."""
    encoded = dict(record.headers).get(PROPERTIES_HEADER)
    if encoded is None or (found := properties_of(_stored(record))).protocol != "amqp":
        return _stored_headers(record)
    text = printable_json(properties_json(found)).encode()
    return b",".join(
        key.encode() + b"=" + (text if (key, value) == (PROPERTIES_HEADER, encoded) else value or b"")
        for key, value in record.headers
    )


def _properties(record: RecordView) -> bytes:
    found = properties_of(_stored(record))
    entries = (*(field_entries(found) if found.protocol else ()), *header_entries(found))
    return printable(" ".join(f"{one.name}={one.text}" for one in entries)).encode()


_VERBS: Final[dict[str, Formatter]] = {
    "t": lambda record: record.topic.encode(),
    "p": lambda record: b"%d" % record.partition,
    "o": lambda record: b"%d" % record.offset,
    "T": lambda record: b"%d" % record.timestamp_ms,
    "k": lambda record: record.key or b"",
    "v": lambda record: record.value or b"",
    "s": lambda record: record.value or b"",
    "K": lambda record: b"%d" % (-1 if record.key is None else len(record.key)),
    "S": lambda record: b"%d" % (-1 if record.value is None else len(record.value)),
    "h": _headers,
    "P": _properties,
    "%": lambda record: b"%",
}
_ENCODINGS: Final[dict[str, Callable[[bytes], bytes]]] = {
    "hex": lambda data: data.hex().encode(),
    "base64": base64.b64encode,
}
_PIECE: Final = re.compile(r"%(.)(?:\{(\w+)\})?", re.DOTALL)


def compile_format(template: str, *, is_raw: bool = False) -> Formatter:
    """Turn a format with percent verbs into a function. With `is_raw`, `%h` decodes nothing.

    Raises:
        typer.BadParameter: a verb or escape is unknown, or a percent sign stands at the end.
    """
    pieces: list[Formatter] = []
    position = 0
    for match in _PIECE.finditer(template):
        _add_literal(pieces, template[position : match.start()])
        verb, encoding = match[1], match[2]
        if verb not in _VERBS:
            raise typer.BadParameter(
                f"unknown placeholder %{verb} in the format; valid placeholders: " + " ".join(f"%{v}" for v in _VERBS)
            )
        position = match.end()
        if encoding is None or verb == "%":
            position = match.start() + 2
            pieces.append(_stored_headers if is_raw and verb == "h" else _VERBS[verb])
        elif encoding in _ENCODINGS and verb in "kvs":
            pieces.append(_encoded(_VERBS[verb], _ENCODINGS[encoding]))
        else:
            raise typer.BadParameter(
                f"%{verb}{{{encoding}}} is not valid; only %k and %v can be encoded, as hex or base64"
            )
    if template[position:].endswith("%"):
        raise typer.BadParameter("the format ends with a single %; write %% for a percent sign")
    _add_literal(pieces, template[position:])
    return lambda record: b"".join([piece(record) for piece in pieces])


def _add_literal(pieces: list[Formatter], text: str) -> None:
    if text:
        literal = unescape(text)
        pieces.append(lambda record: literal)


def _encoded(verb: Formatter, encode: Callable[[bytes], bytes]) -> Formatter:
    return lambda record: encode(verb(_stored(record)))


def printed_parts(template: str) -> frozenset[Part]:
    """The parts that a template prints as text. Only those are worth decoding."""
    parts: dict[str, Part] = {"k": "key", "v": "value", "s": "value"}
    return frozenset(parts[verb] for verb, encoding in _PIECE.findall(template) if verb in parts and not encoding)


def decoded_json_line(record: RecordView) -> bytes:
    """The JSON line of the stored record, with further fields for its properties and its decoded parts."""
    if not isinstance(record, DecodedRecord):
        return message_json_line(record)
    # The decoded text is inserted as it is, because parsing it again would round long numbers.
    fields = "".join(
        f', "{part}_schema_id": {one.schema_id}, "{part}_schema_type": "{one.schema_type}", '
        f'"{part}_decoded": {one.json_text}'
        for part, one in record.decoded.items()
    )
    return message_json_line(record.stored).removesuffix(b"}\n") + printable_json_text(fields).encode() + b"}\n"


def value_per_line(record: RecordView) -> bytes:
    """The default: the value and a line feed."""
    return (record.value or b"") + b"\n"
