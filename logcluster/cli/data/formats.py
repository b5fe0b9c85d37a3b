"""Formats consumed records for standard output, by a template as in kcat and rpk, or as JSON lines.

A template is compiled once into a list of pieces, which are joined for each record. The help of `consume --format`
lists the placeholders.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Callable, Sequence
from typing import Final, Protocol

import typer

from logcluster.cli.values import unescape
from logcluster.model.printable import printable_json

Formatter = Callable[["RecordView"], bytes]


class RecordView(Protocol):
    """The fields of a record that formatting uses."""

    @property
    def topic(self) -> str: ...
    @property
    def partition(self) -> int: ...
    @property
    def offset(self) -> int: ...
    @property
    def timestamp_ms(self) -> int: ...
    @property
    def key(self) -> bytes | None: ...
    @property
    def value(self) -> bytes | None: ...
    @property
    def headers(self) -> Sequence[tuple[str, bytes | None]]: ...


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
    "h": lambda record: b",".join(key.encode() + b"=" + (value or b"") for key, value in record.headers),
    "%": lambda record: b"%",
}
_ENCODINGS: Final[dict[str, Callable[[bytes], bytes]]] = {
    "hex": lambda data: data.hex().encode(),
    "base64": base64.b64encode,
}
_PIECE: Final = re.compile(r"%(.)(?:\{(\w+)\})?", re.DOTALL)


def compile_format(template: str) -> Formatter:
    """Turn a format with percent verbs into a function.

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
            pieces.append(_VERBS[verb])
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
    return lambda record: encode(verb(record))


def value_per_line(record: RecordView) -> bytes:
    """The default: the value and a line feed."""
    return (record.value or b"") + b"\n"


def json_line(record: RecordView) -> bytes:
    """One JSON object and a line feed."""
    return printable_json(record_json(record)).encode() + b"\n"


def record_json(record: RecordView) -> dict[str, object]:
    """The fields of that object; bytes that are not UTF-8 travel in `key_base64` or `value_base64`."""
    document: dict[str, object] = {
        "topic": record.topic,
        "partition": record.partition,
        "offset": record.offset,
        "timestamp_ms": record.timestamp_ms,
    }
    put_bytes(document, "key", record.key)
    put_bytes(document, "value", record.value)
    headers = []
    for name, value in record.headers:
        header: dict[str, object] = {"key": name}
        put_bytes(header, "value", value)
        headers.append(header)
    document["headers"] = headers
    return document


def put_bytes(document: dict[str, object], name: str, data: bytes | None) -> None:
    """Store text under `name`, and bytes that are not UTF-8 under `name_base64`."""
    if data is None:
        document[name] = None
        return
    try:
        document[name] = data.decode()
    except UnicodeDecodeError:
        document[name] = None
        document[f"{name}_base64"] = base64.b64encode(data).decode()
