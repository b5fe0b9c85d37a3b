"""Measures three brokers with thousands of partitions. Prints one JSON object.

    python bench/partitions.py [create] [failover] [restart] [idle] [full] [--partitions 3000] [--kills 3]

create    the longest wait of another program's writer, on another topic, while a topic of so many partitions is
          created and each of them written to
failover  a broker that leads a third of them is killed with -9: until a record to each of those is acknowledged,
          from a producer that has written before
restart   a broker is stopped with SIGTERM and started again, then all are stopped at once
idle      CPU time and memory of brokers with 10,000 partitions that nobody uses
full      brokers with 10,000 replicas and 5,000 Kafka connections each, under a limit of 8,192 open files: every
          partition is written to three times and read, while each connection makes a request every 10 seconds

Each part has a cluster of its own. `loop_lag_ms_max` is a bound that the worst lag of an event loop kept, as
`logcluster_event_loop_lag_seconds` has them, of all brokers that live through the part.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import re
import resource
import socket
import struct
import sys
import time
import urllib.request
from asyncio.subprocess import PIPE
from collections.abc import Awaitable, Callable, Iterable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import logcluster
from logcluster.apps.overview.scraped_metrics import Metrics, event_loop_lag, parse_metrics
from logcluster.cli.bench.report import Target, machine_facts, percentile
from logcluster.client.client import Client
from logcluster.client.producer import Producer
from logcluster.testing import Cluster

Figures = dict[str, Any]
IDLE_PARTITIONS = 10_000
IDLE_SECONDS = 20
FULL_OPEN_FILES = 8_192
FULL_CONNECTIONS = 5_000
FULL_REQUEST_INTERVAL_S = 10
API_VERSIONS = struct.pack(">ihhih", 10, 18, 0, 1, -1)
WRITES_PER_S = 100
TIMEOUT_MS = 300_000


def scrape(cluster: Cluster, broker_id: int) -> str:
    """What a broker measures of itself; blocks."""
    url = f"http://127.0.0.1:{cluster.node(broker_id).ports.http}/metrics"
    with urllib.request.urlopen(url, timeout=60) as answer:
        return str(answer.read().decode())


class LoopLags:
    """The worst lag of the brokers' event loops between two looks; a broker that was restarted is left out."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._before: dict[int, Metrics] = {}

    async def look(self) -> float:
        """A bound, in milliseconds, since the last look."""
        worst = 0.0
        for broker_id in self._cluster.broker_ids:
            if self._cluster.pid(broker_id) is None:
                continue
            after = parse_metrics(await asyncio.to_thread(scrape, self._cluster, broker_id))
            before = self._before.get(broker_id)
            if before is not None:
                worst = max(worst, (event_loop_lag(before, after)[1] or 0) * 1000)
            self._before[broker_id] = after
        return worst


async def create_topic(client: Client, name: str, partitions: int, replicas: int = 3) -> None:
    await client.admin.create_topic(name, partitions=partitions, replication_factor=replicas, timeout_ms=TIMEOUT_MS)


async def write_everywhere(producer: Producer, topic: str, partitions: Iterable[int], begin: float) -> list[float]:
    """Write one record to each partition at once; milliseconds from `begin` to each acknowledgement, sorted."""
    waits: list[float] = []

    async def write(partition: int) -> None:
        await producer.send(topic, b"x" * 100, partition=partition)
        waits.append((time.perf_counter() - begin) * 1000)

    await asyncio.gather(*[write(partition) for partition in partitions])
    return sorted(waits)


async def write_beside(bootstrap: str) -> None:
    """What a process of its own does: write a record every few milliseconds until stdin ends, then print the waits.

    A line on stdin has it forget what was before. In the process that creates and fills thousands of partitions it
    would measure how long that one is busy.
    """
    loop = asyncio.get_running_loop()
    commands = asyncio.StreamReader()
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(commands), sys.stdin)
    waits: list[float] = []

    async def write() -> None:
        async with logcluster.connect(bootstrap) as client, client.producer() as producer:
            while True:
                begin = time.perf_counter()
                await producer.send("beside", b"x" * 100)
                waits.append((time.perf_counter() - begin) * 1000)
                await asyncio.sleep(1 / WRITES_PER_S)

    writing = asyncio.create_task(write())
    while await commands.readline():
        waits.clear()
    if writing.done():
        writing.result()  # it has failed
    writing.cancel()
    print(json.dumps(waits))


async def create(partitions: int, _kills: int) -> Figures:
    """Measure the longest stall of another writer while a large topic is created and written to."""
    async with Cluster() as cluster, cluster.client() as client:
        await create_topic(client, "beside", 3)
        command = [sys.executable, __file__, "--write-beside", cluster.bootstrap]
        writer = await asyncio.create_subprocess_exec(*command, stdin=PIPE, stdout=PIPE)
        assert writer.stdin is not None
        await asyncio.sleep(2)
        lags = LoopLags(cluster)
        await lags.look()
        writer.stdin.write(b"\n")
        begin = time.perf_counter()
        await create_topic(client, "large", partitions)
        create_ms = (time.perf_counter() - begin) * 1000
        async with client.producer() as producer:
            each = await write_everywhere(producer, "large", range(partitions), begin)
        waits = sorted(json.loads((await writer.communicate())[0]))
        return {
            "create_ms": round(create_ms),
            "each_writable_ms": round(each[-1]),
            "writer_wait_p50_ms": round(percentile(waits, 50), 1),
            "writer_wait_max_ms": round(waits[-1], 1),
            "loop_lag_ms_max": await lags.look(),
        }


async def failover(partitions: int, kills: int) -> Figures:
    """Measure how long writes stop when a broker that leads a third of the partitions is killed."""
    runs: list[Figures] = []
    async with Cluster() as cluster, cluster.client() as client, client.producer() as producer:
        await create_topic(client, "large", partitions)
        await write_everywhere(producer, "large", range(partitions), 0)
        for number in range(kills):
            victim = cluster.broker_ids[number % 3]
            led = await wait_balanced(client, "large", victim)
            await wait_flushed(cluster)
            lags = LoopLags(cluster)
            await lags.look()
            begin = time.perf_counter()
            await cluster.kill(victim)
            waits = await write_everywhere(producer, "large", led, begin)
            run = {"led": len(led), "half_ms": round(percentile(waits, 50)), "each_ms": round(waits[-1])}
            runs.append({**run, "loop_lag_ms_max": await lags.look()})
            await cluster.start(victim)
    return {"each_ms_worst": max(run["each_ms"] for run in runs), "kills": runs}


async def wait_balanced(client: Client, topic: str, leader_id: int) -> list[int]:
    """The partitions that a broker leads, once they are a third of all and every replica is in sync."""
    deadline = time.monotonic() + TIMEOUT_MS / 1000
    while True:
        partitions = (await client.admin.describe_topic(topic)).partitions
        led = [partition.partition for partition in partitions if partition.leader_id == leader_id]
        if abs(3 * len(led) - len(partitions)) <= 3 and all(len(one.in_sync_replicas) == 3 for one in partitions):
            await asyncio.sleep(2)
            return led
        if time.monotonic() > deadline:
            raise TimeoutError(f"broker {leader_id} leads {len(led)} of {len(partitions)} partitions")
        await asyncio.sleep(0.5)


async def wait_flushed(cluster: Cluster) -> None:
    """Wait until no log has anything to be synced: what the writes before have left is no part of the next failover."""
    deadline = time.monotonic() + TIMEOUT_MS / 1000
    while True:
        waiting = 0.0
        for broker_id in cluster.broker_ids:
            text = await asyncio.to_thread(scrape, cluster, broker_id)
            waiting += float(text.split("\nlogcluster_log_flushes_waiting ")[1].split()[0])
        if not waiting:
            return
        if time.monotonic() > deadline:
            raise TimeoutError(f"{waiting:.0f} logs are still waiting for a flush")
        await asyncio.sleep(0.5)


async def restart(partitions: int, _kills: int) -> Figures:
    """Measure a clean restart of one broker, and a simultaneous shutdown of all brokers."""
    async with Cluster() as cluster, cluster.client() as client:
        await create_topic(client, "large", partitions)
        async with client.producer() as producer:
            await write_everywhere(producer, "large", range(partitions), 0)
        broker_id = cluster.broker_ids[0]
        begin = time.perf_counter()
        await cluster.stop(broker_id)
        stopped = time.perf_counter()
        await cluster.start(broker_id)
        started = time.perf_counter()
        await wait_balanced(client, "large", broker_id)
        down = time.perf_counter()
        await cluster.processes.stop()
        return {
            "stop_ms": round((stopped - begin) * 1000),
            "start_ms": round((started - stopped) * 1000),
            "stop_all_ms": round((time.perf_counter() - down) * 1000),
            "clean_stops": sum("controlled_shutdown_timed_out" not in cluster.logs(one) for one in cluster.broker_ids),
        }


async def idle(_partitions: int, _kills: int) -> Figures:
    """Measure the CPU time and memory of brokers with 10,000 unused partitions."""
    async with Cluster() as cluster, cluster.client() as client:
        begin = time.perf_counter()
        await create_topic(client, "large", IDLE_PARTITIONS)
        create_ms = (time.perf_counter() - begin) * 1000
        await asyncio.sleep(10)
        target, lags = Target(cluster.bootstrap, {}, cluster), LoopLags(cluster)
        await lags.look()
        before, began = target.server_usage(), time.perf_counter()
        await asyncio.sleep(IDLE_SECONDS)
        after, seconds = target.server_usage(), time.perf_counter() - began
        return {
            "partitions": IDLE_PARTITIONS,
            "create_ms": round(create_ms),
            "cpu_percent_per_broker": round(100 * (after["broker_cpu_s"] - before["broker_cpu_s"]) / seconds / 3, 2),
            "broker_rss_mb_max": round(after["broker_rss_mb_max"]),
            "loop_lag_ms_max": await lags.look(),
        }


def hold_connections(port: int) -> None:
    """What a process of its own does: connect, print a line, and make Kafka requests until it is terminated."""

    def ask(connection: socket.socket) -> None:
        connection.sendall(API_VERSIONS)
        (size,) = struct.unpack(">i", connection.recv(4, socket.MSG_WAITALL))
        connection.recv(size, socket.MSG_WAITALL)

    connections = []
    for _ in range(FULL_CONNECTIONS):
        connections.append(socket.create_connection(("127.0.0.1", port)))
        ask(connections[-1])
    print(len(connections), flush=True)
    while True:
        for number, connection in enumerate(connections):
            ask(connection)
            if number % 50 == 0:
                time.sleep(50 * FULL_REQUEST_INTERVAL_S / FULL_CONNECTIONS)


def held_loops(cluster: Cluster) -> list[str]:
    """The turns above 100 ms that the brokers have logged, at most one per broker and second."""
    lines = (line for broker_id in cluster.broker_ids for line in cluster.logs(broker_id).splitlines())
    return [line for line in lines if "event_loop_held" in line]


async def full(_partitions: int, _kills: int) -> Figures:
    """Measure brokers with more partitions and connections than open files. It lowers this process's limit for good."""
    resource.setrlimit(resource.RLIMIT_NOFILE, (FULL_OPEN_FILES, FULL_OPEN_FILES))
    return {"one_broker": await fill(1), "three_brokers": await fill(3)}


async def fill(brokers: int) -> Figures:
    """Measure one cluster for `full`. Brokers that wait for a core have longer turns, so a single one is shown too."""
    settings = {"listeners": {"connections_max": FULL_CONNECTIONS}}
    async with Cluster(brokers, settings=settings) as cluster, cluster.client() as client, AsyncExitStack() as stack:
        held_at_start, lags = set(held_loops(cluster)), LoopLags(cluster)
        await lags.look()
        holders = []
        for broker_id in cluster.broker_ids:
            command = [sys.executable, __file__, "--hold-connections", str(cluster.node(broker_id).ports.kafka)]
            holders.append(await asyncio.create_subprocess_exec(*command, stdout=PIPE))
            stack.push_async_callback(holders[-1].wait)
            stack.callback(holders[-1].terminate)
        counts = [int(await holder.stdout.readline()) for holder in holders if holder.stdout is not None]
        await create_topic(client, "large", IDLE_PARTITIONS, brokers)
        rounds_ms = []
        async with client.producer(delivery_timeout_ms=TIMEOUT_MS) as producer:
            for _ in range(3):
                waits = await write_everywhere(producer, "large", range(IDLE_PARTITIONS), time.perf_counter())
                rounds_ms.append(round(waits[-1]))
        async with client.consumer("large", start="earliest", until="end") as consumer:
            read_count = len([record async for record in consumer])
        await asyncio.sleep(FULL_REQUEST_INTERVAL_S)  # and two checkpoints
        processes = [Path(f"/proc/{cluster.pid(broker_id)}") for broker_id in cluster.broker_ids]
        peaks_kib = [int(re.findall(r"VmHWM:\s*(\d+)", (one / "status").read_text())[0]) for one in processes]
        return {
            "connections": [n for n, holder in zip(counts, holders, strict=True) if holder.returncode is None],
            "each_written_ms": rounds_ms,
            "records_read": read_count,
            "open_files_max": max(len(list((one / "fd").iterdir())) for one in processes),
            "broker_peak_rss_mib_max": max(peaks_kib) // 1024,
            "loop_lag_ms_max": await lags.look(),
            "turns_above_100_ms": [line for line in held_loops(cluster) if line not in held_at_start],
        }


PARTS: dict[str, Callable[[int, int], Awaitable[Figures]]] = {
    "create": create,
    "failover": failover,
    "restart": restart,
    "idle": idle,
    "full": full,
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("parts", nargs="*", metavar="part", help=f"{', '.join(PARTS)}; default: all")
    parser.add_argument("--partitions", type=int, default=3_000)
    parser.add_argument("--kills", type=int, default=3)
    parser.add_argument("--write-beside", metavar="BOOTSTRAP", help=argparse.SUPPRESS)
    parser.add_argument("--hold-connections", metavar="PORT", type=int, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.hold_connections:
        hold_connections(options.hold_connections)
    if options.write_beside:
        asyncio.run(write_beside(options.write_beside))
        return
    result: Figures = {"machine": machine_facts(), "partitions": options.partitions}
    try:
        for part in sorted(options.parts or PARTS, key=lambda part: part == "full"):
            result[part] = asyncio.run(PARTS[part](options.partitions, options.kills))
    finally:
        print(json.dumps(result, indent=2))


if __name__ == "__main__":
    main()
