"""Handles byte order marks, UTF-16 and carriage returns in text files that other programs wrote.

An encoding that a file declares in its first bytes is honored and reported. Other input passes unchanged, including
text in legacy code pages, because records are bytes. Only UTF-16 without a mark is refused.
"""

from __future__ import annotations

import codecs
import re
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from enum import Enum
from pathlib import Path
from typing import Final

import typer

from logcluster.cli.failures import CommandFailed
from logcluster.cli.passwords import STANDARD_INPUT

Say = Callable[[str], None]
"""Called with a message for the user about the input."""

FILE_BYTES_MAX: Final = 64 * 1024 * 1024
_UTF16: Final = {codecs.BOM_UTF16_LE: "utf-16-le", codecs.BOM_UTF16_BE: "utf-16-be"}
_UTF32: Final = (codecs.BOM_UTF32_LE, codecs.BOM_UTF32_BE)
_MARKS: Final = (codecs.BOM_UTF8, *_UTF16, *_UTF32)
_LINE_ENDING: Final = re.compile(rb"\r{0,2}\n|\r(?=\r?[^\r\n]|\r\r)")
"""Includes CR CR LF, which programs on Windows write when they translate line endings twice."""
_SAMPLE_BYTES: Final = 512
_FIRST_LINE_BYTES_MAX: Final = 65_536
_LATIN: Final = rb"[\t\n\r\x20-\x7e\xa0-\xff]"
_UNMARKED_UTF16: Final = {
    "UTF-16LE": re.compile(rb"(?:%s\0){4,}" % _LATIN),
    "UTF-16BE": re.compile(rb"(?:\0%s){4,}" % _LATIN),
}


class CarriageReturns(Enum):
    """How a carriage return at the end of a line is handled."""

    NOTICED = "noticed"
    """It is kept, and the first one is reported."""
    KEPT = "kept"
    REMOVED = "removed"


class InputRefused(CommandFailed):
    """The rest of the input cannot be read. Records before the error have already been sent."""


def read_whole_file(path: str) -> bytes:
    """Read a file that is parsed as a whole, or standard input."""
    if path == STANDARD_INPUT:
        data = sys.stdin.buffer.read(FILE_BYTES_MAX + 1)
    else:
        with Path(path).open("rb") as file:
            data = file.read(FILE_BYTES_MAX + 1)
    if len(data) > FILE_BYTES_MAX:
        raise CommandFailed(f"{path} is larger than {FILE_BYTES_MAX >> 20} MiB", hint="check the path")
    return data


def encoding_option(name: str) -> str:
    """Parse `--encoding`.

    Raises:
        typer.BadParameter: Python has no text encoding of this name.
    """
    try:
        "a".encode(name)
    except (LookupError, ValueError) as error:
        raise typer.BadParameter(
            f"--encoding: {name!r} is not a text encoding; use a name such as cp1252, latin-1, utf-16-le or shift_jis"
        ) from error
    return name


async def as_utf8(chunks: AsyncIterator[bytes], say: Say, unmarked: str | None = None) -> AsyncIterator[bytes]:
    """Remove a byte order mark and convert UTF-16 to UTF-8. Other input passes unchanged.

    Args:
        unmarked: The encoding from which input without a byte order mark is converted.

    Raises:
        InputRefused: The input is not valid in the encoding that `unmarked` or its start declares.
    """
    first = b""
    async for chunk in chunks:
        first += chunk
        if not _may_begin_a_mark(first):
            break
    if unmarked is not None and not first.startswith(_MARKS):
        async for text in _decoded(first, chunks, unmarked, unmarked):
            yield text
        return
    if first.startswith(_UTF32):
        raise InputRefused(
            "the input starts with a UTF-32 byte order mark",
            hint="convert it with `iconv -f UTF-32 -t UTF-8`; for lines of binary data, use --raw",
        )
    encoding = _UTF16.get(first[:2])
    if encoding is not None:
        first, is_text = await _first_line(first, chunks, encoding)
        if is_text:
            say("the input is UTF-16 and is converted to UTF-8; use --raw to send it unchanged")
            async for text in _decoded(first[2:], chunks, encoding, "UTF-16"):
                yield text
            return
        say("the input starts with a UTF-16 byte order mark but is not UTF-16 text; its bytes are sent unchanged")
    elif first.startswith(codecs.BOM_UTF8):
        say("removed the byte order mark at the start of the input; use --raw to keep it in the first record")
        first = first[len(codecs.BOM_UTF8) :]
    else:
        _refuse_unmarked_utf16(first)
    if first:
        yield first
    async for chunk in chunks:
        yield chunk


def _may_begin_a_mark(first: bytes) -> bool:
    """Whether so few bytes have come that a mark may still follow; otherwise there is no reason to wait."""
    return any(len(first) < len(mark) and mark.startswith(first) for mark in _MARKS)


async def _first_line(first: bytes, chunks: AsyncIterator[bytes], encoding: str) -> tuple[bytes, bool]:
    """Read until it is clear whether the input is UTF-16 text; returns the bytes read, and the decision.

    Most byte strings decode as UTF-16, so the line ends decide: text has UTF-16 line feeds, other data single bytes.
    """
    while True:
        text = codecs.getincrementaldecoder(encoding)("replace").decode(first[:_FIRST_LINE_BYTES_MAX])
        line, line_feed, _ = text.partition("\n")
        if "\ufffd" in line and not _decodes(first[: len(line.encode(encoding))], encoding):
            return first, False
        if line_feed:
            return first, True
        if len(first) >= _FIRST_LINE_BYTES_MAX:
            return first, b"\n" not in first[:_FIRST_LINE_BYTES_MAX]
        chunk = await anext(chunks, None)
        if chunk is None:
            return first, _decodes(first, encoding) and not first.endswith(b"\n")
        first += chunk


def _decodes(data: bytes, encoding: str) -> bool:
    try:
        data.decode(encoding)
    except UnicodeDecodeError:
        return False
    return True


def _refuse_unmarked_utf16(first: bytes) -> None:
    sample = first[:_SAMPLE_BYTES]
    for name, pattern in _UNMARKED_UTF16.items():
        if pattern.fullmatch(sample[: len(sample) // 2 * 2]):
            raise InputRefused(
                f"the input looks like {name} without a byte order mark",
                hint=f"if it is text, use --encoding {name.lower().replace('16', '16-')}; for binary data, use --raw",
            )


async def _decoded(first: bytes, chunks: AsyncIterator[bytes], encoding: str, name: str) -> AsyncIterator[bytes]:
    decoder = codecs.getincrementaldecoder(encoding)()
    line = 1
    chunk: bytes | None = first
    while True:
        state = decoder.getstate()
        try:
            text = decoder.decode(chunk or b"", final=chunk is None).encode()
        except UnicodeError as error:
            decoder.setstate(state)
            text = _valid_start(decoder, chunk or b"")
            yield text
            line += text.count(b"\n")
            raise InputRefused(
                f"line {line}: the input starts as {name} but is invalid: {getattr(error, 'reason', error)}",
                hint="check the encoding, and whether another program appended to the file",
                line=line,
            ) from error
        line += text.count(b"\n")
        yield text
        if chunk is None:
            return
        chunk = await anext(chunks, None)


def _valid_start(decoder: codecs.IncrementalDecoder, chunk: bytes) -> bytes:
    text = bytearray()
    with suppress(UnicodeError):
        for index in range(len(chunk)):
            text += decoder.decode(chunk[index : index + 1]).encode()
    return bytes(text)


async def with_line_feeds(chunks: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    """Replace the line ending that the input uses first, such as CRLF or CR, with a line feed throughout."""
    ending, held = None, b""
    async for chunk in chunks:
        text, held = held + chunk, b""
        if ending is None and (found := _LINE_ENDING.search(text)):
            ending = found[0]
        if ending is None or len(ending) > 1:
            # Carriage returns at the end may be the start of a line ending.
            end = max(len(text.rstrip(b"\r")), len(text) - 2)
            text, held = text[:end], text[end:]
        yield text if ending is None else text.replace(ending, b"\n")
    yield held
