"""Measures the cost of idle clients to a broker. Prints one JSON object.

python bench/clients.py [--plain N] [--grouped N] [--seconds S] [--processes P]

One broker, and beside it processes with consumers that wait for records which do not come, each with a client, and so
with connections, of its own. `plain` ones read a topic of one partition; `grouped` ones are members of groups of ten,
which share a topic of ten. Memory is what the broker has more than before they came, CPU time what it spends more
while all of them wait.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import re
import sys
import urllib.request
from asyncio.subprocess import PIPE, Process
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import psutil

import logcluster
from logcluster.testing import Cluster

TOPICS = 10
"""Of one partition each, and partitions of the topic that groups share."""
SHARED = "shared"
AT_ONCE = 20
SETTLE_S = 10
REQUESTS = re.compile(r'^logcluster_broker_requests_total\{.*api="(\w+)".*\} (\S+)$', re.MULTILINE)


async def wait_for_records(bootstrap: str, first: int, count: int, *, is_grouped: bool) -> None:
    """Open consumers, say so, and end with the input."""
    gate = asyncio.Semaphore(AT_ONCE)
    opened = asyncio.Event()
    left = count

    async def consume(number: int) -> None:
        nonlocal left
        topic = SHARED if is_grouped else f"idle-{number % TOPICS}"
        options: dict[str, Any] = {"group": f"group-{number // TOPICS}"} if is_grouped else {}
        async with AsyncExitStack() as stack:
            async with gate:
                client = await stack.enter_async_context(logcluster.connect(bootstrap, connect_timeout_ms=60_000))
                consumer = await stack.enter_async_context(client.consumer(topic, **options))
            left -= 1
            if not left:
                opened.set()
            async for _ in consumer:
                pass

    tasks = [asyncio.create_task(consume(number)) for number in range(first, first + count)]
    waiting = asyncio.create_task(opened.wait())
    await asyncio.wait([*tasks, waiting], return_when=asyncio.FIRST_COMPLETED)
    if not waiting.done():
        sys.exit("a consumer exited before all consumers had started")
    print("open", flush=True)
    await asyncio.to_thread(sys.stdin.read)


class Broker:
    """The process that is measured."""

    def __init__(self, cluster: Cluster) -> None:
        (broker_id,) = cluster.broker_ids
        self._process = psutil.Process(cluster.pid(broker_id))
        self._metrics = f"http://127.0.0.1:{cluster.node(broker_id).ports.http}/metrics"

    def memory_mb(self) -> float:
        return float(self._process.memory_info().rss) / 1e6

    async def spent_s(self, seconds: float) -> float:
        """CPU time that it spends within so many seconds from now on."""
        before = sum(self._process.cpu_times()[:2])
        await asyncio.sleep(seconds)
        return float(sum(self._process.cpu_times()[:2]) - before)

    async def requests(self) -> dict[str, float]:
        """How many of each kind were answered so far."""
        text = await asyncio.to_thread(lambda: urllib.request.urlopen(self._metrics).read().decode())
        counts: dict[str, float] = {}
        for api, count in REQUESTS.findall(text):
            counts[api] = counts.get(api, 0) + float(count)
        return counts


async def measure(count: int, seconds: float, processes: int, *, is_grouped: bool) -> dict[str, object]:
    """One broker, and so many consumers."""
    settings = {"listeners": {"connections_max": 2 * count + 100}}
    async with Cluster(brokers=1, settings=settings) as cluster:
        async with cluster.client() as client:
            await client.admin.create_topic(SHARED, partitions=TOPICS, replication_factor=1)
            for number in range(TOPICS):
                await client.admin.create_topic(f"idle-{number}", partitions=1, replication_factor=1)
            async with client.consumer(SHARED, group="first"):  # makes the internal topic
                await asyncio.sleep(1)
        broker = Broker(cluster)
        await asyncio.sleep(SETTLE_S)
        alone_s = await broker.spent_s(seconds)
        before_mb = broker.memory_mb()
        workers: list[Process] = []
        try:
            for index in range(processes):
                share = range(count * index // processes, count * (index + 1) // processes)
                kind = "grouped" if is_grouped else "plain"
                arguments = ("--work", cluster.bootstrap, str(share.start), str(len(share)), kind)
                workers.append(
                    await asyncio.create_subprocess_exec(
                        sys.executable, str(Path(__file__)), *arguments, stdin=PIPE, stdout=PIPE
                    )
                )
            for worker in workers:
                assert worker.stdout is not None
                if await worker.stdout.readline() != b"open\n":
                    sys.exit("not all consumers could be opened")
            await asyncio.sleep(SETTLE_S)
            requests = await broker.requests()
            cpu_s = await broker.spent_s(seconds) - alone_s
            after = await broker.requests()
            more_mb = broker.memory_mb() - before_mb
        finally:
            for worker in workers:
                worker.kill()
                await worker.wait()
    return {
        "consumers": count,
        "memory_mb": round(more_mb, 1),
        "memory_kb_each": round(more_mb * 1e3 / count, 1),
        "cpu_percent": round(100 * cpu_s / seconds, 1),
        "cpu_us_per_s_each": round(1e6 * cpu_s / seconds / count, 1),
        "requests_per_s": {
            api: round((number - requests.get(api, 0)) / seconds, 1)
            for api, number in after.items()
            if number != requests.get(api, 0)
        },
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--plain", type=int, default=1_000, help="consumers without a group; 0 skips them")
    parser.add_argument("--grouped", type=int, default=200, help="consumers in groups; 0 skips them")
    parser.add_argument("--seconds", type=float, default=30.0, help="duration of the measurement")
    parser.add_argument("--processes", type=int, default=2, help="number of consumer processes")
    parser.add_argument("--work", nargs=4, help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.work:
        bootstrap, first, count, kind = arguments.work
        asyncio.run(wait_for_records(bootstrap, int(first), int(count), is_grouped=kind == "grouped"))
        return
    result: dict[str, object] = {}
    for name in ("plain", "grouped"):
        if count := getattr(arguments, name):
            result[name] = asyncio.run(
                measure(count, arguments.seconds, arguments.processes, is_grouped=name == "grouped")
            )
    print(json.dumps(result, indent=2))


if __name__ == "__main__":
    main()
