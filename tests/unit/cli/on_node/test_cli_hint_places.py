"""Advice must be usable where it is shown, which may be a pod or a production machine."""

from __future__ import annotations

import pytest
from typer.testing import CliRunner

from logcluster.cli.root import build


def test_the_help_on_a_node_does_not_suggest_a_local_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("LOGCLUSTER_CONFIG", raising=False)
    assert "logcluster dev up" in CliRunner().invoke(build("dev"), ["--help"]).stdout
    monkeypatch.setenv("LOGCLUSTER_CONFIG", "/etc/logcluster/node.toml")
    shown = CliRunner().invoke(build("dev"), ["--help"]).stdout
    assert "logcluster node status" in shown and "dev up" not in shown
