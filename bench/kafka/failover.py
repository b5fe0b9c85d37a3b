"""Measures the write gap after a leader is killed with SIGKILL, in logcluster and Apache Kafka.

    python -m bench.kafka.failover --kafka DIRECTORY [--kills 5] [--set broker.session.timeout.ms=3000]

One partition with three replicas, 200 records per second, `acks=all`. Both clusters run all the time, and leaders are
killed in turn. A gap is the longest time between two acknowledgements from the kill until a second's records that were
sent after it are acknowledged. Both are written to with confluent-kafka, and so by the same program; ours also with our
Python client. Kafka keeps its defaults, unless `--set` gives its brokers others.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import statistics
import sys
import tempfile
import threading
import time
from bisect import bisect
from collections.abc import Callable, Sequence
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from confluent_kafka import KafkaError, Message, Producer
from confluent_kafka.admin import AdminClient, NewTopic

import logcluster
from bench.kafka.run import brokers, java_command, unpacked
from bench.ratios import rounded, table
from logcluster.testing import Cluster

RATE = 200
BEFORE_S = 1.0
"""How long records are written before the kill."""
TIMEOUT_S = 120
TOPIC = "failover"
NAMES = {
    "logcluster": "logcluster, its Python client",
    "logcluster_confluent": "logcluster, confluent-kafka",
    "kafka": "Apache Kafka, confluent-kafka",
}


class Writes:
    """When records were acknowledged, and when the leader was killed."""

    def __init__(self, kill: Callable[[], None]) -> None:
        self._kill = kill
        self._begin_s = time.perf_counter()
        self._killed_s: float | None = None
        self._sent_before: int | None = None
        self.acknowledged_s: list[float] = []
        self.sent = 0

    def _kill_leader(self) -> None:
        self._kill()
        self._sent_before = self.sent

    def due_in_s(self) -> float:
        """Until the next record is to be sent; the leader is killed when its time has come."""
        now_s = time.perf_counter()
        if self._killed_s is None and self.acknowledged_s and now_s > self._begin_s + BEFORE_S:
            self._killed_s = now_s
            threading.Thread(target=self._kill_leader).start()
        if now_s > self._begin_s + TIMEOUT_S:
            raise TimeoutError("writes did not resume after the kill")
        return self._begin_s + self.sent / RATE - now_s

    @property
    def is_over(self) -> bool:
        """Whether there are acknowledgements for a second's records that were sent when the leader was dead."""
        return self._sent_before is not None and len(self.acknowledged_s) >= self._sent_before + RATE

    def gap_ms(self) -> float:
        """The longest time between two acknowledgements, the first of them the last one before the kill."""
        assert self._killed_s is not None
        return longest_gap_ms(self.acknowledged_s, self._killed_s)


def longest_gap_ms(moments_s: Sequence[float], killed_s: float) -> float:
    """Between neighbours in time, from the last moment before the kill on."""
    first = max(bisect(moments_s, killed_s) - 1, 0)
    return 1000 * max(later - earlier for earlier, later in pairwise(moments_s[first:]))


def write_with_confluent(bootstrap: str, kill: Callable[[], None]) -> float:
    """The gap in milliseconds."""
    producer = Producer({"bootstrap.servers": bootstrap, "acks": "all", "linger.ms": 0, "log_level": 0})
    writes = Writes(kill)

    def note(error: KafkaError | None, _: Message) -> None:
        if error:
            raise RuntimeError(error)
        writes.acknowledged_s.append(time.perf_counter())

    while not writes.is_over:
        while (wait_s := writes.due_in_s()) > 0:
            producer.poll(wait_s)
        producer.produce(TOPIC, b"%d" % writes.sent, partition=0, on_delivery=note)
        writes.sent += 1
    producer.flush(TIMEOUT_S)
    return writes.gap_ms()


def write_with_ours(bootstrap: str, kill: Callable[[], None]) -> float:
    """The gap in milliseconds."""

    async def work() -> float:
        writes = Writes(kill)
        async with logcluster.connect(bootstrap) as client, client.producer() as producer, asyncio.TaskGroup() as tasks:

            async def send(number: int) -> None:
                await producer.send(TOPIC, b"%d" % number)
                writes.acknowledged_s.append(time.perf_counter())

            while not writes.is_over:
                while (wait_s := writes.due_in_s()) > 0:
                    await asyncio.sleep(wait_s)
                tasks.create_task(send(writes.sent))
                writes.sent += 1
        return writes.gap_ms()

    return asyncio.run(work())


class Victim(NamedTuple):
    """A cluster whose leaders are killed."""

    admin: AdminClient
    kill: Callable[[int], None]
    start: Callable[[int], None]

    def leader(self) -> int:
        """Of the partition, when every replica is in sync."""
        deadline_s = time.monotonic() + TIMEOUT_S
        while time.monotonic() < deadline_s:
            topic = self.admin.list_topics(timeout=TIMEOUT_S).topics.get(TOPIC)
            if topic and topic.partitions and len(topic.partitions[0].isrs) == 3:
                return int(topic.partitions[0].leader)
            time.sleep(0.2)
        raise TimeoutError("not every replica rejoined the ISR")

    def gap_ms(self, write: Callable[[str, Callable[[], None]], float], bootstrap: str) -> float:
        """Kill the leader while `write` writes, and start it again."""
        leader = self.leader()
        gap_ms = write(bootstrap, lambda: self.kill(leader))
        self.start(leader)
        return gap_ms


def measure(java: list[str], directory: Path, kills: int, settings: list[str]) -> dict[str, list[float]]:
    """The gaps of each client in milliseconds."""
    gaps: dict[str, list[float]] = {name: [] for name in NAMES}
    ours = Cluster.sync(brokers=3, ready_timeout_ms=TIMEOUT_S * 1000)
    with ours as cluster, brokers(directory, java, flush=False, settings=settings) as kafka:
        admins = [
            AdminClient({"bootstrap.servers": bootstrap, "log_level": 0})
            for bootstrap in (cluster.kafka_bootstrap, kafka.addresses)
        ]
        victims = [Victim(admins[0], cluster.kill, cluster.start), Victim(admins[1], kafka.kill, kafka.start)]
        for victim in victims:
            while len(victim.admin.list_topics(timeout=TIMEOUT_S).brokers) < 3:
                time.sleep(0.2)
            victim.admin.create_topics([NewTopic(TOPIC, 1, 3)])[TOPIC].result(TIMEOUT_S)
        for number in range(kills):
            gaps["logcluster"].append(victims[0].gap_ms(write_with_ours, cluster.bootstrap))
            gaps["logcluster_confluent"].append(victims[0].gap_ms(write_with_confluent, cluster.kafka_bootstrap))
            gaps["kafka"].append(victims[1].gap_ms(write_with_confluent, kafka.addresses))
            print(f"kill {number + 1} of {kills}", file=sys.stderr)
    return gaps


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument(
        "--kafka", type=unpacked, metavar="DIRECTORY", help="Kafka installation; default: fetch it with Maven"
    )
    parser.add_argument("--kills", type=int, default=5, help="leader kills per client")
    parser.add_argument("--set", action="append", default=[], metavar="NAME=VALUE", help="setting for Kafka's brokers")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="logcluster-kafka-") as temporary:
        java = java_command(options.kafka or Path(temporary))
        gaps = measure(java, Path(temporary), options.kills, options.set)
    print(json.dumps({"kills": options.kills, "kafka_brokers": options.set, "gaps_ms": gaps}, indent=2))
    rows = [[NAMES[name], rounded(statistics.median(one)), rounded(max(one))] for name, one in gaps.items()]
    print(table(["write gap, ms", "median", "worst"], rows), file=sys.stderr)


if __name__ == "__main__":
    main()
