"""Normalizes PEM files, as saved by editors, shells and templates, to the form that every TLS library reads."""

from __future__ import annotations

import re
from typing import Final

from logcluster.model.text import decode_text

_BLOCK: Final = re.compile(rb"(-----BEGIN ([A-Z0-9 ]+)-----)((?:(?!-----).)*)(-----END \2-----)", re.DOTALL)
_LINE_LENGTH: Final = 64


def normalised_pem(content: bytes) -> bytes:
    """The blocks of a PEM file, without byte order marks, indentation, carriage returns and text between them.

    A file with an incomplete block is only decoded, so that the library refuses it instead of using a part.
    """
    content = decode_text(content, "replace").replace("\ufeff", "").encode()  # concatenated files have several marks
    blocks = _BLOCK.findall(content)
    if len(blocks) != content.count(b"-----BEGIN "):
        return content
    return b"".join(b"\n".join([begin, *_lines(body), end, b""]) for begin, _label, body, end in blocks)


def _lines(body: bytes) -> list[bytes]:
    if b":" in body:  # the headers of an encrypted key
        return [line.strip() for line in body.strip().splitlines()]
    digits = b"".join(body.split())
    return [digits[start : start + _LINE_LENGTH] for start in range(0, len(digits), _LINE_LENGTH)]
