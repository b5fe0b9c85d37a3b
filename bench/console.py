"""Measures the web console against three brokers. Prints one JSON object.

    python bench/console.py pages [--requests 20] [--topics 10]
    python bench/console.py cost [--rounds 3] [--seconds 30] [--topics 10] [--path /]

pages  the latency of each page while another process writes records of 100 B as fast as the cluster takes them
cost   the CPU time of all brokers, alternately without a console and with one whose page is refreshed as by a browser

The cluster has `--topics` topics of three partitions, five lagging groups, and two queues with 500 dead letters each.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import statistics
import sys
import time
from asyncio.subprocess import PIPE, Process
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import httpx
import psutil

import logcluster
from logcluster.cli.bench.report import machine_facts, percentile
from logcluster.client.client import Client
from logcluster.testing import Cluster

Figures = dict[str, Any]
PAGE_MS_MAX = 200
CORE_PERCENT_MAX = 2
REFRESH_S = 5
WARM_UP_S = 12
"""A new console fetches everything once, and lists the topics twice."""
DEAD_LETTERS = 500
VALUE = b'{"order": 12345, "customer": "ann@example.net", "status": "paid", "note": "' + b"x" * 23 + b'"}'
PAGES = (
    "/", "/brokers", "/brokers/0", "/brokers/0/partitions", "/brokers/0/settings",
    "/topics", "/create-topic", "/topics/load", "/topics/load/settings", "/topics/load/messages", "/topics/load/0/0",
    "/topics/load/produce", "/groups", "/groups/group-0", "/groups/group-0/reset", "/queues", "/queues/queue-0",
    "/queues/queue-0/dead-letters", "/dead-letters", "/schedules", "/transactions", "/users", "/acls", "/quotas",
)  # fmt: skip


async def populate(client: Client, topic_count: int) -> None:
    await client.admin.create_topic("load", partitions=6, config={"retention.bytes": str(256 * 1024 * 1024)})
    for name in ("jobs", *(f"topic-{number}" for number in range(topic_count))):
        await client.admin.create_topic(name, partitions=3)
    async with client.producer() as producer:
        await producer.send_many("jobs", [VALUE] * DEAD_LETTERS)
        for partition in range(6):
            await producer.send_many("load", [VALUE] * 1_000, partition=partition)
    for number in range(5):
        await client.admin.groups.alter_offsets(f"group-{number}", {("load", one): 0 for one in range(6)})
    for number in range(2):
        async with client.queue("jobs", group=f"queue-{number}", prefetch=DEAD_LETTERS) as queue:
            rejections = []
            async for job in queue:
                rejections.append(asyncio.create_task(job.reject(reason="the address is invalid")))
                if len(rejections) == DEAD_LETTERS:
                    break
            await asyncio.gather(*rejections)


@asynccontextmanager
async def running(*arguments: str) -> AsyncIterator[Process]:
    process = await asyncio.create_subprocess_exec(sys.executable, *arguments, stdout=PIPE)
    try:
        yield process
    finally:
        if process.returncode is None:
            process.terminate()
        await process.communicate()


@asynccontextmanager
async def console(cluster: Cluster) -> AsyncIterator[tuple[httpx.AsyncClient, int]]:
    """Start a console, and return a client for it and its process ID."""
    arguments = "-m", "logcluster", "console", "--bootstrap", cluster.bootstrap, "--port", "0", "-o", "json"
    async with running(*arguments) as process:
        assert process.stdout is not None
        url = json.loads(await process.stdout.readuntil(b"}"))["url"]
        async with httpx.AsyncClient(base_url=url, trust_env=False, timeout=60) as browser:
            yield browser, process.pid


def cpu_seconds(*pids: int | None) -> float:
    return sum(sum(psutil.Process(pid).cpu_times()[:2]) for pid in pids if pid is not None)


async def write(bootstrap: str) -> None:
    """Write to the topic `load` until terminated."""
    async with logcluster.connect(bootstrap) as client, client.producer(compression="none") as producer:

        async def write_to(partition: int) -> None:
            while True:
                await producer.send_many("load", [VALUE] * 10_000, partition=partition)

        await asyncio.gather(*map(write_to, range(6)))


async def pages(cluster: Cluster, client: Client, options: argparse.Namespace) -> Figures:
    times_ms: dict[str, list[float]] = {path: [] for path in PAGES}
    used_s = dict.fromkeys(PAGES, 0.0)
    async with console(cluster) as (browser, pid), running(__file__, "write", "--bootstrap", cluster.bootstrap):
        for path in PAGES:
            (await browser.get(path)).raise_for_status()
        await asyncio.sleep(3)
        written, started_s = sum(await client.admin.list_offsets("load")), time.perf_counter()
        for _ in range(options.requests):
            for path in PAGES:
                before_s, used_before_s = time.perf_counter(), cpu_seconds(pid)
                response = await browser.get(path)
                times_ms[path].append((time.perf_counter() - before_s) * 1000)
                used_s[path] += cpu_seconds(pid) - used_before_s
                if response.status_code != httpx.codes.NOT_FOUND or path != "/topics/load/0/0":  # retention
                    response.raise_for_status()
        written = sum(await client.admin.list_offsets("load")) - written
        elapsed_s = time.perf_counter() - started_s
    figures = {
        path: {
            "p50_ms": round(percentile(sorted(times), 50)),
            "p95_ms": round(percentile(sorted(times), 95)),
            "max_ms": round(max(times)),
            "console_cpu_ms": round(used_s[path] * 1000 / len(times), 1),
        }
        for path, times in times_ms.items()
    }
    return {
        "records_per_s": round(written / elapsed_s),
        "pages": figures,
        "target_ms": PAGE_MS_MAX,
        "p95_over_target": [path for path, found in figures.items() if found["p95_ms"] > PAGE_MS_MAX],
    }


async def refresh(browser: httpx.AsyncClient, path: str, seconds: float) -> None:
    deadline_s = time.perf_counter() + seconds
    while (left_s := deadline_s - time.perf_counter()) > 0:
        (await browser.get(path, headers={"X-Console-Refresh": "1"})).raise_for_status()
        await asyncio.sleep(min(REFRESH_S, left_s))


async def cost(cluster: Cluster, _client: Client, options: argparse.Namespace) -> Figures:
    brokers = [cluster.pid(broker_id) for broker_id in cluster.broker_ids]
    percents: dict[str, list[float]] = {"brokers_without": [], "brokers_with": [], "console": []}

    def note(name: str, used_s: float, started_s: float) -> None:
        percents[name].append(round(100 * used_s / (time.perf_counter() - started_s), 2))

    await asyncio.sleep(REFRESH_S)
    for _ in range(options.rounds):
        used_s, started_s = cpu_seconds(*brokers), time.perf_counter()
        await asyncio.sleep(options.seconds)
        note("brokers_without", cpu_seconds(*brokers) - used_s, started_s)
        async with console(cluster) as (browser, pid):
            await refresh(browser, options.path, WARM_UP_S)
            used_s, own_s, started_s = cpu_seconds(*brokers), cpu_seconds(pid), time.perf_counter()
            await refresh(browser, options.path, options.seconds)
            note("brokers_with", cpu_seconds(*brokers) - used_s, started_s)
            note("console", cpu_seconds(pid) - own_s, started_s)
    pairs = zip(percents["brokers_with"], percents["brokers_without"], strict=True)
    return {
        "path": options.path,
        "percent_of_a_core": percents,
        "added_percent_of_a_core": round(statistics.median(opened - closed for opened, closed in pairs), 2),
        "target_percent": CORE_PERCENT_MAX,
    }


async def measure(options: argparse.Namespace) -> Figures:
    async with Cluster(brokers=3) as cluster, cluster.client() as client:
        await populate(client, options.topics)
        figures = await (pages if options.part == "pages" else cost)(cluster, client, options)
    return {"machine": machine_facts(), "topics": options.topics, **figures}


def positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return int(text)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("part", choices=("pages", "cost", "write"), metavar="pages|cost")
    parser.add_argument("--topics", type=positive, default=10)
    parser.add_argument("--requests", type=positive, default=20, help="for each page")
    parser.add_argument("--rounds", type=positive, default=3)
    parser.add_argument("--seconds", type=positive, default=30, help="of each half of a round")
    parser.add_argument("--path", default="/", help="the open page")
    parser.add_argument("--bootstrap", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.part == "write":
        asyncio.run(write(options.bootstrap))
    else:
        print(json.dumps(asyncio.run(measure(options)), indent=2))


if __name__ == "__main__":
    main()
