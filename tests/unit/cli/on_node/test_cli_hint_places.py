"""Advice must be usable where it is shown, which may be a pod or a production machine."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from typer.testing import CliRunner

import logcluster
from logcluster.cli.root import build

PACKAGE = Path(logcluster.__file__).parent
LOCAL_ONLY = ("cli/dev", "devcluster/", "cli/root.py", "wire/gen/")


def messages() -> Iterator[tuple[str, str]]:
    """Every string literal except docstrings, with the parts of an f-string joined."""
    for path in PACKAGE.rglob("*.py"):
        name, source = path.relative_to(PACKAGE).as_posix(), path.read_text(encoding="utf-8")
        if name.startswith(LOCAL_ONLY) or not re.search(r"dev |ulimit", source):
            continue
        nodes = list(ast.walk(ast.parse(source)))
        skipped = {node.value for node in nodes if isinstance(node, ast.Expr)}
        skipped |= {part for node in nodes if isinstance(node, ast.JoinedStr) for part in node.values}
        for node in nodes:
            if isinstance(node, ast.Constant | ast.JoinedStr) and node not in skipped:
                yield name, ast.unparse(node)


def test_only_dev_commands_recommend_dev_commands() -> None:
    assert [found for found in messages() if re.search(r"(logcluster |`)dev [a-z]", found[1])] == []


def test_advice_about_a_nodes_limits_covers_services_and_containers() -> None:
    """`ulimit` changes only the current shell. That suits a command's own limit, but not a node's."""
    about_nodes = [found for found in messages() if "ulimit" in found[1] and found[0] != "cli/failures.py"]
    assert about_nodes
    assert [found for found in about_nodes if not ("LimitNOFILE" in found[1] and "container" in found[1])] == []


def test_the_help_on_a_node_does_not_suggest_a_local_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("LOGCLUSTER_CONFIG", raising=False)
    assert "logcluster dev up" in CliRunner().invoke(build("dev"), ["--help"]).stdout
    monkeypatch.setenv("LOGCLUSTER_CONFIG", "/etc/logcluster/node.toml")
    shown = CliRunner().invoke(build("dev"), ["--help"]).stdout
    assert "logcluster node status" in shown and "dev up" not in shown
