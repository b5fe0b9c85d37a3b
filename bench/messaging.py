"""The libraries through a broker that leads no partition, against franz-go and the Python client at the leaders.

    python bench/messaging.py [--partitions 1 6] [--keys keyed keyless] [--records 300000] [--flush async]
    python bench/messaging.py --clients go python typescript java --steps work-1 work-200 --size 100

Needs each client's toolchain for its load generator in bench/messaging_load. Three brokers hold three replicas of each
partition. Two of them lead, and a library connects to the third. All producers are idempotent, use acks=all and no
compression, and buffer 32 MiB. Keyed records cycle through 10,000 keys.

The clients take turns. Each run writes records of random bytes to a new topic. `subscribe` then reads them as the only
member of a group, and `work-N` finishes them as jobs, with an empty handler and a concurrency of N. Both are timed from
the first record. A run fails unless every record is stored once, read in order, and finished. The tables show medians,
and the ratio of the first client to the second. For a profiler, the brokers' process IDs are printed first.
"""

from __future__ import annotations

import argparse
import itertools
import shutil
import signal
import sys
import tempfile
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

from programs import Load, built_generator, running_load
from ratios import in_turns, processor_s, rounds_table

from logcluster.sync import connect
from logcluster.testing import Cluster, SyncCluster

sys.path.insert(0, str(Path(__file__).parent.parent))

from chaos.foreign.libraries import DRIVERS, LIBRARIES

SOURCES = Path(__file__).parent / "messaging_load"
CLIENTS = ("go", "franz-go", "python", "typescript", "java")
KEYS = {"keyed": 10_000, "keyless": 0}
FIGURES = ("records/s", "CPU of all brokers, µs/record", "CPU of the third broker, µs/record", "client CPU, µs/record")
SETTINGS = {"groups": {"initial_rebalance_delay_ms": 0}}


def command(name: str, stack: ExitStack) -> list[str]:
    """Build a client's load generator, and return its command."""
    if name == "python":
        return [sys.executable, str(SOURCES / "load.py")]
    if name in ("go", "franz-go"):
        return [stack.enter_context(built_generator("messaging_load"))]
    project = LIBRARIES[name].build() / DRIVERS / name
    if name == "java":
        return ["java", "-cp", f"{project}/target/dependency/*", str(SOURCES / "Load.java")]
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-load-")))
    (folder / "node_modules").symlink_to(project / "node_modules")
    return ["node", str(shutil.copy(SOURCES / "load.mjs", folder))]


@contextmanager
def running(options: argparse.Namespace, cluster: SyncCluster, name: str, partitions: int, keys: str) -> Iterator[Load]:
    """Yield a generator that has warmed up on a new topic, and verify the topic afterwards."""
    topic = f"bench-{uuid.uuid4().hex[:8]}"
    first, second, entry = cluster.broker_ids
    assignments = [[second, first, entry] if index % 2 else [first, second, entry] for index in range(partitions)]
    address = cluster.kafka_bootstrap if name == "franz-go" else cluster.bootstrap.split(",")[-1]
    flags = {"topic": topic, "keys": KEYS[keys], "size": options.size}
    flags |= {"records": options.records, "warm_up": options.warm_up}
    with connect(cluster.bootstrap) as client:
        # A follower that drops out must not make the run faster.
        config = {"flush.mode": options.flush, "min.insync.replicas": 3}
        client.admin.create_topic(topic, assignments=assignments, config=config)
        with running_load(options.commands[name], flags, [name, address]) as generator:
            yield generator
        if (stored := sum(client.admin.list_offsets(topic))) != (sent := options.warm_up + options.records):
            raise RuntimeError(f"{sent} records were acknowledged, but {stored} are stored")
        for step in options.steps:
            if step.startswith("work-") and (depth := client.admin.queues.describe(f"{topic}-{step}").depth):
                raise RuntimeError(f"{depth} jobs are not finished")
        if any(cluster.leader_of(topic, partition) == entry for partition in range(partitions)):
            raise RuntimeError("the third broker has become a leader")
        client.admin.delete_topic(topic)


def measure(pids: list[int], steps: list[str], generator: Load) -> list[float]:
    """Return the `FIGURES` of each step."""
    processes = (pids, pids[-1:], [generator.pid])
    figures = []
    for step in steps:
        before = [processor_s(each) for each in processes]
        sample = generator.proceed(step)
        used_s = [processor_s(each) - start for each, start in zip(processes, before, strict=True)]
        figures += [sample["records"] / sample["seconds"], *(each * 1e6 / sample["records"] for each in used_s)]
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--partitions", type=int, nargs="+", default=[1, 6])
    parser.add_argument("--keys", nargs="+", choices=KEYS, default=list(KEYS))
    parser.add_argument("--clients", nargs="+", choices=CLIENTS, default=CLIENTS[:2])
    parser.add_argument("--steps", nargs="*", default=["subscribe"], help="after `send`: subscribe, work-N")
    parser.add_argument("--flush", choices=("sync", "async"), default="sync")
    parser.add_argument("--size", type=int, default=1024, help="of a value, in bytes")
    parser.add_argument("--records", type=int, default=300_000, help="of each run")
    parser.add_argument("--warm-up", type=int, default=10_000, help="records before it")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the brokers are stopped
    steps = ["send", *options.steps]
    names = [f"{step.capitalize()}, {figure}" for step in steps for figure in FIGURES]
    with ExitStack() as stack:
        options.commands = {name: command(name, stack) for name in options.clients}
        cluster = stack.enter_context(Cluster.sync(settings=SETTINGS))
        pids = [cluster.pid(broker_id) or 0 for broker_id in cluster.broker_ids]
        print("process IDs of the brokers:", *pids, file=sys.stderr)
        for partitions, keys in itertools.product(options.partitions, options.keys):
            sides = {name: partial(running, options, cluster, name, partitions, keys) for name in options.clients}
            results = in_turns(sides, options.rounds, partial(measure, pids, steps))
            print(f"Partitions: {partitions}; {keys}; {options.size:,} B; flush.mode={options.flush}\n")
            print(rounds_table(names, results), end="\n\n", flush=True)


if __name__ == "__main__":
    main()
