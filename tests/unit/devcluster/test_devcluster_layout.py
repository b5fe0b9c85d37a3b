"""Ports, directories and node.toml of local clusters."""

from __future__ import annotations

import random
import socket
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from logcluster.config import load
from logcluster.model.errors import InvalidRequest
from logcluster.rpc.cluster_secret import read_secrets
from logcluster.testing.devcluster.cluster import NodeProcesses
from logcluster.testing.devcluster.layout import (
    FREE_PORT_FIRST,
    FREE_PORT_LAST,
    dev_ports,
    free_ports,
    plan_nodes,
    port_is_free,
    render_toml,
    write_configs,
)
from logcluster.testing.devcluster.port_claims import CLAIMS_MAX, claim_port


def test_node_i_listens_on_port_plus_ten_times_i() -> None:
    assert [tuple(ports) for ports in dev_ports(7070, 3)] == [
        (7070, 7071, 7072),
        (7080, 7081, 7082),
        (7090, 7091, 7092),
    ]


def test_ports_beyond_the_last_one_are_refused() -> None:
    with pytest.raises(InvalidRequest, match="65546"):
        dev_ports(65523, 3)


def test_free_ports_are_distinct_and_outside_the_range_of_outgoing_connections() -> None:
    found = free_ports(5, random.Random(1))

    flat = [port for ports in found for port in ports]
    assert len(set(flat)) == 15
    assert all(FREE_PORT_FIRST <= port <= FREE_PORT_LAST + 2 for port in flat)


def test_free_ports_leave_out_a_port_somebody_listens_on(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("logcluster.testing.devcluster.layout.claim_port", lambda host, port: True)
    first = free_ports(1, random.Random(7))[0]
    with socket.create_server(("127.0.0.1", first.lane)):
        assert not port_is_free("127.0.0.1", first.lane)
        assert free_ports(1, random.Random(7))[0] != first


def test_two_processes_do_not_choose_the_same_free_ports() -> None:
    ours = free_ports(3, random.Random(8))
    program = (
        "import random; from logcluster.testing.devcluster.layout import free_ports;"
        "print(*(ports.grpc for ports in free_ports(3, random.Random(8))))"
    )

    theirs = subprocess.check_output([sys.executable, "-c", program], text=True).split()

    assert len({*map(int, theirs), *(ports.grpc for ports in ours)}) == 6


def test_old_claims_of_ports_are_given_up() -> None:
    oldest, *_, newest = free_ports(CLAIMS_MAX + 1, random.Random(9))

    assert claim_port("127.0.0.1", oldest.grpc)
    assert not claim_port("127.0.0.1", newest.grpc)


def test_nodes_pretend_to_run_on_machines_in_turn_and_voters_are_on_different_ones(tmp_path: Path) -> None:
    plans = plan_nodes(tmp_path, dev_ports(7070, 6), machines=3)
    assert [plan.machine for plan in plans] == ["machine-0", "machine-1", "machine-2"] * 2
    assert len({plan.machine for plan in plans if plan.is_controller}) == 3
    write_configs(plans, cluster_id="c")
    assert load(plans[4].config_path).node.machine == "machine-1"
    assert (
        "machine"
        not in tomllib.loads(render_toml(plan_nodes(tmp_path, dev_ports(7070, 1))[0], [], cluster_id="c"))["node"]
    )


def test_first_three_nodes_are_controllers_and_the_rest_are_not(tmp_path: Path) -> None:
    plans = plan_nodes(tmp_path, dev_ports(7070, 5))

    assert [plan.is_controller for plan in plans] == [True, True, True, False, False]
    voters = [tomllib.loads(render_toml(plan, plans, cluster_id="c"))["quorum"]["voters"] for plan in plans]
    assert voters == [["0@127.0.0.1:7071", "1@127.0.0.1:7081", "2@127.0.0.1:7091"]] * 5


def test_every_written_config_is_accepted_by_the_node(tmp_path: Path) -> None:
    odd_directory = tmp_path / 'with "quotes" and ünïcode'
    plans = plan_nodes(odd_directory, dev_ports(7070, 4))

    write_configs(plans, cluster_id="c1", settings={"broker": {"session_timeout_ms": 900}, "log": {"level": "debug"}})

    for plan in plans:
        config = load(plan.config_path)
        assert (config.cluster.id, config.node.id) == ("c1", plan.node_id)
        assert config.is_controller == plan.is_controller
        assert config.listeners.grpc_port == plan.ports.grpc
        assert config.data.dir == str(plan.data_directory)
        assert config.broker.session_timeout_ms == 900


def test_a_setting_that_is_none_is_left_out(tmp_path):
    (plan,) = plan_nodes(tmp_path, dev_ports(7070, 1))
    listeners = tomllib.loads(render_toml(plan, [plan], cluster_id="c", settings={"listeners": {"kafka_port": None}}))
    assert "kafka_port" not in listeners["listeners"]


def test_the_nodes_know_one_another_by_a_secret_that_stays(tmp_path):
    plans = plan_nodes(tmp_path, dev_ports(7070, 3))
    write_configs(plans, cluster_id="c")
    (path,) = {load(plan.config_path).security.secret_file for plan in plans}
    secrets = read_secrets(path)
    assert Path(path).stat().st_mode & 0o777 == 0o600
    assert all(load(plan.config_path).demands_proof_of_nodes for plan in plans)

    write_configs(plans, cluster_id="c")
    assert read_secrets(path) == secrets, "a node that still runs has the old one"
    NodeProcesses(plans).remove_files()
    assert not any(tmp_path.iterdir())


def test_a_setting_of_none_removes_the_secret(tmp_path):
    (plan,) = plan_nodes(tmp_path, dev_ports(7070, 1))
    write_configs([plan], cluster_id="c", settings={"log": {"level": "debug"}, "security": {"secret_file": None}})
    written = tomllib.loads(plan.config_path.read_text())
    assert "security" not in written
    assert written["log"] == {"level": "debug"}
    assert not plan.secret_path.exists()
