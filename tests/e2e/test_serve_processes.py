"""`logcluster serve` with `node.processes`: one program to an operator, several brokers to the cluster."""

from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from support.cluster.ports import free_base_port

import logcluster
from logcluster.testing.devcluster.processes import identify

pytestmark = pytest.mark.cluster
BROKERS = {0, 1000}


class Machine:
    """A machine with two brokers, and everything that they and their supervisor log."""

    def __init__(self, directory: Path) -> None:
        self.port = free_base_port(2)
        self.log = directory / "node.log"
        settings = {
            "cluster.id": "machine", "node.id": 0, "node.processes": 2, "data.dir": str(directory / "data"),
            "listeners.grpc_port": self.port, "listeners.lane_port": self.port + 1,
            "listeners.http_port": self.port + 2, "quorum.voters": json.dumps([f"0@127.0.0.1:{self.port + 1}"]),
        }  # fmt: skip
        self._words = [word for key, value in settings.items() for word in ("--set", f"{key}={value}")]
        self.start()

    def start(self) -> None:
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                [sys.executable, "-m", "logcluster", "serve", *self._words], stdout=log, stderr=subprocess.STDOUT
            )

    def events(self, name: str) -> list[dict[str, Any]]:
        lines = [json.loads(line) for line in self.log.read_text().splitlines() if line.startswith("{")]
        return [line for line in lines if line["event"] == name]

    def wait(self, name: str, count: int) -> list[dict[str, Any]]:
        """Wait until an event was told so often; the test's own timeout ends a wait in vain."""
        while len(found := self.events(name)) < count:
            assert self.process.poll() is None, self.log.read_text()
            time.sleep(0.05)
        return found

    def wait_for_handlers(self) -> list[int]:
        """Return the brokers' PIDs once they handle SIGTERM, which is a moment after they log their start."""
        pids = {event["broker_id"]: event["pid"] for event in self.events("broker_process_started")}
        while not all(map(handles_sigterm, pids.values())):
            time.sleep(0.01)
        return list(pids.values())

    def stop(self) -> int:
        self.process.send_signal(signal.SIGTERM)
        return self.process.wait()


def port_is_free(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) != 0


@pytest.fixture
def machine(tmp_path: Path) -> Iterator[Machine]:
    made = Machine(tmp_path)
    yield made
    if made.process.poll() is None:
        made.process.kill()
        made.process.wait()


@pytest.mark.timeout(240)
async def test_brokers_come_back_and_all_stop_together(machine: Machine) -> None:
    machine.wait("node_started", 2)
    pids = {event["broker_id"]: event["pid"] for event in machine.events("broker_process_started")}
    assert pids.keys() == BROKERS
    os.kill(pids[1000], signal.SIGKILL)
    (ended,) = machine.wait("broker_process_ended", 1)
    assert (ended["broker_id"], ended["exit_code"]) == (1000, 137)
    machine.wait("node_started", 3)
    async with logcluster.connect(f"127.0.0.1:{machine.port}") as client:
        while {broker.broker_id for broker in await client.admin.list_brokers() if broker.is_active} != BROKERS:
            time.sleep(0.05)
        assert len({broker.machine for broker in await client.admin.list_brokers()}) == 1
    machine.wait_for_handlers()
    assert machine.stop() == 0
    assert len(machine.events("stopped")) == 2, "each has handed over and closed its logs"


@pytest.mark.timeout(240)
def test_one_that_cannot_start_says_why_while_the_other_runs_and_the_exit_code_tells(machine: Machine) -> None:
    machine.wait("node_started", 2)
    assert machine.stop() == 0
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", machine.port + 10))
        taken.listen()
        machine.start()
        machine.wait("broker_process_ended", 1)
        (failed, *_) = machine.events("node_failed")
        assert failed["node"] == 1000
        assert f"cannot listen on 127.0.0.1:{machine.port + 10}" in failed["error"]
        machine.wait("node_started", 3)
        assert machine.stop() == 1


def handles_sigterm(pid: int) -> bool:
    caught = Path(f"/proc/{pid}/status").read_text(encoding="ascii").partition("SigCgt:")[2].split()[0]
    return bool(int(caught, 16) >> (signal.SIGTERM - 1) & 1)


@pytest.mark.timeout(240)
def test_brokers_end_with_who_started_them(machine: Machine) -> None:
    machine.wait("node_started", 2)
    brokers = [identify(pid) for pid in machine.wait_for_handlers()]
    machine.process.kill()
    machine.process.wait()
    while any(broker is not None and identify(broker.pid) == broker for broker in brokers):
        time.sleep(0.05)
    assert len(machine.events("stopped")) == 2, "they stopped as after SIGTERM"
