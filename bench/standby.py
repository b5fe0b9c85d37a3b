"""Measures how far a standby lags behind its source at a steady rate. Prints one JSON object.

python bench/standby.py [--mb-per-s 50] [--seconds 30] [--partitions 12] [--brokers 3]

Incompressible records of 1,000 bytes are written to one cluster, and `logcluster standby follow` copies them to
another. `record_lag_ms` is the time from the acknowledgement of a probe record until a consumer of the standby has it.
`status_lag_ms` is the lag that `standby status` shows: the age of the newest complete cut. Both leave out the first
seconds. If `source_mb_per_s` is below the requested rate, the machine is too small for both clusters.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import random
import subprocess
import sys
import time

import psutil

from logcluster import Client
from logcluster.apps.standby import read_status
from logcluster.testing import Cluster

VALUE_SIZE_BYTES = 1_000
VALUES_PER_SEND = 100
SENDS_IN_FLIGHT_MAX = 64
WARM_UP_S = 3
SAMPLE_INTERVAL_S = 0.05
CATCH_UP_TIMEOUT_S = 300


async def write(source: Client, options: argparse.Namespace) -> float:
    """Write at the requested rate, and return the rate that was reached, in MB/s."""
    generator = random.Random(1)
    values = [generator.randbytes(VALUE_SIZE_BYTES) for _ in range(VALUES_PER_SEND)]
    send_mb = VALUES_PER_SEND * VALUE_SIZE_BYTES / 1e6
    room, count, began = asyncio.Semaphore(SENDS_IN_FLIGHT_MAX), 0, time.perf_counter()
    async with source.producer(compression="none") as producer, asyncio.TaskGroup() as sends:
        while (elapsed := time.perf_counter() - began) < WARM_UP_S + options.seconds:
            await asyncio.sleep(max(0, count * send_mb / options.mb_per_s - elapsed))
            await room.acquire()
            send = sends.create_task(producer.send_many("load", values, partition=count % options.partitions))
            send.add_done_callback(lambda _: room.release())
            count += 1
    return count * send_mb / (time.perf_counter() - began)


async def record_lags(source: Client, standby: Client, seconds: float) -> list[float]:
    """Probes are sent on a schedule, so that a stall counts for every probe that it delays."""
    await asyncio.sleep(WARM_UP_S)
    count = int(seconds / SAMPLE_INTERVAL_S)
    acknowledged, arrived = {}, {}

    async def receive() -> None:
        async with standby.consumer("probe", start="earliest") as consumer:
            async for record in consumer:
                arrived[record.offset] = time.perf_counter()
                if len(arrived) == count:
                    return

    async def send() -> None:
        acknowledged[(await producer.send("probe", b"")).offset] = time.perf_counter()

    async with source.producer() as producer, asyncio.TaskGroup() as tasks:
        tasks.create_task(receive())
        for _ in range(count):
            tasks.create_task(send())
            await asyncio.sleep(SAMPLE_INTERVAL_S)
    return [max(0, arrived[offset] - at) * 1_000 for offset, at in acknowledged.items()]


async def status_lags(standby: Client, seconds: float) -> list[float]:
    await asyncio.sleep(WARM_UP_S)
    lags, end = [], time.perf_counter() + seconds
    while time.perf_counter() < end:
        lags.append((await read_status(standby)).lag_ms)
        await asyncio.sleep(random.uniform(0.2, 0.8))  # not in step with the cuts
    return lags


def summary(samples: list[float]) -> dict[str, int]:
    ordered = sorted(samples)
    shares = {"p50": 0.5, "p99": 0.99, "max": 1}
    return {name: round(ordered[round(share * (len(ordered) - 1))]) for name, share in shares.items()}


async def measure(source: Client, standby: Client, follower: psutil.Popen, options: argparse.Namespace) -> dict:
    while (await read_status(standby)).lag_ms is None:
        if follower.poll() is not None:
            raise RuntimeError("the follower has exited")
        await asyncio.sleep(0.2)
    cpu_before, began = sum(follower.cpu_times()[:2]), time.perf_counter()
    rate, records, statuses = await asyncio.gather(
        write(source, options), record_lags(source, standby, options.seconds), status_lags(standby, options.seconds)
    )
    return {
        "source_mb_per_s": round(rate, 1),
        "record_lag_ms": summary(records),
        "status_lag_ms": summary(statuses),
        "follower_cores": round((sum(follower.cpu_times()[:2]) - cpu_before) / (time.perf_counter() - began), 2),
        "follower_rss_mb": round(follower.memory_info().rss / 1e6),
    }


async def run(options: argparse.Namespace) -> dict:
    async with (
        Cluster(options.brokers) as first,
        Cluster(options.brokers) as second,
        first.client() as source,
        second.client() as standby,
    ):
        await source.admin.create_topic("load", partitions=options.partitions)
        await source.admin.create_topic("probe", partitions=1)
        words = ["standby", "follow", "--source", first.bootstrap, "--bootstrap", second.bootstrap]
        with psutil.Popen([sys.executable, "-m", "logcluster", *words], stdout=subprocess.DEVNULL) as follower:
            try:
                async with asyncio.timeout(options.seconds + CATCH_UP_TIMEOUT_S):
                    return await measure(source, standby, follower, options)
            finally:
                follower.terminate()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--mb-per-s", type=float, default=50)
    parser.add_argument("--seconds", type=int, default=30)
    parser.add_argument("--partitions", type=int, default=12)
    parser.add_argument("--brokers", type=int, default=3, help="of each cluster")
    options = parser.parse_args()
    if min(vars(options).values()) <= 0:
        parser.error("all values must be above 0")
    print(json.dumps(vars(options) | asyncio.run(run(options)), indent=2))


if __name__ == "__main__":
    main()
