"""The Go library through a broker that leads no partition, against franz-go at the leaders.

    python bench/messaging.py [--partitions 1 6] [--keys keyed keyless] [--records 300000] [--flush async]

Needs Go for the load generator in bench/messaging_load. Three brokers hold three replicas of each partition. Two of
them lead, and the library connects to the third. Both producers are idempotent, use acks=all and no compression, and
buffer 32 MiB. Keyed records cycle through 10,000 keys.

The clients take turns. Each run writes records of random bytes to a new topic, and then reads them as the only member
of a group, timed from the first record. It fails unless every record is stored once and read in order. The tables show
medians. For a profiler, the brokers' process IDs are printed first.
"""

from __future__ import annotations

import argparse
import itertools
import signal
import sys
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

from programs import Load, built_generator, running_load
from ratios import in_turns, processor_s, rounds_table

from logcluster.sync import connect
from logcluster.testing import Cluster, SyncCluster

CLIENTS = ("library", "franz-go")
KEYS = {"keyed": 10_000, "keyless": 0}
STEPS = ("send", "subscribe")
FIGURES = ("records/s", "CPU of all brokers, µs/record", "CPU of the third broker, µs/record", "client CPU, µs/record")
SETTINGS = {"groups": {"initial_rebalance_delay_ms": 0}}


@contextmanager
def running(options: argparse.Namespace, cluster: SyncCluster, name: str, partitions: int, keys: str) -> Iterator[Load]:
    """Yield a generator that has warmed up on a new topic, and verify the topic afterwards."""
    topic = f"bench-{uuid.uuid4().hex[:8]}"
    first, second, entry = cluster.broker_ids
    assignments = [[second, first, entry] if index % 2 else [first, second, entry] for index in range(partitions)]
    address = cluster.bootstrap.split(",")[-1] if name == "library" else cluster.kafka_bootstrap
    flags = {"topic": topic, "keys": KEYS[keys], "size": options.size}
    flags |= {"records": options.records, "warm_up": options.warm_up}
    with connect(cluster.bootstrap) as client:
        # A follower that drops out must not make the run faster.
        config = {"flush.mode": options.flush, "min.insync.replicas": 3}
        client.admin.create_topic(topic, assignments=assignments, config=config)
        with running_load(options.generator, flags, [name, address]) as generator:
            yield generator
        if (stored := sum(client.admin.list_offsets(topic))) != (sent := options.warm_up + options.records):
            raise RuntimeError(f"{sent} records were acknowledged, but {stored} are stored")
        if any(cluster.leader_of(topic, partition) == entry for partition in range(partitions)):
            raise RuntimeError("the third broker has become a leader")
        client.admin.delete_topic(topic)


def measure(pids: list[int], generator: Load) -> list[float]:
    """Return the `FIGURES` of each step."""
    processes = (pids, pids[-1:], [generator.pid])
    figures = []
    for step in STEPS:
        before = [processor_s(each) for each in processes]
        sample = generator.proceed(step)
        used_s = [processor_s(each) - start for each, start in zip(processes, before, strict=True)]
        figures += [sample["records"] / sample["seconds"], *(each * 1e6 / sample["records"] for each in used_s)]
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--partitions", type=int, nargs="+", default=[1, 6])
    parser.add_argument("--keys", nargs="+", choices=KEYS, default=list(KEYS))
    parser.add_argument("--clients", nargs="+", choices=CLIENTS, default=CLIENTS)
    parser.add_argument("--flush", choices=("sync", "async"), default="sync")
    parser.add_argument("--size", type=int, default=1024, help="of a value, in bytes")
    parser.add_argument("--records", type=int, default=300_000, help="of each run")
    parser.add_argument("--warm-up", type=int, default=10_000, help="records before it")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the brokers are stopped
    names = [f"{step.capitalize()}, {figure}" for step in STEPS for figure in FIGURES]
    with built_generator("messaging_load") as options.generator, Cluster.sync(settings=SETTINGS) as cluster:
        pids = [cluster.pid(broker_id) or 0 for broker_id in cluster.broker_ids]
        print("process IDs of the brokers:", *pids, file=sys.stderr)
        for partitions, keys in itertools.product(options.partitions, options.keys):
            sides = {name: partial(running, options, cluster, name, partitions, keys) for name in options.clients}
            results = in_turns(sides, options.rounds, partial(measure, pids))
            print(f"Partitions: {partitions}; {keys}; {options.size:,} B; flush.mode={options.flush}\n")
            print(rounds_table(names, results), end="\n\n", flush=True)


if __name__ == "__main__":
    main()
