"""`logcluster generate monitoring` writes what the checkout has, and a wheel has it, too."""

from __future__ import annotations

import tomllib
from pathlib import Path

from typer.testing import CliRunner

from logcluster.cli.app import app

ROOT = Path(__file__).resolve().parents[3]


def test_dashboards_and_rules_are_written_as_they_are(tmp_path: Path) -> None:
    written = CliRunner().invoke(app, ["generate", "monitoring", str(tmp_path)])

    assert written.exit_code == 0
    for source in (*(ROOT / "deploy" / "grafana").glob("*.json"), *(ROOT / "deploy" / "prometheus").glob("*.yaml")):
        assert (tmp_path / source.relative_to(ROOT / "deploy")).read_text("utf-8") == source.read_text("utf-8")


def test_own_scrape_configuration_stays(tmp_path: Path) -> None:
    own = tmp_path / "prometheus" / "prometheus.yaml"
    own.parent.mkdir()
    own.write_text("own")

    CliRunner().invoke(app, ["generate", "monitoring", str(tmp_path)])

    assert own.read_text() == "own"


def test_wheel_has_the_license_and_the_deployment_files() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))

    shared = project["tool"]["hatch"]["build"]["targets"]["wheel"]["shared-data"]
    parts = ("helm", "k8s", "grafana", "prometheus", "systemd")
    assert shared == {f"deploy/{part}": f"share/logcluster/{part}" for part in parts}
    assert shared.keys() <= set(project["tool"]["hatch"]["build"]["targets"]["sdist"]["include"])
    assert project["project"]["license-files"] == ["LICENSE"]
    assert "Version 2.0, January 2004" in (ROOT / "LICENSE").read_text("utf-8")
