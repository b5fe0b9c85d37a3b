"""An import that fails at any request leaves no exported id or version to other schemas."""

import itertools
import json
import shlex

import httpx
import msgspec
import pytest
from typer.testing import CliRunner

from logcluster.apps.schema_registry.access import Caller
from logcluster.apps.schema_registry.app import RegistryApp
from logcluster.apps.schema_registry.records import Origin
from logcluster.apps.schema_registry.registration import ASSIGNED_IDS
from logcluster.apps.schema_registry.state import State
from logcluster.cli.root import build
from logcluster.runtime.disk import InlineDisk
from logcluster.schemas import Schema, SchemaRegistry, transfer
from logcluster.schemas.errors import RegistryRefused
from logcluster.schemas.transport import Transport

URL = "http://localhost"


class Killed(Exception):
    pass


class Server:
    """The registry's application with its state in memory. The client dies after `writes_left` writes."""

    def __init__(self):
        self.state = State()
        self.writes_left = None
        self._app = httpx.ASGITransport(RegistryApp(None, self, self, InlineDisk(), frozenset({"localhost"})))

    async def caller(self, authorization, address):
        return Caller()

    async def read(self, **_):
        return self.state

    read_confirmed = read

    async def write(self, decide):
        outcome = await decide(self.state)
        self.state = self.state.applied((Origin(), *outcome.records))
        return self.state, outcome.response

    async def exchange(self, request):
        if self.writes_left is not None and request.method != "GET":
            if not self.writes_left:
                raise Killed
            self.writes_left -= 1
        response = await self._app.handle_async_request(request)
        return response.status_code, await response.aread()


@pytest.fixture
def serve(monkeypatch):
    def start():
        server = Server()
        monkeypatch.setattr(Transport, "_exchange", lambda _, request: server.exchange(request))
        return server

    return start


def exported(*spoiled):
    def version(schema_id, subject, number, **more):
        text = json.dumps({"type": "fixed", "name": f"T{schema_id}", "size": 1})
        text = "{" if schema_id in spoiled else text
        return {"subject": subject, "version": number, "id": schema_id, "schema": text, **more}

    versions = [
        version(1, "a", 1),
        version(2, "b", 1, deleted=True),
        version(3, "c", 1),
        version(4, "b", 2, references=[{"name": "T1", "subject": "a", "version": 1}]),
    ]
    return {"format": 1, "compatibility": "NONE", "subject_compatibility": {"c": "FULL"}, "versions": versions}


async def load(*spoiled):
    return await transfer.import_all(SchemaRegistry(URL), msgspec.convert(exported(*spoiled), transfer.Export))


async def new_id(subject):
    try:
        return await SchemaRegistry(URL).register(subject, Schema('"int"'))
    except RegistryRefused:
        return None


async def assert_complete():
    registry = SchemaRegistry(URL)
    found = [one for one in (await transfer.export_all(registry)).versions if one.subject != "new"]
    places = [(one.subject, one.version, one.schema_id, one.deleted) for one in found]
    assert places == [("a", 1, 1, False), ("b", 1, 2, True), ("b", 2, 4, False), ("c", 1, 3, False)]
    assert [await registry.mode(subject) for subject in "abc"] == [None] * 3
    assert await registry.compatibility("c") == "FULL"


@pytest.mark.long
async def test_an_import_that_is_killed_after_any_write_keeps_its_ids_and_can_be_repeated(serve):
    for count in itertools.count(1):
        server = serve()
        server.writes_left = count
        try:
            await load()
            break
        except Killed:
            server.writes_left = None
        assert await new_id("new") not in (1, 2, 3, 4)
        assert (await load()).is_closed == (await new_id("new") is None)
        await assert_complete()
    assert count > 10
    server.writes_left = None
    assert await new_id("new") in ASSIGNED_IDS


@pytest.mark.parametrize(
    ("spoiled", "refused", "is_open"), [((2, 3), ["1 of b", "1 of c"], True), ((4,), ["2 of b"], False)]
)
async def test_all_refusals_are_reported_and_their_ids_and_versions_stay_reserved(serve, spoiled, refused, is_open):
    serve()
    result = await load(*spoiled)
    assert [text.partition(":")[0] for text in result.refusals] == [f"version {place}" for place in refused]
    assert result.imported_count == 4 - len(refused)
    assert (await new_id("new") is not None, await new_id("b")) == (is_open, None)
    assert not (await load()).refusals
    await assert_complete()


@pytest.mark.parametrize("mode", ["READONLY", "IMPORT"])
async def test_modes_that_an_administrator_set_remain(serve, mode):
    serve()
    registry = SchemaRegistry(URL)
    await registry.register("other", Schema(exported()["versions"][0]["schema"]))
    await registry.set_mode("READONLY", "c")
    await registry.set_mode(mode, force=True)
    for spoiled in ((3,), ()):
        await load(*spoiled)
        assert (await registry.mode(), await registry.mode("c")) == (mode, "READONLY")


async def test_an_import_can_be_repeated_by_a_client_that_cannot_parse_the_schemas(serve, monkeypatch):
    async def missing_extra(*_):
        raise ImportError

    serve()
    monkeypatch.setattr(transfer, "load_schema", missing_extra)
    await load(2)
    assert (await load()).imported_count == 1


def test_the_hint_of_a_refused_import_works(serve):
    def run(*arguments, document=None):
        return CliRunner().invoke(build("schema"), [*arguments, "--registry-url", URL], input=json.dumps(document))

    server = serve()
    failed = run("schema", "import", "-", document=exported(3, 4))
    assert failed.exit_code == 1
    assert "version 1 of c" in failed.stderr and "version 2 of b" in failed.stderr
    repeated = run("schema", "import", "-", document=exported())
    hint = " ".join(failed.stderr.split()).split("`")[1]
    assert (repeated.exit_code, hint in repeated.stderr) == (0, True)
    assert run(*shlex.split(hint)[1:]).exit_code == 0
    assert {server.state.mode(subject) for subject in "abcd"} == {"READWRITE"}
