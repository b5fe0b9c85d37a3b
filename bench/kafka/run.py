"""Starts three Apache Kafka brokers as our test clusters are started: on loopback, with the controllers included."""

from __future__ import annotations

import argparse
import contextlib
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

from logcluster.runtime.entropy import SystemEntropy
from logcluster.testing.devcluster.layout import free_ports

HERE = Path(__file__).parent
BROKERS = 3
SETTINGS = """
process.roles=broker,controller
node.id={node}
controller.quorum.voters={voters}
listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller_port}
advertised.listeners=PLAINTEXT://127.0.0.1:{port}
controller.listener.names=CONTROLLER
log.dirs={directory}/{node}
min.insync.replicas=2
group.initial.rebalance.delay.ms=0
"""
FLUSH_BEFORE_ACKNOWLEDGEMENT = "log.flush.interval.messages=1"
"""As our `flush.mode=sync` promises; by default Kafka leaves that to the operating system."""


class Brokers:
    """Three of them, by node id: the processes, and where they listen."""

    def __init__(self, directory: Path, java: list[str], ports: list[int]) -> None:
        self.addresses = ",".join(f"127.0.0.1:{port}" for port in ports)
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self._directory = directory
        self._java = java

    @property
    def pids(self) -> list[int]:
        """Of those that were started, in order."""
        return [process.pid for process in self.processes.values()]

    def start(self, node: int) -> None:
        """Start one; it is not ready yet."""
        command = [*self._java, "-Xmx1g", "kafka.Kafka", str(self._directory / f"{node}.properties")]
        with (self._directory / f"{node}.log").open("a") as log:
            self.processes[node] = subprocess.Popen(command, stdout=log, stderr=log)

    def kill(self, node: int) -> None:
        """kill -9."""
        self.processes[node].kill()
        self.processes[node].wait()


@contextlib.contextmanager
def brokers(directory: Path, java: list[str], *, flush: bool, settings: Sequence[str] = ()) -> Iterator[Brokers]:
    """Three that have just been started, until the block is left; `settings` are lines of their configuration."""
    ports = free_ports(BROKERS, SystemEntropy().stream("ports"))  # none that an outgoing connection may take
    clients, controllers = [one.grpc for one in ports], [one.lane for one in ports]
    voters = ",".join(f"{node}@127.0.0.1:{port}" for node, port in enumerate(controllers))
    found = Brokers(directory, java, clients)
    with contextlib.ExitStack() as stack:
        # Or the brokers would outlive a program that `timeout` or `kill` ends.
        stack.callback(signal.signal, signal.SIGTERM, signal.signal(signal.SIGTERM, lambda *_: sys.exit(143)))
        for node in range(BROKERS):
            path = directory / f"{node}.properties"
            text = SETTINGS.format(
                node=node,
                voters=voters,
                port=clients[node],
                controller_port=controllers[node],
                directory=directory,
            )
            path.write_text("\n".join([text, FLUSH_BEFORE_ACKNOWLEDGEMENT if flush else "", *settings, ""]))
            storage = [*java, "kafka.tools.StorageTool", "format", "-t", "MkU3OEVBNTcwNTJENDM2Qg", "-c", str(path)]
            subprocess.run(storage, check=True, stdout=subprocess.DEVNULL)
            found.start(node)
            # Not asked to stop: the last one would wait minutes for a quorum that has gone.
            stack.callback(found.kill, node)
        yield found


def unpacked(name: str) -> Path:
    """The directory of an unpacked Apache Kafka that an option names."""
    if not list(Path(name).glob("libs/kafka-clients-*.jar")):
        raise argparse.ArgumentTypeError(f"there is no libs/kafka-clients-….jar in {name}")
    return Path(name)


def java_command(directory: Path) -> list[str]:
    """Java with the classes in `libs` of the directory: an unpacked Apache Kafka, or where Maven puts them now."""
    libraries = directory / "libs"
    if not libraries.exists():
        copy = ["mvn", "-q", "-B", "-f", str(HERE / "pom.xml"), "dependency:copy-dependencies"]
        subprocess.run([*copy, f"-DoutputDirectory={libraries}"], check=True, stdout=sys.stderr)
    return ["java", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error", "-cp", f"{libraries}/*"]
