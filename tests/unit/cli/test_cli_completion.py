"""Tab offers what the cluster knows, and says nothing when nobody answers."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from typer.testing import CliRunner

from logcluster.cli import connection
from logcluster.cli.app import app
from logcluster.cli.global_options import Settings
from logcluster.client.admin.queue_directory import directory_of
from logcluster.client.admin.routing import DefinitionListing
from logcluster.testing.devcluster.layout import dev_ports
from logcluster.testing.devcluster.state import DevCluster


class Admin:
    """A cluster with two topics, a group and two brokers."""

    groups: Any

    def __init__(self) -> None:
        self.groups = self
        self.queues = SimpleNamespace(directory=self.list_queues)

    async def list_topics(self, *, include_internal: bool) -> dict[str, Any]:
        names = ["orders", "payments", *(["__groups"] if include_internal else [])]
        return {name: SimpleNamespace(partitions=[1, 2]) for name in names}

    async def list(self, *, allow_partial: bool) -> list[Any]:
        return [SimpleNamespace(group="billing", state="stable")]

    async def list_queues(self, *, allow_partial: bool) -> Any:
        listings = [SimpleNamespace(group="workers", topic=topic) for topic in ("jobs", "orders")]
        return directory_of([*listings, SimpleNamespace(group="sqs.mail", topic="sqs.mail")], DefinitionListing())

    async def list_brokers(self) -> list[Any]:
        return [SimpleNamespace(broker_id=number, host="h", grpc_endpoint="h:1", state="active") for number in (0, 1)]


@pytest.fixture
def asked(monkeypatch: pytest.MonkeyPatch) -> list[Settings]:
    """How the cluster was reached."""
    found: list[Settings] = []

    @asynccontextmanager
    async def open_client(settings: Settings) -> AsyncIterator[Any]:
        found.append(settings)
        yield SimpleNamespace(admin=Admin())

    monkeypatch.setattr(connection, "open_client", open_client)
    return found


def offered(typed: str) -> list[str]:
    """What bash shows for a line whose last word is not complete."""
    words = typed.split(" ")
    environment = {"_LOGCLUSTER_COMPLETE": "complete_bash", "COMP_WORDS": typed, "COMP_CWORD": str(len(words) - 1)}
    return CliRunner().invoke(app, prog_name="logcluster", env=environment).stdout.split()


@pytest.mark.parametrize(
    ("typed", "expected"),
    [
        ("logcluster topic describe ", ["orders", "payments"]),
        ("logcluster topic delete pa", ["payments"]),
        ("logcluster topic describe __", ["__groups"]),
        ("logcluster topic create o", []),
        ("logcluster consume o", ["orders"]),
        ("logcluster produce o", ["orders"]),
        ("logcluster partition ls o", ["orders"]),
        ("logcluster consume orders --group ", ["billing"]),
        ("logcluster group describe b", ["billing"]),
        ("logcluster broker describe ", ["0", "1"]),
        ("logcluster broker drain ", ["0", "1"]),
        ("logcluster topic alter orders --unset flu", ["flush.mode"]),
        ("logcluster topic create x -c flu", ["flush.mode=sync"]),
        ("logcluster queue pause ", ["mail", "workers"]),
        ("logcluster queue peek workers o", ["orders"]),
        ("logcluster queue policy set billing -c queue.pa", ["queue.paused=false"]),
        ("logcluster queue policy unset billing queue.paused queue.retry.j", ["queue.retry.jitter"]),
        ("logcluster clu", ["cluster"]),
    ],
)
def test_names_are_offered(typed: str, expected: list[str], asked: list[Settings]) -> None:
    assert offered(typed) == expected


def test_cluster_is_the_one_that_the_line_names(asked: list[Settings]) -> None:
    assert offered("logcluster --tls-ca ca.crt topic --bootstrap b.example:1 describe o") == ["orders"]

    assert (asked[0].bootstrap, asked[0].tls_ca, asked[0].has_tls) == ("b.example:1", "ca.crt", True)


def test_brokers_of_the_local_cluster_are_known_without_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LOGCLUSTER_DEV_DIR", str(tmp_path))
    DevCluster.create(tmp_path, cluster_id="c", host="127.0.0.1", ports=dev_ports(7070, 3)).save()

    assert offered("logcluster dev kill ") == ["0", "1", "2"]


def test_nobody_answers_and_nothing_is_said() -> None:
    line = "logcluster topic --bootstrap 127.0.0.1:1 describe o"
    environment = {"_LOGCLUSTER_COMPLETE": "complete_bash", "COMP_WORDS": line, "COMP_CWORD": "5"}

    ended = subprocess.run(
        [sys.executable, "-m", "logcluster"], env={**os.environ, **environment}, capture_output=True, text=True
    )

    assert (ended.returncode, ended.stdout.strip(), ended.stderr) == (0, "", "")
