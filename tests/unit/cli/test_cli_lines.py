"""Input by lines, from files and pipes."""

from __future__ import annotations

import os
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from logcluster.cli.data import lines as lines_module
from logcluster.cli.data.lines import LineSplitter, read_lines
from logcluster.cli.file_text import InputRefused, as_utf8


async def lines_of(path: Path | None) -> list[bytes]:
    return [line async for chunk in read_lines(path) for line in chunk]


@pytest.mark.parametrize(
    ("data", "expected"),
    [
        (b"", []),
        (b"a\nb\n", [b"a", b"b"]),
        (b"a\nb", [b"a", b"b"]),
        (b"\n\n", [b"", b""]),
        (b"no utf-8: \xff\x00\r\n", [b"no utf-8: \xff\x00\r"]),
    ],
)
async def test_every_line_is_one_record(tmp_path: Path, data: bytes, expected: list[bytes]) -> None:
    path = tmp_path / "input"
    path.write_bytes(data)

    assert await lines_of(path) == expected


async def test_lines_across_chunks_are_whole(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lines_module, "CHUNK_BYTES", 7)
    path = tmp_path / "input"
    expected = [b"x" * length for length in range(40)]
    path.write_bytes(b"\n".join(expected))

    assert await lines_of(path) == expected


def test_long_line_is_put_together_once_however_many_chunks_it_has() -> None:
    splitter = LineSplitter(size_bytes_max=1_000_000)
    chunks = [b"%07d" % number for number in range(1_000)]

    for count, chunk in enumerate(chunks, start=1):
        assert splitter.feed(chunk) == []
        # What has come is kept as it came: nothing is copied, or looked at, again.
        assert len(splitter.held) == count
        assert splitter.held[0] is chunks[0]

    assert splitter.feed(b"!\nnext") == [b"".join(chunks) + b"!"]
    assert splitter.last_line() == b"next"


@pytest.mark.parametrize("chunk_bytes", [16, 4096])
async def test_line_that_is_too_long_is_refused_by_its_number(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, chunk_bytes: int
) -> None:
    monkeypatch.setattr(lines_module, "CHUNK_BYTES", chunk_bytes)
    path = tmp_path / "input"
    path.write_bytes(b"a\n" + b"x" * 100 + b"\n" + b"y" * 101 + b"\nb\n")
    found: list[bytes] = []

    with pytest.raises(InputRefused, match="line 3 is too long for a record: it exceeds 100 bytes"):
        async for chunk in read_lines(path, size_bytes_max=100):
            found += chunk

    assert found == [b"a", b"x" * 100]


async def test_endless_line_is_refused_before_it_has_ended() -> None:
    splitter = LineSplitter(size_bytes_max=100)
    splitter.feed(b"x" * 100)
    splitter.check()
    splitter.feed(b"x")

    with pytest.raises(InputRefused, match="line 1 "):
        splitter.check()


async def test_pipe_is_read_to_its_end_and_left_blocking(monkeypatch: pytest.MonkeyPatch) -> None:
    read_end, write_end = os.pipe()
    os.write(write_end, b"one\ntwo")
    os.close(write_end)
    with os.fdopen(read_end) as pipe:
        monkeypatch.setattr(sys, "stdin", pipe)

        assert await lines_of(None) == [b"one", b"two"]
        assert os.get_blocking(read_end)


async def in_pieces(data: bytes, size_bytes: int, given: list[int]) -> AsyncIterator[bytes]:
    for begin in range(0, len(data), size_bytes):
        given.append(begin)
        yield data[begin : begin + size_bytes]


@pytest.mark.parametrize("size_bytes", [1, 2, 3, 5, 100])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
async def test_mark_and_letters_may_be_cut_anywhere(encoding: str, size_bytes: int) -> None:
    text = "é€\U0001f600\n"
    said: list[str] = []

    found = [piece async for piece in as_utf8(in_pieces(text.encode(encoding), size_bytes, []), said.append)]

    assert b"".join(found) == text.encode()
    assert len(said) == (encoding != "utf-8")


async def test_short_first_piece_is_not_held_back() -> None:
    given: list[int] = []
    pieces = as_utf8(in_pieces(b"a\nbc", 2, given), lambda text: None)

    assert await anext(pieces) == b"a\n"
    assert given == [0], "the next piece was not waited for"
