"""The recipe "Restoring an older backup" of the registry's reference page."""

import json
import re
from functools import partial
from pathlib import Path

import httpx
import pytest
from typer.testing import CliRunner

import logcluster
from logcluster.cli.root import build
from logcluster.testing import Cluster
from logcluster.testing.registry import running_registry

pytestmark = [pytest.mark.cluster, pytest.mark.long]
PAGE = Path(__file__).parents[3] / "docs/reference/schema-registry.md"


def run(*arguments, **options):
    result = CliRunner().invoke(build(arguments[0]), list(map(str, arguments)), **options)
    assert result.exit_code == 0, (result.output, result.exception)


def ask(url, path, body=None):
    return httpx.request("POST" if body else "GET", url + path, json=body, trust_env=False, timeout=60).json()


def register(url, subject, body):
    return ask(url, f"/subjects/{subject}/versions", body)["id"]


def test_lost_ids_keep_their_schemas_or_stay_unused(tmp_path, monkeypatch):
    recipe = PAGE.read_text().partition("### Restoring an older backup")[2]
    document = json.loads(re.search(r"```json\n(.*?)```", recipe, re.DOTALL)[1])
    lost = {"schema": '{"type":"string"}', "schemaType": "JSON", "metadata": {"properties": {"owner": "ann"}}}
    unsaved = {"schema": '"long"'}
    with Cluster.sync(brokers=1) as cluster:
        monkeypatch.setenv("LOGCLUSTER_BOOTSTRAP", cluster.bootstrap)
        instance = partial(running_registry, cluster.bootstrap, partial(logcluster.connect, cluster.bootstrap))
        with instance() as url:
            kept_id = register(url, "kept-value", {"schema": '"int"'})
            run("backup", "create", tmp_path / "backups")
            lost_id = register(url, "orders-value", lost)
            unsaved_id = register(url, "unsaved-value", unsaved)
            run("topic", "delete", "_schemas", "--yes")

            assert ask(url, "/subjects")["error_code"] == 50001
            saved = ask(url, f"/schemas/ids/{lost_id}")

        run("backup", "restore", tmp_path / "backups", "--topic", "_schemas")
        with instance() as url:
            assert register(url, "new-value", {"schema": '"float"'}) not in (kept_id, lost_id, unsaved_id)
            document["versions"][0] = {"subject": "orders-value", "version": 1, "id": lost_id, **saved}
            run("schema", "import", "-", "--registry-url", url, input=json.dumps(document))

            assert [ask(url, f"/schemas/ids/{one}") for one in (kept_id, lost_id)] == [{"schema": '"int"'}, lost]
            assert ask(url, f"/schemas/ids/{unsaved_id}")["error_code"] == 40403
            assert register(url, "orders-value", lost) == lost_id
            assert register(url, "unsaved-value", unsaved) == unsaved_id
