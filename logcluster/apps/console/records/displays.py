"""Shows the bytes of a key or value as JSON, text or hex. Each form has a size limit.

Pure. JSON is never parsed into values: only the space between its tokens and needless escapes change. Large integers,
the spelling of floats, duplicate keys and the order of keys are therefore kept, and no nesting is too deep.
"""

from __future__ import annotations

import codecs
import re
from itertools import islice
from typing import Final, NamedTuple

from logcluster.model.limits import KIB
from logcluster.model.printable import printable

TEXT_SIZE_BYTES_MAX: Final = 256 * KIB
HEX_SIZE_BYTES_MAX: Final = 16 * KIB
_TOKENS_MAX: Final = 12_000
_ESCAPES_MAX: Final = 4_000
_INDENT_DEPTH_MAX: Final = 24

_TOKEN: Final = re.compile(
    r"""[ \t\r\n]*+(?:(?P<string>"(?:[^"\\\x00-\x1f]++|\\["\\/bfnrt]|\\u[0-9a-fA-F]{4})*+")"""
    r"|(?P<number>-?(?:0|[1-9][0-9]*+)(?:\.[0-9]++)?(?:[eE][+-]?[0-9]++)?)"
    r"|(?P<word>true|false|null|NaN|-?Infinity)|(?P<mark>[][{}:,]))"
)
_HIDDEN: Final = re.compile(
    "[\x00-\x08\x0b-\x1f\x7f-\x9f\xad\u061c\u200b\u200e\u200f\u2028-\u202e\u2060-\u2069\ufeff\udc80-\udcff]"
)
"""Characters that are invisible or reorder their neighbors, and the bytes that are not UTF-8."""
_JSON_ESCAPE: Final = re.compile(r"(?:\\u[0-9a-fA-F]{4})++|\\.")
_BINARY: Final = re.compile("[\x00-\x08\x0e-\x1a\udc80-\udcff]")
_HEX_LETTERS: Final = bytes(byte if 0x20 <= byte < 0x7F else 0x2E for byte in range(256))
_CLOSERS: Final = {"{": "}", "[": "]"}


class Display(NamedTuple):
    """Text in pieces, each with its kind: `name`, `string`, `number`, `word`, `escape`, or empty for plain text."""

    pieces: list[tuple[str, str]]
    is_complete: bool

    @property
    def text(self) -> str:
        """All pieces."""
        return "".join(text for _, text in self.pieces)


def _decoded(data: bytes, *, is_complete: bool) -> str:
    """Invalid bytes become surrogates. A character that the end of an excerpt cuts is left out."""
    return codecs.getincrementaldecoder("utf-8")("surrogateescape").decode(data, is_complete)


def is_binary(data: bytes) -> bool:
    """Whether the beginning of the bytes is not text."""
    return _BINARY.search(_decoded(data[:KIB], is_complete=len(data) <= KIB)) is not None


def one_line(data: bytes, *, is_start: bool = True, is_end: bool = True) -> str:
    """Text on one line, with visible escapes for everything that is not printable.

    Args:
        is_start, is_end: whether the bytes begin and end where the key or value does.
    """
    if not is_start:
        data = data[:3].lstrip(bytes(range(0x80, 0xC0))) + data[3:]
    text = printable(_HIDDEN.sub(lambda found: _escape(found[0]), _decoded(data, is_complete=is_end)))
    return f"{'' if is_start else '…'}{text}{'' if is_end else '…'}"


def _escape(letter: str) -> str:
    return f"\\x{ord(letter) - 0xDC00:02x}" if "\udc80" <= letter <= "\udcff" else ascii(letter)[1:-1]


def as_text(data: bytes) -> Display:
    """The text with its lines and tabs. Other control characters and invalid bytes are pieces of the kind `escape`."""
    is_complete = len(data) <= TEXT_SIZE_BYTES_MAX
    text = _decoded(data[:TEXT_SIZE_BYTES_MAX], is_complete=is_complete)
    pieces: list[tuple[str, str]] = []
    position = 0
    for found in islice(_HIDDEN.finditer(text), _ESCAPES_MAX):
        pieces += ("", text[position : found.start()]), ("escape", _escape(found[0]))
        position = found.end()
    more = _HIDDEN.search(text, position)
    pieces.append(("", text[position : more.start() if more else None]))
    return Display(pieces, is_complete and more is None)


def as_hex(data: bytes) -> Display:
    """Lines of 16 bytes, as `hexdump -C` prints them."""
    lines = []
    for position in range(0, min(len(data), HEX_SIZE_BYTES_MAX), 16):
        part = data[position : position + 16]
        numbers = f"{part[:8].hex(' ')}  {part[8:].hex(' ')}"
        lines.append(f"{position:08x}  {numbers:48}  {part.translate(_HEX_LETTERS).decode()}")
    return Display([("", "\n".join(lines))], len(data) <= HEX_SIZE_BYTES_MAX)


def as_json(data: bytes) -> Display | None:
    """An object or array with one member per line; None for anything else. Of a large one, only the beginning."""
    is_whole = len(data) <= TEXT_SIZE_BYTES_MAX
    try:
        text = codecs.getincrementaldecoder("utf-8")().decode(data[:TEXT_SIZE_BYTES_MAX], is_whole)
    except UnicodeDecodeError:
        return None
    text = text.strip(" \t\r\n")
    if not text.startswith(("{", "[")):
        return None
    layout = _Layout()
    position = 0
    for _ in range(_TOKENS_MAX):
        found = _TOKEN.match(text, position)
        if found is None:
            break
        kind = found.lastgroup or ""
        if not layout.add(kind, found[kind]):
            return None
        position = found.end()
    else:
        is_whole = is_whole and position == len(text)
    if layout.expected == "end":
        return Display(layout.pieces, is_whole) if position == len(text) else None
    return None if is_whole else Display(layout.pieces, False)


def _unescaped(found: re.Match[str]) -> str:
    """Printable characters in place of their JSON escapes. The string still has the same value."""
    escapes = found[0]
    if escapes[1] != "u":
        return "/" if escapes == "\\/" else escapes
    text = bytes.fromhex(escapes.replace("\\u", "")).decode("utf-16-be", "surrogatepass")
    if text.isprintable() and '"' not in text and "\\" not in text:
        return text
    parts, position = [], 0
    for letter in text:
        end = position + (12 if letter > "\uffff" else 6)
        parts.append(letter if letter.isprintable() and letter not in '"\\' else escapes[position:end])
        position = end
    return "".join(parts)


class _Layout:
    """Checks the order of JSON tokens and indents them."""

    def __init__(self) -> None:
        self.pieces: list[tuple[str, str]] = []
        self.expected = "value"
        self._closers: list[str] = []
        self._escapes_left = _TOKENS_MAX
        self._is_empty = False
        """Whether the last token opened an object or array."""

    def add(self, kind: str, token: str) -> bool:
        """Append a token; False if it is not allowed here."""
        was_empty, self._is_empty = self._is_empty, False
        if token in {"}", "]"}:
            if not (was_empty or self.expected == ",") or self._closers.pop() != token:
                return False
            self.pieces.append(("", token if was_empty else self._break() + token))
            self.expected = "," if self._closers else "end"
            return True
        if token in {",", ":"}:
            if self.expected != token:
                return False
            self.pieces.append(("", ": " if token == ":" else "," + self._break()))
            self.expected = "name" if (token, self._closers[-1]) == (",", "}") else "value"
            return True
        if was_empty:
            self.pieces.append(("", self._break()))
        if self.expected == "name" and kind == "string":
            kind, self.expected = "name", ":"
        elif self.expected != "value":
            return False
        elif kind == "mark":
            self._closers.append(_CLOSERS[token])
            kind, self.expected, self._is_empty = "", "name" if _CLOSERS[token] == "}" else "value", True
        else:
            self.expected = ","
        if "\\" in token and self._escapes_left:
            token, count = _JSON_ESCAPE.subn(_unescaped, token, self._escapes_left)
            self._escapes_left -= count
        if not token.isprintable():
            token = _HIDDEN.sub(lambda found: f"\\u{ord(found[0]):04x}", token)
        self.pieces.append((kind, token))
        return True

    def _break(self) -> str:
        return "\n" + "  " * min(len(self._closers), _INDENT_DEPTH_MAX)
