"""Compares one broker on one core with several brokers on one core each, under the same load.

    python bench/cores.py                            # one against two
    python bench/cores.py --brokers 4 --clients 8    # on a machine with room for both

Each broker is pinned to a core of its own, as `node.processes` is meant to be used. Slices of the same work go to the
one and to the several in turn, while the others idle. One JSON object on stdout, a table on stderr; a ratio is
several / one, the median over the rounds, with its quartiles.

- `per_s`: records that were acknowledged per second. Clients need cores, too: where there are no others, they take them
  from the brokers, and this says little.
- `capacity_per_s`: records per second of CPU time of the busiest broker. It is what the brokers could do if
  clients ran elsewhere, and falls when the load is not spread evenly.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import subprocess
import sys
import time
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

from ratios import compared, processor_s, rounded, table

import logcluster
from logcluster.testing import Cluster

PARTITIONS_EACH = 4
"""For each broker of the larger cluster; both have the same topic."""
VALUE = bytes(range(256)) * 4
CHUNK_RECORDS = 2_000
FIGURES = {"per_s": "records per second", "capacity_per_s": "per CPU second of the busiest broker"}


async def serve_load() -> None:
    """A client process: for each line of the input, a slice of work; answers how many records were acknowledged."""
    producers: dict[str, Any] = {}
    async with AsyncExitStack() as stack:
        while line := await asyncio.to_thread(sys.stdin.readline):
            request = json.loads(line)
            bootstrap = request["bootstrap"]
            if bootstrap not in producers:
                client = await stack.enter_async_context(logcluster.connect(bootstrap))
                producers[bootstrap] = await stack.enter_async_context(client.producer())
            count, end = 0, time.perf_counter() + request["seconds"]
            while time.perf_counter() < end:
                await producers[bootstrap].send_many("load", [VALUE] * CHUNK_RECORDS)
                count += CHUNK_RECORDS
            print(json.dumps(count), flush=True)


def pin(pid: int, core: int) -> None:
    """Keep a process with all its threads on one core; threads to come inherit it."""
    for thread in Path(f"/proc/{pid}/task").iterdir():
        os.sched_setaffinity(int(thread.name), {core})


async def measure(cluster: Cluster, clients: list[subprocess.Popen[str]], seconds: float) -> dict[str, float]:
    """One slice of work of all clients."""
    pids = [pid for broker_id in cluster.broker_ids if (pid := cluster.pid(broker_id)) is not None]
    before, begin = [processor_s([pid]) for pid in pids], time.perf_counter()
    for client in clients:
        assert client.stdin is not None
        client.stdin.write(json.dumps({"bootstrap": cluster.bootstrap, "seconds": seconds}) + "\n")
        client.stdin.flush()
    answers = [await asyncio.to_thread(client.stdout.readline) for client in clients if client.stdout is not None]
    if not all(answers):
        raise SystemExit("a client exited; see its output above")
    elapsed_s, count = time.perf_counter() - begin, sum(map(json.loads, answers))
    busiest_s = max(processor_s([pid]) - was for pid, was in zip(pids, before, strict=True))
    return {"per_s": count / elapsed_s, "capacity_per_s": count / busiest_s}


async def compare(options: argparse.Namespace) -> dict[str, Any]:
    """All rounds, after one that warms up."""
    cores = sorted(os.sched_getaffinity(0))
    if len(cores) < options.brokers:
        raise SystemExit(f"{options.brokers} brokers need one core each, but only {len(cores)} cores are available")
    partitions = PARTITIONS_EACH * options.brokers
    clients: list[subprocess.Popen[str]] = []
    pairs = []
    async with Cluster(brokers=1) as one, Cluster(brokers=options.brokers) as several:
        for cluster in (one, several):
            for core, broker_id in zip(cores, cluster.broker_ids, strict=False):
                pin(cluster.pid(broker_id) or 0, core)
            async with cluster.client() as client:
                settings = {"flush.mode": options.flush_mode}
                await client.admin.create_topic("load", partitions=partitions, replication_factor=1, config=settings)
        try:
            for _ in range(options.clients):
                command = [sys.executable, __file__, "--serve-load"]
                clients.append(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
            for number in range(options.rounds + 1):
                order = (one, several) if number % 2 else (several, one)
                found = {cluster: await measure(cluster, clients, options.seconds) for cluster in order}
                if number:
                    pairs.append((found[one], found[several]))
                print(f"round {number} of {options.rounds}", file=sys.stderr)
        finally:
            for process in clients:
                process.communicate()
    return {"cores": len(cores), "brokers": options.brokers, "clients": options.clients, "figures": compared(pairs)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--brokers", type=int, default=2, help="brokers in the larger cluster, one per core")
    parser.add_argument("--clients", type=int, default=2, help="number of producer processes")
    parser.add_argument("--rounds", type=int, default=9, help="number of pairs of measurements")
    parser.add_argument("--seconds", type=float, default=2.0, help="duration of each measurement")
    parser.add_argument("--flush-mode", choices=["sync", "async"], default="async")
    parser.add_argument("--serve-load", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.serve_load:
        asyncio.run(serve_load())
        return
    if options.brokers < 2 or options.clients < 1 or options.rounds < 1:
        parser.error("--brokers must be at least 2, and --clients and --rounds at least 1")
    result = asyncio.run(compare(options))
    print(json.dumps(result, indent=2))
    rows = []
    for name, label in FIGURES.items():
        figure = result["figures"][name]
        ratio = f"{figure['ratio']:.2f} ({figure['ratio_low']:.2f} to {figure['ratio_high']:.2f})"
        rows.append([label, rounded(figure["first"]), rounded(figure["second"]), ratio])
    print(table(["figure", "one broker", f"{options.brokers} brokers", "ratio"], rows), file=sys.stderr)


if __name__ == "__main__":
    main()
