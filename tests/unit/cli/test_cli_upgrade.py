"""`cluster upgrade`: what it prints, and what it says of nodes that stand in the way."""

from __future__ import annotations

import json
from types import SimpleNamespace
from typing import Any, Self

import pytest
from typer.testing import CliRunner, Result

from logcluster.cli.admin import upgrade
from logcluster.cli.app import app
from logcluster.client.admin.descriptions import NodeFeatureLevel, UpgradeFacts
from logcluster.model.errors import InvalidRequest

OLD_NODE = "the cluster stays at feature level 1: an older version runs on node 1"


def facts(before: int, after: int, *, hindrance: str = "", second: int | None = 2) -> UpgradeFacts:
    return UpgradeFacts(
        feature_level=before,
        feature_level_next=after,
        feature_level_max=2,
        nodes=(
            NodeFeatureLevel(node_id=0, is_broker=True, is_voter=True, feature_level_max=2),
            NodeFeatureLevel(node_id=1, is_broker=True, is_voter=False, feature_level_max=second),
        ),
        hindrance=hindrance,
    )


class FakeClient:
    def __init__(self, answer: UpgradeFacts | InvalidRequest) -> None:
        self.asked: list[bool] = []
        self.admin = SimpleNamespace(upgrade_cluster=self.upgrade_cluster)
        self._answer = answer

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_details: object) -> None: ...

    async def upgrade_cluster(self, *, validate_only: bool) -> UpgradeFacts:
        self.asked.append(validate_only)
        if isinstance(self._answer, InvalidRequest):
            raise self._answer
        return self._answer


def run(monkeypatch: pytest.MonkeyPatch, answer: Any, *arguments: str) -> tuple[Result, list[bool]]:
    client = FakeClient(answer)
    monkeypatch.setattr(upgrade, "open_client", lambda _settings: client)
    return CliRunner().invoke(app, ["cluster", "upgrade", *arguments]), client.asked


def test_a_raised_level_is_told(monkeypatch: pytest.MonkeyPatch) -> None:
    shown, asked = run(monkeypatch, facts(1, 2))
    assert (shown.exit_code, shown.stdout, asked) == (0, "raised the feature level from 1 to 2\n", [False])
    shown, _ = run(monkeypatch, facts(1, 2), "-o", "json")
    told = json.loads(shown.stdout)
    assert (told["feature_level"], told["feature_level_next"], told["dry_run"]) == (2, 2, False)


def test_the_newest_level_is_no_error(monkeypatch: pytest.MonkeyPatch) -> None:
    shown, _ = run(monkeypatch, facts(2, 2))
    assert (shown.exit_code, shown.stdout) == (0, "the cluster is already at the newest feature level, 2\n")


def test_a_dry_run_shows_what_each_node_knows(monkeypatch: pytest.MonkeyPatch) -> None:
    shown, asked = run(monkeypatch, facts(1, 2), "--dry-run")
    assert (shown.exit_code, asked) == (0, [True])
    assert shown.stdout.splitlines()[0] == "would raise the feature level from 1 to 2"
    assert len(shown.stdout.splitlines()) == 4
    shown, _ = run(monkeypatch, facts(1, 2), "--dry-run", "-o", "json")
    assert json.loads(shown.stdout)["feature_level"] == 1


def test_who_stands_in_the_way_is_an_error_with_the_next_step(monkeypatch: pytest.MonkeyPatch) -> None:
    for answer, arguments in (
        (facts(1, 1, hindrance=OLD_NODE, second=None), ["--dry-run", "-o", "json"]),
        (InvalidRequest(OLD_NODE, hint="upgrade or start these nodes, then try again"), ["-o", "json"]),
    ):
        shown, _ = run(monkeypatch, answer, *arguments)
        assert shown.exit_code == 1
        error = json.loads(shown.stderr)["error"]
        assert (error["message"], error["hint"]) == (OLD_NODE, "upgrade or start these nodes, then try again")
    shown, _ = run(monkeypatch, facts(1, 1, hindrance=OLD_NODE, second=None), "--dry-run", "-o", "json")
    assert json.loads(shown.stdout)["nodes"][1]["feature_level_max"] is None
