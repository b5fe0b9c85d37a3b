"""Measures tiered storage against SeaweedFS on this machine. Prints one JSON object.

    python -m bench.tiering produce cold move memory    # needs `weed`, and 25 GB of disk for `move`

produce  Three brokers. Slices of writes alternate between a plain and a tiered topic. A tiered slice ends when its
         uploads have, and each topic is deleted, so the processor time is complete. The rate counts only the time until
         the last acknowledgement.
cold     A partition that is only in the store is fetched from its leader, in turns with obstore alone reading the same
         objects. Then a tail reader's latency is measured on the same broker, in turns with and without such a read.
         Last, the store and the cold reader get only idle processor time, as a model of running on other machines.
move     One replica of a large partition moves to a broker that has none.
memory   The memory of one broker before and after it has uploaded many tiny segments to a folder, and has served reads
         from all over them.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import json
import multiprocessing
import os
import random
import statistics
import tempfile
import time
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from typing import Any

import psutil
from obstore.store import S3Store

import logcluster
from bench.ratios import compared, processor_s
from chaos.object_store import dummy_environment, seaweedfs
from logcluster import Client
from logcluster.client.admin.descriptions import ReplicaFacts
from logcluster.client.connections import call
from logcluster.model.limits import MIB, SEGMENT_SIZE_BYTES_DEFAULT
from logcluster.testing import Cluster
from logcluster.wire.gen.logcluster.v1.data_pb2 import FetchRequest
from logcluster.wire.status import error_from_detail

BUCKET = "bench"
VALUES = [random.Random(number).randbytes(1_000) for number in range(1_000)]
"""One megabyte that cannot be compressed."""
MB = 1_000_000
TIERED = {"remote.storage.enable": True, "local.retention.bytes": 0, "retention.ms": -1}
PROBE_INTERVAL_S = 0.005


@contextlib.contextmanager
def store(*, is_folder: bool) -> Iterator[dict[str, dict[str, object]]]:
    """Provide the store, and yield the brokers' settings."""
    if is_folder:
        with tempfile.TemporaryDirectory(prefix="logcluster-store-", dir="/dev/shm") as folder:
            yield {"tiering": {"url": Path(folder).as_uri()}}
        return
    with tempfile.TemporaryDirectory(prefix="logcluster-store-") as folder, seaweedfs(Path(folder), BUCKET) as endpoint:
        environment = dummy_environment(endpoint)
        os.environ.clear()
        os.environ.update(environment)
        yield {"tiering": {"url": f"s3://{BUCKET}", "endpoint": endpoint}}


@contextlib.asynccontextmanager
async def tiered_cluster(
    brokers: int, *, is_folder: bool = False, **settings: dict[str, object]
) -> AsyncIterator[tuple[Cluster, Client]]:
    with store(is_folder=is_folder) as tiering:
        async with Cluster(brokers, settings=tiering | settings) as cluster, cluster.client() as client:
            yield cluster, client


def pids(cluster: Cluster) -> list[int]:
    return [cluster.pid(broker_id) or 0 for broker_id in cluster.broker_ids]


def store_processes() -> list[psutil.Process]:
    return [child for child in psutil.Process().children() if child.name() == "weed"]


def run_only_when_idle(process: psutil.Process) -> None:
    """The process must have its own session, because Linux may share the processors between sessions first."""
    with contextlib.suppress(FileNotFoundError):
        Path(f"/proc/{process.pid}/autogroup").write_text("19")
    for thread in process.threads():
        with contextlib.suppress(ProcessLookupError):
            os.sched_setscheduler(thread.id, os.SCHED_IDLE, os.sched_param(0))


async def write(client: Client, topic: str, megabytes: int, *, partitions: int = 1) -> None:
    numbers = iter(range(megabytes))

    async def send() -> None:
        for number in numbers:
            await producer.send_many(topic, VALUES, partition=number % partitions)

    async with client.producer(compression="none") as producer:
        await asyncio.gather(*(send() for _ in range(8)))


async def wait_for_uploads(client: Client, topic: str, local_bytes_max: int) -> list[ReplicaFacts]:
    while True:
        replicas = await client.admin.describe_replicas([topic])
        if all(replica.size_bytes <= local_bytes_max for replica in replicas):
            return [replica for replica in replicas if replica.is_leader]
        await asyncio.sleep(0.1)


async def produce(options: argparse.Namespace) -> dict[str, Any]:
    partitions, segment_bytes, megabytes = 3, 32 * MIB, 1_000
    async with tiered_cluster(3, is_folder=options.folder) as (cluster, client):
        parts = {"broker": pids(cluster), "client": [os.getpid()]}
        if not options.folder:
            parts["store"] = [process.pid for process in store_processes()]

        async def one_slice(is_tiered: bool) -> dict[str, float]:
            config = {"segment.bytes": segment_bytes, **(TIERED if is_tiered else {})}
            await client.admin.create_topic("t", partitions=partitions, config=config)
            os.sync()
            began, began_processor_s = time.perf_counter(), {name: processor_s(ids) for name, ids in parts.items()}
            await write(client, "t", megabytes, partitions=partitions)
            seconds = time.perf_counter() - began
            if is_tiered:
                await wait_for_uploads(client, "t", 2 * segment_bytes)
            await client.admin.delete_topic("t")
            await asyncio.sleep(2)
            return {"mb_per_s": megabytes / seconds} | {
                f"{name}_processor_s_per_gb": (processor_s(ids) - began_processor_s[name]) / megabytes * 1_000
                for name, ids in parts.items()
            }

        async def pair(turn: int) -> tuple[dict[str, float], dict[str, float]]:
            found = {is_tiered: await one_slice(is_tiered) for is_tiered in (bool(turn % 2), not turn % 2)}
            return found[False], found[True]

        return {"plain_then_tiered": compared([await pair(turn) for turn in range(options.rounds)])}


async def fetch_range(client: Client, broker_id: int, topic: str, offsets: range) -> int:
    """Fetch batches one request after the other, without decoding them, and return their size."""
    data, offset, size_bytes = client._open().connections.stubs(broker_id).data, offsets.start, 0
    while offset < offsets.stop:
        request = FetchRequest(max_wait_ms=5_000, partitions=[{"topic": topic, "fetch_offset": offset}])
        for answer in (await call(data.Fetch, request, timeout_ms=30_000)).partitions:
            if answer.HasField("error"):
                raise error_from_detail(answer.error)
            offset, size_bytes = answer.next_offset, size_bytes + len(answer.batches)
    return size_bytes


def read_cold(bootstrap: str, broker_id: int, end_offset: int) -> float:
    """Returns MB/s. Runs in a process of its own, so that it does not delay the tail reader's event loop."""

    async def read() -> float:
        async with logcluster.connect(bootstrap) as client:
            await client.admin.describe_topic("cold")
            began = time.perf_counter()
            return await fetch_range(client, broker_id, "cold", range(end_offset)) / MB / (time.perf_counter() - began)

    return asyncio.run(read())


def read_directly() -> float:
    """Stream each segment with obstore alone, and return MB/s."""

    async def read() -> float:
        bucket = S3Store(BUCKET, client_options={"allow_http": True})
        paths = [entry["path"] for entry in await bucket.list().collect_async() if entry["path"].endswith(".segment")]
        began, size_bytes = time.perf_counter(), 0
        for path in paths:
            async for chunk in (await bucket.get_async(path)).stream(min_chunk_size=MIB):
                size_bytes += len(chunk)
        return size_bytes / MB / (time.perf_counter() - began)

    return asyncio.run(read())


async def tail_p99_ms(client: Client, meanwhile: asyncio.Future[Any]) -> dict[str, float]:
    """The time from each record's scheduled send until a consumer has it, for as long as `meanwhile` runs."""
    waits_ms: list[float] = []
    end_offset = (await client.admin.list_offsets("tail", "latest"))[0]
    async with client.producer(linger_ms=0) as producer, client.consumer("tail", start=end_offset) as consumer:

        async def receive() -> None:
            async for record in consumer:
                waits_ms.append((time.perf_counter() - float(record.value)) * 1_000)

        async with asyncio.TaskGroup() as tasks:
            receiving, due, count = tasks.create_task(receive()), time.perf_counter() + 0.2, 0
            while not meanwhile.done():
                await asyncio.sleep(due - time.perf_counter())
                tasks.create_task(producer.send("tail", repr(due).encode()))
                due, count = due + PROBE_INTERVAL_S, count + 1
            while len(waits_ms) < count:
                await asyncio.sleep(0.01)
            receiving.cancel()
    return {"p99_ms": statistics.quantiles(waits_ms, n=100, method="inclusive")[-1]}


async def cold(options: argparse.Namespace) -> dict[str, Any]:
    segment_bytes, loop = 64 * MIB, asyncio.get_running_loop()
    async with tiered_cluster(1) as (cluster, client):
        await client.admin.create_topic("cold", partitions=1, config={**TIERED, "segment.bytes": segment_bytes})
        await client.admin.create_topic("tail", partitions=1)
        await write(client, "cold", 2_000)
        (leader,) = await wait_for_uploads(client, "cold", segment_bytes)
        assert leader.remote is not None
        os.sync()
        arguments = cluster.bootstrap, leader.broker_id, leader.remote.local_start_offset
        rates, tails, controls, isolated = [], [], [], []
        with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as other:
            for _ in range(options.rounds):
                direct = await loop.run_in_executor(other, read_directly)
                rates.append(
                    ({"mb_per_s": direct}, {"mb_per_s": await loop.run_in_executor(other, read_cold, *arguments)})
                )
                quiet = await tail_p99_ms(client, loop.run_in_executor(other, time.sleep, 4))
                tails.append((quiet, await tail_p99_ms(client, loop.run_in_executor(other, read_cold, *arguments))))
                controls.append((quiet, await tail_p99_ms(client, loop.run_in_executor(other, read_directly))))
            await loop.run_in_executor(other, os.setsid)
            for process in (*store_processes(), psutil.Process(await loop.run_in_executor(other, os.getpid))):
                run_only_when_idle(process)
            for _ in range(options.rounds):
                quiet = await tail_p99_ms(client, loop.run_in_executor(other, time.sleep, 4))
                isolated.append((quiet, await tail_p99_ms(client, loop.run_in_executor(other, read_cold, *arguments))))
    return {
        "obstore_then_broker": compared(rates),
        "tail_quiet_then_beside_cold_read": compared(tails),
        "tail_quiet_then_beside_obstore_alone": compared(controls),
        "tail_quiet_then_beside_cold_read_in_idle_time": compared(isolated),
    }


async def move(options: argparse.Namespace) -> dict[str, Any]:
    async with tiered_cluster(3) as (cluster, client):
        await client.admin.create_topic("t", partitions=1, replication_factor=1, config=TIERED)
        await write(client, "t", int(options.gigabytes * 1_000))
        (leader,) = await wait_for_uploads(client, "t", SEGMENT_SIZE_BYTES_DEFAULT)
        seconds = []
        for turn in range(1, options.rounds + 1):
            os.sync()
            began = time.perf_counter()
            await client.admin.move_partitions({("t", 0): [(leader.broker_id + turn) % len(cluster.broker_ids)]})
            while await client.admin.list_moves():
                await asyncio.sleep(0.02)
            seconds.append(round(time.perf_counter() - began, 2))
    return {"gigabytes": leader.total_size_bytes / 1e9, "local_mb": leader.size_bytes / MB, "each_move_s": seconds}


async def memory(options: argparse.Namespace) -> dict[str, Any]:
    async with tiered_cluster(1, is_folder=True, data={"segment_bytes_max": 1_024}) as (cluster, client):
        await client.admin.create_topic("t", partitions=1, config={**TIERED, "flush.mode": "async"})
        resident_mb, written = {}, 0
        for name, count in (("at_1000_segments", 1_000), ("after_uploads", options.segments)):
            async with client.producer(compression="none", linger_ms=0) as producer:
                while written <= count:
                    await producer.send("t", VALUES[0])
                    written += 1
                    if not written % 500:
                        await wait_for_uploads(client, "t", 500_000)
            (leader,) = await wait_for_uploads(client, "t", 2_000)
            resident_mb[name] = psutil.Process(pids(cluster)[0]).memory_info().rss / MB
        for offset in random.Random(1).choices(range(options.segments), k=2_000):
            await fetch_range(client, leader.broker_id, "t", range(offset, offset + 1))
        resident_mb["after_2000_random_reads"] = psutil.Process(pids(cluster)[0]).memory_info().rss / MB
    assert leader.remote is not None
    return {"segments": leader.remote.segment_count, "resident_mb": resident_mb}


MEASUREMENTS = {"produce": produce, "cold": cold, "move": move, "memory": memory}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("measurements", nargs="+", choices=MEASUREMENTS)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--folder", action="store_true", help="produce: use a folder in memory as the store")
    parser.add_argument("--gigabytes", type=float, default=10.5, help="move: the default leaves a nearly full segment")
    parser.add_argument("--segments", type=int, default=100_000)
    options = parser.parse_args()
    print(json.dumps({name: asyncio.run(MEASUREMENTS[name](options)) for name in options.measurements}, indent=2))


if __name__ == "__main__":
    main()
