"""Broker processes with a folder as their store: `apply`, a move, the loss of the quorum, and a topic deletion."""

from __future__ import annotations

import json
import shutil
import time
from collections.abc import Callable
from pathlib import Path

import pytest
from typer.testing import CliRunner

from logcluster.cli.app import app
from logcluster.testing import Cluster

pytestmark = [pytest.mark.cluster, pytest.mark.long]

FILE = "topics: {t: {partitions: 1, replication_factor: 1, config: {%s}}}"
CONFIG = "remote.storage.enable: true, local.retention.ms: 0s, local.retention.bytes: -2"
RECORDS = "".join(f"record {number}\n" for number in range(50))


def run(*words: object, code: int = 0) -> str:
    result = CliRunner().invoke(app, [str(word) for word in words])
    assert result.exit_code == code, (result.output, result.exception)
    return result.output if code else result.stdout


def until(condition: Callable[[], object]) -> None:
    deadline_s = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline_s
        time.sleep(0.1)


def test_tiered_records_survive_a_move_and_a_rebuild(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    store, empty, spec = tmp_path / "store", tmp_path / "empty", tmp_path / "cluster.yaml"
    store.mkdir()
    empty.mkdir()
    settings = {"tiering": {"url": store.as_uri()}, "broker": {"retention_check_interval_ms": 200}}
    with Cluster.sync(settings=settings, directory=tmp_path / "nodes") as cluster:
        monkeypatch.setenv("LOGCLUSTER_BOOTSTRAP", cluster.bootstrap)
        data = [cluster.node(node_id).directory / "data" for node_id in cluster.broker_ids]
        spec.write_text(FILE % f"{CONFIG}, cleanup.policy: compact")
        assert "cannot be used with cleanup.policy" in run("apply", "-f", spec, code=1)
        spec.write_text(FILE % CONFIG)
        run("apply", "-f", spec)
        exported = json.loads(run("apply", "--export", "-o", "json"))["topics"]["t"]["config"]
        assert exported == {"remote.storage.enable": True, "local.retention.ms": 0, "local.retention.bytes": -2}

        run("partition", "move", "t", 0, "--to", 1, "--wait")
        (tmp_path / "records").write_text(RECORDS)
        run("produce", "t", tmp_path / "records")
        until(lambda: "RemoteLogRecord" in (dump := run("debug", "dump-metadata", data[0])) and ".manifest" in dump)
        run("partition", "move", "t", 0, "--to", 0, "--wait")
        assert run("consume", "t", "--from", "beginning", "--until", "end") == RECORDS

        for node_id in cluster.broker_ids:
            cluster.kill(node_id)
        for lost in data[1:]:
            shutil.rmtree(lost)
        rebuild = ("cluster", "quorum", "rebuild", data[0], "--lost", 1, "--lost", 2)
        assert "none of the objects" in run(*rebuild, "--force", "--tiering-url", empty.as_uri(), code=1)
        assert "cannot read the object store" in run(*rebuild, "--force", "--tiering-url", "nowhere", code=1)
        assert "no longer have records" in run(*rebuild, "--dry-run", "--tiering-lost")
        assert f"1 partition(s) have records in the object store at {store.as_uri()}" in run(*rebuild, "--dry-run")
        (tiered,) = json.loads(run(*rebuild, "--force", "-o", "json"))["tiered_partitions"]
        assert (tiered["start_offset"], tiered["missing_objects"]) == (0, 0)
        cluster.start(0)
        assert run("consume", "t", "--from", "beginning", "--until", "end") == RECORDS
        run("topic", "delete", "t", "--yes")
        until(lambda: not any(store.iterdir()))
