"""Compares logcluster and Apache Kafka, each with its own clients. Prints JSON on stdout and a table on stderr.

    python -m bench.kafka.compare --kafka DIRECTORY > figures.json     # an unpacked Apache Kafka 4.4; needs Java 25
    python -m bench.kafka.compare > figures.json                       # Maven fetches it
    python -m bench.kafka.compare --table figures.json                 # print the table again
    python -m bench.kafka.compare --line figures.json                  # print a short summary

Three brokers of each run all the time, on the same machine as the clients. The same work goes to one, then to the
other, which idles meanwhile. Ours has our Python client. Kafka has its Java client, tuned and measured by Kafka's own
performance tools, and its fastest client for Python. Three replicas, `acks=all`, no compression, and nobody waits for
the disk. Figures are medians of the rounds, and all settings are in the output.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import platform
import re
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

from confluent_kafka.admin import AdminClient, NewTopic

import logcluster
from bench.kafka.contestants import JAVA_PRODUCER, PARTITIONS, TIMEOUT_S, Confluent, Contestant, Java, Job, Ours
from bench.kafka.run import SETTINGS, brokers, java_command, unpacked
from bench.ratios import processor_s, rounded, table
from logcluster.testing import Cluster

SIZES = {100: 2_000_000, 1024: 600_000}
"""How many records of a size are written and read at a time."""
IDLE_S = 3
NAMES = {"logcluster": "logcluster, Python", "java": "Kafka, Java", "python": "Kafka, confluent-kafka"}
WORDS = {"columns": "consume (logcluster: value columns),"}
ROWS = {
    "per_s": "{work} {size}, records/s",
    "brokers_s_per_million": "{work} {size}, broker CPU time per million, s",
}


class System(NamedTuple):
    """One of the two clusters, and who works with it."""

    pids: list[int]
    admin: AdminClient
    topic_settings: dict[str, str]
    clients: dict[str, Contestant]


@contextlib.contextmanager
def systems(java: list[str], directory: Path) -> Iterator[list[System]]:
    """Both clusters, ready."""
    with Cluster.sync(brokers=3, ready_timeout_ms=120_000) as cluster, brokers(directory, java, flush=False) as kafka:
        ours = System(
            [cluster.pid(broker_id) or 0 for broker_id in cluster.broker_ids],
            AdminClient({"bootstrap.servers": cluster.kafka_bootstrap, "log_level": 0}),
            {"flush.mode": "async"},
            {"logcluster": Ours(cluster.bootstrap)},
        )
        theirs = System(
            kafka.pids,
            AdminClient({"bootstrap.servers": kafka.addresses, "log_level": 0}),
            {"file.delete.delay.ms": "1000"},  # what is deleted shall not be written to the disk first
            {"java": Java(kafka.addresses, java), "python": Confluent(kafka.addresses)},
        )
        while len(theirs.admin.list_topics(timeout=TIMEOUT_S).brokers) < 3:
            time.sleep(0.2)
        yield [ours, theirs]


@contextlib.contextmanager
def new_topic(system: System, name: str, partitions: int = PARTITIONS) -> Iterator[str]:
    """A topic, until its slices are over."""
    topic = NewTopic(name, partitions, 3, config=system.topic_settings)
    system.admin.create_topics([topic])[name].result(TIMEOUT_S)
    try:
        yield name
    finally:
        system.admin.delete_topics([name])[name].result(TIMEOUT_S)


def run_round(found: list[System], number: int, sizes: dict[int, int]) -> dict[str, dict[str, float]]:
    """Every figure once, by client; the systems take turns at being first."""
    figures: dict[str, dict[str, float]] = {client: {} for system in found for client in system.clients}
    systems_in_turn = found if number % 2 else found[::-1]
    order = [(system, name, client) for system in systems_in_turn for name, client in system.clients.items()]
    for size, records in sizes.items():
        for system, name, client in order:
            with new_topic(system, f"{name}-{size}-{number}") as topic:
                for work in client.works:
                    begin_s = processor_s(system.pids)
                    per_s = getattr(client, work)(Job(topic, size, records))
                    spent_s = processor_s(system.pids) - begin_s
                    figures[name][f"{work}_{size}_per_s"] = per_s
                    figures[name][f"{work}_{size}_brokers_s_per_million"] = spent_s / records * 1e6
    for system, name, client in order:
        with new_topic(system, f"{name}-single-{number}", 1) as topic:
            figures[name]["acknowledgement_ms"] = client.acknowledge(topic)
    return figures


def measure(java: list[str], directory: Path, rounds: int, sizes: dict[int, int]) -> dict[str, Any]:
    """The medians of so many rounds, after a shorter one that warms up the brokers."""
    done = []
    with systems(java, directory) as found:
        run_round(found, 0, {size: records // 4 for size, records in sizes.items()})
        begin = [processor_s(system.pids) for system in found]
        time.sleep(IDLE_S)
        idle = [
            100 * (processor_s(system.pids) - begin_s) / IDLE_S for system, begin_s in zip(found, begin, strict=True)
        ]
        for number in range(1, rounds + 1):
            done.append(run_round(found, number, sizes))
            print(f"round {number} of {rounds}", file=sys.stderr)
        settings = {name: client.settings for system in found for name, client in system.clients.items()}
    figures = {
        client: {name: statistics.median(one[client][name] for one in done) for name in done[0][client]}
        for client in done[0]
    }
    return {
        "rounds": rounds,
        "records": sizes,
        "idle_percent_of_a_core": dict(zip(("logcluster", "kafka"), idle, strict=True)),
        "figures": figures,
        "each_round": done,
        "settings": {**settings, "kafka_brokers": SETTINGS.strip().splitlines(), "flush.mode": "async"},
    }


def show(result: dict[str, Any]) -> str:
    """The figures of each client in Markdown, and what ours is to Kafka's with Java."""
    figures = result["figures"]
    rows = []
    for name, ours in figures["logcluster"].items():
        # Kafka's clients have no columns: the figures beside ours are those of their records.
        theirs = name.replace("columns", "consume")
        others = [figures[client][theirs] for client in NAMES if client != "logcluster"]
        ratio = f"**{ours / figures['java'][theirs]:.2f}**"
        rows.append([title(name), *map(rounded, [ours, *others]), ratio])
    return table(["", *NAMES.values(), "logcluster : Kafka, Java"], rows)


def title(name: str) -> str:
    """What a row of the table is called."""
    if found := re.fullmatch(r"(produce|consume|columns)_(\d+)_(\w+)", name):
        work, size, what = found.groups()
        return ROWS[what].format(work=WORDS.get(work, work), size="1 KiB" if size == "1024" else f"{size} B")
    return "acknowledgement of one record, p50, ms"


def line(result: dict[str, Any]) -> str:
    """One sentence for the README."""
    ours, java = result["figures"]["logcluster"], result["figures"]["java"]
    written, read = (ours[f"{work}_100_per_s"] / java[f"{work}_100_per_s"] for work in ("produce", "consume"))
    by_columns = ours["columns_100_per_s"] / java["consume_100_per_s"]
    return (
        f"Compared with Apache Kafka {result['kafka']} and its tuned Java client on the same {result['cores']} cores, "
        f"the Python client writes {written:.1f} times as many records of 100 bytes per second. It reads "
        f"{by_columns:.1f} times as many as value columns, and {read:.1f} times as many as record objects. Median "
        f"acknowledgement latency is {ours['acknowledgement_ms']:.2g} ms (Kafka: {java['acknowledgement_ms']:.2g} ms; "
        "`python -m bench.kafka.compare`)."
    )


def kafka_version(java: list[str]) -> str:
    """As its jar is called."""
    (jar,) = Path(java[-1]).parent.glob("kafka-clients-*.jar")
    return jar.stem.removeprefix("kafka-clients-")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument(
        "--kafka", type=unpacked, metavar="DIRECTORY", help="Kafka installation; default: fetch it with Maven"
    )
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--scale", type=float, default=1.0, help="multiplier for the number of records")
    parser.add_argument(
        "--java", action="append", default=[], metavar="NAME=VALUE", help="setting for Kafka's Java producer"
    )
    parser.add_argument("--table", type=Path, metavar="FILE", help="print a table of saved results and exit")
    parser.add_argument("--line", type=Path, metavar="FILE", help="print a summary of saved results and exit")
    options = parser.parse_args()
    for path, form in ((options.table, show), (options.line, line)):
        if path:
            print(form(json.loads(path.read_text())))
            return
    JAVA_PRODUCER.update(setting.split("=", 1) for setting in options.java)
    with tempfile.TemporaryDirectory(prefix="logcluster-kafka-") as temporary:
        java = java_command(options.kafka or Path(temporary))
        sizes = {size: int(records * options.scale) for size, records in SIZES.items()}
        result = {
            "kafka": kafka_version(java),
            "python": platform.python_version(),
            "logcluster": str(Path(logcluster.__file__).parent),
            "cores": len(os.sched_getaffinity(0)),
            **measure(java, Path(temporary), options.rounds, sizes),
        }
    print(json.dumps(result, indent=2))
    print(show(result), file=sys.stderr)


if __name__ == "__main__":
    main()
