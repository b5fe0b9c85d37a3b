"""The file that `LOGCLUSTER_OVERRIDES` names."""

from __future__ import annotations

import pytest

from logcluster.apps.kubernetes.pod_settings import to_toml
from logcluster.config import examine, load
from logcluster.model.errors import InvalidConfig
from logcluster.testing.devcluster.processes import inherited_environment

REQUIRED = ["cluster.id=c", "node.id=0", 'quorum.voters=["0@127.0.0.1:7071"]', "data.dir=d"]


def test_it_ranks_between_the_environment_and_the_command_line(tmp_path):
    path = tmp_path / "pod.toml"
    path.write_text(to_toml({"node.rack": 'zone "ä"', "listeners.http_port": 8000}))
    environment = {"LOGCLUSTER_OVERRIDES": str(path), "LOGCLUSTER_NODE_RACK": "a", "LOGCLUSTER_NODE_MACHINE": "m"}
    examined = examine(None, [*REQUIRED, "listeners.http_port=9000"], environment=environment)
    config = examined.require()
    assert (config.node.machine, config.node.rack, config.listeners.http_port) == ("m", 'zone "ä"', 9000)
    sources = [examined.sources[key] for key in ("node.machine", "node.rack", "listeners.http_port")]
    assert sources == ["environment", "file", "command line"]


def test_an_empty_variable_is_ignored():
    assert load(None, REQUIRED, environment={"LOGCLUSTER_OVERRIDES": ""}) == load(None, REQUIRED)


def test_a_missing_file_is_an_error(tmp_path):
    with pytest.raises(InvalidConfig, match="cannot read") as raised:
        load(None, REQUIRED, environment={"LOGCLUSTER_OVERRIDES": str(tmp_path / "pod.toml")})
    assert "LOGCLUSTER_OVERRIDES" in raised.value.hint


@pytest.mark.parametrize(
    ("text", "message"),
    [("rack = 'a'", "rack is not in a section"), ("node.rak = 'a'", "rak"), ("[", "not valid TOML")],
)
def test_mistakes_in_it_are_errors(tmp_path, text, message):
    (tmp_path / "pod.toml").write_text(text)
    with pytest.raises(InvalidConfig, match=message):
        load(None, REQUIRED, environment={"LOGCLUSTER_OVERRIDES": str(tmp_path / "pod.toml")})


def test_a_local_cluster_in_a_pod_does_not_take_the_addresses_of_the_pod(monkeypatch):
    monkeypatch.setenv("LOGCLUSTER_OVERRIDES", "/run/logcluster/pod.toml")
    assert "LOGCLUSTER_OVERRIDES" not in inherited_environment()
