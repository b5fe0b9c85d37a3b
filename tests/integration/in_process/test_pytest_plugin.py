"""The pytest plugin, in runs of pytest as a user's project would have them."""

from __future__ import annotations

import os
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]

PROJECT = """
import pytest
import logcluster

pytestmark = pytest.mark.logcluster(settings={"groups": {"members_max": 7, "partitions": 2}})

@pytest.fixture
def logcluster_options():
    return {"settings": {"groups": {"members_max": 5}, "queues": {"partitions": 4}}}

@pytest.mark.logcluster(settings={"groups": {"partitions": 3}})
def test_options_are_merged(logcluster_cluster):
    config = logcluster_cluster._brokers.configs[0]
    assert (config.groups.members_max, config.groups.partitions, config.queues.partitions) == (7, 3, 4)
    logcluster_cluster.create_topic("orders")

def test_the_next_cluster_is_fresh(logcluster_cluster):
    with logcluster.sync.connect() as client:
        assert not client.admin.list_topics()

def test_a_broker_has_a_bug(logcluster_cluster, monkeypatch):
    monkeypatch.setattr("logcluster.broker.requests.admin.AdminRequests.change", lambda *_, **__: 1 / 0)
    with logcluster.sync.connect() as client, pytest.raises(logcluster.LogClusterError):
        client.admin.create_topic("orders", timeout_ms=2_000)
"""


def run_pytest(directory: Path, source: str, *arguments: str) -> str:
    (directory / "test_project.py").write_text(source)
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    environment["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
    program = "import logcluster, pytest; pytest.main()"  # pytest warns about plugins that are already imported
    command = [sys.executable, "-W", "error", "-c", program, "-q", "-W", "error", "--strict-markers", *arguments]
    done = subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, check=False)
    return done.stdout + done.stderr


def test_a_project_uses_the_fixture(tmp_path: Path) -> None:
    example = (ROOT / "docs/reference/pytest.md").read_text().split("```python\n")[1].partition("```")[0]

    output = run_pytest(tmp_path, PROJECT + example, "-p", "logcluster.testing.plugin", "--tb=short")

    assert "1 failed, 3 passed in" in output, output
    assert "BrokerFailed: broker" in output and "Captured broker log" in output


def test_an_installed_plugin_is_light_and_names_the_missing_extra(tmp_path: Path) -> None:
    entry = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["entry-points"]["pytest11"]["logcluster"]
    installed = tmp_path / "logcluster-99.dist-info"
    installed.mkdir()
    (installed / "METADATA").write_text("Metadata-Version: 2.1\nName: logcluster\nVersion: 99\n")
    (installed / "entry_points.txt").write_text(f"[pytest11]\nlogcluster = {entry}\n")
    (installed / "RECORD").write_text("logcluster/__init__.py,,\nlogcluster/testing/__init__.py,,\n")
    (tmp_path / "logcluster").symlink_to(ROOT / "logcluster")  # a record counts only if its files exist
    source = """
import sys

def test_nothing_heavy_is_imported_or_compiled_again():
    loaded = {name for name in sys.modules if name.startswith(("logcluster.", "grpc"))}
    loaded -= {"logcluster.runtime", "logcluster.runtime.sources"}  # with LOGCLUSTER_PURE
    assert loaded == {"logcluster.testing", "logcluster.testing.plugin"}
    import logcluster.model.ids
    assert "@pytest_ar" not in vars(logcluster.model.ids)
    sys.modules["rocksdict"] = None

def test_without_the_extra(logcluster_cluster):
    pass
"""

    output = run_pytest(tmp_path, source, "-p", "logcluster", "--tb=line")

    assert "1 passed, 1 error in" in output, output
    assert "pip install 'logcluster[server]'" in output


@pytest.mark.long
def test_parallel_workers_have_their_own_clusters(tmp_path: Path) -> None:
    source = """
import pytest

@pytest.mark.parametrize("number", range(8))
def test_own(logcluster_cluster, number):
    logcluster_cluster.create_topic("orders")
    logcluster_cluster.restart(logcluster_cluster.kill_leader("orders"))
"""

    output = run_pytest(tmp_path, source, "-p", "logcluster.testing.plugin", "-p", "xdist.plugin", "-n", "2")

    assert "8 passed in" in output, output
