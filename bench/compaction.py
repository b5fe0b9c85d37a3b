"""Measures the effect of compaction on producers. Prints one JSON object.

python bench/compaction.py [--pairs N] [--keys N] [--records N] [--processor-percent N]

A producer writes records of 100 bytes to three brokers as fast as it can, by turns with compaction and without. The
brokers compact another topic meanwhile, in which each key stands twice. `lost_percent` is the median over the pairs,
with its quartiles. Before each measured run comes a short one, so that it shows a load that lasts. At the end nobody
writes, and the brokers show how fast they compact then.

`foreign_cores` is what other programs took of the machine. If that is more than a tenth of a core, the loss says
little; `compaction_cores`, what all brokers together used more, still holds.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import re
import statistics
import sys
import time
import urllib.request

import psutil

from logcluster.cli.bench.report import Figures, Target
from logcluster.cli.bench.workloads import TopicShape, produce_once
from logcluster.testing import Cluster

TOPIC = "keys"
PARTITIONS = 60
"""Small ones, so that compaction soon ends when the topic no longer wants it."""
VALUE_SIZE_BYTES = 100
SHAPE = TopicShape(partitions=6, replication_factor=3, flush_mode="sync")
SETTLE_S = 3
"""Until brokers take the machine for idle."""
IDLE_S = 5
METRIC = re.compile(r"^logcluster_compaction_(\w+?)(?:_total)? (\S+)$", re.MULTILINE)


def busy_s() -> float:
    """CPU time that all programs together have used, this one's left out."""
    times = psutil.cpu_times()
    busy = times.user + times.nice + times.system + times.irq + times.softirq + times.steal
    return float(busy - time.process_time())


class Compacting:
    """Turns compaction on and off, and knows how far it is; sizes are sums over the brokers."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    def _metrics(self) -> list[dict[str, float]]:
        found = []
        for broker_id in self._cluster.broker_ids:
            url = f"http://127.0.0.1:{self._cluster.node(broker_id).ports.http}/metrics"
            text = urllib.request.urlopen(url).read().decode()
            found.append({name: float(value) for name, value in METRIC.findall(text)})
        return found

    async def begin(self) -> None:
        """Let the brokers compact; returns when all are at it."""
        await self._set_policy("compact")
        while not all(broker["remaining_bytes"] for broker in self._metrics()):
            self.check()
            await asyncio.sleep(0.05)

    async def end(self) -> None:
        """Returns when none is at it any more."""
        await self._set_policy("delete")
        while any(broker["remaining_bytes"] for broker in self._metrics()):
            await asyncio.sleep(0.05)

    def check(self) -> None:
        """End the program if a broker has nothing left to compact."""
        if any(broker["logs"] == PARTITIONS for broker in self._metrics()):
            sys.exit("compaction finished too early: use more --keys or fewer --pairs")

    def read_bytes(self) -> float:
        """By passes that have ended."""
        return sum(broker["read_bytes"] for broker in self._metrics())

    async def _set_policy(self, policy: str) -> None:
        async with self._cluster.client() as client:
            await client.admin.alter_topic(TOPIC, {"cleanup.policy": policy})


async def fill(cluster: Cluster, key_count: int) -> None:
    """Write each key twice."""
    value = bytes(range(VALUE_SIZE_BYTES))
    config = {"min.cleanable.dirty.ratio": 0.01}
    async with cluster.client() as client:
        await client.admin.create_topic(TOPIC, partitions=PARTITIONS, replication_factor=3, config=config)
        async with client.producer(compression="none") as producer:
            for partition in range(PARTITIONS):
                keys = [(b"user-%012d" % number, value) for number in range(key_count // PARTITIONS)]
                await producer.send_many(TOPIC, keys * 2, partition=partition)


async def measure(pairs: int, keys: int, records: int, processor_percent: int | None) -> dict[str, object]:
    settings: dict[str, dict[str, object]] = {
        "broker": {"compaction_check_interval_ms": 500},
        "data": {"segment_bytes_max": 1 << 20, "checkpoint_interval_ms": 500},
    }
    if processor_percent is not None:
        settings["broker"]["compaction_processor_percent"] = processor_percent
    async with Cluster(brokers=3, settings=settings) as cluster:
        target = Target(cluster.bootstrap, {}, cluster)
        compacting = Compacting(cluster)

        async def run(count: int) -> Figures:
            before_s = busy_s()
            figures = await produce_once(
                target, records=count, size_bytes=VALUE_SIZE_BYTES, shape=SHAPE, producer_options={}
            )
            foreign_s = busy_s() - before_s - figures["broker_cpu_s"]
            return {**figures, "foreign_cores": max(0.0, foreign_s / figures["seconds"])}

        async def produce() -> Figures:
            await run(records // 3)
            return await run(records)

        async def produce_beside() -> Figures:
            await compacting.begin()
            figures = await produce()
            compacting.check()
            await compacting.end()
            return figures

        await fill(cluster, keys)
        await produce()
        found: list[tuple[Figures, Figures]] = []
        for number in range(pairs):
            if number % 2:
                without, beside = await produce(), await produce_beside()
            else:
                beside, without = await produce_beside(), await produce()
            found.append((without, beside))
            rates = [f"{run['records_per_s']}/s ({run['foreign_cores']:.2f})" for run in (without, beside)]
            print(*rates, file=sys.stderr, flush=True)
        await compacting.begin()
        await asyncio.sleep(SETTLE_S)
        before_bytes, began_s = compacting.read_bytes(), time.perf_counter()
        await asyncio.sleep(IDLE_S)
        idle_mb_s = (compacting.read_bytes() - before_bytes) / 3e6 / (time.perf_counter() - began_s)
    lost = [100 * (1 - beside["records_per_s"] / without["records_per_s"]) for without, beside in found]
    cores = [
        beside["broker_cpu_s"] / beside["seconds"] - without["broker_cpu_s"] / without["seconds"]
        for without, beside in found
    ]
    return {
        "records_per_s": statistics.median(without["records_per_s"] for without, _ in found),
        "records_per_s_while_compacting": statistics.median(beside["records_per_s"] for _, beside in found),
        "lost_percent": [round(share, 1) for share in statistics.quantiles(lost, n=4)],
        "compaction_cores": round(statistics.median(cores), 2),
        "foreign_cores": round(statistics.median(run["foreign_cores"] for pair in found for run in pair), 2),
        "compaction_mb_s_idle": round(idle_mb_s, 1),
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--pairs", type=int, default=8, help="pairs of runs, with and without compaction")
    parser.add_argument("--keys", type=int, default=1_500_000, help="keys in the compacted topic")
    parser.add_argument("--records", type=int, default=1_000_000, help="records written by each run")
    parser.add_argument(
        "--processor-percent", type=int, help="CPU share of compaction under load; 100: never throttled"
    )
    arguments = parser.parse_args()
    result = asyncio.run(measure(arguments.pairs, arguments.keys, arguments.records, arguments.processor_percent))
    print(json.dumps(result, indent=2))


if __name__ == "__main__":
    main()
