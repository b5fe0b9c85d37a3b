"""`consume` with keys and values in the schema registry's wire format."""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
from collections.abc import AsyncIterator
from typing import Any

import pytest
from support.client.fake_cluster import FakeCluster
from support.mock_registry import MockRegistry, mock_registry
from typer.testing import CliRunner, Result

from logcluster.cli.app import app
from logcluster.cli.command import CommandFailed
from logcluster.cli.data import consume as consume_module
from logcluster.cli.data.consume import ConsumeOptions, _Selector
from logcluster.cli.data.formats import value_per_line
from logcluster.cli.data.input_records import JsonReader
from logcluster.cli.data.where import Where
from logcluster.cli.positions import Position, PositionKind
from logcluster.record.builder import build_batch

KEY = b"\0\0\0\0\x01\x04ab"
AVRO = b"\0\0\0\0\x02\x80\x01"
JSON = b'\0\0\0\0\x03{\n"n": 0.1234567890123456789012, "t": "\xc2\x9b"}'
RECORDS = [(KEY, AVRO), (None, JSON), (b"\0", b"plain"), (None, b"\0\0\0\0\x09unknown"), (None, AVRO + b"rest")]


@pytest.fixture
async def registry() -> AsyncIterator[MockRegistry]:
    async with mock_registry() as mock:
        mock.add("t-key", '"string"')
        mock.add("t-value", {"type": "record", "name": "R", "fields": [{"name": "n", "type": "long"}]})
        mock.add("t-value", {}, "JSON")
        yield mock


@pytest.fixture(autouse=True)
def open_client(registry: MockRegistry, monkeypatch: pytest.MonkeyPatch) -> Any:
    fake = FakeCluster()
    fake.add_topic("t")[0].append(build_batch([(1, key, value, ()) for key, value in RECORDS]))

    def open_client(_settings: object) -> Any:
        client = fake.client()
        client._registry_url = registry.url
        return client

    monkeypatch.setattr(consume_module, "open_client", open_client)
    return open_client


async def run(*arguments: str) -> Result:
    shown = await asyncio.to_thread(CliRunner().invoke, app, ["consume", "t", "--until", "end", *arguments])
    assert shown.exit_code == 0, shown.stderr
    return shown


async def test_values_are_printed_as_json_and_the_rest_as_it_is(registry: MockRegistry) -> None:
    shown = await run()
    first, second, *others = shown.stdout_bytes.splitlines()
    assert json.loads(first) == {"n": 64}
    unknown, mismatched = shown.stderr.splitlines()
    assert "t-0@3" in unknown and "schema 9, which" in unknown
    assert "t-0@4" in mismatched and "does not match schema 2" in mismatched
    assert b"0.1234567890123456789012" in second and rb"\u009b" in second
    assert others == [value for _, value in RECORDS[2:]]
    assert not any("/ids/1" in request.target for request in registry.requests), "keys are not printed"


async def test_encoded_placeholders_and_raw_give_the_stored_bytes(registry: MockRegistry) -> None:
    assert (await run("--raw", "-n", "1", "-f", "%k%v")).stdout_bytes == KEY + AVRO
    assert registry.requests == []
    assert (await run("-n", "1", "-f", "%k %k{hex} %v{hex}")).stdout == f'"ab" {KEY.hex()} {AVRO.hex()}'


async def test_json_output_adds_fields_and_stays_lossless() -> None:
    lines = (await run("-o", "json")).stdout_bytes.splitlines()
    stored = json.loads((await run("-o", "json", "--raw", "-n", "1")).stdout)
    assert json.loads(lines[0]) == stored | {
        "key_schema_id": 1,
        "key_schema_type": "AVRO",
        "key_decoded": "ab",
        "value_schema_id": 2,
        "value_schema_type": "AVRO",
        "value_decoded": {"n": 64},
    }
    assert b"\xc2\x9b" not in lines[1]
    read = JsonReader(headers=[])
    assert [(record.key, record.value) for record in map(read, lines) if record] == RECORDS


@pytest.mark.parametrize("condition", ["key=ab", "value.n=64", "value~64"])
async def test_conditions_see_the_decoded_data(condition: str) -> None:
    assert (await run("--where", condition, "-f", "%o")).stdout == "0"


async def test_a_registry_that_refuses_gives_one_warning(registry: MockRegistry) -> None:
    registry.script = [(403, {"error_code": 40301, "message": "denied"})] * 10
    shown = await run()
    assert shown.stdout_bytes == b"".join(value + b"\n" for _, value in RECORDS)
    assert shown.stderr.count("warning:") == 1


async def test_a_missing_extra_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("logcluster.schemas.extra.missing_packages", lambda: ["fastavro"])
    shown = await run()
    assert shown.stdout_bytes.startswith(AVRO) and shown.stderr.count("logcluster[schemas]") == 1


async def test_a_group_does_not_filter_what_it_cannot_decode(registry: MockRegistry, open_client: Any) -> None:
    registry.script = [(403, {"error_code": 40301, "message": "denied"})]
    where = Where(["value.n=64"])
    start = Position(PositionKind.BEGINNING)
    options = ConsumeOptions(
        ("t",), start, None, None, None, value_per_line, "g", where=where, decoded_parts=where.parts
    )
    async with open_client(None) as client, client.consumer("t", start="earliest") as consumer:
        with pytest.raises(CommandFailed, match="cannot decode a value for --where"):
            await _Selector(client, options).select(consumer, await consumer.read(5))


def test_ordinary_records_import_nothing() -> None:
    program = """
import asyncio, sys, types
from logcluster.cli.data.consume import Decoding
batch = [types.SimpleNamespace(key=None, value=value) for value in (b"text", b"")]
assert asyncio.run(Decoding(None, frozenset({"key", "value"}), required=frozenset()).decode(batch)) is batch
assert not [name for name in sys.modules if name.startswith(("logcluster.schemas", "httpx", "fastavro"))]
"""
    subprocess.run([sys.executable, "-c", program], check=True)
