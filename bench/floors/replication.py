"""The least that replication costs in Python: a minimal prototype, measured in turn with logcluster.

    python -m bench.floors.replication

The prototype has one leader and two followers on asyncio. Each receives batches of a fixed size, computes a checksum
and writes them to six preallocated files. It has no framing, validation, index or failure handling, and it syncs on the
event loop. With `journal`, it also writes every batch to a seventh file, and syncs only that one.
"""

from __future__ import annotations

import argparse
import asyncio
import multiprocessing
import os
import socket
import statistics
import tempfile
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from functools import partial
from typing import Any

import logcluster
from bench.ratios import processor_s, rounded, table
from logcluster.record.checksum import crc32c
from logcluster.testing import Cluster

LOGS = 6
KIB = 1024
WORKS = {"one 1 KiB batch at a time": (1, 1), "100 batches of 1 KiB": (1, 100), "1 KiB records in bulk": (500, 40)}
"""Records per batch, and batches in flight."""
Figures = tuple[float, float, float]


class Replica(asyncio.BufferedProtocol):
    """Stores what it receives, and acknowledges each batch with a byte once its followers have."""

    def __init__(self, files: list[int], size: int, mode: str) -> None:
        self.followers: list[Follower] = []
        self._files, self._size, self._mode = files, size, mode
        self._buffer = memoryview(bytearray(4096 * KIB))
        self._filled = self._stored = self._acknowledged = 0

    def connection_made(self, transport: Any) -> None:
        self._transport = transport

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._buffer[self._filled :]

    def buffer_updated(self, nbytes: int) -> None:
        count, self._filled = divmod(self._filled + nbytes, self._size)
        if count:
            data = self._buffer[: count * self._size]
            copy = bytes(data) if self.followers else b""  # a transport may keep what it cannot send at once
            for follower in self.followers:
                follower.transport.write(copy)
            self._store(data)
            self._buffer[: self._filled] = self._buffer[len(data) : len(data) + self._filled]
            self.acknowledge()

    def _store(self, data: memoryview) -> None:
        batches = defaultdict(list)
        for start in range(0, len(data), self._size):
            batch = data[start : start + self._size]
            crc32c(batch)
            batches[self._files[self._stored % LOGS]].append(batch)
            self._stored += 1
        for file, parts in batches.items():
            os.writev(file, parts)
            if self._mode == "sync":
                os.fdatasync(file)
        if self._mode == "journal":
            os.write(self._files[LOGS], data)
            os.fdatasync(self._files[LOGS])

    def acknowledge(self) -> None:
        committed = min([self._stored, *(follower.stored for follower in self.followers)])
        self._transport.write(bytes(committed - self._acknowledged))
        self._acknowledged = committed


class Follower(asyncio.Protocol):
    """The leader's connection to a follower."""

    def __init__(self, leader: Replica) -> None:
        self.stored = 0
        self._leader = leader

    def connection_made(self, transport: Any) -> None:
        self.transport = transport
        self._leader.followers.append(self)

    def data_received(self, data: bytes) -> None:
        self.stored += len(data)
        self._leader.acknowledge()


def serve(upstream: socket.socket, downstream: list[socket.socket], size: int, mode: str) -> None:
    """Run a replica until its process is killed."""
    files = [os.open(tempfile.gettempdir(), os.O_TMPFILE | os.O_WRONLY) for _ in range(LOGS + 1)]
    for file in files:
        os.posix_fallocate(file, 0, 128 * KIB * KIB)
    loop, replica = asyncio.new_event_loop(), Replica(files, size, mode)
    for connection in downstream:
        loop.run_until_complete(loop.create_connection(lambda: Follower(replica), sock=connection))
    loop.run_until_complete(loop.create_connection(lambda: replica, sock=upstream))
    loop.run_forever()


def connected_pair(stack: ExitStack) -> list[socket.socket]:
    with socket.create_server(("127.0.0.1", 0)) as server:
        pair = [socket.create_connection(server.getsockname()), server.accept()[0]]
    for end in pair:
        stack.enter_context(end).setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return pair


async def measure(step: Callable[[], Awaitable[object]], records: int, pids: list[int], seconds: float) -> Figures:
    """Repeat a step. Returns records per second, the servers' CPU per record in µs, and the median step in ms."""
    await step()
    used_s, durations, end = processor_s(pids), [], time.perf_counter() + seconds
    while (begin := time.perf_counter()) < end:
        await step()
        durations.append(time.perf_counter() - begin)
    total = records * len(durations)
    return total / sum(durations), (processor_s(pids) - used_s) / total * 1e6, statistics.median(durations) * 1e3


async def prototype(records: int, in_flight: int, mode: str, seconds: float) -> Figures:
    with ExitStack() as stack:
        (client, leader), (to_first, first), (to_second, second) = (connected_pair(stack) for _ in range(3))
        pids = []
        for links in ((leader, [to_first, to_second]), (first, []), (second, [])):
            process = multiprocessing.get_context("forkserver").Process(
                target=serve, args=(*links, records * KIB, mode)
            )
            process.start()
            stack.callback(process.join)
            stack.callback(process.kill)
            pids.append(process.pid)
        loop, data = asyncio.get_running_loop(), os.urandom(records * KIB) * in_flight
        client.setblocking(False)

        async def step() -> None:
            await loop.sock_sendall(client, data)
            left = in_flight
            while left:
                left -= len(await loop.sock_recv(client, left))

        return await measure(step, records * in_flight, pids, seconds)


async def run(rounds: int, seconds: float) -> None:
    results: dict[tuple[str, str, str], list[Figures]] = defaultdict(list)
    value = os.urandom(KIB)
    async with Cluster(brokers=3) as cluster, logcluster.connect(cluster.bootstrap) as client:
        pids = [cluster.pid(broker_id) for broker_id in cluster.broker_ids]
        for mode in ("async", "sync"):
            await client.admin.create_topic(mode, partitions=LOGS, config={"flush.mode": mode})
        async with client.producer(compression="none") as producer:
            for work, (records, in_flight) in [*WORKS.items()] * rounds:
                for mode in ("async", "sync", "journal") if in_flight > 1 else ("async", "sync"):
                    results[work, mode, "prototype"].append(await prototype(records, in_flight, mode, seconds))
                    if in_flight == 1:
                        step = partial(producer.send, mode, value)
                    elif records > 1 and mode != "journal":
                        step = partial(producer.send_many, mode, [value] * records * in_flight)
                    else:
                        continue
                    results[work, mode, "logcluster"].append(await measure(step, records * in_flight, pids, seconds))
    rows = [
        [*key, *(rounded(statistics.median(one)) for one in zip(*runs, strict=True))] for key, runs in results.items()
    ]
    print(table(["Work", "Mode", "System", "Records/s", "Servers' CPU per record, µs", "p50, ms"], rows))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=0.7, help="duration of each measurement")
    options = parser.parse_args()
    multiprocessing.set_forkserver_preload(["bench.ratios", "logcluster.record.checksum", "logcluster.testing"])
    asyncio.run(run(options.rounds, options.seconds))
