"""Adding brokers to a dev cluster, and starting it again afterwards. The nodes are shell scripts."""

import asyncio
import socket
from pathlib import Path

import pytest
from support.cluster.ports import free_base_port

from logcluster.cli import dev
from logcluster.cli.global_options import Settings
from logcluster.config import load
from logcluster.model.balance import DECOMMISSIONED_FILE
from logcluster.model.errors import InvalidRequest, NotReady, RequestTimedOut
from logcluster.testing.devcluster.cluster import NodeProcesses
from logcluster.testing.devcluster.growth import add_brokers, open_or_create
from logcluster.testing.devcluster.probe import Readiness
from logcluster.testing.devcluster.state import DevCluster

NODE = """#!/bin/sh
case "$*" in *broken*) exit 1;; esac
echo "$*" > arguments.new; mv arguments.new arguments; exec sleep 100
"""


@pytest.fixture
async def cluster(tmp_path, monkeypatch):
    async def probe(self, node_id, **_):
        return Readiness((self.plans[node_id].directory / "arguments").exists())

    script = tmp_path / "node"
    script.write_text(NODE)
    script.chmod(0o755)
    monkeypatch.setattr("logcluster.testing.devcluster.processes.sys.executable", str(script))
    monkeypatch.setattr(NodeProcesses, "probe", probe)
    made = open_or_create(tmp_path, nodes=None, port=free_base_port(6), racks=["a", "b"])
    made.overrides = ["tls.http=true"]
    made.processes.write_configs(cluster_id=made.cluster_id)
    made.processes.spawn_noted(made.processes.plans, note=made.save)
    yield made
    await made.processes.stop()


def voters(cluster, node_id):
    return list(load(cluster.processes.plan(node_id).config_path).voter_endpoints())


async def test_added_brokers_are_standbys_on_the_next_ports_with_the_clusters_options(cluster):
    assert await add_brokers(cluster, 2, overrides=["log.level=debug"]) == [3, 4]
    loaded = DevCluster.load(cluster.directory)
    assert (loaded.plans, loaded.overrides) == (cluster.plans, cluster.overrides)
    config = load(loaded.plans[3].config_path)
    assert (config.quorum.standby, config.is_controller, config.node.rack) == (True, True, "b")
    assert config.listeners.grpc_port == cluster.first_port + 30
    assert (loaded.plans[3].directory / "arguments").read_text().endswith("tls.http=true --set log.level=debug\n")
    assert (voters(cluster, 0), voters(cluster, 3)) == ([0, 1, 2], [0, 1, 2, 3, 4])
    (cluster.directory / "dev.json").write_text("{")
    assert DevCluster.load(cluster.directory).plans == cluster.plans


async def test_a_broker_starts_again_with_the_clusters_options(cluster, monkeypatch):
    """Without them, a broker of a cluster with TLS would come back in plaintext."""
    await cluster.processes.wait_ready()
    await cluster.processes.stop()
    arguments = cluster.plans[1].directory / "arguments"
    arguments.unlink()
    monkeypatch.setattr(DevCluster, "load", lambda _: cluster)
    await dev.start(Settings(), 1, data=cluster.directory, overrides=["log.level=debug"])
    assert arguments.read_text().endswith("--set tls.http=true --set log.level=debug\n")


async def test_a_broker_that_cannot_start_is_not_added(cluster):
    with socket.create_server(("127.0.0.1", cluster.first_port + 33)), pytest.raises(InvalidRequest) as refusal:
        await add_brokers(cluster)
    assert "dev add --id 4" in refusal.value.hint
    with pytest.raises(NotReady, match="exited during startup"):
        await add_brokers(cluster, overrides=["broken=1"])
    with pytest.raises(InvalidRequest, match="at least 3"):
        await add_brokers(cluster, first_id=1)
    assert len(DevCluster.load(cluster.directory).plans) == 3
    assert not Path(cluster.directory, "node-3").exists()
    assert await add_brokers(cluster, first_id=4) == [4]
    await cluster.processes.stop()
    with pytest.raises(NotReady, match="is not running"):
        await add_brokers(cluster)


@pytest.mark.parametrize("nodes", [None, 3, 4])
async def test_a_restart_includes_added_brokers_and_skips_decommissioned_ones(cluster, nodes):
    await add_brokers(cluster)
    await cluster.processes.stop()
    cluster.plans[0].data_directory.mkdir()
    (cluster.plans[0].data_directory / DECOMMISSIONED_FILE).touch()
    with socket.create_server(("127.0.0.1", cluster.first_port)):
        again = open_or_create(cluster.directory, nodes=nodes, port=cluster.first_port)
    again.processes.write_configs(cluster_id=again.cluster_id)
    assert [(plan.node_id, plan.rack) for plan in again.processes.members] == [(1, "b"), (2, "a"), (3, "b")]
    assert (again.bootstrap, voters(again, 3)) == (again.plans[1].grpc_endpoint, [1, 2, 3])
    assert await again.processes.wait_ready([0]) == {}
    with pytest.raises(InvalidRequest, match="was decommissioned"):
        again.processes.spawn(0)


async def test_up_leaves_nodes_running_that_only_wait_to_become_voters(cluster, monkeypatch, capsys):
    async def probe(self, node_id, **_):
        change = {0: "add", 1: "replace"}.get(node_id)
        return Readiness(change is None, {"awaited_voter_change": change})

    await cluster.processes.stop()
    monkeypatch.setattr(NodeProcesses, "probe", probe)
    monkeypatch.setattr(dev, "_stop_on_signals", asyncio.Event)
    monkeypatch.setattr("logcluster.testing.devcluster.growth.open_or_create", lambda *_, **__: cluster)
    await dev.up(Settings(), data=cluster.directory, detach=True, no_console=True, no_registry=True)
    assert all(cluster.processes.pid(node_id) for node_id in range(3))
    shown = capsys.readouterr().err
    for command in ("add 0", "replace 1"):
        assert f"{cluster.bootstrap_servers} logcluster cluster quorum {command} --wait" in shown
    with pytest.raises(RequestTimedOut) as raised:
        await cluster.processes.wait_ready(timeout_ms=1)
    assert "waiting_for" in raised.value.facts and "cluster health" not in raised.value.hint, "no request is in doubt"
