"""Runs the same Kafka clients alternately against logcluster and Apache Kafka. Prints one JSON object.

python bench/kafka/clients.py [--rounds 3] [--records 1000000] [--only reading] [--directory DIRECTORY]

Both clusters are there all the time, so that a machine that is busy with something else slows both. Medians count.

librdkafka (confluent-kafka) and the Java client's own performance tools write and read records of 100 bytes, with equal
settings: three replicas, `acks=all`, nobody waits for the disk. Rates are per second of wall time; `processor_us` is
what the three brokers take for one record, `client_us` what the client takes. Needs Java 25 and Maven, see `run.py`.

Everything is read once before a read counts, because Java compiles what runs often. confluent-kafka makes a Python
object of each record that it reads, which takes longer than all the rest. So `kcat`, which is librdkafka and little
else, reads them too, if it is installed.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import re
import resource
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import psutil
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from run import brokers, java_command

from logcluster.testing import Cluster

PARTITIONS = 6
WARM_UP_RECORDS = 200_000
READS = 3
RECORD = b"x" * 100
SINGLE_RECORDS = 500
TIMEOUT_S = 120
WRITTEN, READ = "written", "read"
"""Topics."""
PRODUCER = {"acks": "all", "linger.ms": 5, "enable.idempotence": False}
FULL_BATCHES = {"linger.ms": 1_000, "batch.num.messages": 500}
"""What is read is the same everywhere. Otherwise the faster a broker acknowledges, the smaller are its batches."""
CONSUMER = {"queued.min.messages": 1_000_000}
"""By default librdkafka asks for nothing more for a second when 100,000 records wait for the application."""
Work = Callable[[str, int], float | None]
"""`work(bootstrap, records)` may say itself how many records per second these were."""


class System(NamedTuple):
    """A cluster that runs, and what was found out about it."""

    bootstrap: str
    brokers: list[Any]
    found: defaultdict[str, list[float]]

    def processor_s(self) -> float:
        """What the brokers have taken so far."""
        return sum(sum(broker.cpu_times()[:2]) for broker in self.brokers)

    def time(self, name: str, work: Work, records: int) -> None:
        """Have records written or read, and note the figures."""
        begin, brokers_s, clients_s = time.perf_counter(), self.processor_s(), client_s()
        rate = work(self.bootstrap, records)
        self.found[f"{name}_per_s"].append(rate or records / (time.perf_counter() - begin))
        self.found[f"{name}_processor_us"].append((self.processor_s() - brokers_s) / records * 1e6)
        self.found[f"{name}_client_us"].append((client_s() - clients_s) / records * 1e6)


def client_s() -> float:
    """What clients have taken so far: this process, and those of its children that have ended, as no broker has."""
    used = [resource.getrusage(who) for who in (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN)]
    return sum(one.ru_utime + one.ru_stime for one in used)


def produce(bootstrap: str, records: int, topic: str = WRITTEN, **settings: int) -> None:
    """Write so many records, and wait until the last one is acknowledged."""
    settings = {"queue.buffering.max.messages": 1_000_000, **settings}
    producer = Producer({"bootstrap.servers": bootstrap, **PRODUCER, **settings})
    for number in range(records):
        producer.produce(topic, RECORD, partition=number % PARTITIONS)
        if not number % 1_000:
            producer.poll(0)
    if producer.flush(TIMEOUT_S):
        raise TimeoutError("records were not acknowledged in time")


def consume(bootstrap: str, records: int) -> None:
    """Read every record, as Python objects."""
    settings = {"group.id": "figures", "enable.auto.commit": False, **CONSUMER}
    consumer = Consumer({"bootstrap.servers": bootstrap, **settings})
    consumer.assign([TopicPartition(READ, partition, OFFSET_BEGINNING) for partition in range(PARTITIONS)])
    count, deadline_s = 0, time.monotonic() + TIMEOUT_S
    while count < records:
        if time.monotonic() > deadline_s:
            raise TimeoutError(f"{count} of {records} records were read in time")
        for message in consumer.consume(10_000, timeout=1):
            if message.error() and message.error().code() != KafkaError._PARTITION_EOF:
                raise RuntimeError(message.error())
            count += message.error() is None
    consumer.close()


def kcat_consume(bootstrap: str, records: int) -> None:
    """Read every record, and print nothing of it."""
    command = ["kcat", "-C", "-q", "-e", "-b", bootstrap, "-t", READ, "-o", "beginning", "-c", str(records), "-f", ""]
    command += [word for name, value in CONSUMER.items() for word in ("-X", f"{name}={value}")]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL, timeout=TIMEOUT_S)


def acknowledge(bootstrap: str) -> float:
    """Milliseconds from one record to its acknowledgement, with nothing else under way; the median."""
    producer = Producer({"bootstrap.servers": bootstrap, **PRODUCER, "linger.ms": 0})
    waits = []
    for number in range(SINGLE_RECORDS):
        begin = time.perf_counter()
        producer.produce(WRITTEN, RECORD, partition=number % PARTITIONS)
        if producer.flush(TIMEOUT_S):
            raise TimeoutError("a record was not acknowledged in time")
        waits.append((time.perf_counter() - begin) * 1000)
    return statistics.median(waits)


def java_produce(java: list[str], bootstrap: str, records: int) -> float:
    """Records per second, as the producer's own tool says."""
    settings = [f"{key}={str(value).lower()}" for key, value in PRODUCER.items()]
    arguments = ["--topic", WRITTEN, "--num-records", str(records), "--record-size", "100", "--throughput", "-1"]
    text = run_tool(
        java, "ProducerPerformance", [*arguments, "--bootstrap-server", bootstrap, "--command-property", *settings]
    )
    return float(re.findall(r"([\d.]+) records/sec", text)[-1])


def java_consume(java: list[str], bootstrap: str, records: int) -> float:
    """Records per second, as the consumer's own tool says, without the time in which the group comes together."""
    arguments = ["--topic", READ, "--num-records", str(records), "--bootstrap-server", bootstrap]
    header, values = run_tool(java, "ConsumerPerformance", arguments).strip().splitlines()[-2:]
    return float(dict(zip(re.split(r",\s*", header), re.split(r",\s*", values), strict=True))["fetch.nMsg.sec"])


def run_tool(java: list[str], name: str, arguments: list[str]) -> str:
    """What one of Kafka's tools prints."""
    tool = subprocess.run(
        [*java, f"org.apache.kafka.tools.{name}", *arguments], check=True, capture_output=True, text=True
    )
    return tool.stdout


def prepare(bootstrap: str, settings: dict[str, str]) -> None:
    """Make the topics of a cluster that has just been started, and warm it up: Java compiles what runs often."""
    admin = AdminClient({"bootstrap.servers": bootstrap, "log_level": 0})
    while len(admin.list_topics(timeout=TIMEOUT_S).brokers) < 3:
        time.sleep(0.2)
    for topic in ("warm-up", WRITTEN, READ):
        admin.create_topics([NewTopic(topic, PARTITIONS, 3, config=settings)])[topic].result(TIMEOUT_S)
    produce(bootstrap, WARM_UP_RECORDS, "warm-up")
    acknowledge(bootstrap)


def turns(systems: Collection[System], name: str, work: Work, records: int, times: int = 1) -> None:
    """Give each system the same work, in turn."""
    for _ in range(times):
        for system in systems:
            system.time(name, work, records)


def measure_writing(systems: Collection[System], java: list[str], records: int) -> None:
    """How fast records are written, and how soon a single one is acknowledged."""
    turns(systems, "librdkafka_produce", produce, records)
    for system in systems:
        system.found["librdkafka_acknowledgement_ms"].append(acknowledge(system.bootstrap))
    turns(systems, "java_produce", partial(java_produce, java), records)


def measure_reading(systems: Collection[System], java: list[str], records: int) -> None:
    """How fast the same batches are read; by Java's client twice as many, because it starts slowly."""
    for system in systems:
        produce(system.bootstrap, 2 * records, READ, **FULL_BATCHES)
        consume(system.bootstrap, records)  # does not count
    turns(systems, "librdkafka_consume", consume, records, READS)
    if shutil.which("kcat") is not None:
        turns(systems, "kcat_consume", kcat_consume, records, READS)
    turns(systems, "java_consume", partial(java_consume, java), 2 * records, READS)


@contextlib.contextmanager
def theirs(directory: Path, java: list[str]) -> Iterator[str]:
    """Three brokers of Apache Kafka; gives their addresses."""
    with brokers(directory, java, flush=False) as cluster:
        yield cluster.addresses


@contextlib.contextmanager
def ours() -> Iterator[str]:
    """Three brokers of ours; gives their addresses."""
    with Cluster.sync(brokers=3) as cluster:
        yield cluster.kafka_bootstrap


PARTS = {"writing": measure_writing, "reading": measure_reading}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--records", type=int, default=1_000_000)
    parser.add_argument("--only", choices=PARTS, action="append", help="run only this part; may be repeated")
    parser.add_argument("--directory", type=Path, help="directory in which Kafka's files are cached")
    options = parser.parse_args()
    found: dict[str, defaultdict[str, list[float]]] = {"logcluster": defaultdict(list), "kafka": defaultdict(list)}
    with tempfile.TemporaryDirectory(prefix="logcluster-kafka-") as temporary:
        java = java_command(options.directory or Path(temporary))
        for number in range(options.rounds):
            directory = Path(temporary) / str(number)
            directory.mkdir()
            clusters = {"logcluster": (ours(), {"flush.mode": "async"}), "kafka": (theirs(directory, java), {})}
            systems = []
            with contextlib.ExitStack() as stack:
                for name, (cluster, settings) in clusters.items():
                    others = psutil.Process().children(recursive=True)
                    bootstrap = stack.enter_context(cluster)
                    brokers = [one for one in psutil.Process().children(recursive=True) if one not in others]
                    prepare(bootstrap, settings)
                    systems.append(System(bootstrap, brokers, found[name]))
                for part in options.only or PARTS:
                    PARTS[part](systems, java, options.records)
            print(f"round {number + 1}", file=sys.stderr)
    medians = {
        system: {name: statistics.median(values) for name, values in all_.items()} for system, all_ in found.items()
    }
    ratios = {name: value / medians["kafka"][name] for name, value in medians["logcluster"].items()}
    print(json.dumps({"rounds": options.rounds, "ratios": ratios, **medians}, indent=2))


if __name__ == "__main__":
    main()
