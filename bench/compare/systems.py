"""The systems under test: how three nodes of each start on loopback, and which clients write to them."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

from bench import rabbitmq_cluster
from bench.compare import installs
from bench.kafka.run import brokers, java_command
from bench.rabbitmq_cluster import free_ports, running, wait_for_port

NODES = 3
# As in Kafka's start scripts, and with regions in which a full batch is not a humongous object.
JVM_OPTIONS = [
    "-Xms1g",
    "-XX:+UseG1GC",
    "-XX:MaxGCPauseMillis=20",
    "-XX:InitiatingHeapOccupancyPercent=35",
    "-XX:G1HeapRegionSize=16M",
]
KAFKA_SETTINGS = [
    # The default buffers and fetch size would limit a single partition.
    "socket.send.buffer.bytes=-1",
    "socket.receive.buffer.bytes=-1",
    "replica.socket.receive.buffer.bytes=-1",
    "replica.fetch.max.bytes=8388608",
    # Otherwise the data of a deleted topic would be written to disk during later steps.
    "log.segment.delete.delay.ms=100",
    "log.initial.task.delay.ms=100",
]
REDIS_SETTINGS = """bind 127.0.0.1
save ""
appendonly yes
auto-aof-rewrite-percentage 0
repl-diskless-sync-delay 0
client-output-buffer-limit replica 0 0 0
"""


class Client(NamedTuple):
    """The arguments of the Go generator, or of Python if there is an environment for it."""

    series: str
    arguments: Sequence[str]
    python_environment: Mapping[str, str] | None = None


class Servers(NamedTuple):
    """A running cluster. The functions take whether writes wait for fsync."""

    pids: Sequence[int]
    clients: Callable[[bool], list[Client]]
    check_replicas: Callable[[bool], None] = lambda _: None
    """For a log whose replicas the client cannot see."""
    amqp_urls: Sequence[str] = ()


@contextmanager
def logcluster(series: str, event_loop: str, build: Path, folder: Path, _fsync: bool) -> Iterator[Servers]:
    environment = installs.python_environment(build)

    def clients(fsync: bool) -> list[Client]:
        mode = "sync" if fsync else "async"
        return [
            Client(series, ["-driver=kafka", f"-setting=flush.mode={mode}", *cluster["kafka"].split(",")]),
            Client(f"{series}-python", ["-m", "bench.compare.python_load", cluster["native"], mode], environment),
        ]

    command = [sys.executable, "-m", "bench.compare.host", str(folder), event_loop]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment) as host:
        if not (host.stdout and (line := host.stdout.readline())):
            raise RuntimeError("the cluster did not start")
        cluster = json.loads(line)
        yield Servers(cluster["pids"], clients, amqp_urls=cluster["amqp"])


@contextmanager
def kafka(install: Path, folder: Path, _fsync: bool) -> Iterator[Servers]:
    def clients(fsync: bool) -> list[Client]:
        return [Client("kafka", ["-driver=kafka", f"-setting={'flush.messages=1' if fsync else ''}", *addresses])]

    with brokers(folder, [*java_command(install), *JVM_OPTIONS], flush=False, settings=KAFKA_SETTINGS) as cluster:
        addresses = cluster.addresses.split(",")
        for process, address in zip(cluster.processes.values(), addresses, strict=True):
            wait_for_port(process, int(address.rpartition(":")[2]))
        yield Servers(cluster.pids, clients)


@contextmanager
def rabbitmq(prefix: Path, folder: Path, _fsync: bool) -> Iterator[Servers]:
    def clients(fsync: bool) -> list[Client]:
        return [Client("rabbitmq", ["-driver=rabbitmq", f"-fsync={fsync}", urls[0], urls[NODES]])]

    def check_replicas(fsync: bool) -> None:
        counts = {len(list(folder.glob(f"data{node}/*/quorum/*/2F_*"))) for node in range(NODES)}
        if fsync and (len(counts) > 1 or 0 in counts):
            raise RuntimeError("a quorum queue does not have a replica on every node")

    with rabbitmq_cluster.rabbitmq(prefix, folder, streams=True) as (urls, pids):
        yield Servers(pids, clients, check_replicas, urls[:NODES])


@contextmanager
def _nodes(command: Sequence[object], folder: Path, configs: Mapping[int, str]) -> Iterator[list[int]]:
    """Run the command with the configuration file of each port, and yield the pids."""
    with ExitStack() as stack:
        pids = []
        for port, config in configs.items():
            home = folder / str(port)
            home.mkdir()
            (home / "node.conf").write_text(config)
            process = stack.enter_context(running([*command, home / "node.conf"], home, {}, stop_timeout_s=0))
            wait_for_port(process, port)
            pids.append(process.pid)
        yield pids


@contextmanager
def nats(program: Path, folder: Path, fsync: bool) -> Iterator[Servers]:
    ports = free_ports(2 * NODES)
    routes = [f"nats://127.0.0.1:{port}" for port in ports[NODES:]]
    configs = {
        port: json.dumps(
            {
                "server_name": f"node{port}",
                "listen": f"127.0.0.1:{port}",
                "jetstream": {"store_dir": str(folder / str(port)), **({"sync_interval": "always"} if fsync else {})},
                "cluster": {"name": "compare", "listen": f"127.0.0.1:{route_port}", "routes": routes},
            },
            indent=1,
        )
        for port, route_port in zip(ports[:NODES], ports[NODES:], strict=True)
    }
    with _nodes([program, "-c"], folder, configs) as pids:
        yield Servers(pids, lambda _: [Client("nats", ["-driver=nats", *(f"127.0.0.1:{port}" for port in configs)])])


@contextmanager
def redis(program: Path, folder: Path, fsync: bool) -> Iterator[Servers]:
    primary, *replicas = free_ports(NODES)
    common = f"{REDIS_SETTINGS}appendfsync {'always' if fsync else 'no'}\n"
    configs = {primary: f"{common}port {primary}\n"}
    configs |= {port: f"{common}port {port}\nreplicaof 127.0.0.1 {primary}\n" for port in replicas}
    with _nodes([program], folder, configs) as pids:
        yield Servers(pids, lambda _: [Client("redis", ["-driver=redis", f"-fsync={fsync}", f"127.0.0.1:{primary}"])])


class System(NamedTuple):
    """How a system is found and started."""

    path_help: str
    find: Callable[[Path | None, Path], installs.Install]
    start: Callable[[Path, Path, bool], AbstractContextManager[Servers]]
    fsync_needs_restart: bool = False
    is_jvm: bool = False


# Kafka is last, so that it stays warm when the next round begins in reverse order.
SYSTEMS = {
    "redis": System("redis-server, 7.2 or newer", installs.redis, redis, fsync_needs_restart=True),
    "nats": System("nats-server with fast batch publishing", installs.nats, nats, fsync_needs_restart=True),
    "rabbitmq": System("conda environment with rabbitmq-server", installs.rabbitmq, rabbitmq),
    "plain": System("checkout of logcluster", installs.plain, partial(logcluster, "plain", "auto")),
    "image": System("directory that scripts/compiled built", installs.image, partial(logcluster, "image", "uvloop")),
    "kafka": System("unpacked Apache Kafka", installs.kafka, kafka, is_jvm=True),
}
SPREAD_SYSTEMS = ["rabbitmq", "plain", "image", "kafka"]
