"""Reads the lines of a file or of standard input in chunks, without blocking the event loop on a pipe or terminal.

Invariant: each byte is copied a fixed number of times, regardless of the length of its line.
"""

from __future__ import annotations

import asyncio
import os
import stat
import sys
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import nullcontext
from pathlib import Path
from typing import Final

from logcluster.cli.file_text import InputRefused, Say, as_utf8, with_line_feeds
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX

CHUNK_BYTES: Final = 1024 * 1024
LINE_BYTES_MAX: Final = BATCH_SIZE_BYTES_MAX
"""No record can be larger, whatever its topic allows and however well it compresses."""


class LineSplitter:
    """Splits a stream of chunks into lines."""

    def __init__(self, size_bytes_max: int) -> None:
        self._size_bytes_max = size_bytes_max
        self.line_count = 0
        """Lines given out."""
        self.held: list[bytes] = []
        """Chunks of the line that has not ended yet, as they came."""
        self._held_bytes = 0

    def feed(self, chunk: bytes) -> list[bytes]:
        """The lines that end in this chunk, without their line feeds.

        A line that is too long is left out, with all that follow it: `check` then raises.
        """
        lines = chunk.split(b"\n")
        rest = lines.pop()
        if lines and self.held:
            lines[0] = b"".join([*self.held, lines[0]])
            self.held.clear()
            self._held_bytes = 0
        for index, line in enumerate(lines):
            if len(line) > self._size_bytes_max:
                self._held_bytes = len(line)
                del lines[index:]
                rest = b""
                break
        if rest:
            self.held.append(rest)
            self._held_bytes += len(rest)
        self.line_count += len(lines)
        return lines

    def check(self) -> None:
        """Raises:
        InputRefused: the line after those given out is too long.
        """
        if self._held_bytes > self._size_bytes_max:
            raise InputRefused(
                f"line {self.line_count + 1} is too long for a record: it exceeds {self._size_bytes_max:,} bytes",
                hint="each line becomes one record; check that the input contains line breaks",
                line=self.line_count + 1,
            )

    def last_line(self) -> bytes | None:
        """What follows the last line feed; None: nothing."""
        return b"".join(self.held) if self.held else None


async def read_lines(
    path: Path | None,
    *,
    say: Say | None = None,
    size_bytes_max: int = LINE_BYTES_MAX,
    encoding: str | None = None,
    translates_endings: bool = False,
) -> AsyncGenerator[list[bytes]]:
    """Lists of lines without their line feeds; a last line without one counts.

    Args:
        path: a file; None is standard input.
        say: called with what `as_utf8` finds; None takes the bytes as they are.
        size_bytes_max: of a line.
        encoding: of input without a byte order mark; None passes its bytes on.
        translates_endings: whether lines may also end with CRLF or CR.

    Raises:
        OSError: the file cannot be read.
        InputRefused: a line is too long, or the text cannot be decoded.
    """
    splitter = LineSplitter(size_bytes_max)
    chunks = _read_chunks(path)
    if say is not None:
        chunks = as_utf8(chunks, say, encoding)
    async for chunk in with_line_feeds(chunks) if translates_endings else chunks:
        lines = splitter.feed(chunk)
        if lines:
            yield lines
        splitter.check()
    last = splitter.last_line()
    if last is not None:
        yield [last]


async def _read_chunks(path: Path | None) -> AsyncIterator[bytes]:
    with nullcontext(sys.stdin.buffer) if path is None else path.open("rb") as source:
        mode = os.fstat(source.fileno()).st_mode
        if stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode) or source.isatty():
            async for chunk in _read_pipe(source.fileno()):
                yield chunk
            return
        while chunk := source.read(CHUNK_BYTES):
            yield chunk


async def _read_pipe(descriptor: int) -> AsyncIterator[bytes]:
    """Read a pipe or terminal through the event loop; it is left blocking again, as others may share it."""
    loop = asyncio.get_running_loop()
    reader = asyncio.StreamReader(limit=CHUNK_BYTES)
    with os.fdopen(os.dup(descriptor), "rb", buffering=0) as pipe:
        transport, _ = await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), pipe)
        try:
            while chunk := await reader.read(CHUNK_BYTES):
                yield chunk
        finally:
            transport.close()
            os.set_blocking(descriptor, True)


def size_bytes_of(path: Path | None) -> int | None:
    """Size of a regular file; None for pipes and terminals."""
    status = path.stat() if path is not None else os.fstat(sys.stdin.fileno())
    return status.st_size if stat.S_ISREG(status.st_mode) else None
