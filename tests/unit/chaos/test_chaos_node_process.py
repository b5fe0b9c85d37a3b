"""Waiting for brokers that only `probe` reaches, because they live on hosts of their own."""

from __future__ import annotations

from pathlib import Path

import pytest

from chaos import node
from chaos.node_faults import FaultsAtStart
from chaos.node_process import ChaosProcesses
from logcluster.config import load
from logcluster.config.node import NodeConfig
from logcluster.runtime.entropy import SystemEntropy
from logcluster.testing.devcluster.layout import free_ports, plan_nodes, write_configs
from logcluster.testing.devcluster.probe import Readiness
from logcluster.testing.devcluster.processes import ProcessState


class Elsewhere(ChaosProcesses):
    """Nobody listens on this machine."""

    def state(self, node_id: int) -> ProcessState:
        return ProcessState.RUNNING

    async def probe(self, node_id: int, *, timeout_ms: int = 1_000) -> Readiness:
        return Readiness(True, {"state": "active"})


async def test_whoever_waits_for_a_broker_asks_where_the_broker_lives(tmp_path: Path) -> None:
    processes = Elsewhere(
        plan_nodes(tmp_path, free_ports(2, SystemEntropy().stream("ports"))),
        control_directory=tmp_path,
        is_disk_lazy=False,
        ablations=(),
        faults_at_start=lambda broker_id: FaultsAtStart(),
    )
    assert set(await processes.wait_ready(timeout_ms=200)) == {0, 1}


def test_every_file_that_a_node_is_told_of_is_there(tmp_path: Path) -> None:
    plans = plan_nodes(tmp_path, free_ports(2, SystemEntropy().stream("ports")))
    processes = Elsewhere(
        plans,
        control_directory=tmp_path,
        is_disk_lazy=False,
        ablations=(),
        faults_at_start=lambda broker_id: FaultsAtStart(),
    )
    processes.write_configs(cluster_id="0" * 32)
    for plan in plans:
        secret_file = load(plan.config_path).security.secret_file
        assert secret_file and Path(secret_file).read_text().strip()


def test_the_environment_says_what_brokers_run_on(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (plan,) = plan_nodes(tmp_path, free_ports(1, SystemEntropy().stream("ports")))
    write_configs([plan], cluster_id="c")
    started: list[NodeConfig] = []

    def run(config: NodeConfig, **_options: object) -> int:
        started.append(config)
        return 0

    monkeypatch.setattr(node, "run", run)
    monkeypatch.setenv("LOGCLUSTER_NODE_EVENT_LOOP", "uvloop")
    assert node.main(["--config", str(plan.config_path), "--control", str(tmp_path / "control")]) == 0
    assert started[0].node.event_loop == "uvloop"
