"""The gRPC API from a Go client: batches per second with unary calls and with streams.

    python bench/grpc_api.py [produce] [fetch] [--calls stream] [--payloads batch] [--batches 32] [--flush async]

Needs Go for the load generator in bench/grpc_load. Three brokers hold three replicas of each partition, and each batch
has one record of random bytes. Every round runs each combination of the options once, on a new topic. The tables show
medians. For a profiler, select one combination and raise --seconds; the brokers' process IDs are printed first.

- produce: one connection per broker keeps --in-flight requests outstanding, with acks=all. The run fails if a request
  fails, a stream acknowledges out of order, or the end offsets differ from the acknowledgements.
- fetch: one reader per partition repeatedly reads a backlog from its start, and checks every offset.

Payloads: `batch` is a prebuilt record batch, and `records` are typed records, which the broker encodes or decodes.
Neither is idempotent. `idempotent` produces typed records with sequences on a stream, and keeps at most five batches
per partition outstanding, which also limits the batches per message.
"""

from __future__ import annotations

import argparse
import itertools
import signal
import statistics
import sys
import time
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import NamedTuple

from programs import Load, built_generator, running_load
from ratios import in_turns, processor_s, rounded, table

from logcluster.sync import connect
from logcluster.testing import Cluster, SyncCluster

MEASUREMENTS = ("produce", "fetch")
CHOICES = {"flush": ("async", "sync"), "payloads": ("batch", "records", "idempotent"), "calls": ("unary", "stream")}
FIGURES = ("Batches/s", "Batches/message", "Broker CPU, µs/batch", "Brokers, % of a core", "Generator, % of a core")
LATENCIES = ("p50, ms", "p99, ms")
BACKLOG_BATCHES = 12_000


class Case(NamedTuple):
    """One row of a table."""

    mode: str
    flush: str
    payload: str
    batches: int
    call: str


def cases(options: argparse.Namespace, mode: str) -> list[Case]:
    flush_modes = options.flush if mode == "produce" else options.flush[:1]
    combinations = itertools.product([mode], flush_modes, options.payloads, options.batches, options.calls)
    return [
        case
        for case in itertools.starmap(Case, combinations)
        if case.payload != "idempotent" or (mode, case.call) == ("produce", "stream")
    ]


@contextmanager
def load(options: argparse.Namespace, cluster: SyncCluster, topic: str, case: Case) -> Iterator[Load]:
    """Yield a running generator, and check the end offsets after it has produced."""
    addresses = dict(zip(cluster.broker_ids, cluster.bootstrap.split(","), strict=True))
    leaders = ",".join(addresses[cluster.leader_of(topic, partition)] for partition in range(options.partitions))
    flags = {"topic": topic, "stream": case.call == "stream", "payload": case.payload, "batches": case.batches}
    flags |= {"in_flight": options.in_flight, "size": options.size}
    with running_load(options.generator, flags, [case.mode, leaders]) as generator:
        yield generator
        counted: object = generator.proceed("stop")["records"]
    if case.mode == "produce":
        with connect(cluster.bootstrap) as client:
            if (ends := client.admin.list_offsets(topic)) != counted:
                raise RuntimeError(f"the end offsets are {ends}, but {counted} records were acknowledged")


@contextmanager
def running_case(options: argparse.Namespace, cluster: SyncCluster, case: Case) -> Iterator[Load]:
    topic, config = f"bench-{uuid.uuid4().hex[:8]}", {"flush.mode": case.flush}
    with connect(cluster.bootstrap) as client:
        client.admin.create_topic(topic, partitions=options.partitions, replication_factor=3, config=config)
        client.admin.list_offsets(topic)  # waits for the leaders, because the generator does not retry
        if case.mode == "fetch":
            with load(options, cluster, topic, Case("produce", case.flush, "batch", 32, "stream")):
                while sum(client.admin.list_offsets(topic)) < BACKLOG_BATCHES:
                    time.sleep(0.1)
        with load(options, cluster, topic, case) as generator:
            time.sleep(options.warm_up)
            yield generator
        client.admin.delete_topic(topic)


def measure(pids: list[int], seconds: float, generator: Load) -> list[float]:
    """Return the `FIGURES` and `LATENCIES` of the next seconds."""
    generator.proceed()
    brokers_s, own_s = processor_s(pids), processor_s([generator.pid])
    time.sleep(seconds)
    sample = generator.proceed()
    brokers_s, own_s = processor_s(pids) - brokers_s, processor_s([generator.pid]) - own_s
    batches, elapsed_s = sample["batches"], sample["seconds"]
    if not batches:
        raise RuntimeError("no response arrived during the measurement")
    cpu = [brokers_s * 1e6 / batches, brokers_s * 100 / elapsed_s, own_s * 100 / elapsed_s]
    return [batches / elapsed_s, batches / sample["messages"], *cpu, sample["p50_ms"], sample["p99_ms"]]


def run(options: argparse.Namespace, mode: str) -> None:
    with Cluster.sync(brokers=3) as cluster:
        pids = [cluster.pid(broker_id) or 0 for broker_id in cluster.broker_ids]
        print("process IDs of the brokers:", *pids, file=sys.stderr)
        starts = {
            f"{case.flush}, {case.payload} x {case.batches}, {case.call}": partial(running_case, options, cluster, case)
            for case in cases(options, mode)
        }
        results = in_turns(starts, options.rounds, partial(measure, pids, options.seconds))
    # A fetch stream has no request for each response, and therefore no latency.
    names = [*FIGURES, *LATENCIES] if mode == "produce" else [*FIGURES]
    rows = []
    for name, rounds in results.items():
        columns = list(zip(*rounds, strict=True))[: len(names)]
        spread = f"{rounded(min(columns[0]))} to {rounded(max(columns[0]))}"
        rows.append([name, *(rounded(statistics.median(column)) for column in columns), spread])
    print(table([f"{mode.capitalize()}, {options.size:,} B", *names, "Range of batches/s"], rows), end="\n\n")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("measurements", nargs="*", metavar="MEASUREMENT", help="default: produce fetch")
    for name, choices in CHOICES.items():
        parser.add_argument(f"--{name}", nargs="+", choices=choices, default=choices)
    parser.add_argument("--batches", type=int, nargs="+", default=[1, 32], help="per message")
    parser.add_argument("--in-flight", type=int, default=32, help="produce requests per broker")
    parser.add_argument("--partitions", type=int, default=6)
    parser.add_argument("--size", type=int, default=1024, help="of a value, in bytes")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=4, help="of each measurement")
    parser.add_argument("--warm-up", type=float, default=1, help="seconds before it")
    options = parser.parse_args()
    if unknown := set(options.measurements) - set(MEASUREMENTS):
        parser.error(f"unknown measurement {unknown.pop()!r}; choose from {', '.join(MEASUREMENTS)}")
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the brokers are stopped
    with built_generator("grpc_load") as options.generator:
        for mode in options.measurements or MEASUREMENTS:
            run(options, mode)


if __name__ == "__main__":
    main()
