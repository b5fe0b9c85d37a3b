"""Reads the XML of requests in bounded time and memory. It has no DTDs, and so no entities beyond the predefined."""

from __future__ import annotations

import re
from typing import Final, NoReturn
from xml.parsers import expat

from logcluster.model.limits import KIB, MIB
from logcluster.protocols.sqs.core.mns.errors import MnsError

SIZE_BYTES_MAX: Final = 6 * MIB
"""Escaping can make the largest message five times as long."""
TEXT_LENGTH_MAX: Final = 2 * MIB
"""Twice the largest batch, which leaves room for indentation."""
DEPTH_MAX: Final = 8
ELEMENTS_MAX: Final = 4_096
"""Enough for a full batch in which each message has all its properties."""
CHUNK_SIZE_BYTES: Final = 16 * KIB
"""A tag or comment that spans a whole chunk is refused before the parser has collected its attributes."""
_INTEGER: Final = re.compile(r"\s*([0-9]{1,10})\s*", re.ASCII)


class Element:
    """An element without its attributes and its namespace prefix."""

    __slots__ = ("children", "name", "pieces")

    def __init__(self, name: str) -> None:
        self.name = name
        self.children: list[Element] = []
        self.pieces: list[str] = []

    def all(self, name: str) -> list[Element]:
        """Return the children of this name."""
        return [child for child in self.children if child.name == name]

    def child(self, name: str) -> Element | None:
        """Return the only child of this name, if there is one."""
        found = self.all(name)
        if len(found) > 1:
            raise MnsError("InvalidArgument", f"The element {name} is repeated.")
        return found[0] if found else None

    def text(self) -> str:
        """Return the text of an element that has no children."""
        if self.children:
            raise MnsError("InvalidArgument", f"The element {self.name} must contain only text; escape any markup.")
        return "".join(self.pieces)

    def text_of(self, name: str) -> str | None:
        """Return the text of the only child of this name, if there is one."""
        child = self.child(name)
        return None if child is None else child.text()

    def integer_of(self, name: str, low: int, high: int) -> int | None:
        """Return the number in the only child of this name, if there is one."""
        text = self.text_of(name)
        return None if text is None else integer(name, text, low, high)


def integer(name: str, text: str, low: int, high: int) -> int:
    """Read the number of an element, a query parameter or a header."""
    found = _INTEGER.fullmatch(text) if len(text) < KIB else None
    if found is None or not low <= int(found[1]) <= high:
        raise MnsError("InvalidArgument", f"The value of {name} must be an integer from {low} to {high}.")
    return int(found[1])


class _Builder:
    """Collects the parser's events into a tree below `top`."""

    def __init__(self) -> None:
        self.top = Element("")
        self.has_advanced = False
        self._open = [self.top]
        self._count = self._text_length = 0

    def start(self, name: str, _attributes: object) -> None:
        self._count += 1
        if len(self._open) > DEPTH_MAX or self._count > ELEMENTS_MAX:
            _refuse(f"it has more than {DEPTH_MAX} levels or {ELEMENTS_MAX} elements")
        element = Element(name.rpartition(":")[2])
        self._open[-1].children.append(element)
        self._open.append(element)
        self.has_advanced = True

    def end(self, _name: str) -> None:
        self._open.pop()
        self.has_advanced = True

    def text(self, piece: str) -> None:
        self._text_length += len(piece)
        if self._text_length > TEXT_LENGTH_MAX:
            raise MnsError("InvalidArgument", f"The XML has more than {TEXT_LENGTH_MAX} characters of text.")
        self._open[-1].pieces.append(piece)
        self.has_advanced = True


def parse(body: bytes, *roots: str) -> Element:
    """Return the root of a UTF-8 document, which must have one of these names.

    Raises:
        MnsError: the document is malformed or exceeds a limit.
    """
    if len(body) > SIZE_BYTES_MAX:
        _refuse(f"it is longer than {SIZE_BYTES_MAX} bytes")
    builder = _Builder()
    parser = expat.ParserCreate("utf-8")
    parser.buffer_text = True
    parser.StartElementHandler = builder.start
    parser.EndElementHandler = builder.end
    parser.CharacterDataHandler = builder.text
    parser.StartDoctypeDeclHandler = lambda *_: _refuse("it has a document type declaration")
    try:
        for start in range(0, len(body), CHUNK_SIZE_BYTES):
            chunk = body[start : start + CHUNK_SIZE_BYTES]
            builder.has_advanced = False
            parser.Parse(chunk, False)
            if not builder.has_advanced and len(chunk) == CHUNK_SIZE_BYTES:
                _refuse("a tag or comment is too long")
        parser.Parse(b"", True)
    except expat.ExpatError as error:
        _refuse(str(error))
    root = builder.top.children[0]
    if root.name not in roots:
        _refuse(f"its root must be {' or '.join(roots)}")
    return root


def _refuse(reason: str) -> NoReturn:
    raise MnsError("MalformedXML", f"The XML of the request is not accepted: {reason}.")
