"""Brokers of Apache Kafka from Maven's jars, on loopback."""

from __future__ import annotations

import random
import socket
import subprocess
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from chaos.foreign.clients import BROKER, Unavailable
from logcluster.testing.devcluster.layout import free_ports

START_TIMEOUT_S = 240
CLUSTER_ID = "MkU3OEVBNTcwNTJENDM2Qg"
API_VERSIONS_REQUEST = bytes.fromhex("0000000a 0012 0000 00000001 ffff")
SETTINGS = {
    "controller.listener.names": "CONTROLLER",
    "group.initial.rebalance.delay.ms": 0,
    "inter.broker.listener.name": "PLAINTEXT",
    "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SASL_SSL:SASL_SSL",
    "log.cleaner.dedupe.buffer.size": 2 << 20,
    "offsets.topic.num.partitions": 1,
    "offsets.topic.replication.factor": 1,
    "share.coordinator.state.topic.min.isr": 1,
    "share.coordinator.state.topic.num.partitions": 1,
    "share.coordinator.state.topic.replication.factor": 1,
    "transaction.state.log.min.isr": 1,
    "transaction.state.log.num.partitions": 1,
    "transaction.state.log.replication.factor": 1,
}


class ApacheKafka:
    """A cluster whose broker 0 is also its controller. `secure_protocol` adds a second listener to each broker."""

    def __init__(
        self, java: Sequence[str], directory: Path, brokers: int, settings: Mapping[str, object], secure_protocol: str
    ) -> None:
        self.java = java
        self._directory = directory
        self._ports = free_ports(brokers, random.Random())
        self._processes: dict[int, subprocess.Popen[bytes]] = {}
        self.port = self._ports[0].grpc
        self.bootstrap = ",".join(f"127.0.0.1:{ports.grpc}" for ports in self._ports)
        self.secure_bootstrap = ",".join(f"127.0.0.1:{ports.http}" for ports in self._ports)
        for node_id, ports in enumerate(self._ports):
            listeners = [f"PLAINTEXT://127.0.0.1:{ports.grpc}"]
            listeners += [f"{secure_protocol}://127.0.0.1:{ports.http}"] if secure_protocol else []
            listeners += [] if node_id else [f"CONTROLLER://127.0.0.1:{ports.lane}"]
            own = {
                "controller.quorum.voters": f"0@127.0.0.1:{self._ports[0].lane}",
                "listeners": ",".join(listeners),
                "log.dirs": directory / f"data-{node_id}",
                "node.id": node_id,
                "process.roles": "broker" if node_id else "broker,controller",
            }
            lines = (f"{name}={value}\n" for name, value in {**SETTINGS, **settings, **own}.items())
            self._settings_file(node_id).write_text("".join(lines))

    def _settings_file(self, node_id: int) -> Path:
        return self._directory / f"server-{node_id}.properties"

    def start(self, *node_ids: int) -> None:
        """Start brokers, and wait until they respond."""
        for node_id in node_ids:
            settings = self._settings_file(node_id)
            if not (self._directory / f"data-{node_id}").exists():
                storage = [*self.java, "kafka.tools.StorageTool", "format", "-t", CLUSTER_ID, "-c", settings]
                subprocess.run(storage, check=True, stdout=subprocess.DEVNULL, timeout=START_TIMEOUT_S)
            with settings.with_suffix(".log").open("ab") as log:
                self._processes[node_id] = subprocess.Popen(
                    [*self.java, "kafka.Kafka", settings], stdout=log, stderr=log
                )
        deadline_s = time.monotonic() + START_TIMEOUT_S
        for node_id in node_ids:
            while not _responds(self._ports[node_id].grpc):
                is_starting = self._processes[node_id].poll() is None and time.monotonic() < deadline_s
                assert is_starting, self._settings_file(node_id).with_suffix(".log").read_text()[-3_000:]
                time.sleep(0.2)

    def kill(self, *node_ids: int) -> None:
        """Kill these brokers, or all of them."""
        for node_id in node_ids or list(self._processes):
            process = self._processes.pop(node_id)
            process.kill()
            process.wait()


def _responds(port: int) -> bool:
    with suppress(OSError), socket.create_connection(("127.0.0.1", port), timeout=5) as connection:
        connection.sendall(API_VERSIONS_REQUEST)
        return bool(connection.recv(4))
    return False


@contextmanager
def apache_kafka(
    directory: Path,
    *,
    if_skipped: str,
    brokers: int = 1,
    settings: Mapping[str, object] | None = None,
    secure_protocol: str = "",
) -> Iterator[ApacheKafka]:
    """Run a cluster; without Java and Maven, skip the test with the message `if_skipped`."""
    try:
        java = BROKER.make()
    except Unavailable as error:
        pytest.skip(f"{if_skipped}: {error}")
    kafka = ApacheKafka(java, directory, brokers, settings or {}, secure_protocol)
    try:
        kafka.start(*range(brokers))
        yield kafka
    finally:
        kafka.kill()
