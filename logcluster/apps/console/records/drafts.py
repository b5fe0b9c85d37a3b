"""Converts between the bytes of a record and the text in the fields of a form.

Pure. Browsers send every line break as CRLF and drop some characters, so bytes are offered as text only if they survive
that. Invariant: reading what `write_bytes` or `write_headers` wrote gives the same bytes.
"""

from __future__ import annotations

import base64
import json
import re
from typing import Final, Literal

from logcluster.client.records import Headers
from logcluster.model.limits import HEADERS_PER_RECORD_MAX
from logcluster.model.printable import printable_json

Encoding = Literal["text", "crlf", "base64"]
"""`crlf` is text whose lines end with CRLF instead of LF."""

_LINE_BREAK: Final = re.compile(r"\r\n?|\n")
_NOT_EDITABLE: Final = re.compile("[\x00-\x08\x0b-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ufeff]")
_PLAIN_NAME: Final = re.compile(r'[^\s="]+')


def read_bytes(text: str, encoding: Encoding) -> bytes:
    """The bytes of a field.

    Raises:
        ValueError: it is not valid base64.
    """
    if encoding != "base64":
        return _LINE_BREAK.sub("\r\n" if encoding == "crlf" else "\n", text).encode()
    try:
        return base64.b64decode("".join(text.split()), validate=True)
    except ValueError:
        raise ValueError("This is not valid base64. Correct it, or choose the format Text.") from None


def write_bytes(data: bytes, *, is_multiline: bool) -> tuple[str, Encoding]:
    """The text for a field, in the most readable encoding that keeps the bytes."""
    try:
        text = data.decode()
    except UnicodeDecodeError:
        text = "\0"
    lines = text.replace("\r\n", "\n")
    if not _NOT_EDITABLE.search(lines) and (is_multiline or "\n" not in lines):
        if lines == text:
            return text, "text"
        if lines.replace("\n", "\r\n") == text:
            return lines, "crlf"
    return base64.b64encode(data).decode(), "base64"


def read_headers(text: str, encoding: Encoding) -> Headers:
    """One header per line: `name=value`, or `name` for a null value. An unusual name is a JSON string.

    Raises:
        ValueError: a line is malformed, or there are too many.
    """
    headers: list[tuple[str, bytes | None]] = []
    for number, line in enumerate(_LINE_BREAK.split(text), 1):
        if not line.strip():
            continue
        if len(headers) == HEADERS_PER_RECORD_MAX:
            raise ValueError(f"A record can have at most {HEADERS_PER_RECORD_MAX:,} headers.")
        name, rest = _split_name(line.lstrip(), number)
        try:
            headers.append((name, read_bytes(rest[1:], encoding) if rest else None))
        except ValueError as error:
            raise ValueError(f"Line {number}: {error}") from None
    return headers


def _split_name(line: str, number: int) -> tuple[str, str]:
    """The name, and the rest of the line from its equals sign."""
    try:
        if found := _PLAIN_NAME.match(line):
            name, end = found[0], found.end()
        else:
            name, end = json.JSONDecoder().raw_decode(line)
        name.encode()
    except ValueError:
        end = 0
    rest = line[end:].lstrip()
    if not end or rest[:1] not in {"", "="}:
        raise ValueError(f'Line {number} is not name=value. Put a name with spaces in quotes, as in "my name"=value.')
    return name, rest


def write_headers(headers: Headers) -> tuple[str, Encoding]:
    """The lines for `read_headers`. All values are base64 if one of them has to be."""
    is_text = all(write_bytes(value or b"", is_multiline=False)[1] == "text" for _, value in headers)
    lines = []
    for name, value in headers:
        line = name if _PLAIN_NAME.fullmatch(name) and name.isprintable() else printable_json(name)
        if value is not None:
            line += "=" + (value if is_text else base64.b64encode(value)).decode()
        lines.append(line)
    return "\n".join(lines), "text" if is_text else "base64"
