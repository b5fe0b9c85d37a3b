"""The AMQP listener beside RabbitMQ's quorum queues: throughput, confirm latency, failover, and idle queues.

    python bench/perftest.py --rabbitmq PREFIX

PREFIX is as for bench/worker.py; without it, only logcluster is measured. Needs Java 25, and Maven to fetch PerfTest.
Both clusters have three nodes on loopback. Each round starts them anew, one after the other, and measures:

- Throughput: PerfTest with one producer, one consumer and one queue; persistent messages, 100 unconfirmed at most, and
  a prefetch of 100. The clients connect to a node that does not lead the queue, unless --at-leader is given.
- Confirm latency: the same at a fixed rate that both systems sustain.
- Write gap: the longest pause between the confirms of one publisher while the queue's leader is killed.

The first half of each PerfTest run is discarded, while the JVM compiles.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import re
import signal
import statistics
import subprocess
import tempfile
import time
import warnings
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

import aio_pika
import pika
import psutil
from programs import fetch_jars
from rabbitmq_cluster import PATIENCE_S, family, rabbitmq
from ratios import in_turns, processor_s, rounds_table

from logcluster.testing import Cluster

PERFTEST = "com.rabbitmq:perf-test:2.22.1"
QUEUE = "measured"
DECLARING_CHANNELS = 100
REPORT = re.compile(r"received: (\d+) msg/s.*confirm latency: \d+/(\d+)/\d+/\d+/(\d+)")


class Target(NamedTuple):
    """A cluster in which `QUEUE` exists. `leader` is an index into `urls` and `pids`."""

    urls: Sequence[str]
    pids: Sequence[int]
    leader: int

    @property
    def other_url(self) -> str:
        return self.urls[(self.leader + 1) % len(self.urls)]


def declare(url: str) -> None:
    with pika.BlockingConnection(pika.URLParameters(url)) as connection:
        connection.channel().queue_declare(QUEUE, durable=True, arguments={"x-queue-type": "quorum"})


@contextmanager
def our_target() -> Iterator[Target]:
    with Cluster.sync(brokers=3) as cluster:
        declare(cluster.amqp_urls[0])
        pids = [cluster.pid(broker_id) or 0 for broker_id in cluster.broker_ids]
        yield Target(cluster.amqp_urls, pids, cluster.broker_ids.index(cluster.leader_of(f"amqp.{QUEUE}", 0)))


@contextmanager
def their_target(prefix: Path) -> Iterator[Target]:
    with tempfile.TemporaryDirectory(prefix="bench-rabbitmq-") as folder, rabbitmq(prefix, Path(folder)) as found:
        urls, pids = found
        declare(urls[0])  # RabbitMQ places the leader on the node that receives the declaration
        if len(list(Path(folder).glob("data*/*/quorum/*/2F_*"))) != len(urls):
            raise RuntimeError("the quorum queue does not have a replica on every node")
        yield Target(urls, pids, 0)


def perftest(target: Target, libs: Path, options: argparse.Namespace, *extra: str) -> tuple[float, ...]:
    """Messages per second, the median and p99 of the confirm latency in ms, and the servers' CPU µs per message."""
    url = target.urls[target.leader] if options.at_leader else target.other_url
    command = ["java", "-cp", f"{libs}/*", "com.rabbitmq.perf.PerfTest", "-h", url, "-u", QUEUE, "--predeclared"]
    command += ["-f", "persistent", "-c", "100", "-q", "100", "-s", str(options.size), "-z", str(options.seconds)]
    samples, others = [], []
    with subprocess.Popen([*command, *extra], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        for line in process.stdout or ():
            if found := REPORT.search(line):
                samples.append((*map(int, found.groups()), time.monotonic(), processor_s(target.pids)))
            else:
                others.append(line)
    if process.returncode or len(samples) < options.seconds // 2:
        raise RuntimeError(f"PerfTest failed: {''.join(others[-20:])}")
    rates, medians, tails, times, used = zip(*samples[len(samples) // 2 :], strict=True)
    rate = statistics.mean(rates)
    processor_us = (used[-1] - used[0]) / (times[-1] - times[0]) / rate * 1e6
    return rate, statistics.median(medians) / 1e3, statistics.median(tails) / 1e3, processor_us


def write_gap_ms(target: Target) -> float:
    with pika.BlockingConnection(pika.URLParameters(target.other_url)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        publish = partial(channel.basic_publish, "", QUEUE, b"gap", pika.BasicProperties(delivery_mode=2))
        for _ in range(200):
            publish()
        victims = family([target.pids[target.leader]])
        confirmed = [time.monotonic()]
        for victim in victims:
            victim.kill()
        while len(confirmed) < 200:
            with suppress(pika.exceptions.NackError):
                publish()
                confirmed.append(time.monotonic())
    return max(later - earlier for earlier, later in pairwise(confirmed)) * 1e3


def one_round(target: Target, libs: Path, options: argparse.Namespace) -> list[float]:
    full = perftest(target, libs, options)
    with pika.BlockingConnection(pika.URLParameters(target.other_url)) as connection:
        connection.channel().queue_purge(QUEUE)
    paced = perftest(target, libs, options, "--rate", str(options.rate))
    return [full[0], full[3], full[1], full[2], paced[1], paced[2], write_gap_ms(target)]


async def declare_many(url: str, count: int) -> None:
    async def declare_some(first: int) -> None:
        channel = await connection.channel()
        for number in range(first, count, DECLARING_CHANNELS):
            await channel.declare_queue(f"idle-{number}", durable=True, timeout=PATIENCE_S)

    async with await aio_pika.connect(url) as connection:
        await asyncio.gather(*map(declare_some, range(DECLARING_CHANNELS)))


def idle_queues(count: int) -> None:
    with our_target() as target:
        before = [psutil.Process(pid).memory_info().rss for pid in target.pids]
        started = time.monotonic()
        asyncio.run(declare_many(target.other_url, count))
        declaring_s = time.monotonic() - started
        time.sleep(30)
        used_s = processor_s(target.pids)
        time.sleep(10)
        share = (processor_s(target.pids) - used_s) / 10 / len(target.pids)
        grown = [psutil.Process(pid).memory_info().rss - rss for pid, rss in zip(target.pids, before, strict=True)]
    sizes = ", ".join(f"{size / 1e6:.0f}" for size in grown)
    print(f"{count:,} idle queues: declared in {declaring_s:.0f} s; per broker {sizes} MB more, {share:.1%} of a core")


def compare(libs: Path, options: argparse.Namespace) -> None:
    sides: dict[str, Callable[[], AbstractContextManager[Target]]] = {"logcluster": our_target}
    if options.rabbitmq:
        sides["RabbitMQ"] = partial(their_target, options.rabbitmq)
    results = in_turns(sides, options.rounds, lambda target: one_round(target, libs, options))
    paced = f"at {options.rate:,}/s"
    names = ["Messages/s", "Server CPU, µs/message", "Confirm p50, ms", "Confirm p99, ms"]
    names += [f"Confirm p50 {paced}, ms", f"Confirm p99 {paced}, ms", "Write gap, ms"]
    print(rounds_table(names, results))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rabbitmq", type=lambda text: Path(text).absolute(), metavar="PREFIX")
    parser.add_argument("--libs", type=os.path.abspath, metavar="DIRECTORY", help="PerfTest's jars; default: fetch")
    parser.add_argument("--rounds", type=int, default=3, help="0 measures only the idle queues")
    parser.add_argument("--seconds", type=int, default=20, help="of each PerfTest run")
    parser.add_argument("--size", type=int, default=100, help="of a message body, in bytes")
    parser.add_argument("--rate", type=int, default=1_000, help="messages per second for the confirm latency")
    parser.add_argument("--at-leader", action="store_true")
    parser.add_argument("--idle-queues", type=int, default=10_000, help="0 skips this measurement")
    options = parser.parse_args()
    warnings.filterwarnings("ignore", "BlockingConnection is deprecated")
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the servers are stopped
    if options.rounds:
        with tempfile.TemporaryDirectory(prefix="bench-perftest-") as folder:
            compare(Path(options.libs or fetch_jars(PERFTEST, Path(folder))), options)
    if options.idle_queues:
        idle_queues(options.idle_queues)


if __name__ == "__main__":
    main()
