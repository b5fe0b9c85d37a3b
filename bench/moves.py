"""Measures partition moves on logcluster and Apache Kafka. Prints JSON on stdout and a table on stderr.

    python -m bench.moves                          # 5 GB; Maven fetches Kafka; needs Java 25 and 4 x 5 GB of disk
    python -m bench.moves --gigabytes 0.2 --kafka DIRECTORY

Both clusters have three brokers on this machine, and a topic of six partitions with one replica each. In each round,
every partition moves to the next broker without a throttle, on one cluster and then on the other. The same Kafka
clients fill the topics, start the moves and wait for them. Neither cluster waits for the disk, unless --sync is given.

Then logcluster alone is measured: the latency of single records with the default durability, on another topic, before
and during a throttled move.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import json
import os
import statistics
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic
from kafka import KafkaAdminClient, TopicPartition

import logcluster
from bench.kafka.run import BROKERS, brokers, java_command, unpacked
from bench.ratios import processor_s, rounded, table
from logcluster.testing import Cluster

PARTITIONS = 6
PRODUCER_SETTINGS = {
    "enable.idempotence": True,
    "batch.size": 512 * 1024,
    "linger.ms": 5,
    "queue.buffering.max.messages": 1_000_000,
    "queue.buffering.max.kbytes": 128 * 1024,
}
TOPIC = "moving"
RECORD_SIZE_BYTES = 10_000
TIMEOUT_S = 600
POLL_S = 0.02
SETTLE_S = 2
"""After a move, for the deletion of the old replicas."""
SEND_INTERVAL_S = 0.005


def placement(step: int) -> list[list[int]]:
    """The replicas of each partition after this many moves."""
    return [[(partition + step) % BROKERS] for partition in range(PARTITIONS)]


class System:
    """One cluster, used through the Kafka protocol."""

    def __init__(self, bootstrap: str, pids: list[int], topic_settings: dict[str, str]) -> None:
        self._bootstrap = bootstrap
        self._pids = pids
        self._topic_settings = {"min.insync.replicas": "1", **topic_settings}
        self._admin = AdminClient({"bootstrap.servers": bootstrap, "log_level": 0})

    def fill(self, size_bytes: int) -> None:
        """Create the topic, and write records that cannot be compressed."""
        while len(self._admin.list_topics(timeout=TIMEOUT_S).brokers) < BROKERS:
            time.sleep(0.2)
        topic = NewTopic(TOPIC, PARTITIONS, replica_assignment=placement(0), config=self._topic_settings)
        self._admin.create_topics([topic])[TOPIC].result(TIMEOUT_S)
        errors: list[object] = []
        reports = {"delivery.report.only.error": True, "on_delivery": lambda error, _: errors.append(error)}
        producer = Producer({"bootstrap.servers": self._bootstrap, **PRODUCER_SETTINGS, **reports})
        value = os.urandom(RECORD_SIZE_BYTES)
        for number in range(size_bytes // RECORD_SIZE_BYTES):
            while True:
                try:
                    producer.produce(TOPIC, value, partition=number % PARTITIONS)
                    break
                except BufferError:
                    producer.poll(0.01)
        if producer.flush(TIMEOUT_S) or errors:
            raise RuntimeError(f"records were not written: {errors[:1]}")

    def move(self, step: int) -> dict[str, float]:
        """Move every partition, and return how long that took and the CPU time of the brokers."""
        wanted = placement(step)
        with contextlib.closing(KafkaAdminClient(bootstrap_servers=self._bootstrap.split(","))) as admin:
            admin.list_partition_reassignments()  # connects
            begin_s, begin_processor_s = time.perf_counter(), processor_s(self._pids)
            admin.alter_partition_reassignments({TopicPartition(TOPIC, index): one for index, one in enumerate(wanted)})
        while self._replicas() != wanted:
            if time.perf_counter() - begin_s > TIMEOUT_S:
                raise TimeoutError(f"the moves did not complete in {TIMEOUT_S} s")
            time.sleep(POLL_S)
        return {"s": time.perf_counter() - begin_s, "processor_s": processor_s(self._pids) - begin_processor_s}

    def _replicas(self) -> list[list[int]]:
        partitions = self._admin.list_topics(TOPIC, timeout=TIMEOUT_S).topics[TOPIC].partitions
        return [partitions[index].replicas for index in sorted(partitions)]


def compare(systems: dict[str, System], size_bytes: int, rounds: int) -> dict[str, Any]:
    """The median of the rounds for each system. The systems take turns at being first."""
    done: dict[str, list[dict[str, float]]] = {name: [] for name in systems}
    for system in systems.values():
        system.fill(size_bytes)
    for step in range(1, rounds + 1):
        for name in list(systems)[:: 1 if step % 2 else -1]:
            os.sync()  # so that neither pays for the other's writes
            done[name].append(systems[name].move(step))
            print(f"round {step} of {rounds}, {name}: {done[name][-1]['s']:.1f} s", file=sys.stderr)
            time.sleep(SETTLE_S)
    return {
        name: {
            "megabytes_per_s": size_bytes / 1e6 / statistics.median(one["s"] for one in each),
            "broker_processor_s": statistics.median(one["processor_s"] for one in each),
            "each_round_s": [one["s"] for one in each],
        }
        for name, each in done.items()
    }


async def produce_latency(bootstrap: str, step: int, *, throttle: int, duration_s: float) -> dict[str, float]:
    """The p99 of produce latency before and during a throttled move, and the rate that the move reached."""
    async with logcluster.connect(bootstrap) as client, client.producer(linger_ms=0) as producer:

        async def p99_ms(duration_s: float) -> float:
            waits_ms: list[float] = []
            end_s = time.perf_counter() + duration_s
            while (begin_s := time.perf_counter()) < end_s or len(waits_ms) < 2:
                await producer.send("live", b"x" * 100, partition=len(waits_ms) % PARTITIONS)
                waits_ms.append((time.perf_counter() - begin_s) * 1000)
                await asyncio.sleep(SEND_INTERVAL_S)
            return statistics.quantiles(waits_ms, n=100, method="inclusive")[-1]

        await client.admin.create_topic("live", partitions=PARTITIONS, replication_factor=BROKERS)
        await p99_ms(1)
        before_ms = await p99_ms(duration_s)
        targets = {(TOPIC, index): replicas for index, replicas in enumerate(placement(step))}
        await client.admin.move_partitions(targets, throttle_bytes_per_second=throttle)
        during_ms = await p99_ms(duration_s)
        moves = await client.admin.list_moves()
        if len(moves) < PARTITIONS:
            raise RuntimeError("a throttled move ended before the measurement did")
        copied_bytes = sum(move.copied_bytes or 0 for move in moves)
    return {
        "throttle_megabytes_per_s": throttle / 1e6,
        "copied_megabytes_per_s_per_broker": copied_bytes / 1e6 / duration_s / BROKERS,
        "p99_before_ms": before_ms,
        "p99_during_ms": during_ms,
    }


def show(result: dict[str, Any]) -> str:
    """The figures in Markdown."""
    ours, theirs, latency = result["logcluster"], result["kafka"], result["throttled"]
    rows = [
        [title, rounded(ours[key]), rounded(theirs[key]), f"**{ours[key] / theirs[key]:.2f}**"]
        for key, title in (("megabytes_per_s", "move, MB/s"), ("broker_processor_s", "broker CPU time, s"))
    ]
    before_ms, during_ms = latency["p99_before_ms"], latency["p99_during_ms"]
    return (
        table([f"{result['gigabytes']:g} GB", "logcluster", f"Kafka {result['kafka_version']}", "ratio"], rows)
        + f"\n\nProduce p99: {before_ms:.1f} ms before and {during_ms:.1f} ms during a move throttled to "
        f"{latency['throttle_megabytes_per_s']:.0f} MB/s per broker ({during_ms / before_ms:.2f} times)."
    )


def kafka_version(java: list[str]) -> str:
    (jar,) = Path(java[-1]).parent.glob("kafka-clients-*.jar")
    return jar.stem.removeprefix("kafka-clients-")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--gigabytes", type=float, default=5, help="size of the topic that moves")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--throttle", type=float, default=50, help="MB/s; lowered if the move would end too soon")
    parser.add_argument("--seconds", type=float, default=10, help="duration of each latency measurement")
    parser.add_argument("--sync", action="store_true", help="flush the moving topic before every acknowledgement")
    parser.add_argument("--kafka", type=unpacked, metavar="DIRECTORY", help="default: fetch Kafka with Maven")
    options = parser.parse_args()
    size_bytes = int(options.gigabytes * 1e9)
    throttle = int(min(options.throttle * 1e6, size_bytes / BROKERS / options.seconds / 2))
    with (
        tempfile.TemporaryDirectory(prefix="logcluster-kafka-") as temporary,
        Cluster.sync(brokers=BROKERS, ready_timeout_ms=120_000) as cluster,
    ):
        java = java_command(options.kafka or Path(temporary))
        pids = [cluster.pid(broker_id) or 0 for broker_id in cluster.broker_ids]
        ours = System(cluster.kafka_bootstrap, pids, {"flush.mode": "sync" if options.sync else "async"})
        with brokers(Path(temporary), java, flush=options.sync) as kafka:
            theirs = System(kafka.addresses, kafka.pids, {"file.delete.delay.ms": "100"})
            result = compare({"logcluster": ours, "kafka": theirs}, size_bytes, options.rounds)
        os.sync()
        latency = produce_latency(cluster.bootstrap, options.rounds + 1, throttle=throttle, duration_s=options.seconds)
        result |= {"throttled": asyncio.run(latency), "kafka_version": kafka_version(java)}
    result |= {"gigabytes": options.gigabytes, "cores": len(os.sched_getaffinity(0))}
    print(json.dumps(result, indent=2))
    print(show(result), file=sys.stderr)


if __name__ == "__main__":
    main()
