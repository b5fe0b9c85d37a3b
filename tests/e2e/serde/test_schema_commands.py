"""`logcluster schema` against a real registry."""

import json
from functools import partial

import pytest
from support.schema_registry import running_registry
from typer.testing import CliRunner

from logcluster.cli.root import build
from logcluster.testing import Cluster

pytestmark = pytest.mark.cluster


def record(name, *fields):
    return json.dumps(
        {"type": "record", "name": name, "doc": "Größe", "fields": list(fields)}, ensure_ascii=False, indent=1
    )


ID = {"name": "id", "type": "long"}
FOREIGN_GUID = "00000000-0000-4000-8000-000000000001"
NOTE = {"name": "note", "type": "string", "default": ""}


def invoke(url, *arguments, code=0, **options):
    line = ["schema", *map(str, arguments), "--registry-url", url, "--timeout", "120s"]
    result = CliRunner().invoke(build("schema"), line, **options)
    assert result.exit_code == code, (result.output, result.exception)
    return result


def as_json(url, *arguments, **options):
    return json.loads(invoke(url, *arguments, "-o", "json", **options).stdout)


def register(url, subject, text, *arguments, schema_type="avro"):
    return as_json(url, "register", subject, "-", "--type", schema_type, *arguments, input=text)


def test_the_life_of_a_subject(url, tmp_path):
    run, get, file = partial(invoke, url), partial(as_json, url), tmp_path / "order.avsc"
    file.write_text(record("Order", ID), encoding="utf-16", newline="\r\n")
    assert "does not exist yet" in run("check", "a/b", file).stdout
    first = get("register", "a/b", file)
    assert first == {"subject": "a/b", "version": 1, "id": first["id"], "type": "AVRO"}
    file.write_text(run("show", "a/b").stdout, encoding="utf-8-sig")
    assert f"version 1 of a/b, with id {first['id']}" in run("register", "a/b", file).stdout

    file.write_text(record("Order", ID, {"name": "email", "type": "string"}), encoding="utf-8")
    assert "Order.email" in run("check", "a/b", file, code=1).stdout
    assert get("check", "a/b", file, code=1)["compatible"] is False
    assert "Order.email" in run("register", "a/b", file, code=1).stderr
    assert run("compatibility", "a/b").stdout == "BACKWARD (from the registry)\n"
    assert get("compatibility", "a/b", "--set", "none") == {
        "subject": "a/b",
        "compatibility": "NONE",
        "inherited": False,
    }
    run("mode", "a/b", "--set", "readonly")
    run("register", "a/b", file, code=1)
    assert get("mode", "a/b", "--set", "default") == {"subject": "a/b", "mode": "READWRITE", "inherited": True}
    assert get("register", "a/b", file)["version"] == 2
    assert [row["version"] for row in get("ls") if row["subject"] == "a/b"] == [2]

    assert get("rm", "a/b", "--version", 1) == {"subject": "a/b", "versions": [1], "permanent": False}
    assert "already soft-deleted" in run("rm", "a/b", "--version", 1, code=3).stderr
    assert [(row["version"], row["deleted"]) for row in get("ls", "a/b", "--deleted")] == [(1, True), (2, False)]
    assert "Größe" in get("show", "--id", first["id"])["schema"]
    assert get("rm", "a/b", "--permanent")["versions"] == [1, 2]
    for arguments in (["ls", "a/b", "--deleted"], ["show", "a/b"], ["show", "--id", first["id"]], ["rm", "a/b"]):
        run(*arguments, code=3)


def test_a_declined_deletion_changes_nothing(url, monkeypatch):
    register(url, "kept", '"string"')
    monkeypatch.setattr(
        "logcluster.cli.output.sys", type("Terminal", (), {"stdin": type("In", (), {"isatty": lambda: True})})
    )
    assert "may become unreadable" in invoke(url, "rm", "kept", "--permanent", input="n\n", code=1).output
    assert len(as_json(url, "ls", "kept")) == 1


def test_a_shown_schema_is_the_same_schema_whatever_its_text(url):
    text = json.dumps({"type": "fixed", "name": "F", "size": 1, "doc": "a\u2028b\x85c\xadd\x1b\t\U000e0001"})
    register(url, "odd-text", text)
    shown = invoke(url, "show", "odd-text").stdout
    assert json.loads(shown) == json.loads(text) and "\x1b" not in shown and "\x85" not in shown


def test_a_repeated_import_ends_the_import_mode_of_subjects_that_were_complete(url):
    schema_id = register(url, "interrupted", '"boolean"')["id"]
    invoke(url, "mode", "interrupted", "--set", "import", "--force")
    versions = [{"subject": "interrupted", "version": 1, "id": schema_id, "schema": '"boolean"'}]
    invoke(url, "import", "-", input=json.dumps({"format": 1, "versions": versions}))
    assert as_json(url, "mode", "interrupted")["mode"] == "READWRITE"


@pytest.mark.long
def test_export_and_import_keep_ids(url):
    register(url, "gone", '"bytes"')
    invoke(url, "rm", "gone")
    register(url, "z-address", record("Address", ID))
    home = {"name": "home", "type": "Address"}
    register(url, "customer", record("Customer", home), "--reference", "Address=z-address:1")
    register(url, "customer", record("Customer", home, NOTE), "--reference", "Address=z-address:1")
    invoke(url, "rm", "customer", "--version", 1)
    invoke(url, "compatibility", "customer", "--set", "FULL")
    register(url, "base.proto", 'syntax = "proto3"; message Base { int32 n = 1; }', schema_type="protobuf")
    user = 'syntax = "proto3"; import "base.proto"; message A { Base b = 1; }'
    register(url, "a", user, "--reference", "base.proto=base.proto:1", schema_type="protobuf")
    register(url, "json", '{"type": "object"}', schema_type="json")
    exported = as_json(url, "export") | {"compatibility": "FORWARD"}
    next(one for one in exported["versions"] if one["subject"] == "customer")["guid"] = FOREIGN_GUID
    count = len(exported["versions"])

    with Cluster.sync(brokers=1) as cluster, running_registry(cluster.bootstrap) as target:
        load = partial(as_json, target.url, "import", "-")
        spoiled = [{**one, "schema": "{"} if one["subject"] == "json" else one for one in exported["versions"]]
        failed = invoke(target.url, "import", "-", input=json.dumps(exported | {"versions": spoiled}), code=1)
        assert "cannot import version 1 of json" in failed.stderr
        assert as_json(target.url, "mode", "json")["mode"] == "IMPORT"
        assert 0 < load(input=json.dumps(exported).encode("utf-16"))["imported"] < count
        assert as_json(target.url, "export") == exported
        assert load(input=json.dumps(exported))["already_present"] == count

        invoke(target.url, "mode", "--set", "READWRITE")
        fresh = register(target.url, "fresh", '"double"')["id"]
        assert fresh not in {one["id"] for one in exported["versions"]}
        harmless = {"subject": "harmless", "version": 1, "id": 900, "schema": '"int"'}
        for clash, reason in (
            ({"subject": "x", "version": 1, "id": fresh, "schema": '"float"'}, "belongs to another schema"),
            ({"subject": "fresh", "version": 1, "id": 901, "schema": '"double"'}, "not 901"),
        ):
            document = json.dumps({"format": 1, "versions": [harmless, clash]})
            assert reason in invoke(target.url, "import", "-", input=document, code=1).stderr
        invoke(target.url, "ls", "harmless", code=3)
        laid_out = {"subject": "fresh", "version": 1, "id": fresh, "schema": '{"type": "double"}'}
        assert load(input=json.dumps({"format": 1, "versions": [laid_out]}))["already_present"] == 1
