"""Recognising and signalling processes: never a wrong one."""

from __future__ import annotations

import asyncio
import errno
import json
import random
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from logcluster.cli.connection import bootstrap_of
from logcluster.cli.global_options import Settings
from logcluster.model.errors import InvalidRequest, NotFound, RequestTimedOut
from logcluster.testing.devcluster.cluster import NodeProcesses
from logcluster.testing.devcluster.layout import dev_ports, free_ports, plan_nodes
from logcluster.testing.devcluster.probe import Readiness
from logcluster.testing.devcluster.processes import (
    ProcessIdentity,
    ProcessState,
    identify,
    log_tail,
    send_signal,
    spawn_node,
    state_of,
)
from logcluster.testing.devcluster.state import DevCluster, locked, running_with


@pytest.fixture
def child() -> Iterator[subprocess.Popen[bytes]]:
    process = subprocess.Popen(
        [sys.executable, "-c", "print(flush=True); import sys; sys.stdin.read()"],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    )
    assert process.stdout is not None
    process.stdout.readline()
    yield process
    process.kill()
    process.communicate()


def test_paused_resumed_and_killed_process_is_seen_as_such(child: subprocess.Popen[bytes]) -> None:
    identity = identify(child.pid)
    assert state_of(identity) is ProcessState.RUNNING

    assert send_signal(identity, signal.SIGSTOP)
    while state_of(identity) is ProcessState.RUNNING:
        pass
    assert state_of(identity) is ProcessState.PAUSED

    send_signal(identity, signal.SIGKILL)
    child.wait()
    assert state_of(identity) is ProcessState.STOPPED


def test_process_with_a_reused_pid_is_neither_alive_nor_signalled(child: subprocess.Popen[bytes]) -> None:
    identity = identify(child.pid)
    assert identity is not None
    earlier = ProcessIdentity(identity.pid, identity.start_ticks - 1)

    assert state_of(earlier) is ProcessState.STOPPED
    assert not send_signal(earlier, signal.SIGKILL)
    assert child.poll() is None


def test_zombie_counts_as_stopped() -> None:
    process = subprocess.Popen([sys.executable, "-c", "import sys; sys.stdin.read()"], stdin=subprocess.PIPE)
    identity = identify(process.pid)
    process.kill()
    while Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z":
        pass

    assert identify(process.pid) is None
    assert state_of(identity) is ProcessState.STOPPED
    process.communicate()


def test_state_survives_save_and_load(tmp_path: Path) -> None:
    cluster = DevCluster.create(tmp_path, cluster_id="c", host="127.0.0.1", ports=dev_ports(7070, 2))
    cluster.processes.identities[1] = ProcessIdentity(123, 456)
    cluster.save()

    loaded = DevCluster.load(tmp_path)

    assert loaded.cluster_id == "c"
    assert loaded.plans == cluster.plans
    assert loaded.processes.identities == {1: ProcessIdentity(123, 456)}


def test_missing_and_unreadable_state_say_what_to_do(tmp_path: Path) -> None:
    with pytest.raises(NotFound) as missing:
        DevCluster.load(tmp_path)
    assert "dev up" in missing.value.hint

    (tmp_path / "dev.json").write_text("{")
    with pytest.raises(InvalidRequest, match=r"dev\.json is damaged") as damaged:
        DevCluster.load(tmp_path)
    assert f"delete {tmp_path}" in damaged.value.hint

    (tmp_path / "dev.json").write_text(json.dumps({"version": 99}))
    with pytest.raises(InvalidRequest, match="another version"):
        DevCluster.load(tmp_path)


@pytest.mark.parametrize("torn", ["", "\0" * 600, '{"version": 1, "nodes": [{"id"', "[]", '{"version": 1}'])
def test_torn_state_is_found_again_from_the_nodes_files(tmp_path: Path, torn: str) -> None:
    cluster = DevCluster.create(tmp_path, cluster_id="c", host="127.0.0.1", ports=dev_ports(7070, 5))
    cluster.processes.write_configs(cluster_id="c")
    cluster.save()
    (tmp_path / "dev.json").write_text(torn)
    (tmp_path / "node-0" / "node.toml").write_text("")  # any one of them is enough
    serving = [sys.executable, "-c", "import sys; print(flush=True); sys.stdin.read()", "serve"]
    with subprocess.Popen(
        [*serving, "--config", str(cluster.plans[3].config_path)], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as process:
        assert process.stdout is not None
        process.stdout.readline()

        found = DevCluster.load(tmp_path)

        assert (found.cluster_id, found.plans) == ("c", cluster.plans)
        assert found.processes.identities == {3: identify(process.pid)}


@pytest.fixture
def noted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> DevCluster:
    """A cluster whose nodes, once they run, write their pid into their directory and wait."""
    script = "echo $$ > began; exec sleep 1000"
    monkeypatch.setattr("logcluster.testing.devcluster.processes.sys.executable", str(tmp_path / "node"))
    (tmp_path / "node").write_text(f"#!/bin/sh\n{script}\n")
    (tmp_path / "node").chmod(0o755)
    cluster = DevCluster.create(
        tmp_path, cluster_id="c", host="127.0.0.1", ports=free_ports(2, random.Random(tmp_path.name))
    )
    cluster.processes.write_configs(cluster_id="c")
    return cluster


@pytest.mark.parametrize(("protocol", "other"), [("amqp", "mqtt"), ("mqtt", "amqp"), ("sqs", "mqtt")])
async def test_a_node_starts_without_an_optional_port_that_is_taken(
    noted: DevCluster, tmp_path: Path, protocol: str, other: str
) -> None:
    first, second = (getattr(plan.ports, protocol) for plan in noted.plans)
    with socket.create_server(("127.0.0.1", first)):
        noted.processes.spawn_noted([0, 1], note=noted.save)
    try:
        assert noted.processes.taken_ports == {(0, protocol): first}
        loaded = DevCluster.load(tmp_path).processes
        assert loaded.urls(protocol) == [f"{protocol.replace('sqs', 'http')}://127.0.0.1:{second}"]
        assert len(loaded.urls(other)) == 2
    finally:
        await noted.processes.kill(0, 1)


async def test_a_node_toml_without_an_amqp_port_gives_no_url(noted: DevCluster) -> None:
    noted.processes.write_configs(cluster_id="c", settings={"listeners": {"amqp_port": None}})
    noted.processes.spawn_noted([0], note=noted.save)
    await noted.processes.kill(0)
    assert noted.processes.amqp_urls == []


async def test_nodes_are_noted_before_they_begin(noted: DevCluster, tmp_path: Path) -> None:
    def note() -> None:
        assert not list(tmp_path.glob("*/began"))
        noted.save()

    noted.processes.spawn_noted([0, 1], note=note)

    try:
        while len([path for path in tmp_path.glob("*/began") if path.read_text()]) < 2:
            await asyncio.sleep(0.01)
        for plan in noted.plans:
            known = DevCluster.load(tmp_path).processes
            assert known.pid(plan.node_id) == int((plan.directory / "began").read_text())
            assert known.state(plan.node_id) is ProcessState.RUNNING
    finally:
        await noted.processes.stop()


def test_node_that_cannot_be_noted_does_not_begin(noted: DevCluster, tmp_path: Path) -> None:
    pids = []

    def note() -> None:
        pids.extend(identity.pid for identity in noted.processes.identities.values())
        raise OSError(errno.ENOSPC, "No space left on device")

    with pytest.raises(OSError):
        noted.processes.spawn_noted([0, 1], note=note)

    assert len(pids) == 2
    assert [identify(pid) for pid in pids] == [None, None]
    assert not list(tmp_path.glob("*/began"))
    assert noted.processes.state(0) is ProcessState.STOPPED


def test_node_does_not_begin_when_its_starter_was_killed(noted: DevCluster, tmp_path: Path) -> None:
    child = spawn_node(noted.plans[0], is_held=True)
    assert child.stdin is not None

    child.stdin.close()  # as the kernel does for a process that is gone

    assert child.wait() != 0
    assert not list(tmp_path.glob("*/began"))


def test_running_brokers_of_the_default_cluster_are_found_whichever_was_killed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, child: subprocess.Popen[bytes]
) -> None:
    monkeypatch.setenv("LOGCLUSTER_DEV_DIR", str(tmp_path))
    assert running_with("127.0.0.1:7070") == []
    cluster = DevCluster.create(tmp_path, cluster_id="c", host="127.0.0.1", ports=dev_ports(7070, 3))
    cluster.save()
    assert running_with("127.0.0.1:7070") == []
    identity = identify(child.pid)
    assert identity is not None
    cluster.processes.identities.update({1: identity, 2: identity})
    cluster.save()

    assert running_with("127.0.0.1:7070") == ["127.0.0.1:7080", "127.0.0.1:7090"]
    assert running_with("127.0.0.1:9092") == []
    assert bootstrap_of(Settings()) == "127.0.0.1:7080,127.0.0.1:7090"
    assert bootstrap_of(Settings(has_bootstrap=True)) == "127.0.0.1:7070"


def test_second_command_on_one_directory_is_refused(tmp_path: Path) -> None:
    with locked(tmp_path), pytest.raises(InvalidRequest, match="another `logcluster dev`"), locked(tmp_path):
        pytest.fail("the lock was given twice")


def test_unknown_broker_names_the_known_ones(tmp_path: Path) -> None:
    processes = NodeProcesses(plan_nodes(tmp_path, dev_ports(7070, 2)))

    with pytest.raises(NotFound, match="no broker 7") as error:
        processes.plan(7)
    assert error.value.hint == "brokers: 0, 1"


def test_log_tail_gives_the_last_lines(tmp_path: Path) -> None:
    path = tmp_path / "node.log"
    assert log_tail(path) == ""
    path.write_text("".join(f"line {number}\n" for number in range(50_000)))

    assert log_tail(path, lines_max=2) == "line 49998\nline 49999"


@pytest.mark.parametrize("is_damaged", [False, True])
def test_machines_are_remembered(tmp_path: Path, is_damaged: bool) -> None:
    cluster = DevCluster.create(tmp_path, cluster_id="c", host="127.0.0.1", ports=dev_ports(27_000, 4), machines=2)
    cluster.processes.write_configs(cluster_id="c")
    cluster.save()
    if is_damaged:
        (tmp_path / "dev.json").write_text("{")
    found = DevCluster.load(tmp_path)
    assert [plan.machine for plan in found.plans] == [plan.machine for plan in cluster.plans]
    assert found.machines == 2


async def test_a_node_with_a_certificate_has_an_amqps_url(noted: DevCluster, tmp_path: Path) -> None:
    noted.processes.spawn_noted([0], note=noted.save, overrides=["tls.cert_file=node.crt"])
    await noted.processes.kill(0)
    assert DevCluster.load(tmp_path).processes.amqp_urls == [f"amqps://127.0.0.1:{noted.plans[0].ports.amqp}"]
    assert DevCluster.load(tmp_path).processes.mqtt_urls == [f"mqtts://127.0.0.1:{noted.plans[0].ports.grpc + 5}"]
    assert DevCluster.load(tmp_path).processes.sqs_urls == [f"https://127.0.0.1:{noted.plans[0].ports.grpc + 6}"]


@pytest.mark.parametrize(("is_silent", "reason"), [(False, "a follower is out of sync"), (True, "no response")])
async def test_a_timeout_reports_the_last_reasons_that_a_broker_gave(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_silent: bool, reason: str
) -> None:
    clock = SimpleNamespace(now_ms=0)
    clock.monotonic_ms = lambda: clock.now_ms

    async def sleep_ms(span_ms: int) -> None:
        clock.now_ms += span_ms

    async def probe(node_id: int, *, timeout_ms: int) -> Readiness:
        is_answered = timeout_ms > 200 and not is_silent
        await sleep_ms(200 if is_answered else timeout_ms)
        return Readiness(False, {"reasons": ["a follower is out of sync"]} if is_answered else {})

    clock.sleep_ms = sleep_ms
    processes = NodeProcesses(plan_nodes(tmp_path, dev_ports(7070, 3)), clock=clock)
    monkeypatch.setattr(processes, "probe", probe)
    monkeypatch.setattr(processes, "state", lambda node_id: ProcessState.RUNNING)

    with pytest.raises(RequestTimedOut) as raised:
        await processes.wait_ready(timeout_ms=5_000)

    assert raised.value.message.count(reason) == 3
