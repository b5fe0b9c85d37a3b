"""Splits the input of a connection into HTTP/1.1 requests.

httptools parses all that it is given and has no limits. It is therefore given one head or a part of one body at a time.
"""

from __future__ import annotations

import re
from typing import Final

from httptools import HttpParserError, HttpParserUpgrade, HttpRequestParser

from logcluster.model.limits import KIB, MIB
from logcluster.protocols.sqs.core.http import Request

HEAD_BYTES_MAX: Final = 32 * KIB
HEADERS_MAX: Final = 100
BODY_BYTES_MAX: Final = 6 * MIB + 256 * KIB
"""JSON can spend six bytes on each byte of a message. The framing of a chunked body counts too."""

_BLANK_LINE: Final = b"\r\n\r\n"
_UPGRADE: Final = re.compile(rb"\r\nupgrade:[^\r]*", re.IGNORECASE)
_ABSOLUTE_FORM: Final = re.compile(r"https?://[^/?]*", re.IGNORECASE)
_HOST: Final = re.compile(r"(?:[\w.-]{1,255}|\[[0-9A-Fa-f:.]{2,45}\])(?::\d{1,5})?", re.ASCII)


class HttpRefusal(Exception):
    """A request cannot be read. The connection ends after the response."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status
        self.message = message


class RequestReader:
    """Append input to `pending`, and call `read_head` and then `read_body` until each returns a value.

    Attributes:
        head: the request that is being read, without its body.
        declared_bytes: the length of its body; 0 if that is chunked.
        received_bytes: how much of its body has been parsed.
        is_persistent: whether the client allows another request after it.
    """

    __slots__ = (
        "_body", "_fields", "_is_chunked", "_is_complete", "_parser", "_target", "declared_bytes", "head",
        "is_persistent", "pending", "received_bytes",
    )  # fmt: skip

    def __init__(self) -> None:
        self.pending = bytearray()
        self.head: Request | None = None
        self.declared_bytes = self.received_bytes = 0
        self.is_persistent = self._is_chunked = self._is_complete = False
        self._parser = HttpRequestParser(self)
        self._body = bytearray()
        self._fields: list[tuple[bytes, bytes]] = []
        self._target = b""

    def read_head(self) -> Request | None:
        """Return the next head, or None if it is incomplete. Raises `HttpRefusal`."""
        pending = self.pending
        end = pending.find(_BLANK_LINE, 0, HEAD_BYTES_MAX)
        if end < 0:
            if len(pending) >= HEAD_BYTES_MAX:
                raise HttpRefusal(431, f"the request's line and headers exceed {HEAD_BYTES_MAX:,} bytes")
            if pending and not (pending[:1].isupper() or pending[:1] == b"\r"):
                raise HttpRefusal(400, "this port expects HTTP without TLS, or the request is malformed")
            return None
        data = self._take(end + len(_BLANK_LINE))
        if not self._parse(data):
            # The parser would skip the body. The offer, which Java's client makes by default, may be ignored.
            self._parser, self._fields, self._target = HttpRequestParser(self), [], b""
            self._is_complete = False
            if not self._parse(_UPGRADE.sub(b"", data)):
                raise HttpRefusal(405, "this port is not a proxy")
        self.head = self._parsed_head()
        self._check(self.head)
        return self.head

    def read_body(self) -> Request | None:
        """Return the whole request, or None if its body is incomplete. Raises `HttpRefusal`."""
        while not self._is_complete:
            size_bytes = self._parsable_bytes()
            if size_bytes <= 0:
                return None
            self.received_bytes += size_bytes
            if self.received_bytes > BODY_BYTES_MAX:
                raise _too_large()
            self._parse(self._take(size_bytes))
        assert self.head is not None, "the head is read first"
        method, path, query, headers, _ = self.head
        body = bytes(self._body)
        self._body.clear()
        self.head, self._is_complete, self.received_bytes = None, False, 0
        return Request(method, path, query, headers, body)

    def discard(self) -> None:
        """Free the memory. Nothing can be read afterwards."""
        self.pending.clear()
        self._body.clear()
        self._parser, self._fields, self._target = HttpRequestParser(None), [], b""
        self.head, self.received_bytes = None, 0

    def _parsable_bytes(self) -> int:
        """Return how much of the input certainly belongs to the current body."""
        if not self._is_chunked:
            return min(len(self.pending), self.declared_bytes - self.received_bytes)
        end = self.pending.find(_BLANK_LINE)  # a chunked body ends with one, which may have arrived in part
        return end + len(_BLANK_LINE) if end >= 0 else len(self.pending) - len(_BLANK_LINE) + 1

    def _take(self, size_bytes: int) -> bytearray:
        data = self.pending[:size_bytes]
        del self.pending[:size_bytes]
        return data

    def _parse(self, data: bytes | bytearray) -> bool:
        """Return False if the client wants to leave HTTP."""
        try:
            self._parser.feed_data(data)
        except HttpParserUpgrade:
            return False
        except HttpParserError as error:
            raise HttpRefusal(400, f"malformed HTTP: {error}") from None
        return True

    def _parsed_head(self) -> Request:
        fields, target = self._fields, self._target.decode("latin-1")
        self._fields, self._target = [], b""
        if len(fields) > HEADERS_MAX:
            raise HttpRefusal(431, f"the request has more than {HEADERS_MAX} headers")
        headers: dict[str, str] = {}
        for raw_name, raw_value in fields:
            name, value = raw_name.lower().decode("latin-1"), raw_value.decode("latin-1").rstrip(" \t")
            headers[name] = f"{headers[name]},{value}" if name in headers else value
        if not target.startswith("/") and (authority := _ABSOLUTE_FORM.match(target)):
            target = target[authority.end() :]
        path, _, query = target.partition("?")
        return Request(self._parser.get_method().decode(), path or "/", query, headers, b"")

    def _check(self, head: Request) -> None:
        headers = head.headers
        if not _HOST.fullmatch(headers.get("host", "")):  # queue URLs are built from it
            raise HttpRefusal(400, "the Host header is missing or invalid")
        encoding = headers.get("transfer-encoding")
        if encoding is not None and encoding.lower() != "chunked":
            raise HttpRefusal(400, "the only supported transfer encoding is chunked")
        self._is_chunked = encoding is not None
        length = headers.get("content-length", "").lstrip("0")  # the parser has checked that it is a 64-bit number
        self.declared_bytes = int(length or 0)
        if self.declared_bytes > BODY_BYTES_MAX:
            raise _too_large()

    # The parser's callbacks

    def on_url(self, target: bytes) -> None:
        self._target += target

    def on_header(self, name: bytes, value: bytes) -> None:
        if self.head is None:  # otherwise it is a trailer
            self._fields.append((name, value))

    def on_headers_complete(self) -> None:
        self.is_persistent = self._parser.should_keep_alive()

    def on_body(self, data: bytes) -> None:
        self._body += data

    def on_message_complete(self) -> None:
        self._is_complete = True


def _too_large() -> HttpRefusal:
    return HttpRefusal(413, f"the request's body exceeds {BODY_BYTES_MAX:,} bytes")
