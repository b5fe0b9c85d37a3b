"""How a console page gets its records decoded, and how it goes on without the registry."""

import asyncio
from types import SimpleNamespace

import pytest
from support.mock_registry import HANG

import logcluster
from logcluster.apps.console.records import decoding
from logcluster.apps.console.records.decoding import PageDecoder
from logcluster.apps.console.records.rows import LISTED_SIZE_BYTES_MAX, excerpt
from logcluster.runtime.scope import TaskScope
from logcluster.schemas.wire_format import prefix_of


@pytest.fixture
async def decoder(mock, clock, monkeypatch):
    monkeypatch.setattr(decoding, "WAIT_MS", 60_000)
    mock.add("s", "{}", "JSON")
    async with TaskScope("test") as scope:
        yield PageDecoder(logcluster.connect("127.0.0.1:1", token="ann", registry_url=mock.url), scope, clock)


def row(value):
    return SimpleNamespace(key=None, value=value)


async def test_rows_are_decoded_whole_and_as_the_viewer(mock, decoder):
    long, huge = (prefix_of(1) + b'"%s"' % (b"x" * size) for size in (1_000, LISTED_SIZE_BYTES_MAX))
    parts = [excerpt(long), excerpt(huge), huge, excerpt(b"text"), None]
    decodings = await decoder.decode(map(row, parts), is_list=True)
    assert [decodings.of(part) is not None for part in parts] == [True, False, False, False, False]
    assert (await decoder.decode([row(huge)], is_list=False)).of(huge).json_text == huge[5:].decode()
    assert [request.headers["authorization"] for request in mock.requests] == ["Bearer ann"]


async def test_pages_wait_once_for_a_silent_registry(mock, decoder, clock, monkeypatch):
    monkeypatch.setattr(decoding, "WAIT_MS", 10)
    monkeypatch.setattr("logcluster.schemas.display.LOOKUP_MS_MAX", 600_000)
    mock.script = [HANG] * 3
    assert "not responded yet" in (await decoder.decode([row(prefix_of(1))], is_list=True)).problem
    clock.time_ms += 10
    monkeypatch.setattr(asyncio, "wait", None)
    assert "not responded yet" in (await decoder.decode([row(prefix_of(2))], is_list=True)).problem
    monkeypatch.undo()
    # anyio 4.14 leaves the socket to the garbage collector if the lookup is cancelled while it connects.
    while not mock.requests:
        await asyncio.sleep(0.01)


async def test_a_denial_is_told_apart_from_an_unknown_id(mock, decoder):
    assert (await decoder.decode([row(prefix_of(7))], is_list=True)).problem == ""
    mock.script = [(403, {"error_code": 40301, "message": "no"})]
    assert "denied access" in (await decoder.decode([row(prefix_of(1))], is_list=True)).problem


async def test_data_that_does_not_match_its_schema_is_explained(decoder):
    assert "names schema 1, but" in (await decoder.decode([row(prefix_of(1) + b"{")], is_list=True)).problem
