"""The MQTT listener: throughput beside RabbitMQ and mosquitto, memory for connections and sessions, and failover.

    python bench/mqtt.py [throughput] [idle] [sleeping] [failover] --rabbitmq PREFIX

PREFIX is as for bench/worker.py; without it, RabbitMQ is left out, as is mosquitto if it is not installed. Needs Go for
the load generator in bench/mqtt_load, which speaks MQTT 3.1.1 at QoS 1. Each measurement starts its servers anew.

- throughput: publishers with a topic each are spread over the nodes, and keep --window messages unacknowledged.
  Persistent subscribers divide the topics among them. The run fails unless every message is delivered. CPU time covers
  all messages, from the first publish to the last delivery. logcluster and RabbitMQ (quorum queues) have three nodes,
  and replicate and sync before PUBACK; mosquitto has one, and saves its state only periodically. With --subscribers 0,
  only logcluster stores the messages, so the others are left out unless --sides names them.
- idle: the growth of the brokers' summed RSS for each connection with a clean session.
- sleeping: the growth of each broker's RSS for disconnected sessions with one subscription each.
- failover: devices with persistent sessions use one broker, which is killed. They reconnect at once to the others,
  while a publisher sends one message to each.
"""

from __future__ import annotations

import argparse
import getpass
import os
import re
import shutil
import signal
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

import psutil
from programs import Load, built_generator, running_load
from rabbitmq_cluster import free_ports, rabbitmq, running, wait_for_port
from ratios import in_turns, processor_s, rounds_table

from logcluster.sync import connect
from logcluster.testing import Cluster, SyncCluster

MOSQUITTO = shutil.which("mosquitto", path=f"{os.environ.get('PATH', '')}:/usr/sbin")
# By default, mosquitto drops what exceeds 1,000 queued messages, and sends 20 at a time.
MOSQUITTO_SETTINGS = """allow_anonymous true
persistence true
max_queued_messages 0
max_inflight_messages 1000
set_tcp_nodelay true
"""
SIDES = ("logcluster", "RabbitMQ", "mosquitto")
FENCED = re.compile(r"broker_fenced\b.*?\bbroker_id\W+(\d+)")
SETTLE_S = 10


class Target(NamedTuple):
    """Running servers. `queues` is the folder in which RabbitMQ keeps its data."""

    urls: Sequence[str]
    pids: Sequence[int]
    cluster: SyncCluster | None = None
    queues: Path | None = None

    def rss(self) -> list[int]:
        return [psutil.Process(pid).memory_info().rss for pid in self.pids]

    def fenced(self) -> set[int]:
        """The brokers that any controller has fenced so far."""
        logs = map(self.cluster.logs, self.cluster.broker_ids) if self.cluster else ()
        return {int(found) for log in logs for found in FENCED.findall(log)}

    def check_none_fenced(self) -> None:
        if fenced := self.fenced():
            raise RuntimeError(f"brokers were fenced: {sorted(fenced)}")


def load(options: argparse.Namespace, mode: str, urls: Sequence[str], **flags: object) -> AbstractContextManager[Load]:
    """Start a generator, which passes a message through each node and then waits."""
    addresses = ",".join(url.removeprefix("mqtt://") for url in urls)
    return running_load(options.generator, flags | {"size": options.size}, [mode, addresses])


@contextmanager
def our_target() -> Iterator[Target]:
    with Cluster.sync(brokers=3) as cluster:
        yield Target(cluster.mqtt_urls, [cluster.pid(broker_id) or 0 for broker_id in cluster.broker_ids], cluster)


@contextmanager
def rabbitmq_target(prefix: Path) -> Iterator[Target]:
    with (
        tempfile.TemporaryDirectory(prefix="bench-rabbitmq-") as folder,
        rabbitmq(prefix, Path(folder), mqtt=True) as (urls, pids),
    ):
        yield Target(urls, pids, queues=Path(folder))


@contextmanager
def mosquitto_target() -> Iterator[Target]:
    with tempfile.TemporaryDirectory(prefix="bench-mosquitto-") as folder:
        (port,) = free_ports(1)
        config = Path(folder, "mosquitto.conf")
        config.write_text(f"user {getpass.getuser()}\nlistener {port} 127.0.0.1\n{MOSQUITTO_SETTINGS}")
        with running([MOSQUITTO, "-c", config], Path(folder), {}) as process:
            wait_for_port(process, port)
            yield Target([f"mqtt://127.0.0.1:{port}"], [process.pid])


def one_round(options: argparse.Namespace, target: Target) -> list[float]:
    flags = {"clients": options.publishers, "subscribers": options.subscribers, "window": options.window}
    flags |= {"warm_up": f"{options.warm_up}s", "duration": f"{options.seconds}s"}
    with load(options, "throughput", target.urls, **flags) as generator:
        generator.proceed()
        measured = (target.pids, [generator.pid])
        before = list(map(processor_s, measured))
        result = generator.read()
        used_s = [processor_s(pids) - earlier for pids, earlier in zip(measured, before, strict=True)]
    if result["missing"]:
        raise RuntimeError(f"{result['missing']:,} of {result['messages']:,} acknowledged messages were not delivered")
    replicas = options.subscribers * len(target.pids)
    if target.queues and len(list(target.queues.glob("data*/*/quorum/*/2F_*"))) != replicas:
        raise RuntimeError("the subscribers do not have quorum queues with a replica on every node")
    target.check_none_fenced()
    names = ("acknowledged_per_s", "delivered_per_s", "p50_ms", "p99_ms", "drain_s", "repeated")
    return [*(result[name] for name in names), *(seconds / result["messages"] * 1e6 for seconds in used_s)]


def throughput(options: argparse.Namespace) -> None:
    starts = dict(zip(SIDES, (our_target, partial(rabbitmq_target, options.rabbitmq), mosquitto_target), strict=True))
    sides = {side: starts[side] for side in options.sides}
    results = in_turns(sides, options.rounds, partial(one_round, options))
    print(f"{options.publishers:,} publishers with a window of {options.window}, {options.subscribers} subscribers")
    names = ["Acknowledged/s", "Delivered/s", "PUBACK p50, ms", "PUBACK p99, ms", "Backlog delivered in, s"]
    names += ["Repeated deliveries", "Server CPU, µs/message", "Generator CPU, µs/message"]
    print(rounds_table(names, results))


def growth(options: argparse.Namespace, mode: str, count: int) -> tuple[list[int], dict[str, float]]:
    """Return the growth of each broker's RSS in bytes, and the generator's figures."""
    with our_target() as target, load(options, mode, target.urls, clients=count) as generator:
        before = target.rss()
        figures = generator.proceed()
        time.sleep(SETTLE_S)
        grown = [now - earlier for now, earlier in zip(target.rss(), before, strict=True)]
        figures |= generator.proceed()
        target.check_none_fenced()
    return grown, figures


def idle(options: argparse.Namespace) -> None:
    count = options.connections
    grown, figures = growth(options, "idle", count)
    if figures["closed"]:
        raise RuntimeError(f"{figures['closed']:,} idle connections were closed")
    print(f"{count:,} idle connections: opened in {figures['seconds']:.1f} s; {sum(grown) / count / 1e3:.1f} KB each")


def sleeping(options: argparse.Namespace) -> None:
    grown, figures = growth(options, "sleeping", options.sessions)
    sizes = ", ".join(f"{size / 1e6:.0f}" for size in grown)
    print(
        f"{options.sessions:,} sleeping sessions: created in {figures['seconds']:.0f} s; per broker {sizes} MB more; "
        f"a sample of {figures['checked']} resumed and received a message"
    )


def failover(options: argparse.Namespace) -> None:
    with our_target() as target:
        with connect(target.cluster.bootstrap) as client:
            controller_id = client.admin.describe_cluster().controller_id
        victim = (controller_id + options.spare_controller) % len(target.urls)
        urls = [*target.urls[victim:], *target.urls[:victim]]
        with load(options, "failover", urls, clients=options.devices) as generator:
            generator.proceed()
            target.cluster.kill(victim)
            result = generator.proceed()
            time.sleep(SETTLE_S)  # a broker is fenced some seconds after it stalls
        others = sorted(target.fenced() - {victim})
        if victim not in target.fenced():
            raise RuntimeError("the logs do not show that the killed broker was fenced")
    if result["received"] < options.devices:
        raise RuntimeError(f"not all devices resumed and received a message: {result}")
    print(
        f"{options.devices:,} devices of a killed {'broker' if options.spare_controller else 'controller'}: "
        f"all resumed in {result['resumed_s']:.1f} s, and had a message in {result['received_s']:.1f} s; "
        f"{result['retries']:,} failed attempts; other brokers fenced: {others or 'none'}"
    )


def main() -> None:
    measurements = {one.__name__: one for one in (throughput, idle, sleeping, failover)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("measurements", nargs="*", metavar="MEASUREMENT", help="default: all")
    parser.add_argument("--rabbitmq", type=lambda text: Path(text).absolute(), metavar="PREFIX")
    parser.add_argument("--sides", nargs="+", choices=SIDES, help="the ratio is that of the first to the second")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=15, help="of each throughput measurement")
    parser.add_argument("--warm-up", type=int, default=5, help="seconds before it")
    parser.add_argument("--publishers", type=int, default=1_000)
    parser.add_argument("--window", type=int, default=10, help="unacknowledged messages of each publisher")
    parser.add_argument("--subscribers", type=int, default=6)
    parser.add_argument("--size", type=int, default=100, help="of a payload, in bytes")
    parser.add_argument("--connections", type=int, default=15_000, help="for `idle`")
    parser.add_argument("--sessions", type=int, default=100_000, help="for `sleeping`")
    parser.add_argument("--devices", type=int, default=5_000, help="for `failover`")
    parser.add_argument("--spare-controller", action="store_true", help="kill a broker that is not the controller")
    options = parser.parse_args()
    if unknown := set(options.measurements) - measurements.keys():
        parser.error(f"unknown measurement {unknown.pop()!r}; choose from {', '.join(measurements)}")
    available = [side for side, found in zip(SIDES, (True, options.rabbitmq, MOSQUITTO), strict=True) if found]
    options.sides = options.sides or (available if options.subscribers else available[:1])
    if not set(options.sides) <= set(available):
        parser.error("RabbitMQ needs --rabbitmq, and mosquitto must be installed")
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the servers are stopped
    with built_generator("mqtt_load") as options.generator:
        for name in options.measurements or measurements:
            measurements[name](options)


if __name__ == "__main__":
    main()
