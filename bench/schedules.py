"""Measures scheduled records on real local brokers. Prints one JSON object.

python bench/schedules.py [--pending N] [--rate N] [--seconds N] [--partitions N] [--brokers N] [--value-bytes N]

First so many records are scheduled for tomorrow; `memory` says what each broker has grown by, when that has settled.
Then others become due at a rate, while those wait; `late_ms` is how long after its time a consumer had each of them.
The client runs on the same machine, and takes its share of the processors.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import sys
import time
from pathlib import Path

import psutil

from logcluster.client.client import Client
from logcluster.testing import Cluster

MIB = 1024 * 1024
DAY_MS = 24 * 60 * 60 * 1000
CHUNK = 10_000
STORE_LAG_S = 1
"""The state stores are written after the acknowledgement, and their work counts too."""
LEAD_MS = 5_000
"""Between the end of scheduling and the first record that is due."""


def resident_bytes(cluster: Cluster) -> dict[int, int]:
    """Memory of each broker's process."""
    found = {}
    for broker_id in cluster.broker_ids:
        fields = Path(f"/proc/{cluster.pid(broker_id)}/status").read_text(encoding="utf-8").splitlines()
        found[broker_id] = next(int(line.split()[1]) * 1024 for line in fields if line.startswith("VmRSS"))
    return found


def spent_s(cluster: Cluster) -> tuple[float, float]:
    """Processor time so far: of all brokers, and of this process."""
    brokers = [psutil.Process(cluster.pid(broker_id)).cpu_times() for broker_id in cluster.broker_ids]
    return sum(times.user + times.system for times in brokers), time.process_time()


async def schedule(client: Client, times_ms: list[int], value: bytes) -> float:
    """Schedule a record for each time; returns how many seconds it took."""
    begin = time.perf_counter()
    async with client.producer() as producer:
        for first in range(0, len(times_ms), CHUNK):
            for number, time_ms in enumerate(times_ms[first : first + CHUNK], first):
                producer.send_nowait("jobs", value, b"%d" % number, deliver_at_ms=time_ms)
            await producer.flush()
            print(f"{min(first + CHUNK, len(times_ms)):,} scheduled", end="\r", file=sys.stderr)
    return time.perf_counter() - begin


async def receive(client: Client, due_ms: list[int]) -> list[float]:
    """How late each record was."""
    late_ms: list[float] = []
    async with client.consumer("jobs", start="earliest") as consumer:
        async for records in consumer.batches():
            now_ms = time.time() * 1000
            late_ms += [now_ms - due_ms[int(record.key or b"")] for record in records]
            if len(late_ms) >= len(due_ms):
                break
    return sorted(late_ms)


async def run(options: argparse.Namespace) -> dict[str, object]:
    """Both parts."""
    value = bytes(options.value_bytes)
    async with Cluster(brokers=options.brokers) as cluster, cluster.client() as client:
        await client.admin.create_topic(
            "jobs", partitions=options.partitions, replication_factor=min(3, options.brokers)
        )
        now_ms = int(time.time() * 1000)
        await schedule(client, [now_ms + DAY_MS] * 1_000, value)
        await asyncio.sleep(options.settle_seconds)
        before = resident_bytes(cluster)
        now_ms = int(time.time() * 1000)
        spent_before = spent_s(cluster)
        seconds = await schedule(client, [now_ms + DAY_MS + number for number in range(options.pending)], value)
        peak = resident_bytes(cluster)
        await asyncio.sleep(STORE_LAG_S)
        spent = zip(("brokers", "client"), spent_before, spent_s(cluster), strict=True)
        cost_us = {
            name: round(1e6 * (end - start) / options.pending, 1) for name, start, end in spent if options.pending
        }
        await asyncio.sleep(options.settle_seconds)
        after = resident_bytes(cluster)
        count = options.rate * options.seconds
        first_ms = int(time.time() * 1000) + LEAD_MS + 1000 * count // 5_000
        due_ms = [first_ms + 1000 * number // options.rate for number in range(count)]
        await schedule(client, due_ms, value)
        late_ms = await receive(client, due_ms)
    return {
        "options": vars(options),
        "scheduled_per_s": round(options.pending / seconds) if options.pending else None,
        "processor_us_per_record": cost_us,
        "memory_mib": {key: round((after[key] - before[key]) / MIB, 1) for key in before},
        "memory_peak_mib": {key: round((peak[key] - before[key]) / MIB, 1) for key in before},
        "late_ms": {
            "p50": round(late_ms[len(late_ms) // 2]),
            "p99": round(late_ms[len(late_ms) * 99 // 100]),
            "max": round(late_ms[-1]),
        },
    }


def main() -> None:
    """Read the options, run, print."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--pending", type=int, default=1_000_000)
    parser.add_argument("--rate", type=int, default=2_000)
    parser.add_argument("--seconds", type=int, default=60)
    parser.add_argument("--partitions", type=int, default=12)
    parser.add_argument("--brokers", type=int, default=3)
    parser.add_argument("--value-bytes", type=int, default=100)
    parser.add_argument("--settle-seconds", type=float, default=15, help="the pause before memory is measured")
    print(json.dumps(asyncio.run(run(parser.parse_args())), indent=2))


if __name__ == "__main__":
    main()
