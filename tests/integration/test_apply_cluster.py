"""`logcluster apply` against real brokers."""

from __future__ import annotations

import json
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from logcluster.cli.app import app
from logcluster.client.admin.cluster import Admin
from logcluster.model.errors import InvalidConfig, LogClusterError, RequestTimedOut
from logcluster.testing import Cluster

pytestmark = pytest.mark.cluster

FILE = """\
topics:
  team.orders: {partitions: 2, config: {retention.ms: 30d}}
  other:
users:
  app: {password_file: app, roles: [team]}
  root: {password_file: root, super_user: true}
  CN=service: {no_password: true}
acls:
  - {principal: 'Role:team', operation: all, topic: team., prefix: true}
quotas:
  - {user: app, producer_byte_rate: 10MB}
queues:
  no-workers-yet: {queue.retry.delays.ms: [1s, 1m], queue.dead.letter.topic: failed}
"""


class Shell:
    def __init__(self, bootstrap: str, directory: Path) -> None:
        self.bootstrap, self.directory = bootstrap, directory
        self.user = ""
        for name in ("app", "root"):
            (directory / name).write_text(f"s3cret of {name}\n")

    def run(self, *words: str, code: int = 0, typed: str = "") -> Any:
        login = ("--user", self.user, "--password-file", str(self.directory / self.user)) if self.user else ()
        result = CliRunner().invoke(app, [*words, *login, "--bootstrap", self.bootstrap], input=typed)
        assert result.exit_code == code, (result.output, result.exception)
        assert "s3cret" not in result.output
        return result

    def apply(self, text: str, *words: str, code: int = 0) -> Any:
        (self.directory / "cluster.yaml").write_text(text)
        return self.run("apply", "-f", str(self.directory / "cluster.yaml"), *words, code=code)

    def export(self) -> Any:
        return json.loads(self.run("apply", "--export", "-o", "json").stdout)


@pytest.fixture
def shell(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Shell]:
    with Cluster.sync(brokers=getattr(request, "param", 1)) as cluster:
        yield Shell(cluster.bootstrap, tmp_path)


def test_from_an_open_cluster_to_pruning(shell: Shell, monkeypatch: pytest.MonkeyPatch) -> None:
    empty = shell.export()
    assert "8 to create" in shell.apply(FILE, "--dry-run").stdout
    assert shell.export() == empty

    shell.apply(FILE)  # anonymously, although the first user locks anonymous clients out
    assert "requires authentication" in shell.apply(FILE, code=1).stderr
    shell.user = "root"
    state = shell.export()
    assert state["users"] == {
        "CN=service": {"no_password": True},
        "app": {"roles": ["team"]},
        "root": {"super_user": True},
    }
    assert state["topics"]["team.orders"]["config"] == {"retention.ms": 30 * 86_400_000}
    assert state["queues"]["no-workers-yet"]["queue.retry.delays.ms"] == "1000,60000"
    assert shell.apply(FILE, "--prune").stdout == "no changes\n"
    for file_format in ("yaml", "toml"):
        exported = shell.run("apply", "--export", "--format", file_format).stdout
        assert shell.run("apply", "-f", "-", "--prune", typed=exported).stdout == "no changes\n"

    (shell.directory / "app").write_text("another s3cret")
    monkeypatch.setenv("ROOT", "new s3cret")
    rotated = shell.apply(FILE.replace("password_file: root", "password_env: ROOT"))
    assert rotated.stdout.count("password: (changed)") == 2
    (shell.directory / "root").write_text("new s3cret")
    assert shell.apply(FILE).stdout == "no changes\n"

    shell.user = "app"  # sees only the topics of its team
    partial = shell.run("apply", "--export")
    assert "partial: true" in partial.stdout
    assert "other" not in partial.stdout
    assert "the export is partial" in partial.stderr
    assert "others may exist" in shell.apply("topics: {}", "--prune", "--dry-run").stderr
    denied = json.loads(shell.apply("topics:\n  team.new:\n  other:\nacls: []", "-o", "json", code=1).stdout)
    assert [(problem["line"], "lacks" in problem["message"]) for problem in denied["problems"]] == [
        (3, True),
        (4, True),
    ]

    shell.user = "root"
    shell.run("acl", "add", "app", "--operation", "describe,describe-configs", "--cluster", "--topic", "*")
    shell.run("acl", "add", "app", "--operation", "describe-configs", "--group", "*")
    shell.user = "app"  # sees everything, but may not change it
    assert "partial" not in shell.export()
    refused = shell.apply("topics: {team.new: }\nacls: []", "--prune", code=1).stderr
    assert "lacks the delete permission on topic 'other'" in refused
    assert "lacks the alter permission on the cluster" in refused
    shell.user = "root"
    shell.run("acl", "add", "app", "--operation", "describe", "--topic", "other", "--deny")
    shell.user = "app"
    assert shell.export()["partial"]

    shell.user = "root"
    nothing = "topics: {}\nusers: {}\nacls: []\nquotas: []\nqueues: {}"
    assert "kept: 2 topics, 1 queue, 1 quota" in shell.apply(nothing).stderr
    shell.apply(nothing, "--prune")
    assert shell.export() == {**empty, "users": {"root": {"super_user": True}}}


def test_mistakes_change_nothing_and_failures_say_what_was_applied(
    shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    shell.apply("topics: {a: {partitions: 2}, b: }")
    before = shell.export()
    mistakes = """\
topics:
  fine:
  a:
    partitions: 1
    replication_factor: 2
  c:
    replication_factor: 3
    config: {retention.ms: soon}
users:
  root: {password_file: missing, super_user: true}
"""
    lines = [line for line in shell.apply(mistakes, "--prune", code=1).stderr.splitlines() if "cluster.yaml:" in line]
    assert [int(line.split(":")[1]) for line in lines] == [4, 5, 7, 8, 10]
    assert shell.export() == before

    alter_topic = Admin.alter_topic
    failure: LogClusterError = InvalidConfig("rejected")

    async def failing(self: Admin, *arguments: Any, validate_only: bool) -> None:
        if not validate_only:
            raise failure
        await alter_topic(self, *arguments, validate_only=True)

    text = "topics: {new: , a: {config: {retention.ms: 1h}}}"
    with monkeypatch.context() as patch:
        patch.setattr(Admin, "alter_topic", failing)
        assert shell.apply(text, "--prune", code=1).stdout.splitlines() == [
            "+ topic new",
            "~ topic a  [FAILED] rejected",
            "    retention.ms: (default) -> 3600000",
            "- topic b  [NOT APPLIED]",
            "1 of 3 changes applied, 1 failed, 1 not applied",
        ]
        failure = RequestTimedOut("no response")
        changes = json.loads(shell.apply(text, "--prune", "-o", "json", code=7).stdout)["changes"]
        assert [(change["name"], change["status"]) for change in changes] == [("a", "unknown"), ("b", "skipped")]
    shell.apply(text, "--prune")
    assert list(shell.export()["topics"]) == ["a", "new"]


def test_mistakes_are_reported_without_a_cluster() -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        words = ["apply", "-f", "-", "--bootstrap", f"127.0.0.1:{closed.getsockname()[1]}", "--timeout", "200ms"]
        result = CliRunner().invoke(app, words, input="topics: {a: {partition: 1}}")
    assert result.exit_code == 1
    assert "<stdin>:1: unknown key 'partition'" in result.stderr
    assert "not checked against the cluster" in result.stderr


@pytest.mark.parametrize("shell", [3], indirect=True)
def test_a_new_replication_factor_starts_moves_that_spread_over_the_brokers(shell: Shell) -> None:
    def text(factor: int) -> str:
        return json.dumps({"topics": {f"t{index}": {"replication_factor": factor} for index in range(12)}})

    shell.apply(text(1))
    assert "replicas are moving" in shell.apply(text(2)).stderr
    shell.run("partition", "moves", "--wait")
    replicas = [row["replicas"] for row in json.loads(shell.run("partition", "ls", "-o", "json").stdout)]
    assert [len(ids) for ids in replicas] == [2] * 12
    assert all(7 <= sum(broker in ids for ids in replicas) <= 9 for broker in range(3))
    assert shell.apply(text(2)).stdout == "no changes\n"


@pytest.mark.long
def test_more_objects_than_fit_a_request_and_more_new_passwords_than_failed_logins_allowed(shell: Shell) -> None:
    names = [f"n{index}" for index in range(1_100)]
    users = {name: {"password_file": "app"} for name in names[:60]}
    text = json.dumps(
        {
            "topics": dict.fromkeys(names),
            "users": {"root": {"password_file": "root", "super_user": True}, **users},
            "acls": [{"principal": names, "operation": "read", "topic": "*"}],
            "quotas": [{"user": name, "request_percentage": 50} for name in names],
        }
    )
    assert "3361 created" in shell.apply(text).stdout
    shell.user = "root"
    (shell.directory / "app").write_text("another s3cret")
    assert "0 created, 60 updated" in shell.apply(text).stdout
    assert shell.apply(text, "--prune").stdout == "no changes\n"
    assert "3360 deleted" in shell.apply("topics: {}\nusers: {}\nacls: []\nquotas: []", "--prune").stdout


@pytest.mark.parametrize("words", [[], ["-f", "a", "-f", "b"], ["--export", "--prune"]])
def test_conflicting_options_are_refused(words: list[str]) -> None:
    assert CliRunner().invoke(app, ["apply", *words]).exit_code == 2
